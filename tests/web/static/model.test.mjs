// Run by tests/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import { doing, groupingTags, groups, judge, matches, roundTrip, sample, sections, sharedTag } from "../../../txserf/web/static/model.js";
import { HOUR, many, member, MINUTE, NOW } from "./fixtures.mjs";

const healthy = { healthy: true, agent: "10.0.0.1:7373", since: NOW - HOUR, started: NOW - 2 * HOUR };

function verdict(members, { state = healthy, lostSince = null, samples = [] } = {}) {
  return judge({ members, samples, state, lostSince }, NOW);
}

test("the headline says that all are alive, and since when nobody failed", () => {
  const samples = [[NOW - 2 * HOUR, 3, 0], [NOW - HOUR, 2, 1], [NOW - 40 * MINUTE, 3, 0]];
  const { how, headline, about } = verdict(many(3, "web"), { samples });
  assert.deepEqual([how, headline, about], ["ok", "All 3 alive", "No failures for 40 min"]);
});

test("members that left on purpose do not count", () => {
  assert.equal(verdict([...many(3, "web"), member("old", {}, "left")]).headline, "All 3 alive");
});

test("a zone that died is named, and who else failed", () => {
  const zone = many(40, "c", { zone: "c", role: "web" }, "failed", 4 * MINUTE);
  const { headline, more, clue, about } = verdict([...zone, member("db-1", { role: "db" }, "failed", HOUR), ...many(60, "a", { zone: "a", role: "web" })]);
  assert.deepEqual([headline, more], ["41 failed", "60 alive"]);
  assert.deepEqual(clue, { before: "All 40 with", tag: "zone", value: "c", after: " for 4 min" });
  assert.equal(about, "Also db-1 for 1 h");
});

test("what most of the failed ones have is named, though others with it are alive", () => {
  const fallen = many(5, "new", { version: "2" }, "failed", MINUTE);
  const { clue } = verdict([...fallen, member("old-x", { version: "1" }, "failed"), ...many(5, "ok", { version: "2" }), ...many(20, "old", { version: "1" })]);
  assert.deepEqual(clue, { before: "5 of the 6 have", tag: "version", value: "2", after: "" });
});

test("of two tags that explain the failures, the one whose members fail most is named", () => {
  const fallen = many(7, "pay", { role: "payments", zone: "a" }, "failed");
  const others = [member("x", { role: "db", zone: "a" }, "failed"), ...many(5, "ok", { role: "payments" }), ...many(60, "a", { zone: "a" }), ...many(90, "b", { zone: "b" })];
  assert.deepEqual(sharedTag([...fallen, ...others]), { tag: "role", value: "payments", all: 12, failed: 7, of: 8 });
});

test("an agent that sees nobody else alive may be cut off itself", () => {
  const state = { ...healthy, node: "n1", isolated: true };
  const cut = verdict([member("n1"), ...many(300, "web", {}, "failed")], { state });
  assert.deepEqual([cut.how, cut.headline], ["agent", "n1 reaches no other member"]);
  assert.equal(cut.about, "Either n1 is cut off, or all 300 others have failed.");
});

test("a tag that most members have, or that two failed ones share, says nothing", () => {
  const fallen = many(4, "a", { role: "web" }, "failed");
  assert.equal(sharedTag([...fallen, ...many(20, "b", { role: "web" })]), null);
  assert.equal(sharedTag([...fallen.slice(2), ...many(20, "b", { role: "db" })]), null);
  assert.equal(sharedTag([...fallen, ...many(20, "b", { role: "db" })]).value, "web");
});

test("a failure is news for an hour", () => {
  const isFresh = (ago) => verdict([member("a", {}, "failed", ago), member("b")]).isFresh;
  assert.deepEqual([isFresh(59 * MINUTE), isFresh(61 * MINUTE), isFresh(null)], [true, false, false]);
});

test("a lost agent and a lost txserf are told from a failed member", () => {
  const members = [member("a", {}, "failed"), member("b")];
  const agent = verdict(members, { state: { ...healthy, healthy: false, agent: null, since: NOW - MINUTE } });
  assert.deepEqual([agent.how, agent.headline], ["agent", "Agent unreachable"]);
  assert.equal(agent.about, "Since 16:59, for 1 min. Last known: 1 alive, 1 failed.");
  const txserf = verdict(members, { lostSince: NOW - 2 * MINUTE });
  assert.deepEqual([txserf.how, txserf.headline], ["txserf", "No response"]);
  assert.equal(verdict([], { state: null }).how, "starting");
});

test("a member's last change is said in words", () => {
  const did = (...of) => doing(member("a", {}, ...of), NOW);
  assert.equal(did("alive"), "alive");
  assert.equal(did("failed", 3 * MINUTE), "failed for 3 min");
  assert.equal(did("alive", MINUTE, "failed"), "back 1 min ago");
  assert.equal(did("alive", MINUTE, "left"), "restarted 1 min ago");
  assert.equal(did("alive", MINUTE, null), "joined 1 min ago");
});

test("a search looks for all of its words in name, address and tags", () => {
  const found = (search, tags = {}) => matches(member("web-1", { zone: "A" }), { status: "", tags, search });
  assert.deepEqual(["WEB zone=a", "10.0.0.4", "web zone=b"].map((search) => found(search)), [true, true, false]);
  assert.deepEqual([found("", { zone: "A" }), found("", { zone: "a" }), found("", { toString: "" })], [true, false, true]);
});

test("members that left are hidden until they are asked for", () => {
  const shows = (status) => matches(member("a", {}, "left"), { status, tags: {}, search: "" });
  assert.deepEqual(["", "alive", "left"].map(shows), [false, false, true]);
});

test("the list has the failed first, then what changed lately", () => {
  const all = [member("a"), member("b", {}, "failed", 2 * HOUR), member("c", {}, "alive", MINUTE, "left"), member("d", {}, "failed", MINUTE)];
  const found = sections(all, NOW).map(({ title, members }) => `${title}: ${members.map(({ name }) => name).join(" ")}`);
  assert.deepEqual(found, ["Failed: d b", "Changed in the last 15 min: c", "All others: a"]);
});

test("tags group if members share a value, role first", () => {
  const all = [member("a", { id: "1", zone: "a", role: "web" }), member("b", { id: "2", zone: "a", role: "web" })];
  assert.deepEqual(groupingTags(all), ["role", "zone"]);
});

test("groups in trouble come first, the others by name", () => {
  const all = [...many(3, "a", { role: "db" }), ...many(2, "b", { role: "web" }, "failed"), ...many(2, "c", { role: "api" }), member("d")];
  const found = groups(all, "role").map(({ value, all: size, failed }) => [value, size, failed]);
  assert.deepEqual(found, [["web", 2, 2], ["api", 2, 0], ["db", 3, 0], ["", 1, 0]]);
});

test("a sample has the failed ones, and stays when a member joins", () => {
  const all = [...many(500, "web"), member("x", {}, "failed")];
  const names = (members) => sample(members, 50).map(({ name }) => name);
  const before = new Set(names(all));
  assert.ok(before.has("x"));
  assert.ok(names([...all, member("new")]).filter((name) => !before.has(name)).length <= 1);
});

test("a round trip is the distance, both heights and both adjustments, unless that is negative", () => {
  const a = { vec: [3, 0], height: 1, adjustment: 0.5 };
  const b = { vec: [0, 4], height: 2, adjustment: 0.25 };
  assert.equal(roundTrip(a, b), 8.75);
  assert.equal(roundTrip({ ...a, adjustment: -9 }, b), 8);
});

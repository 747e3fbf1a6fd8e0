// Run by tests/app/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import { summarize } from "../../../../txserf/_app/web/static/summary.js";
import { HOUR, makeMember, makeMembers, MINUTE, NOW } from "./fixtures.mjs";

const HEALTHY = {
  healthy: true,
  live: true,
  agent: "10.0.0.1:7373",
  since: NOW - HOUR,
  started: NOW - 2 * HOUR,
};

function summaryOf(members, snapshot = {}) {
  const defaults = { state: HEALTHY, lostSince: null, knownAt: null, samples: [], records: [] };
  return summarize({ members, ...defaults, ...snapshot }, NOW);
}

test("a healthy cluster shows the time since the last failure", () => {
  const samples = [
    { time: NOW - 2 * HOUR, alive: 3, failed: 0 },
    { time: NOW - HOUR, alive: 2, failed: 1 },
    { time: NOW - 40 * MINUTE, alive: 3, failed: 0 },
  ];
  const summary = summaryOf(makeMembers(3, "web"), { samples });
  assert.equal(summary.health, "ok");
  assert.equal(summary.headline, "All 3 alive");
  assert.equal(summary.detail, "No failures for 40 min");
  assert.equal(summary.warning, "");
});

test("a removed member is named until it returns", () => {
  const records = [{ type: "member-reap", time: NOW - MINUTE, unlisted: ["db1", "db2"] }];
  const detail = (...names) => summaryOf(names.map((name) => makeMember(name)), { records }).detail;
  assert.equal(detail("ops", "db1"), "Removed 1 min ago, not listed by the agent: db2");
  assert.equal(detail("ops", "db1", "db2"), "No failures for 2 h");
});

test("a removed member that has returned is not named again after a prune", () => {
  const records = [
    { type: "member-reap", time: NOW - 3 * MINUTE, members: ["db1"], unlisted: ["db1"] },
    { type: "member-join", time: NOW - 2 * MINUTE, members: ["db1"] },
    { type: "member-reap", time: NOW - MINUTE, members: ["db1"] },
  ];
  assert.equal(summaryOf([makeMember("ops")], { records }).detail, "No failures for 2 h");
});

test("a gap leaves open whether members have failed", () => {
  const records = [{ type: "gap", time: NOW - MINUTE }];
  assert.equal(summaryOf(makeMembers(3, "web"), { records }).detail, "No known failures for 2 h");
});

test("unknown members are counted apart from live and failed ones", () => {
  const members = ["alive", "failed", "unknown"].map((status) => makeMember(status, { status }));
  assert.equal(summaryOf(members).subtitle, "1 alive, 1 unknown");
});

test("members that the agent has not listed lately are not up to date", () => {
  const state = { ...HEALTHY, stale: true };
  assert.equal(summaryOf(makeMembers(3, "web"), { state }).headline, "Not up to date");
});

test("members that left on purpose do not count", () => {
  const members = [...makeMembers(3, "web"), makeMember("old", { status: "left" })];
  assert.equal(summaryOf(members).headline, "All 3 alive");
});

test("a failed zone is named apart from other failures", () => {
  const failed = { status: "failed", ago: 4 * MINUTE };
  const { headline, subtitle, sharedTag, detail } = summaryOf([
    ...makeMembers(40, "c", { tags: { zone: "c", role: "web" }, ...failed }),
    makeMember("db-1", { tags: { role: "db" }, status: "failed", ago: HOUR }),
    ...makeMembers(60, "a", { tags: { zone: "a", role: "web" } }),
  ]);
  assert.equal(headline, "41 failed");
  assert.equal(subtitle, "60 alive");
  assert.deepEqual(sharedTag, {
    before: "All 40 with",
    tag: "zone",
    value: "c",
    after: " for 4 min",
  });
  assert.equal(detail, "Also db-1 for 1 h");
});

test("the age of a failed group counts from its last failure", () => {
  const failed = { tags: { rack: "r7" }, status: "failed" };
  const { sharedTag } = summaryOf([
    makeMember("first", { ...failed, ago: HOUR }),
    ...makeMembers(3, "later", { ...failed, ago: MINUTE }),
    ...makeMembers(9, "ok", { tags: { rack: "r1" } }),
  ]);
  assert.equal(sharedTag.after, " for 1 min");
});

test("a tag of most failed members is named even if living members have it", () => {
  const { sharedTag } = summaryOf([
    ...makeMembers(5, "new", { tags: { version: "2" }, status: "failed", ago: MINUTE }),
    makeMember("old-x", { tags: { version: "1" }, status: "failed" }),
    ...makeMembers(5, "ok", { tags: { version: "2" } }),
    ...makeMembers(20, "old", { tags: { version: "1" } }),
  ]);
  assert.deepEqual(sharedTag, { before: "5 of the 6 have", tag: "version", value: "2", after: "" });
});

test("an isolated agent may be cut off itself", () => {
  const members = [makeMember("n1"), ...makeMembers(300, "web", { status: "failed" })];
  const summary = summaryOf(members, { state: { ...HEALTHY, node: "n1", isolated: true } });
  assert.equal(summary.health, "agent-lost");
  assert.equal(summary.headline, "n1 reaches no other member");
  assert.equal(summary.detail, "Either n1 is cut off, or all 300 others have failed.");
});

test("the only peer of an isolated agent is not counted", () => {
  const members = [makeMember("n1"), makeMember("n2")];
  const summary = summaryOf(members, { state: { ...HEALTHY, node: "n1", isolated: true } });
  assert.equal(summary.detail, "Either n1 is cut off, or the other member has failed.");
});

test("an isolated agent without peers has not rejoined", () => {
  const state = { ...HEALTHY, node: "n1", isolated: true };
  const summary = summaryOf([makeMember("n1")], { state });
  assert.equal(summary.detail, "It has not rejoined its cluster, and knows only itself.");
});

test("a failure is fresh for an hour", () => {
  function isFresh(ago) {
    return summaryOf([makeMember("a", { status: "failed", ago }), makeMember("b")]).isFresh;
  }
  assert.equal(isFresh(59 * MINUTE), true);
  assert.equal(isFresh(61 * MINUTE), false);
  assert.equal(isFresh(null), false);
});

test("an unreachable agent takes precedence over failed members", () => {
  const members = [makeMember("a", { status: "failed" }), makeMember("b")];
  const state = { ...HEALTHY, healthy: false, live: false, agent: null, since: NOW - MINUTE };
  const summary = summaryOf(members, { state });
  assert.equal(summary.health, "agent-lost");
  assert.equal(summary.headline, "Agent unreachable");
  assert.equal(summary.warning, "");
  assert.equal(summary.detail, "Since 16:59, for 1 min. Last known: 1 alive, 1 failed.");
});

test("an unreachable txserf takes precedence over failed members", () => {
  const members = [makeMember("a", { status: "failed" }), makeMember("b")];
  const summary = summaryOf(members, { lostSince: NOW - 2 * MINUTE });
  assert.equal(summary.health, "txserf-lost");
  assert.equal(summary.headline, "No response");
});

test("the page is starting until txserf responds", () => {
  assert.equal(summaryOf([], { state: null }).health, "starting");
});

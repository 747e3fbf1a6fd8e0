// Run by tests/app/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import { selectRecipients } from "../../../../txserf/_app/web/static/recipients.js";
import { makeMember, makeMembers } from "./fixtures.mjs";

function select(members, search, tags = {}) {
  return selectRecipients(members, { status: "", tags, search });
}

test("whole tags become patterns for the values that the search has found", () => {
  const members = [
    ...makeMembers(150, "web", { tags: { Role: "w.b", id: "1", zone: "a" } }),
    makeMember("upper", { tags: { Role: "W.B", id: "2", zone: "a" } }),
    makeMember("other", { tags: { Role: "web", id: "3", zone: "a" } }),
  ];
  const { alive, tags, nodes } = select(members, "role=w.b id=", { zone: "a" });
  assert.equal(alive.length, 151);
  assert.deepEqual(tags, { Role: "w\\.b|W\\.B", id: ".+", zone: "a" });
  assert.equal(nodes, undefined);
});

test("a small selection goes by both tags and names, unless it is the whole cluster", () => {
  const members = makeMembers(2, "web", { tags: { role: "web" } });
  const selections = [select(members, "role=web"), select(members, "", { role: "web" })];
  for (const { tags, nodes } of selections) {
    assert.deepEqual(tags, { role: "web" });
    assert.deepEqual(nodes, ["web-0", "web-1"]);
  }
  assert.equal(select(members, "").nodes, undefined);
});

test("a search goes by names if patterns cannot select the same members", () => {
  const cases = [
    ["role=web web", { role: "web" }, { role: "web" }],
    ["drain=", { drain: "" }, { drain: "yes" }],
    ["drain=", { drain: "" }, { drain: " " }],
    ["note=", { note: "a" }, { note: "a\nb" }],
    ["role=web", { role: "web" }, { ROLE: "web" }],
    ["role=\\xff", { role: "\\xff" }, { role: "\\xff" }],
    ["role=\ufffd", { role: "\ufffd" }, { role: "\ufffd" }],
    ["=web", { "": "web" }, { "": "web" }],
  ];
  for (const [search, common, rare] of cases) {
    const members = [...makeMembers(20, "web", { tags: common }), makeMember("x", { tags: rare })];
    const { tags, nodes } = select(members, search);
    assert.deepEqual(tags, {}, search);
    assert.equal(nodes.length, 21, search);
  }
});

test("members that are not alive are counted if the query is addressed to them", () => {
  const members = ["alive", "failed", "leaving", "unknown", "left"].map((status) => {
    return makeMember(status, { status, tags: { role: "web" } });
  });
  assert.equal(select(members, "").others, 3);

  const { nodes, others } = select(members, "web");
  assert.deepEqual(nodes, ["alive", "failed"]);
  assert.equal(others, 1);
});

test("failed members do not take the room of the live ones", () => {
  const members = [makeMember("web"), ...makeMembers(150, "web", { status: "failed" })];
  const { nodes, others, isTooLarge } = select(members, "web");
  assert.deepEqual([nodes, others, isTooLarge], [["web"], 0, false]);
});

test("the room for names is counted in bytes", () => {
  assert.equal(select(makeMembers(50, "web-aaaaaa"), "web").isTooLarge, false);
  assert.equal(select(makeMembers(50, "web-ääääää"), "web").isTooLarge, true);
});

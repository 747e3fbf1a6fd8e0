// Run by tests/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import { tell } from "../../../txserf/web/static/event-grouping.js";
import { HOUR, MINUTE, NOW } from "./fixtures.mjs";

// Records from [ms ago, type, names or name and payload].
const records = (...all) =>
  all.map(([ago, type, ...what], id) => {
    const fields = type === "user" ? { name: what[0], payload: what[1] } : { members: what };
    return { id, type, time: NOW - ago, ...fields };
  });

test("96 restarts are one entry", () => {
  const all = Array.from({ length: 96 }, (_, index) => [
    [20 * MINUTE - index * 8000, "member-leave", `web-${index}`],
    [20 * MINUTE - index * 8000 - 3000, "member-join", `web-${index}`],
  ]);
  const entries = tell(records(...all.flat()));
  assert.equal(entries.length, 1);
  assert.deepEqual(new Set(entries[0].moves.values()), new Set(["restart"]));
  assert.equal(entries[0].moves.size, 96);
});

test("a zone that dies within seconds is one entry, a later failure another one", () => {
  const zone = Array.from({ length: 40 }, (_, index) => [HOUR - index * 500, "member-failed", `c-${index}`]);
  const entries = tell(records(...zone, [MINUTE, "member-failed", "db-1"]));
  assert.deepEqual(entries.map(({ falls }) => falls.size), [1, 40]);
});

test("an outage is as long as a member was down, and one that has ended gets no more members", () => {
  const entries = tell(
    records([60_000, "member-failed", "a"], [57_000, "member-join", "a"], [50_000, "member-failed", "b", "c"], [30_000, "member-join", "b"], [6000, "member-join", "c"]),
  );
  assert.deepEqual(entries.map(({ falls, longest }) => [[...falls.keys()].join(""), longest]), [["bc", 44_000], ["a", 3000]]);
});

test("a member that fails again and again is one entry, which ends when it is back", () => {
  const flapping = [9, 7, 5].flatMap((ago) => [
    [ago * MINUTE, "member-failed", "lb-3"],
    [ago * MINUTE - 20_000, "member-join", "lb-3"],
  ]);
  const [entry, ...others] = tell(records(...flapping));
  assert.deepEqual(others, []);
  assert.equal(entry.falls.get("lb-3").length, 3);
  assert.equal(entry.back.get("lb-3"), NOW - 5 * MINUTE + 20_000);
});

test("only what an agent reported when it was cut off is doubtful, not what the next agent reports", () => {
  const all = records([9000, "member-failed", "b", "c"], [8900, "gap"], [7000, "member-failed", "a"]);
  const failures = tell(all.map((each) => (each.type === "gap" ? { ...each, members: undefined } : each)), undefined, [[NOW - 8990, NOW - 8900]]).filter(({ kind }) => kind === "failed");
  assert.deepEqual(failures.map(({ falls, isDoubtful }) => [[...falls.keys()].join(""), isDoubtful]), [["a", false], ["bc", true]]);
});

test("the same event again is counted, another payload is news", () => {
  const entries = tell(records([3 * MINUTE, "user", "deploy", "1"], [2 * MINUTE, "user", "deploy", "1"], [MINUTE, "user", "deploy", "2"]));
  assert.deepEqual(entries.map(({ record, times }) => [record.payload, times]), [["2", 1], ["1", 2]]);
});

test("only the members that are asked for are told of, and all user events", () => {
  const entries = tell(records([9000, "member-failed", "a", "b"], [8000, "member-join", "b"], [7000, "user", "deploy", ""]), (name) => name === "a");
  assert.deepEqual(entries.map(({ kind }) => kind), ["user", "failed"]);
  assert.deepEqual([...entries[1].falls.keys()], ["a"]);
});

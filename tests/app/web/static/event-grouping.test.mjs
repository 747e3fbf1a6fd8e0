// Run by tests/app/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import { groupRecords } from "../../../../txserf/_app/web/static/event-grouping.js";
import { HOUR, MINUTE, NOW, SECOND } from "./fixtures.mjs";

let lastId = 0;

function makeRecord(ago, type, fields = {}) {
  lastId++;
  return { id: lastId, type, time: NOW - ago, ...fields };
}

const failure = (ago, ...members) => makeRecord(ago, "member-failed", { members });
const join = (ago, ...members) => makeRecord(ago, "member-join", { members });
const leave = (ago, ...members) => makeRecord(ago, "member-leave", { members });
const deploy = (ago, payload) => makeRecord(ago, "user", { name: "deploy", payload });
const failedNames = (outage) => [...outage.failures.keys()];

test("96 restarts are one entry", () => {
  const records = [];
  for (let index = 0; index < 96; index++) {
    const ago = 20 * MINUTE - index * 8 * SECOND;
    records.push(leave(ago, `web-${index}`));
    records.push(join(ago - 3 * SECOND, `web-${index}`));
  }

  const entries = groupRecords(records);
  assert.equal(entries.length, 1);
  assert.deepEqual(new Set(entries[0].changes.values()), new Set(["restart"]));
  assert.equal(entries[0].changes.size, 96);
});

test("failures within seconds are one outage, and a later failure is another", () => {
  const records = [];
  for (let index = 0; index < 40; index++) {
    records.push(failure(HOUR - index * 500, `c-${index}`));
  }
  records.push(failure(MINUTE, "db-1"));

  const sizes = groupRecords(records).map(({ failures }) => failures.size);
  assert.deepEqual(sizes, [1, 40]);
});

test("an outage ends when all of its members are back", () => {
  const entries = groupRecords([
    failure(60 * SECOND, "a"),
    join(57 * SECOND, "a"),
    failure(50 * SECOND, "b", "c"),
    join(30 * SECOND, "b"),
    join(6 * SECOND, "c"),
  ]);
  assert.deepEqual(entries.map(failedNames), [["b", "c"], ["a"]]);
  assert.equal(entries[0].longestDowntime, 44 * SECOND);
  assert.equal(entries[1].longestDowntime, 3 * SECOND);
});

test("a flapping member is one outage", () => {
  const records = [];
  for (const minutes of [9, 7, 5]) {
    records.push(failure(minutes * MINUTE, "lb-3"));
    records.push(join(minutes * MINUTE - 20 * SECOND, "lb-3"));
  }

  const [outage, ...others] = groupRecords(records);
  assert.deepEqual(others, []);
  assert.equal(outage.failures.get("lb-3").length, 3);
  assert.equal(outage.recoveries.get("lb-3"), NOW - 5 * MINUTE + 20 * SECOND);
});

test("failures that the next agent reports do not belong to an isolation", () => {
  const records = [failure(9000, "b", "c"), makeRecord(8900, "gap"), failure(7000, "a")];
  const isolations = [{ start: NOW - 8990, end: NOW - 8900 }];

  const outages = groupRecords(records, { isolations }).filter(({ kind }) => kind === "outage");
  assert.deepEqual(outages.map(failedNames), [["a"], ["b", "c"]]);
  assert.equal(outages[0].duringIsolation, false);
  assert.equal(outages[1].duringIsolation, true);
});

test("a repeated user event is counted, unless its payload differs", () => {
  const records = [deploy(3 * MINUTE, "v1"), deploy(2 * MINUTE, "v1"), deploy(MINUTE, "v2")];
  const counts = groupRecords(records).map(({ record, count }) => `${record.payload}: ${count}`);
  assert.deepEqual(counts, ["v2: 1", "v1: 2"]);
});

test("a filter for members keeps all user events", () => {
  const records = [failure(9000, "a", "b"), join(8000, "b"), deploy(7000, "")];
  const entries = groupRecords(records, { includesMember: (name) => name === "a" });

  const kinds = entries.map(({ kind }) => kind);
  assert.deepEqual(kinds, ["user", "outage"]);
  assert.deepEqual(failedNames(entries[1]), ["a"]);
});

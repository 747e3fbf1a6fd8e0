// Run by tests/app/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import { groupRecords } from "../../../../txserf/_app/web/static/event-grouping.js";
import { describeEntry } from "../../../../txserf/_app/web/static/event-text.js";
import { NOW, SECOND } from "./fixtures.mjs";

function update(second, members, ...changes) {
  const tag_changes = changes.map(([tag, before, after]) => ({ tag, before, after, members }));
  return { id: second, type: "member-update", time: NOW + second * SECOND, members, tag_changes };
}

const lose = (second, ...members) => update(second, members, ["http", "8080", null]);
const get = (second, ...members) => update(second, members, ["http", null, "8080"]);

function lines(records, options) {
  const descriptions = groupRecords(records, options).map((entry) => describeEntry(entry, []));
  return descriptions.map(({ title, note }) => `${title} ${note}`);
}

test("members with the same change share a line, unless minutes lie between them", () => {
  const records = [lose(0, "a"), lose(600, "c"), lose(610, "b")];
  assert.deepEqual(lines(records), ["b,c lost http=8080 · over 10 s", "a lost http=8080"]);
});

test("a rolling change shows its duration, unlike one that arrives in two polls", () => {
  const rolling = [get(0, "a"), get(21, "b"), get(42, "c")];
  assert.deepEqual(lines(rolling), ["a,b,c got http=8080 · over 42 s"]);
  assert.deepEqual(lines([get(0, "a"), get(1, "b", "c")]), ["a,b,c got http=8080"]);
});

test("a lost tag is the first of the changes that happen together", () => {
  const changes = [
    ["app", "1", "2"],
    ["drain", null, "yes"],
    ["http", "8080", null],
  ];
  assert.deepEqual(lines([update(0, ["a"], ...changes)]), [
    "a lost http=8080",
    "a got drain=yes",
    "a changed app 1 → 2",
  ]);
});

test("only members that are still without a tag have lost it", () => {
  const records = [lose(0, "a", "b"), get(10, "a")];
  assert.deepEqual(lines(records), ["a got http=8080 back after 10 s", "b lost http=8080"]);

  records.push(get(30, "b"));
  assert.deepEqual(lines(records), ["a,b got http=8080 back after up to 30 s · over 20 s"]);

  records.push(lose(40, "a"));
  assert.equal(lines(records)[0], "a lost http=8080");
});

test("a member that has lost a tag again is not back with a later member", () => {
  const records = [lose(0, "a", "b"), get(1, "a"), lose(2, "a"), get(3, "b")];
  const members = [{ name: "a", tags: {} }];
  assert.deepEqual(lines(records, { members }), [
    "b got http=8080 back after 3 s",
    "a lost http=8080",
  ]);
});

test("a member that was rolled back is not named with a later upgrade", () => {
  const upgrade = (second, ...members) => update(second, members, ["app", "1", "2"]);
  const records = [upgrade(0, "a", "b"), update(1, ["a"], ["app", "2", "1"]), upgrade(2, "c")];
  const members = [{ name: "a", tags: { app: "1" } }];
  assert.deepEqual(lines(records, { members }), [
    "b,c changed app 1 → 2 · over 2 s",
    "a changed app 2 → 1",
  ]);
});

test("a change is not shown if the member has joined again with another value", () => {
  const members = [{ name: "a", tags: { http: "8081" } }];
  assert.deepEqual(lines([get(0, "a", "b")], { members }), ["b got http=8080"]);
});

test("a flapping tag is counted", () => {
  const records = [lose(0, "a"), get(1, "a"), lose(2, "a"), get(5, "a")];
  assert.deepEqual(lines(records), [
    "a got http=8080 back after up to 3 s · 2 times in total · over 4 s",
  ]);
});

test("a tag that returns with another value is back", () => {
  const records = [lose(0, "a"), update(10, ["a"], ["http", null, "8081"])];
  assert.deepEqual(lines(records), ["a got http=8081 back after 10 s"]);
});

test("a tag can return with a join", () => {
  const records = [lose(0, "a"), { ...get(10, "a"), type: "member-join" }];
  assert.deepEqual(lines(records), ["a got http=8080 back after 10 s", "a joined"]);
});

test("more than three different changes of a tag share a line", () => {
  const records = [1, 2, 3, 4].map((port) => update(port, [`n${port}`], ["p", `${port}`, null]));
  assert.deepEqual(lines(records.slice(1)), ["n4 lost p=4", "n3 lost p=3", "n2 lost p=2"]);
  assert.deepEqual(lines(records), ["4 members lost p (various values) · over 3 s"]);
});

test("only the latest 300 lines about tags are shown", () => {
  const records = Array.from({ length: 301 }, (_, n) => update(n, ["a"], [`t${n}`, null, "1"]));
  assert.equal(lines(records).at(-1), "a got t1=1");
});

test("a filter for members applies to changes of tags", () => {
  const includesMember = (name) => name === "b";
  assert.deepEqual(lines([lose(0, "a", "b")], { includesMember }), ["b lost http=8080"]);
});

test("an update that changes no tag still has a line", () => {
  const record = { ...lose(0, "a"), tag_changes: undefined };
  assert.deepEqual(lines([record]), ["a changed"]);
});

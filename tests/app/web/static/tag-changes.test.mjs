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
  const descriptions = groupRecords(records, options).map(describeEntry);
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
  assert.deepEqual(lines([update(0, ["a"], ...changes), update(1, ["b"], ...changes)]), [
    "a,b lost http=8080, got drain=yes, changed app 1 → 2",
  ]);
});

test("the loss of a tag stays when the tag is back", () => {
  const records = [lose(0, "a", "b"), get(10, "a"), get(30, "b"), lose(40, "a")];
  assert.deepEqual(lines(records), [
    "a lost http=8080",
    "a,b got http=8080 back after up to 30 s · over 20 s",
    "a,b lost http=8080",
  ]);
});

test("a rollback stays between two upgrades", () => {
  const upgrade = (second, ...members) => update(second, members, ["app", "1", "2"]);
  const records = [upgrade(0, "a", "b"), update(1, ["a"], ["app", "2", "1"]), upgrade(2, "a")];
  assert.deepEqual(lines(records), [
    "a changed app 1 → 2",
    "a changed app 2 → 1",
    "a,b changed app 1 → 2",
  ]);
});

test("a change that arrives with a failure has happened before it", () => {
  const record = { ...lose(0, "a"), type: "member-failed" };
  assert.deepEqual(lines([record]), ["a failed", "a lost http=8080"]);
});

test("a tag that returns with another value is back", () => {
  const records = [lose(0, "a"), update(10, ["a"], ["http", null, "8081"])];
  assert.equal(lines(records)[0], "a got http=8081 back after 10 s");
});

test("a tag can return with a join", () => {
  const records = [lose(0, "a"), { ...get(10, "a"), type: "member-join" }];
  const loss = "a lost http=8080";
  assert.deepEqual(lines(records), ["a got http=8080 back after 10 s", "a joined", loss]);
});

test("more than three different changes at the same time share a line", () => {
  function linesOf(ports) {
    const updates = ports.map((port) => update(0, [`n${port}`], ["p", `${port}`, null]));
    const members = updates.flatMap((record) => record.members);
    const tag_changes = updates.flatMap((record) => record.tag_changes);
    return lines([{ ...updates[0], members, tag_changes }]);
  }
  assert.deepEqual(linesOf([1, 2, 3]), ["n3 lost p=3", "n2 lost p=2", "n1 lost p=1"]);
  assert.deepEqual(linesOf([1, 2, 3, 4]), ["4 members changed p (various values)"]);
});

test("a filter for members applies to changes of tags", () => {
  const includesMember = (name) => name === "b";
  assert.deepEqual(lines([lose(0, "a", "b")], { includesMember }), ["b lost http=8080"]);
});

test("an update that changes no tag still has a line", () => {
  const record = { ...lose(0, "a"), tag_changes: undefined };
  assert.deepEqual(lines([record]), ["a changed"]);
});

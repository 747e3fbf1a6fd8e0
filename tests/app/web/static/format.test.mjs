// Run by tests/app/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import * as format from "../../../../txserf/_app/web/static/format.js";

const web = { address: "10.0.0.4", port: 7946 };

test("markup stays as it is, because it is inserted as text", () => {
  assert.equal(format.printable("<b>&amp;"), "<b>&amp;");
});

test("invisible and bidirectional characters are escaped", () => {
  assert.equal(format.printable("a\nb\tc\u0000"), "a\\nb\\tc\\u0000");
  assert.equal(format.printable("evil\u202egpj"), "evil\\u202egpj");
  assert.equal(format.printable("a\u200bb"), "a\\u200bb");
});

test("visible characters of all scripts stay", () => {
  assert.equal(format.printable("é 😀 ❤\ufe0f"), "é 😀 ❤\ufe0f");
});

test("a name is a pattern in a URL", () => {
  assert.equal(format.nameParameter("a 1&é\\xff"), "name=a%201%26%C3%A9%5C%5Cxff");
});

test("an address has its port, and brackets for IPv6", () => {
  assert.equal(format.address(web), "10.0.0.4:7946");
  assert.equal(format.address({ ...web, address: "fe80::1" }), "[fe80::1]:7946");
  assert.equal(format.address({ ...web, address: null }), "");
});

test("tags are sorted, and role comes first", () => {
  const member = { tags: { zone: "a", rack: "1", role: "web" } };
  assert.equal(format.tags(member), "role=web, rack=1, zone=a");
});

test("days are named relative to today", () => {
  const now = new Date(2026, 10, 28, 17).getTime();
  const morningOf = (day) => new Date(2026, 10, day, 9).getTime();
  assert.equal(format.day(morningOf(28), now), "Today");
  assert.equal(format.day(morningOf(27), now), "Yesterday");
  assert.match(format.day(morningOf(20), now), /^Fri,? 20 Nov$/); // the comma depends on ICU
});

test("a time names its day, unless that is today", () => {
  const now = new Date(2026, 10, 28, 0, 1).getTime();
  assert.equal(format.moment(now, now), "00:01");
  assert.equal(format.moment(now - 120_000, now), "yesterday 23:59");
});

test("a name is split after the word that tells it from its neighbors", () => {
  const split = (name, ...others) => format.splitName(name, others).join(" ");
  assert.equal(split("db-01.fra1.example", "api", "db-02.fra1.example"), "db-01 .fra1.example");
  assert.equal(split("db-01.fra1.example", "db-01.ams1.example"), "db-01.fra1 .example");
  assert.equal(split("x-😀.a", "x-😁.a"), "x-😀 .a");
  assert.equal(split("שרת-ראשי-1.example", "שרת-ראשי-2.example"), "שרת-ראשי-1.example ");
});

test("an arrow between Hebrew words keeps its direction", () => {
  assert.equal(format.leftToRight("ישן → חדש"), "ישן\u200e → חדש");
  assert.equal(format.leftToRight("old → new"), "old → new");
});

test("durations are short", () => {
  const texts = [243, 12_000, 180_000, 4_800_000, 7_200_000, 172_800_000].map(format.duration);
  assert.deepEqual(texts, ["0 s", "12 s", "3 min", "1 h 20 min", "2 h", "2 d"]);
});

test("round trips are milliseconds", () => {
  assert.deepEqual([0.00042, 0.0015, 0.18].map(format.roundTrip), ["0.42 ms", "1.5 ms", "180 ms"]);
});

test("a long list of names is shortened", () => {
  assert.equal(format.nameList(["a", "b"]), "a and b");
  assert.equal(format.nameList(["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
});

test("a tag is quoted if it is empty or imitates another change", () => {
  assert.equal(format.tagChange({ tag: "", before: null, after: "" }), 'got ""=""');
  const change = { tag: "a", before: "1", after: "2, lost http=8080" };
  assert.equal(format.tagChange(change), 'a 1 → "2, lost http=8080"');
});

test("a name ends at the first dot at which it is unique", () => {
  const names = ["a.eu.corp", "a.us.corp", "ab.eu.corp", "db", "db.eu.corp", "10.0.0.4", ".x"];
  const labels = names.map((name) => format.withoutDomain(name, names));
  assert.deepEqual(labels, ["a.eu", "a.us", "ab", "db", "db.eu", "10.0.0.4", ".x"]);
});

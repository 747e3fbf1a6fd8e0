// Run by tests/web/test_static.py: node --test

import assert from "node:assert/strict";
import { test } from "node:test";

import * as format from "../../../txserf/web/static/format.js";

const web = { address: "10.0.0.4", port: 7946 };

test("markup stays as it is, because it is inserted as text", () => {
  assert.equal(format.printable("<b>&amp;"), "<b>&amp;");
});

test("characters that hide or turn text are shown", () => {
  assert.equal(format.printable("a\nb\tc\u0000"), "a\\nb\\tc\\u0000");
  assert.equal(format.printable("evil\u202egpj"), "evil\\u202egpj");
  assert.equal(format.printable("a\u200bb"), "a\\u200bb");
});

test("a byte that is not UTF-8 is shown as one, and whole characters stay", () => {
  assert.equal(format.printable("\udcff\udc80 é 😀"), "\\xff\\x80 é 😀");
  assert.equal(format.printable("\ud800"), "\\ud800");
});

test("any name makes a part of a URL, its bytes as they were", () => {
  assert.equal(format.urlPart("web 1/&=é"), "web%201%2F%26%3D%C3%A9");
  assert.equal(format.urlPart("a\udcffb\udcfe"), "a%ffb%fe");
  assert.equal(format.urlPart("\ud800"), "%EF%BF%BD");
  assert.equal(format.urlPart(""), "");
});

test("an address has its port, and brackets where it needs them", () => {
  assert.equal(format.address(web), "10.0.0.4:7946");
  assert.equal(format.address({ ...web, address: "fe80::1" }), "[fe80::1]:7946");
  assert.equal(format.address({ ...web, address: null }), "");
});

test("tags are sorted, role first", () => assert.equal(format.tags({ tags: { zone: "a", rack: "1", role: "web" } }), "role=web, rack=1, zone=a"));

test("a day is said as people say it", () => {
  const at = (day, hour = 9) => new Date(2026, 10, day, hour).getTime();
  const shown = [28, 27, 20].map((day) => format.day(at(day), at(28, 17)).replace(",", "")); // as the browser's version has it
  assert.deepEqual(shown, ["Today", "Yesterday", "Fri 20 Nov"]);
});

test("durations are short", () => {
  const shown = [243, 12_000, 180_000, 4_800_000, 7_200_000, 172_800_000].map(format.duration);
  assert.deepEqual(shown, ["0 s", "12 s", "3 min", "1 h 20 min", "2 h", "2 d"]);
});

test("round trips are milliseconds", () => {
  assert.deepEqual([0.00042, 0.0015, 0.18].map(format.roundTrip), ["0.42 ms", "1.5 ms", "180 ms"]);
});

test("many names are some names and a number", () => {
  assert.equal(format.some(["a", "b"]), "a and b");
  assert.equal(format.some(["a", "b", "c", "d", "e"]), "a, b, c and 2 more");
});

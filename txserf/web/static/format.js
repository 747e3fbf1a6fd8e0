// Format values as text for people. This module does not use the DOM.

// Characters that are invisible or change the direction of text.
const HIDDEN = /[\u0000-\u001f\u007f-\u009f\u061c\u200b-\u200f\u2028-\u202e\u2060-\u2069\ufeff]/g;
// Bytes that are not UTF-8 arrive as lone surrogates: "\udcff" is the byte 0xff.
const LONE = /[\ud800-\udbff](?![\udc00-\udfff])|(?<![\ud800-\udbff])[\udc00-\udfff]/g;

/** Return a text with escapes in place of invisible characters. */
export function printable(text) {
  return String(text).replace(LONE, byte).replace(HIDDEN, escaped);
}

function byte(character) {
  const code = character.charCodeAt(0);
  return code >= 0xdc80 && code <= 0xdcff ? `\\x${(code - 0xdc00).toString(16)}` : escaped(character);
}

function escaped(character) {
  const simple = { "\n": "\\n", "\r": "\\r", "\t": "\\t" }[character];
  return simple ?? `\\u${character.charCodeAt(0).toString(16).padStart(4, "0")}`;
}

/** Encode a text for a URL. A lone surrogate becomes its byte again. */
export function urlPart(text) {
  const lone = text.match(LONE) ?? [];
  const parts = text.split(LONE).map(encodeURIComponent);
  return parts.map((part, index) => (index < lone.length ? part + percent(lone[index]) : part)).join("");
}

function percent(character) {
  const code = character.charCodeAt(0);
  return code >= 0xdc80 && code <= 0xdcff ? `%${(code - 0xdc00).toString(16)}` : "%EF%BF%BD";
}

/** Return a regular expression that only matches this text. Serf and txserf select members by regular expressions. */
export const exactly = (text) => text.replace(/[\\.+*?()|[\]{}^$]/g, "\\$&");

/** Return the URL's parameter that selects the member with this name. */
export const named = (name) => `name=${urlPart(exactly(name))}`;

/** Return a member's address and port. */
export function address(member) {
  if (member.address === null) return "";
  return member.address.includes(":") ? `[${member.address}]:${member.port}` : `${member.address}:${member.port}`;
}

/** Return a member's tags, sorted except for the first: "role=web, rack=r1, zone=a". */
export function tags(member, first = "role") {
  const names = Object.keys(member.tags).sort((a, b) => (b === first) - (a === first) || (a < b ? -1 : 1));
  return names.map((name) => `${name}=${member.tags[name]}`).join(", ");
}

/** Return a time of day such as "10:02", or "10:02:37" with *seconds*. */
export function clock(at, seconds = false) {
  const then = new Date(at);
  const parts = [then.getHours(), then.getMinutes(), ...(seconds ? [then.getSeconds()] : [])];
  return parts.map((part) => String(part).padStart(2, "0")).join(":");
}

/** Return the name of a day: "Today", "Yesterday", "Wed 16 Dec". *now* is a time of today. */
export function day(at, now) {
  const then = new Date(at);
  const yesterday = new Date(now);
  yesterday.setDate(yesterday.getDate() - 1);
  if (then.toDateString() === new Date(now).toDateString()) return "Today";
  if (then.toDateString() === yesterday.toDateString()) return "Yesterday";
  return then.toLocaleDateString("en-GB", { weekday: "short", day: "numeric", month: "short" });
}

/** Return a duration in ms as text: "40 s", "3 min", "1 h 20 min", "3 d". */
export function duration(ms) {
  const seconds = Math.max(0, Math.round(ms / 1000));
  if (seconds < 60) return `${seconds} s`;
  const minutes = Math.floor(seconds / 60);
  if (minutes < 60) return `${minutes} min`;
  const hours = Math.floor(minutes / 60);
  if (hours < 3 && minutes % 60 > 0) return `${hours} h ${minutes % 60} min`;
  return hours < 48 ? `${hours} h` : `${Math.floor(hours / 24)} d`;
}

/** Return a round trip in seconds as text: "0.42 ms", "180 ms". */
export function roundTrip(seconds) {
  const ms = seconds * 1000;
  return `${ms >= 10 ? ms.toFixed(0) : Number(ms.toPrecision(2))} ms`;
}

/** Return a number with commas: "1,204". */
export const number = (value) => value.toLocaleString("en");

/** Return a number with its noun: "1 member", "1,204 members". */
export const count = (value, one, many = `${one}s`) => `${number(value)} ${value === 1 ? one : many}`;

/** Join names for a sentence: "a, b and 3 more". */
export function some(names, most = 3) {
  if (names.length > most) return `${names.slice(0, most).join(", ")} and ${number(names.length - most)} more`;
  return names.length < 2 ? names.join("") : `${names.slice(0, -1).join(", ")} and ${names.at(-1)}`;
}

// Evaluate the members: whether all is well, which ones match, their order, and what the failed ones share.
// This module does not use the DOM.

import { address, clock, duration, number, some, tags } from "./format.js";

const LATELY = 15 * 60_000; // ms that a changed member stays near the top
const FRESH = 60 * 60_000; // ms that a failure is new
const FEW = 3; // failed members are needed before a shared tag means anything

/** Return whether a member is still part of the cluster. Members that left on purpose are not. */
export const counts = ({ status }) => status !== "left" && status !== "none";

/** Return the time of a member's last change in ms since 1970, or 0 if txserf has seen no change. */
export const changedAt = (member) => member.last?.time ?? 0;

/** Return the value of a member's tag, or "" if the tag is missing. */
export const valueOf = (member, tag) => (Object.hasOwn(member.tags, tag) ? member.tags[tag] : "");

const isFailed = ({ status }) => status === "failed";
const latestFirst = (a, b) => changedAt(b) - changedAt(a);

/** Describe the state or the last change of a member: "failed for 3 min", "restarted 2 min ago", "alive". */
export function doing(member, now) {
  const ago = duration(now - changedAt(member));
  if (!member.last) return member.status;
  if (member.status === "failed") return `failed for ${ago}`;
  if (member.status !== "alive") return member.status;
  const { type, before } = member.last;
  const did = { failed: "back", left: "restarted", leaving: "restarted" }[before] ?? "joined";
  return `${type === "member-update" ? "changed tags" : did} ${ago} ago`;
}

/**
 * Return the summary for the top of the page.
 *
 * `how` is "starting", "ok", "failed", "agent" (the agent is unreachable) or "txserf" (txserf does not respond). `headline`,
 * `more` and `about` are texts, and `failed` is the number of failed members. `clue` contains the tag that they share, with
 * the words before and after it, or null. `isFresh` is true after a recent failure.
 */
export function judge({ members, samples, state, lostSince }, now) {
  const here = members.filter(counts);
  const failed = here.filter(isFailed).sort(latestFirst);
  const alive = here.length - failed.length;
  const all = here.length === 1 ? "The only member is alive" : `All ${number(alive)} alive`;
  const since = (at) => `${clock(at)}, for ${duration(now - at)}`;
  const lastKnown = here.length === 0 || state?.isolated ? "" : ` Last known: ${failed.length > 0 ? `${number(alive)} alive, ${number(failed.length)} failed` : all}.`;
  const verdict = { more: "", about: "", clue: null, isFresh: false, failed: failed.length };
  if (lostSince !== null) {
    return { ...verdict, how: "txserf", headline: "No response", about: `From txserf since ${since(lostSince)}.${lastKnown}` };
  }
  if (state === null || (state.healthy && here.length === 0)) return { ...verdict, how: "starting", headline: "Connecting …" };
  if (!state.healthy) {
    const headline = state.agent === null ? "Agent unreachable" : "Not up to date";
    return { ...verdict, how: "agent", headline, about: `Since ${since(state.since)}.${lastKnown}` };
  }
  if (state.isolated) {
    const headline = `${state.node ?? "The agent"} reaches no other member`;
    const others = number(here.length - 1);
    const about = `Either ${state.node ?? "the agent"} is cut off, or all ${others} others have failed.`;
    return { ...verdict, how: "agent", headline, about };
  }
  if (failed.length === 0) {
    const last = samples.findLastIndex((sample) => sample[2] > 0);
    const calm = samples[last + 1]?.[0] ?? state.started;
    return { ...verdict, how: "ok", headline: all, about: `No failures for ${duration(now - calm)}` };
  }
  const texts = blame(failed, sharedTag(members), now);
  const isFresh = now - changedAt(failed[0]) < FRESH;
  return { ...verdict, how: "failed", headline: `${number(failed.length)} failed`, more: `${number(alive)} alive`, ...texts, isFresh };
}

// Return `clue` and `about` for failed members.
function blame(failed, shared, now) {
  const isOne = (member) => shared !== null && valueOf(member, shared.tag) === shared.value;
  const isWhole = shared !== null && shared.failed === shared.all;
  const ago = (member) => (member?.last ? ` for ${duration(now - member.last.time)}` : "");
  const others = isWhole ? failed.filter((member) => !isOne(member)) : failed;
  const names = some(others.map((member) => member.name + ago(member)));
  const clue = shared && {
    before: isWhole ? `All ${number(shared.all)} with` : `${shared.failed === shared.of ? "All" : `${number(shared.failed)} of the`} ${number(shared.of)} have`,
    tag: shared.tag,
    value: shared.value,
    after: isWhole ? ago(failed.findLast(isOne)) : "",
  };
  return { clue, about: isWhole && names ? `Also ${names}` : names };
}

/** Return the members as the page shows them: an isolated agent knows nothing about the others. */
export function maskUnknown(members, state) {
  if (!state?.isolated) return members;
  return members.map((member) => {
    if (member.name === state.node || !counts(member)) return member;
    return { ...member, status: "unknown", last: null };
  });
}

/** Return whether a member matches the chosen status, tags and search words. */
export function matches(member, { status, tags: wanted, search }, ignoreStatus = false) {
  // A leaving member counts as alive.
  const is = member.status === "leaving" ? "alive" : member.status;
  if (!ignoreStatus && (status ? is !== status : !counts(member))) return false;
  for (const [name, value] of Object.entries(wanted)) if (valueOf(member, name) !== value) return false;
  if (!search) return true;
  member.searched ??= `${member.name}\n${address(member)}\n${tags(member)}`.toLowerCase();
  return search.toLowerCase().split(/\s+/).every((word) => member.searched.includes(word));
}

/** Return the members in three sections: failed, recently changed and all others. */
export function sections(members, now) {
  const [failed, lately, others] = [[], [], []];
  for (const member of members) {
    if (isFailed(member)) failed.push(member);
    else (now - changedAt(member) < LATELY ? lately : others).push(member);
  }
  return [
    { title: "Failed", members: failed.sort(latestFirst) },
    { title: "Changed in the last 15 min", members: lately.sort(latestFirst) },
    { title: failed.length + lately.length > 0 ? "All others" : "", members: others },
  ].filter((section) => section.members.length > 0);
}

/** Return the tags with a value that at least two members share. `role` comes first. */
export function groupingTags(members) {
  const values = new Map(); // by tag
  const found = new Set();
  for (const member of members) {
    for (const name in member.tags) {
      if (found.has(name)) continue;
      if (!values.has(name)) values.set(name, new Set());
      const seen = values.get(name);
      if (seen.has(member.tags[name])) found.add(name);
      else seen.add(member.tags[name]);
    }
  }
  return [...found].sort((a, b) => (b === "role") - (a === "role") || (a < b ? -1 : 1));
}

/**
 * Return the number of all and of failed members for each value of a tag. The value "" means that the tag is missing.
 *
 * Groups with the most failed members come first. The others are sorted by name.
 */
export function groups(members, tag) {
  const found = new Map();
  for (const member of members) {
    if (!counts(member)) continue;
    const value = valueOf(member, tag);
    if (!found.has(value)) found.set(value, { value, all: 0, failed: 0 });
    const group = found.get(value);
    group.all++;
    if (isFailed(member)) group.failed++;
  }
  return [...found.values()].sort((a, b) => b.failed - a.failed || (a.value === "") - (b.value === "") || (a.value < b.value ? -1 : 1));
}

/**
 * Return the tag that most failed members share and whose members fail most, such as a zone or a new version.
 *
 * The result contains `tag` and `value`, the number of members that have it (`all`), the number of these that failed
 * (`failed`), and the number of all failed members (`of`). It is null if there is no such tag.
 *
 * @param hasFailed returns whether to count a member as failed.
 */
export function sharedTag(members, hasFailed = isFailed) {
  const all = members.filter(counts);
  const those = all.filter(hasFailed);
  const least = Math.max(FEW, 0.8 * those.length);
  const tally = new Map(); // by tag and value
  for (const member of those) {
    for (const [tag, value] of Object.entries(member.tags)) {
      const key = JSON.stringify([tag, value]);
      if (!tally.has(key)) tally.set(key, { tag, value, all: 0, failed: 0, of: those.length });
      tally.get(key).failed++;
    }
  }
  const common = [...tally.values()].filter(({ failed }) => failed >= least);
  for (const group of common) for (const member of all) if (valueOf(member, group.tag) === group.value) group.all++;
  const telling = common.filter((group) => group.all <= all.length / 2);
  return telling.sort((a, b) => b.failed / b.all - a.failed / a.all || b.failed - a.failed)[0] ?? null;
}

/** Return the estimated round trip between two coordinates in seconds, as Serf's agents compute it. */
export function roundTrip(a, b) {
  const distance = Math.hypot(...a.vec.map((value, index) => value - b.vec[index])) + a.height + b.height;
  const adjusted = distance + a.adjustment + b.adjustment;
  return adjusted > 0 ? adjusted : distance;
}

/**
 * Return at most *size* members, failed ones first. The selection changes as little as possible when members join or leave.
 */
export function sample(members, size) {
  if (members.length <= size) return members;
  const ranked = members.map((member) => [isFailed(member) ? 0 : 1, hash(member.name), member]);
  return ranked.sort((a, b) => a[0] - b[0] || a[1] - b[1]).slice(0, size).map(([, , member]) => member);
}

// FNV-1a with extra mixing, because many names differ only in their last letter.
function hash(text) {
  let value = 0x811c9dc5;
  for (let index = 0; index < text.length; index++) value = Math.imul(value ^ text.charCodeAt(index), 0x01000193);
  value = Math.imul(value ^ (value >>> 16), 0x85ebca6b);
  return (value ^ (value >>> 13)) >>> 0;
}

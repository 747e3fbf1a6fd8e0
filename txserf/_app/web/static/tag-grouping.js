// Combine changes of tags into entries for the list of events. This module does not use the DOM.
//
// If web2 and web3 lose `http`, and web2 gets it again, the entries are "web3 lost http=8080" and
// "web2 got http=8080 back". So "lost" only names members that are still without the tag.

import { compareTagChanges, tagChangeKind } from "./model.js";

const WINDOW_MS = 120_000; // the longest time between two changes of the same entry
const MAX_VARIANTS = 3; // with more different values, the changes of a tag share one entry
const MAX_ENTRIES = 300; // every member can have its own names for tags

/**
 * Return entries for `groupRecords`, the latest first.
 *
 * The `changes` of an entry have the same `tag` and `kind`. They are like the `tag_changes` of a
 * record, with its `id` and `time`. A change of the kind "back" also has the tag's `downtime`.
 */
export function groupTagChanges(records, allMembers, includesMember) {
  const changes = [];
  for (const { id, time, tag_changes: tagChanges = [] } of records) {
    for (const change of tagChanges) {
      let { tag, before, after, members } = change;
      // A copy of every list triples the time if each of 10,000 members has its own value.
      if (!members.every(includesMember)) {
        members = members.filter(includesMember);
      }
      changes.push({ id, time, kind: tagChangeKind(change), tag, before, after, members });
    }
  }

  const tagsByName = new Map(allMembers.map(({ name, tags }) => [name, tags]));
  const entries = [...groupBy(changes, ({ tag }) => tag).values()]
    .map((changesOfTag) => replaceLossesByReturns(changesOfTag, tagsByName))
    .flatMap((changesOfTag) => [...groupBy(changesOfTag, ({ kind }) => kind).values()])
    .flatMap(splitByTime)
    .flatMap(splitByValues)
    .map((group) => ({ changes: group, end: group.at(-1).time }));
  entries.sort((a, b) => b.end - a.end || compareTagChanges(a.changes[0], b.changes[0]));

  for (const entriesOfTag of groupBy(entries, ({ changes }) => changes[0].tag).values()) {
    removeOutdatedMembers(entriesOfTag, tagsByName);
  }
  const remaining = entries.filter(({ changes }) => changes.length > 0);
  return remaining.slice(0, MAX_ENTRIES).map(completeEntry);
}

// Return the changes of one tag, in which a loss and the later return of the tag are one change.
function replaceLossesByReturns(changes, tagsByName) {
  const losses = new Map(); // by the name of a member that is still without the tag
  const result = [];
  for (const change of changes) {
    if (change.kind === "lost") {
      change.members.forEach((name) => losses.set(name, change));
    }
    if (change.kind !== "got") {
      result.push(change);
      continue;
    }
    for (const [loss, members] of groupBy(change.members, (name) => losses.get(name))) {
      if (loss === undefined) {
        result.push({ ...change, members });
      } else {
        result.push({ ...change, members, kind: "back", downtime: change.time - loss.time });
      }
    }
    change.members.forEach((name) => losses.delete(name));
  }

  // If a member was reaped and has joined again, no record shows the return of its tag.
  const hasTag = (name, tag) => Object.hasOwn(tagsByName.get(name) ?? {}, tag);
  for (const loss of result.filter(({ kind }) => kind === "lost")) {
    loss.members = loss.members.filter((name) => losses.get(name) === loss);
    loss.members = loss.members.filter((name) => !hasTag(name, loss.tag));
  }
  return result.filter(({ members }) => members.length > 0);
}

function splitByTime(changes) {
  const groups = [];
  let previousTime = -Infinity;
  for (const change of changes) {
    if (change.time - previousTime > WINDOW_MS) {
      groups.push([]);
    }
    groups.at(-1).push(change);
    previousTime = change.time;
  }
  return groups;
}

function splitByValues(changes) {
  const variants = [];
  for (const change of changes) {
    const variant = variants.find(([first]) => haveSameValues(first, change));
    if (variant) {
      variant.push(change);
    } else if (variants.length < MAX_VARIANTS) {
      variants.push([change]);
    } else {
      return [changes];
    }
  }
  return variants;
}

function haveSameValues(a, b) {
  return a.before === b.before && a.after === b.after;
}

// An entry moves up with every change that it gains, and can pass a rollback of one of its members.
// So remove every member from the latest entries, until one of them shows its current value.
function removeOutdatedMembers(entries, tagsByName) {
  const shown = new Set();
  for (const entry of entries) {
    for (const change of [...entry.changes].reverse()) {
      for (const name of change.members) {
        if (!shown.has(name) && isCurrent(change, tagsByName.get(name))) {
          shown.add(name);
        }
      }
      change.members = change.members.filter((name) => shown.has(name));
    }
    entry.changes = entry.changes.filter(({ members }) => members.length > 0);
  }
}

function isCurrent({ tag, after }, tags) {
  if (tags === undefined) return true; // the member was reaped
  if (after === null) return !Object.hasOwn(tags, tag);
  return tags[tag] === after;
}

function completeEntry({ changes, end }) {
  const [{ id, tag, members }] = changes;
  const key = JSON.stringify([id, tag, members[0]]);
  const valuesDiffer = !changes.every((change) => haveSameValues(change, changes[0]));
  return { kind: "tags", key, end, changes, valuesDiffer };
}

function groupBy(items, keyOf) {
  const groups = new Map();
  for (const item of items) {
    const key = keyOf(item);
    if (!groups.has(key)) {
      groups.set(key, []);
    }
    groups.get(key).push(item);
  }
  return groups;
}

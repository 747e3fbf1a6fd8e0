// Combine related records into one entry, such as the restart of 96 members.
// This module does not use the DOM.

import { groupTagChanges } from "./tag-grouping.js";

// The longest time between two records of the same entry:
const OUTAGE_WINDOW_MS = 30_000; // failures of different members
const FLAPPING_WINDOW_MS = 600_000; // repeated failures of one member
const MEMBERSHIP_WINDOW_MS = 120_000; // joins, leaves and updates
const REPEAT_WINDOW_MS = 300_000; // equal user events

// How far the record of a failure can lie outside the isolation that caused it.
const ISOLATION_TOLERANCE_MS = 1000;

/**
 * Return the entries, the latest first.
 *
 * Every entry has a `key`, the time of its `end`, and a `kind`: "outage", "membership", "tags",
 * "user", "query" or "gap". Except for "tags", it also has its first `record` and its `start`.
 *
 * @param records the records of `/history`, the oldest first.
 * @param members all members, with their current tags.
 * @param includesMember returns whether to include a member, by name.
 * @param isolations when the agent reached no other member.
 */
export function groupRecords(records, options = {}) {
  const { members = [], includesMember = () => true, isolations = [] } = options;
  const grouper = new RecordGrouper();
  for (const record of records) {
    if (record.type === "member-update" && record.tag_changes) continue; // see groupTagChanges

    if (record.members) {
      for (const name of record.members.filter(includesMember)) {
        grouper.addMemberEvent(record, name);
      }
    } else if (record.type === "user") {
      grouper.addUserEvent(record);
    } else {
      grouper.addQueryOrGap(record);
    }
  }

  for (const entry of grouper.entries) {
    if (entry.kind === "outage") {
      entry.duringIsolation = isolations.some((isolation) => overlaps(entry, isolation));
    }
  }
  const entries = [...groupTagChanges(records, members, includesMember), ...grouper.entries];
  return entries.sort((a, b) => b.end - a.end);
}

function overlaps(outage, isolation) {
  const start = isolation.start - ISOLATION_TOLERANCE_MS;
  const end = isolation.end + ISOLATION_TOLERANCE_MS;
  return outage.lastFailure >= start && outage.start <= end;
}

class RecordGrouper {
  entries = [];

  // The latest entries, which later records can extend:
  #outage = null;
  #outageByMember = new Map();
  #membership = null;
  #userEventByName = new Map();

  addMemberEvent(record, name) {
    const outage = this.#outageByMember.get(name);
    const isDown = outage !== undefined && !outage.recoveries.has(name);

    if (record.type === "member-failed") {
      this.#addFailure(record, name);
    } else if (record.type === "member-join" && isDown) {
      this.#addRecovery(record, name, outage);
    } else {
      this.#addMembershipChange(record, name);
    }
  }

  addUserEvent(record) {
    const last = this.#userEventByName.get(record.name);
    const hasSamePayload = last?.record.payload === record.payload;
    if (hasSamePayload && record.time - last.end < REPEAT_WINDOW_MS) {
      last.count++;
      last.end = record.time;
    } else {
      const entry = this.#addEntry("user", record, { count: 1 });
      this.#userEventByName.set(record.name, entry);
    }
  }

  addQueryOrGap(record) {
    if (record.type === "gap") {
      this.#outage = null; // another agent may report the next failures
    }
    this.#addEntry(record.type, record);
  }

  #addEntry(kind, record, fields = {}) {
    const key = `${kind} ${record.id}`;
    const entry = { kind, key, record, start: record.time, end: record.time, ...fields };
    this.entries.push(entry);
    return entry;
  }

  #addFailure(record, name) {
    const outage = this.#findOutage(name, record.time) ?? this.#startOutage(record);
    const earlierTimes = outage.failures.get(name) ?? [];
    outage.failures.set(name, [...earlierTimes, record.time]);
    outage.recoveries.delete(name);
    outage.lastFailure = record.time;
    outage.end = record.time;
    this.#outageByMember.set(name, outage);
  }

  // Return the outage that a member's failure belongs to, or null.
  #findOutage(name, time) {
    const previous = this.#outageByMember.get(name);
    const isFlapping = previous?.failures.size === 1 && time - previous.end < FLAPPING_WINDOW_MS;
    if (isFlapping) return previous;

    const latest = this.#outage;
    const isOngoing = latest !== null && latest.recoveries.size < latest.failures.size;
    if (isOngoing && time - latest.lastFailure < OUTAGE_WINDOW_MS) return latest;
    return null;
  }

  #startOutage(record) {
    this.#outage = this.#addEntry("outage", record, {
      failures: new Map(), // for every member, the times at which it failed
      recoveries: new Map(), // for every member that is back, the time of its join
      longestDowntime: 0,
    });
    return this.#outage;
  }

  #addRecovery(record, name, outage) {
    const downtime = record.time - outage.failures.get(name).at(-1);
    outage.longestDowntime = Math.max(outage.longestDowntime, downtime);
    outage.recoveries.set(name, record.time);
    outage.end = record.time;
  }

  #addMembershipChange(record, name) {
    if (this.#membership === null || record.time - this.#membership.end > MEMBERSHIP_WINDOW_MS) {
      this.#membership = this.#addEntry("membership", record, { changes: new Map() });
    }
    this.#membership.end = record.time;

    const { changes } = this.#membership;
    const change = record.type.replace("member-", "");
    if (change === "update" && changes.has(name)) return; // the earlier change matters more

    if (change === "join" && changes.get(name) === "leave") {
      changes.set(name, "restart");
    } else {
      changes.set(name, change);
    }
  }
}

// Combine related records into one entry, such as the restart of 96 members. This module does not use the DOM.

// The longest time in ms between two records of the same entry:
const BURST = 30_000; // failures of different members
const CALM = 120_000; // joins, leaves and updates
const FLAP = 600_000; // repeated failures of one member
const SAME = 300_000; // equal user events

const LAG = 1000; // ms by which the record of a failure can lie outside its isolation

/**
 * Return the entries, the latest first.
 *
 * @param records the records of `/history`, the oldest first.
 * @param wanted returns whether to include a member, by name.
 * @param isolated when the agent reached no other member, as [from, to].
 */
export function tell(records, wanted = () => true, isolated = []) {
  const story = new Story();
  for (const record of records) {
    const names = record.members?.filter(wanted);
    if (names === undefined || names.length > 0) story.take(record, names);
  }
  for (const entry of story.entries) {
    const overlaps = ([from, to]) => entry.lastFall >= from - LAG && entry.from <= to + LAG;
    entry.isDoubtful = entry.kind === "failed" && isolated.some(overlaps);
  }
  return story.entries.sort((a, b) => b.at - a.at);
}

class Story {
  entries = [];
  #failures = new Map(); // the entry of each member's last failure
  #burst = null; // the last entry of failures
  #moves = null; // the last entry of joins, leaves and updates
  #events = new Map(); // the last entry of each user event

  take(record, names) {
    switch (record.type) {
      case "member-failed":
        for (const name of names) this.#failed(name, record);
        break;
      case "member-join":
        for (const name of names) this.#joined(name, record);
        break;
      case "member-leave":
      case "member-update":
      case "member-reap":
        for (const name of names) this.#moved(record.type.slice(7), name, record);
        break;
      case "user":
        this.#sent(record);
        break;
      default: // a query, or a gap
        if (record.type === "gap") this.#burst = null; // another agent may report the next failures
        this.#add(record.type, record);
    }
  }

  #add(kind, record, more) {
    const entry = { kind, key: `${kind} ${record.id}`, from: record.time, at: record.time, record, ...more };
    this.entries.push(entry);
    return entry;
  }

  #failed(name, record) {
    const at = record.time;
    const last = this.#failures.get(name);
    let entry = last?.falls.size === 1 && at - last.at < FLAP ? last : null;
    const isOver = this.#burst?.back.size === this.#burst?.falls.size;
    if (!entry && !isOver && at - this.#burst.lastFall < BURST) entry = this.#burst;
    entry ??= this.#burst = this.#add("failed", record, { falls: new Map(), back: new Map(), longest: 0 });
    entry.falls.set(name, [...(entry.falls.get(name) ?? []), at]);
    entry.back.delete(name);
    entry.at = entry.lastFall = at;
    this.#failures.set(name, entry);
  }

  #joined(name, record) {
    const failure = this.#failures.get(name);
    if (failure && !failure.back.has(name)) {
      failure.back.set(name, record.time);
      failure.longest = Math.max(failure.longest, record.time - failure.falls.get(name).at(-1));
      failure.at = record.time;
    } else this.#moved("join", name, record);
  }

  #moved(how, name, record) {
    if (!this.#moves || record.time - this.#moves.at > CALM) this.#moves = this.#add("moves", record, { moves: new Map() });
    const { moves } = this.#moves;
    if (how === "join" && moves.get(name) === "leave") moves.set(name, "restart");
    else if (how !== "update" || !moves.has(name)) moves.set(name, how);
    this.#moves.at = record.time;
  }

  #sent(record) {
    const last = this.#events.get(record.name);
    if (last?.record.payload === record.payload && record.time - last.at < SAME) {
      last.times++;
      last.at = record.time;
    } else this.#events.set(record.name, this.#add("user", record, { times: 1 }));
  }
}

// What the page knows about the cluster. It reads everything once, and then applies the events.

import { maskUnknown } from "./model.js";

const POLL = 1000; // ms between two requests for the state, which show whether the agent is reachable
const DOUBTS = 3; // answers in a row that differ from the page, before the page opens the events again
const RETRY = 3000; // ms before the page requests the events again after the browser has given up
const KEPT = 300; // records of each type, the same as in txserf/web/history.py
const DAY = 24 * 60 * 60_000;

let ahead = 0; // ms by which txserf's clock is ahead of the browser's

/** Return the time of txserf in ms since 1970, because the browser's clock may be wrong. */
export const now = () => Date.now() + ahead;

export class Cluster {
  #changed;
  #byName = new Map(); // the members
  #records = []; // the oldest first
  #answers = new Map(); // by the id of their query
  #began = null; // when txserf began to watch, in ms since 1970
  #samples = []; // [ms since 1970, alive, failed], for each change of these numbers
  #state = null; // the last answer of /state
  #lostSince = null; // ms since 1970, or null while txserf answers
  #events = null; // the open EventSource
  #connections = 0; // how often /events was opened
  #doubts = 0; // how many answers of /state in a row had other numbers of members than the page
  #read = ""; // the state at the last time that the page read everything
  #held = null; // events that arrive while the page reads everything

  /** @param changed called after every change. */
  constructor(changed) {
    this.#changed = changed;
  }

  /** Start to follow the cluster. */
  start() {
    addEventListener("visibilitychange", () => this.#follow());
    this.#follow();
    this.#poll();
  }

  /**
   * Return the current members, events and state.
   *
   * `members` are sorted by name, `records` and `samples` by time. `began` is when txserf began to watch. `isolated` lists
   * the agent's isolations as [from, to]. `state` is null until txserf answers for the first time. `lostSince` is null while txserf answers.
   * All times are in ms since 1970.
   */
  look() {
    for (const record of this.#records) record.answers = this.#answers.get(record.id);
    const members = [...this.#byName.values()].sort((a, b) => (a.name < b.name ? -1 : 1));
    const size = (status) => members.reduce((sum, member) => sum + (member.status === status), 0);
    const [alive, failed] = [size("alive"), size("failed")];
    const last = this.#samples.at(-1);
    if (members.length > 0 && (last?.[1] !== alive || last[2] !== failed)) this.#samples.push([now(), alive, failed]);
    while (this.#samples[1]?.[0] < now() - DAY) this.#samples.shift();
    const isolations = this.#state?.isolations ?? [];
    return {
      members: maskUnknown(members, this.#state),
      began: this.#began,
      records: this.#records,
      samples: this.#samples,
      isolated: isolations.map(([from, to]) => [from, to ?? Infinity]),
      state: this.#state,
      lostSince: this.#lostSince,
    };
  }

  /** Read the answers to queries, which txserf shows only to clients with the token. */
  async loadAnswers(token) {
    const response = await fetch("history", { headers: { Authorization: `Bearer ${token}` } });
    const { records } = await response.json();
    this.#answers = new Map(records.map(({ id, answers }) => [id, answers]));
    this.#changed();
  }

  // -- the state of txserf

  async #poll() {
    const before = JSON.stringify([this.#state, this.#lostSince]);
    try {
      const { now: time, ...state } = await get("state", AbortSignal.timeout(5 * POLL));
      ahead = time - Date.now();
      this.#state = state;
      this.#lostSince = null;
      this.#doubts = this.#agrees() ? 0 : this.#doubts + 1;
    } catch {
      this.#lostSince ??= now();
    }
    const isWrong = this.#doubts >= (this.#events === null ? 1 : DOUBTS);
    if (isWrong) this.#doubts = 0;
    if (isWrong && this.#events !== null) this.#follow(); // nothing arrives, although the connection looks open
    this.#readAll(isWrong);
    if (JSON.stringify([this.#state, this.#lostSince]) !== before) this.#changed();
    setTimeout(() => this.#poll(), POLL);
  }

  // Return whether txserf counts as many members in each status as this page.
  #agrees() {
    const own = {};
    for (const { status } of this.#byName.values()) own[status] = (own[status] ?? 0) + 1;
    const { members } = this.#state;
    return Object.keys({ ...own, ...members }).every((status) => own[status] === members[status]);
  }

  // -- the members and what happened

  // Read everything again, unless the events have reported all changes since the last time.
  async #readAll(isWrong = false) {
    const { members = {}, stale, gaps, repairs } = this.#state ?? {};
    const current = [this.#connections, stale, gaps, repairs, members.failed].join();
    const isReading = this.#held !== null;
    const isNew = current !== this.#read && this.#connections > 0;
    if (isReading || !(isNew || isWrong) || Object.keys(members).length === 0) return;
    this.#held = [];
    try {
      const [all, { began, records, samples }] = await Promise.all([get("members"), get("history")]);
      this.#byName = new Map(all.map((member) => [member.name, member]));
      this.#began = began;
      this.#records = records;
      this.#samples = samples;
      this.#read = current;
    } catch {
      // the next request for the state tries again
    }
    const held = this.#held;
    this.#held = null;
    for (const record of held) this.#take(record);
    this.#changed();
  }

  // Open the events again. A hidden tab does without them, because all tabs together have only six connections to txserf.
  #follow() {
    this.#events?.close();
    const events = (this.#events = document.hidden ? null : new EventSource("events"));
    if (events === null) return;
    const take = ({ data }) => {
      if (this.#held === null) this.#take(JSON.parse(data));
      else this.#held.push(JSON.parse(data));
    };
    events.onopen = () => {
      this.#connections++;
      this.#readAll();
    };
    events.onmessage = take;
    events.addEventListener("gap", take);
    events.onerror = () => {
      if (events.readyState === EventSource.CLOSED) setTimeout(() => events === this.#events && this.#follow(), RETRY);
    };
  }

  // Apply a record of /events. It can replace one with the same id, because txserf updates a query while answers arrive.
  #take({ members, ...record }) {
    record.time = Date.parse(record.time);
    for (const member of members ?? []) this.#change(record, member);
    if (members) record.members = members.map(({ name }) => name);
    const at = this.#records.findIndex(({ id }) => id === record.id);
    if (at === -1) this.#records.push(record);
    else this.#records[at] = record;
    const same = this.#records.filter(({ type }) => type === record.type);
    if (same.length > KEPT) this.#records.splice(this.#records.indexOf(same[0]), 1);
    this.#changed();
  }

  #change({ type, time }, member) {
    // A failure is read after /state has counted it, because only then is an isolation known.
    if (type === "member-failed") return;
    const old = this.#byName.get(member.name);
    if (type === "member-reap") this.#byName.delete(member.name);
    else if (type === "member-update" || old?.status !== member.status) {
      this.#byName.set(member.name, { ...member, last: { type, time, before: old?.status ?? null } });
    }
  }
}

/** Return the JSON of a path. */
export async function get(path, signal) {
  const answer = await fetch(path, { signal });
  if (!answer.ok) throw new Error(`${path}: ${answer.status}`);
  return answer.json();
}

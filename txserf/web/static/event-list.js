// The list of events, the latest first. A line can combine several events, and opens to show them.

import { now } from "./cluster.js";
import { make, sign } from "./dom.js";
import { clock, count, day, duration, number, some } from "./format.js";

const LISTED = 12; // names below a line, before a button shows the others
const NAMED = 3; // names in a line; if there are more, the line only shows their number

/** Shows the entries of `tell` in a list. Unchanged lines keep their elements. */
export class Feed {
  #list;
  #about;
  #lines = new Map(); // by key: the element, and what it says

  /** @param about describes what some members share, such as "all 40 with zone=c". */
  constructor(list, choice, about = () => "") {
    this.#list = list;
    this.#about = about;
    list.addEventListener("click", ({ target }) => {
      if (target.dataset.member) choice.set({ member: target.dataset.member }, true);
    });
  }

  /**
   * Show entries, the latest first.
   *
   * @param nothing the text for an empty list.
   * @param seen when the user last looked, in ms since 1970. A line marks everything that is new since then.
   */
  update(entries, nothing, seen = 0) {
    const lines = new Map();
    const add = (key, says, makeLine) => {
      const old = this.#lines.get(key);
      lines.set(key, old?.says === says ? old : { says, element: makeLine(old?.element) });
    };
    const note = (key, kind, text) => add(key, text, () => make(`li.${kind}`, text));
    const news = entries.filter(({ at }) => seen > 0 && at > seen).length;
    const noteNews = (index) => {
      if (index === news && news > 0) note("seen", "day.seen", `New since you last looked, ${duration(now() - seen)} ago ↑`);
    };
    let today = day(now(), now());
    entries.forEach((entry, index) => {
      noteNews(index);
      const on = day(entry.at, now());
      if (on !== today) note(on, "day", (today = on));
      const parts = PARTS[entry.kind](entry, this.#about);
      add(entry.key, JSON.stringify([entry.at, parts]), (old) => row(entry.at, parts, old?.querySelector("details")?.open));
    });
    noteNews(entries.length);
    if (lines.size === 0) note("nothing", "nothing", nothing);
    for (const [key, { element }] of this.#lines) if (lines.get(key)?.element !== element) element.remove();
    this.#lines = lines;
    // Insert new lines only, so that the line that the user is reading does not move.
    let next = this.#list.firstChild;
    for (const { element } of lines.values()) {
      if (element === next) next = next.nextSibling;
      else this.#list.insertBefore(element, next);
    }
  }
}

// A click on a member's name shows the member.
const buttons = (names) => names.map((name) => make("button.who", name, { type: "button", "data-member": name }));

function row(at, { mark, main, soft = "", more = [] }, isOpen = false) {
  const title = Array.isArray(main) ? buttons(main).flatMap((one, index) => [joint(index, main.length), one]) : [main];
  const text = [make("b", title), " ", make("span.soft", soft)];
  const time = make("time", clock(at), { title: clock(at, true) });
  if (more.length === 0) return make(`li.entry.${mark}`, [time, sign(mark), make("div", text)]);
  const details = make("details", [make("summary", text), ...more.map(([title, names]) => listed(title, names))]);
  details.open = isOpen;
  return make(`li.entry.${mark}`, [time, sign(mark), details]);
}

const joint = (index, size) => (index === 0 ? "" : index === size - 1 ? " and " : ", ");

function listed(title, names) {
  const line = make("p", [make("b", title), " ", ...buttons(names.slice(0, LISTED))]);
  if (names.length > LISTED) {
    const rest = make("button.who.soft", `and ${number(names.length - LISTED)} more`, { type: "button" });
    rest.addEventListener("click", () => rest.replaceWith(...buttons(names.slice(LISTED))));
    line.append(rest);
  }
  return line;
}

// The texts for every kind of entry.
const PARTS = {
  failed({ from, falls, back, at, longest, isDoubtful }, about) {
    const names = [...falls.keys()];
    const isMany = names.length > NAMED;
    const found = { main: isMany ? count(names.length, "member") : names, more: isMany ? [["", names]] : [] };
    if (isDoubtful) return { ...found, mark: "gap", soft: "could not be reached by the agent" };
    const [name] = names;
    const times = falls.get(name).length;
    if (times > 1 && names.length === 1) {
      const since = back.has(name) ? `, back since ${clock(back.get(name))}` : "";
      return { ...found, mark: back.has(name) ? "back" : "failed", soft: `failed ${times} times in ${duration(at - from)}${since}` };
    }
    if (back.size === names.length) return { ...found, mark: "back", soft: `${names.length === 1 ? "is back after" : "are back after up to"} ${duration(longest)}` };
    const shared = isMany && about(names);
    const returned = back.size > 0 && `${number(back.size)} back`;
    return { ...found, mark: "failed", soft: ["failed", shared, returned].filter(Boolean).join(", ") };
  },
  moves({ moves, from, at }) {
    const did = { restart: "restarted", join: "joined", leave: "left", update: "changed tags", reap: "removed" };
    const parts = Object.entries(did).flatMap(([how, text]) => {
      const names = [...moves.keys()].filter((name) => moves.get(name) === how);
      return names.length > 0 ? [[text, names]] : [];
    });
    if (parts.length === 1 && moves.size <= NAMED) return { mark: "moves", main: parts[0][1], soft: parts[0][0] };
    const main = parts.map(([text, names], index) => `${index === 0 ? count(names.length, "member") : number(names.length)} ${text}`).join(", ");
    return { mark: "moves", main, soft: at - from > 60_000 ? `since ${clock(from)}` : "", more: parts };
  },
  user({ record: { name, payload }, times }) {
    return { mark: "user", main: name, soft: times > 1 ? `${payload} · ${times} times` : payload };
  },
  query({ record: { name, payload, asked, answers, missing, done } }) {
    const main = payload ? `${name} ${payload}` : name;
    if (asked === undefined) return { mark: "query", main, soft: "sent by another program, which receives the answers" };
    const more = Object.entries(answers ?? {}).sort((a, b) => b[1].length - a[1].length);
    const answered = asked - missing.length;
    const silent = missing.length > 0 ? `; ${some(missing)} did not` : "";
    const all = asked > 0 && answered === asked ? "all" : number(answered);
    const soft = done ? `${number(asked)} asked, ${all} answered${silent}` : `${number(answered)} answered so far`;
    return { mark: "query", main, soft, more: more.map(([answer, names]) => [`${answer || "(empty)"} · ${number(names.length)}`, names]) };
  },
  gap({ record }) {
    return { mark: "gap", main: `No contact for ${duration(record.seconds * 1000)}`, soft: "Events may be missing here" };
  },
};

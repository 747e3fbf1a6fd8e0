// Show whether everything is all right, in the headline and in the title and icon of the tab.

import { now } from "./cluster.js";
import { byId, make, setText } from "./dom.js";
import { clock, count, duration } from "./format.js";
import { judge } from "./model.js";

// The icon of the tab and the sign next to the headline, for each `how` of `judge`.
const SIGNS = {
  starting: ["icon-starting.svg", "#s-lost"],
  ok: ["icon-ok.svg", "#s-ok"],
  failed: ["icon-failed.svg", "#s-alarm"],
  agent: ["icon-lost.svg", "#s-lost"],
  txserf: ["icon-lost.svg", "#s-lost"],
};
const SPEAK = 10_000; // the shortest time in ms between two sentences for screen readers
const HERE = ["localhost", "127.0.0.1", "[::1]"].includes(location.hostname) ? "Serf cluster" : `Serf at ${location.hostname}`;

export class Verdict {
  #choice;
  #spokenAt = -SPEAK;
  #speaking = 0;
  #told = "";

  constructor(choice) {
    this.#choice = choice;
  }

  update(known) {
    const { how, headline, more, clue, about, failed, isFresh } = judge(known, now());
    document.body.dataset.how = how;
    // An old failure stays red, but the rest of the header does not.
    document.body.classList.toggle("fresh", isFresh);
    const [icon, sign] = SIGNS[how];
    byId("sign").firstElementChild.setAttribute("href", sign);
    setText(byId("headline").firstElementChild, headline);
    setText(byId("headline").lastElementChild, more);
    setText(byId("who"), about);
    this.#showClue(clue);
    document.title = `${headline} · ${HERE}`;
    const link = document.querySelector("link[rel=icon]");
    if (link.getAttribute("href") !== icon) link.setAttribute("href", icon);
    // Do not announce changes in the number of living members, such as restarts.
    const news = `${how} ${failed}`;
    if (news !== this.#told) this.#speak(more ? `${headline}, ${more}.` : `${headline}.`);
    this.#told = news;
  }

  // Show the tag that failed members share. A click on it selects these members.
  #showClue(clue) {
    const place = byId("clue");
    const key = JSON.stringify(clue);
    if (place.dataset.key === key) return;
    place.dataset.key = key;
    place.hidden = clue === null;
    if (clue === null) return;
    const { before, tag, value, after } = clue;
    const button = make("button", `${tag}=${value}`, { type: "button", title: "Show these members" });
    button.addEventListener("click", () => this.#choice.set({ by: tag, tags: { [tag]: value } }, true));
    place.replaceChildren(`${before} `, button, after);
  }

  #speak(text) {
    clearTimeout(this.#speaking);
    const wait = Math.max(0, this.#spokenAt + SPEAK - performance.now());
    this.#speaking = setTimeout(() => {
      this.#spokenAt = performance.now();
      setText(byId("spoken"), text);
    }, wait);
  }
}

/** Show txserf's own state at the bottom of the page. */
export function showService({ state, lostSince }) {
  const line = byId("service-line");
  if (lostSince !== null) setText(line, `txserf has not responded since ${clock(lostSince)}. This page keeps trying.`);
  line.classList.toggle("trouble", lostSince !== null);
  if (lostSince !== null || state === null) return;
  const trouble = [
    [state.dropped, "event", "lost because the buffer was full"],
    [state.unreadable, "record", "could not be read"],
    [state.cut_off, "reader", "disconnected for being too slow"],
  ].flatMap(([size, what, how]) => (size > 0 ? [`${count(size, what)} ${how}`] : []));
  line.classList.toggle("trouble", trouble.length > 0 || !state.healthy);
  const agent = state.healthy ? `Live from agent ${state.agent} since ${clock(state.since)}` : `txserf keeps trying: ${state.reason}`;
  setText(line, [agent, ...trouble].join(" · "));
  const rows = {
    Agents: state.agents.join(", "),
    Connections: state.connections,
    Failovers: state.failovers,
    Gaps: state.gaps,
    "Dropped events": state.dropped,
    "Unreadable records": state.unreadable,
    "Changes found by a resync": state.repairs,
    "Open pages and readers": state.readers,
    "Readers disconnected": state.cut_off,
    "Running for": duration(now() - state.started),
    txserf: state.txserf,
  };
  byId("state").replaceChildren(...Object.entries(rows).map(([name, value]) => make("div", [make("dt", name), make("dd", value)])));
}

// Update all parts of the page when the cluster or the user's choice changes.

import { Actions } from "./actions.js";
import { Choice } from "./url-state.js";
import { Cluster, now } from "./cluster.js";
import { Details } from "./member-details.js";
import { byId, eachFrame } from "./dom.js";
import { Feed } from "./event-list.js";
import { number } from "./format.js";
import { Groups } from "./tag-tiles.js";
import { Members } from "./member-list.js";
import { matches, sharedTag } from "./model.js";
import { tell } from "./event-grouping.js";
import { Timeline } from "./timeline.js";
import { showService, Verdict } from "./headline.js";

const AWAY = 120_000; // ms; after a longer absence, a line marks new events
const TOGETHER = 100; // ms to collect changes before drawing, which can take this long with 50,000 members
const TICK = 5000; // ms between two updates of texts such as "3 min ago"

// When the user last looked, by the browser's clock. It is stored, so that the page also marks new events after it was closed.
const SEEN = `txserf seen ${location.pathname}`;
let seen = Number(localStorage.getItem(SEEN));
if (Date.now() - seen < AWAY) seen = 0;

let waiting = null; // the timer for changes that are not drawn yet
let known; // the last result of `Cluster.look`
const draw = eachFrame(show);
const choice = new Choice(draw);
const cluster = new Cluster(() => {
  // Browsers draw no frames for a hidden tab, but its title and icon are still visible.
  waiting ??= setTimeout(() => {
    waiting = null;
    if (document.hidden) verdict.update(cluster.look());
    else draw();
  }, TOGETHER);
});
const verdict = new Verdict(choice);
const groups = new Groups(choice);
const timeline = new Timeline(choice);
const members = new Members(choice);
const feed = new Feed(byId("feed"), choice, about);
const details = new Details(choice, new Actions(cluster, reach));

function show() {
  known = cluster.look();
  verdict.update(known);
  showService(known);
  groups.update(known.members);
  timeline.update(known);
  members.update(known.members);
  const { search, tags } = choice.filter;
  const isFiltered = search !== "" || Object.keys(tags).length > 0;
  const wanted = isFiltered && new Set(known.members.filter((one) => matches(one, choice.filter, true)).map(({ name }) => name));
  feed.update(tell(known.records, (name) => !wanted || wanted.has(name), known.isolated), isFiltered ? "No events from these members." : "No events yet.", seen && seen + now() - Date.now());
  byId("events-about").hidden = !isFiltered;
  details.update(known);
  document.querySelector("main").dataset.part = choice.part;
  for (const button of byId("tabs").children) button.setAttribute("aria-pressed", String(button.dataset.part === choice.part));
  for (const button of document.querySelectorAll(".changes")) {
    button.hidden = !known.state?.actions;
    button.disabled = !known.state?.healthy || known.lostSince !== null;
  }
  const node = known.state?.node;
  if (choice.view === "map" && node) import("./latency-map.js").then(({ showMap }) => showMap(members.found, node, groups.tag, choice));
}

// Describe what some members share that failed together.
function about(names) {
  const those = new Set(names);
  const shared = sharedTag(known.members, ({ name }) => those.has(name));
  if (shared === null) return "";
  return `${shared.failed === shared.all ? "all " : ""}${number(shared.failed)} with ${shared.tag}=${shared.value}`;
}

// Return which members a query would reach. Only the chosen tags count, because Serf cannot use the search text.
function reach() {
  const { tags } = choice.filter;
  const reached = known.members.filter((one) => one.status === "alive" && matches(one, { tags, status: "", search: "" }));
  return { tags, size: reached.length };
}

for (const button of byId("tabs").children) button.addEventListener("click", () => choice.set({ part: button.dataset.part }));
addEventListener("visibilitychange", () => {
  const before = Number(localStorage.getItem(SEEN));
  if (document.hidden) localStorage.setItem(SEEN, String(Date.now()));
  else if (Date.now() - before > AWAY) seen = before;
  draw();
});
addEventListener("keydown", (event) => {
  if (document.querySelector("dialog[open]")) return;
  if (event.key === "/" && !event.target.matches("input, select")) {
    event.preventDefault();
    byId("search").focus();
  } else if (event.key === "Escape" && choice.member) {
    choice.set({ member: "" });
    byId("rows").focus();
  } else if (event.key === "Escape" && event.target === byId("search")) choice.set({ q: "" });
});
addEventListener("resize", draw);
setInterval(draw, TICK);
cluster.start();

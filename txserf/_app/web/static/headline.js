// Show the health of the cluster in the headline, and in the title and icon of the tab.

import { serverTime } from "./cluster.js";
import { byId, createButton, setText } from "./dom.js";
import { summarize } from "./summary.js";

const ICONS_BY_HEALTH = {
  starting: { favicon: "icon-starting.svg", symbol: "#icon-lost" },
  ok: { favicon: "icon-ok.svg", symbol: "#icon-ok" },
  unlisted: { favicon: "icon-lost.svg", symbol: "#icon-lost" },
  failed: { favicon: "icon-failed.svg", symbol: "#icon-alarm" },
  "agent-lost": { favicon: "icon-lost.svg", symbol: "#icon-lost" },
  "txserf-lost": { favicon: "icon-lost.svg", symbol: "#icon-lost" },
};
const ANNOUNCE_INTERVAL_MS = 10_000; // the shortest time between two sentences for screen readers
const LOOPBACK_HOSTS = ["localhost", "127.0.0.1", "[::1]"];

export class Headline {
  #urlState;
  #sharedTagKey = "";
  #announcedKey = "";
  #announcedAt = -Infinity;
  #announceTimer = null;

  constructor(urlState) {
    this.#urlState = urlState;
  }

  update(snapshot) {
    const summary = summarize(snapshot, serverTime());
    document.title = `${summary.headline} · ${clusterName()}`;
    document.body.dataset.health = summary.health;
    // An old failure stays red, but the rest of the header does not.
    document.body.classList.toggle("fresh", summary.isFresh);

    renderIcons(summary.health);
    setText(byId("headline").firstElementChild, summary.headline);
    setText(byId("headline").lastElementChild, summary.subtitle);
    setText(byId("health-detail"), summary.detail);
    setText(byId("health-warning"), summary.warning);
    this.#renderSharedTag(summary.sharedTag);
    this.#announce(summary);
  }

  #renderSharedTag(sharedTag) {
    const key = JSON.stringify(sharedTag);
    if (key === this.#sharedTagKey) return;
    this.#sharedTagKey = key;

    byId("shared-tag").hidden = sharedTag === null;
    if (sharedTag === null) return;

    const { before, tag, value, after } = sharedTag;
    const button = createButton("button", `${tag}=${value}`, () => {
      this.#urlState.push({ by: tag, tags: { [tag]: value }, q: "", status: "", part: "members" });
    });
    button.title = "Show these members";
    byId("shared-tag").replaceChildren(`${before} `, button, after);
  }

  // Notify screen readers, but not of changes in the number of live members, such as restarts.
  #announce({ health, failedCount, headline, subtitle }) {
    const key = `${health} ${failedCount}`;
    if (key === this.#announcedKey) return;
    this.#announcedKey = key;

    let sentence = `${headline}.`;
    if (subtitle) {
      sentence = `${headline}, ${subtitle}.`;
    }
    const delay = Math.max(0, this.#announcedAt + ANNOUNCE_INTERVAL_MS - performance.now());
    clearTimeout(this.#announceTimer);
    this.#announceTimer = setTimeout(() => {
      this.#announcedAt = performance.now();
      setText(byId("announcement"), sentence);
    }, delay);
  }
}

function clusterName() {
  if (LOOPBACK_HOSTS.includes(location.hostname)) return "Serf cluster";
  return `Serf at ${location.hostname}`;
}

function renderIcons(health) {
  const { favicon, symbol } = ICONS_BY_HEALTH[health];
  byId("health-icon").firstElementChild.setAttribute("href", symbol);

  const link = document.querySelector("link[rel=icon]");
  if (link.getAttribute("href") !== favicon) {
    link.setAttribute("href", favicon);
  }
}

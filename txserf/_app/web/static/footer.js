// Show txserf's own state at the bottom of the page.

import { serverTime } from "./cluster.js";
import { byId, createDefinition, setText } from "./dom.js";
import * as format from "./format.js";

export function updateFooter({ state, lostSince }) {
  const line = byId("service-line");
  if (lostSince !== null) {
    const since = format.timeOfDay(lostSince);
    setText(line, `txserf has not responded since ${since}. This page keeps trying.`);
    line.classList.add("warning");
  } else if (state !== null) {
    const warnings = listWarnings(state);
    setText(line, [describeConnection(state), ...warnings].join(" · "));
    line.classList.toggle("warning", warnings.length > 0 || !state.live);
    renderStatistics(state);
  }
}

function describeConnection(state) {
  if (!state.live) return `txserf keeps trying: ${state.reason}`;
  return `Live from agent ${state.agent} since ${format.timeOfDay(state.since)}`;
}

function listWarnings(state) {
  const warnings = [];
  if (state.dropped > 0) {
    warnings.push(`${format.count(state.dropped, "event")} lost because the buffer was full`);
  }
  if (state.unreadable > 0) {
    warnings.push(`${format.count(state.unreadable, "record")} could not be read`);
  }
  if (state.cut_off > 0) {
    warnings.push(`${format.count(state.cut_off, "reader")} disconnected for being too slow`);
  }
  return warnings;
}

function renderStatistics(state) {
  byId("state").replaceChildren(
    createDefinition("Agents", format.nameList(state.agents)),
    createDefinition("Connections", state.connections),
    createDefinition("Failovers", state.failovers),
    createDefinition("Gaps", state.gaps),
    createDefinition("Dropped events", state.dropped),
    createDefinition("Unreadable records", state.unreadable),
    createDefinition("Open pages and readers", state.readers),
    createDefinition("Readers disconnected", state.cut_off),
    createDefinition("Running for", format.duration(serverTime() - state.started)),
    createDefinition("txserf", state.txserf),
  );
}

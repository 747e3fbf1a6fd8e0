// Summarize the health of the cluster for the headline. This module does not use the DOM.

import * as format from "./format.js";
import { changedAt, findSharedTag, isFailed, isInCluster, latestFirst, tagValue } from "./model.js";

const FRESH_MS = 60 * 60_000; // how long a failure counts as new

/**
 * Return the summary of a `Cluster.snapshot`:
 *
 * - `health`: "starting", "ok", "failed", "agent-lost" or "txserf-lost".
 * - `headline`, `subtitle` and `detail`: texts.
 * - `warning`: a fault that leaves the page up to date, such as a failed template, or "".
 * - `sharedTag`: the `tag` and `value` of failed members with a text `before` and `after`, or null.
 * - `failedCount`: the number of failed members.
 * - `isFresh`: whether a member has failed recently.
 */
export function summarize(snapshot, now) {
  const members = snapshot.members.filter(isInCluster);
  return {
    subtitle: "",
    detail: "",
    warning: formatWarning(snapshot),
    sharedTag: null,
    isFresh: false,
    failedCount: members.filter(isFailed).length,
    ...describeHealth(members, snapshot, now),
  };
}

function describeHealth(members, { samples, state, lostSince }, now) {
  if (lostSince !== null) return describeLostTxserf(members, state, lostSince, now);

  const isStarting = state === null || (state.live && members.length === 0);
  if (isStarting) return { health: "starting", headline: "Connecting …" };
  if (!state.live) return describeLostAgent(members, state, now);
  if (state.isolated) return describeIsolation(members, state);
  if (members.some(isFailed)) return describeFailures(members, now);

  const lastFailure = samples.findLastIndex(({ failed }) => failed > 0);
  const healthySince = samples[lastFailure + 1]?.time ?? state.started;
  return {
    health: "ok",
    headline: formatCounts(members),
    detail: `No failures for ${format.duration(now - healthySince)}`,
  };
}

function describeLostTxserf(members, state, lostSince, now) {
  return {
    health: "txserf-lost",
    headline: "No response",
    detail: `From txserf since ${formatSince(lostSince, now)}.${formatLastKnown(members, state)}`,
  };
}

function describeLostAgent(members, state, now) {
  let headline = "Not up to date";
  if (state.agent === null) {
    headline = "Agent unreachable";
  }
  const detail = `Since ${formatSince(state.since, now)}.${formatLastKnown(members, state)}`;
  return { health: "agent-lost", headline, detail };
}

function describeIsolation(members, { node }) {
  return {
    health: "agent-lost",
    headline: `${node ?? "The agent"} reaches no other member`,
    detail: formatIsolation(node ?? "the agent", members.length - 1),
  };
}

function formatIsolation(node, peerCount) {
  if (peerCount === 0) return "It has not rejoined its cluster, and knows only itself.";
  if (peerCount === 1) return `Either ${node} is cut off, or the other member has failed.`;
  return `Either ${node} is cut off, or all ${format.number(peerCount)} others have failed.`;
}

function describeFailures(members, now) {
  const failed = members.filter(isFailed).sort(latestFirst);
  return {
    health: "failed",
    headline: `${format.number(failed.length)} failed`,
    subtitle: `${format.number(members.length - failed.length)} alive`,
    isFresh: now - changedAt(failed[0]) < FRESH_MS,
    ...describeCause(failed, findSharedTag(members), now),
  };
}

// Return `sharedTag` and `detail`. *group* is the result of `findSharedTag`.
function describeCause(failed, group, now) {
  if (group === null) return { detail: formatFailed(failed, now) };
  if (group.failed === group.total) return describeFailedGroup(failed, group, now);

  let before = `All ${format.number(failed.length)} have`;
  if (group.failed < failed.length) {
    before = `${format.number(group.failed)} of the ${format.number(failed.length)} have`;
  }
  return {
    sharedTag: { before, tag: group.tag, value: group.value, after: "" },
    detail: formatFailed(failed, now),
  };
}

function describeFailedGroup(failed, { tag, value, total }, now) {
  const firstToFail = failed.findLast((member) => tagValue(member, tag) === value);
  const before = `All ${format.number(total)} with`;
  const after = formatDowntime(firstToFail, now);

  const others = failed.filter((member) => tagValue(member, tag) !== value);
  let detail = formatFailed(others, now);
  if (detail !== "") {
    detail = `Also ${detail}`;
  }
  return { sharedTag: { before, tag, value, after }, detail };
}

function formatWarning({ state, lostSince }) {
  if (lostSince !== null || !state?.live || state.healthy) return "";
  return `Warning: ${state.reason}`;
}

function formatFailed(members, now) {
  return format.nameList(members.map((member) => member.name + formatDowntime(member, now)));
}

function formatDowntime(member, now) {
  if (!member.last) return "";
  return ` for ${format.duration(now - member.last.time)}`;
}

function formatSince(time, now) {
  return `${format.timeOfDay(time)}, for ${format.duration(now - time)}`;
}

function formatLastKnown(members, state) {
  if (members.length === 0 || state?.isolated) return "";
  return ` Last known: ${formatCounts(members)}.`;
}

function formatCounts(members) {
  const failed = members.filter(isFailed).length;
  const alive = members.length - failed;
  if (failed > 0) return `${format.number(alive)} alive, ${format.number(failed)} failed`;
  if (alive === 1) return "The only member is alive";
  return `All ${format.number(alive)} alive`;
}

// The map: members near the center have a short round trip from the agent's own node.
// This module loads when the user first opens the map.

import { fetchJson } from "./cluster.js";
import { byId, createElement, createIcon, createSvg, setText } from "./dom.js";
import * as format from "./format.js";
import { estimateRoundTrip, isFailed, isInCluster, stableSample, tagValue } from "./model.js";

const MAX_MEMBERS = 150; // because each needs a request to the agent
const NAMES_PER_REQUEST = 28; // a request can have 32 parameters
const MAX_COLORS = 6; // further values of the tag are gray
const REFRESH_INTERVAL_MS = 30_000; // txserf caches coordinates for this time
const RETRY_INTERVAL_MS = 3000; // while members or coordinates are missing
const MIN_ROUND_TRIP = 1e-5; // seconds; a logarithmic scale has no zero
const MARGIN_PX = 24;
const LETTER_WIDTH_PX = 7; // approximately
const LINE_HEIGHT_PX = 14;

let coordinates = new Map(); // by the name of their member
let lastRequest = { key: "", time: -Infinity };

/**
 * Show the map.
 *
 * @param options.members the members that match the user's filter.
 * @param options.localNode the name of the member in the center.
 * @param options.tag the tag whose values have colors.
 * @param options.onSelect called with the name of a member that the user clicks on.
 */
export async function updateMap(options) {
  const sample = stableSample(options.members.filter(isInCluster), MAX_MEMBERS);
  render(sample, options);

  const sampleNames = sample.map(({ name }) => name);
  const names = [...new Set([options.localNode, ...sampleNames])];
  if (sample.length === 0 || !needsRefresh(names)) return;

  try {
    await loadCoordinates(names);
  } catch {
    return; // the map keeps the last coordinates
  }
  render(sample, options);
}

function needsRefresh(names) {
  const age = performance.now() - lastRequest.time;
  const isComplete = names.join("\n") === lastRequest.key && coordinates.size >= names.length;
  if (isComplete) return age > REFRESH_INTERVAL_MS;
  return age > RETRY_INTERVAL_MS;
}

async function loadCoordinates(names) {
  lastRequest = { key: names.join("\n"), time: performance.now() };

  const requests = [];
  for (let start = 0; start < names.length; start += NAMES_PER_REQUEST) {
    const batch = names.slice(start, start + NAMES_PER_REQUEST);
    const query = batch.map(format.nameParameter).join("&");
    requests.push(fetchJson(`coordinates?status=.*&${query}`));
  }
  const responses = await Promise.all(requests);
  coordinates = new Map(responses.flat().map((coordinate) => [coordinate.name, coordinate]));
}

function render(sample, { members, localNode, tag, onSelect }) {
  if (byId("network").hidden) return; // the user has closed the map during a request

  const svg = byId("map");
  const located = sample.filter(({ name }) => coordinates.has(name));
  if (located.length < 2 || !coordinates.has(localNode)) {
    setText(byId("map-text"), "No coordinates are known yet.");
    svg.replaceChildren();
    return;
  }
  renderCaption(located.length, members.length, localNode);

  const values = coloredValues(sample, tag);
  const points = located.map((member) => ({
    member,
    isCenter: member.name === localNode,
    color: values.indexOf(tagValue(member, tag)),
    exponent: roundTripExponent(localNode, member.name),
  }));
  points.sort((a, b) => a.color - b.color);

  // The legend comes first, because it changes the size of the map.
  renderLegend(values, located.some(isFailed));
  const scale = new RadialScale(svg, points);
  const markers = points.map((point, index) => {
    const angle = (2 * Math.PI * index) / points.length;
    return createMarker(point, scale.position(point, angle), onSelect);
  });
  addLabels(markers, svg.clientWidth);

  svg.replaceChildren(...createRings(scale), ...markers.map(({ element }) => element));
}

function coloredValues(members, tag) {
  const values = new Set(members.map((member) => tagValue(member, tag)));
  values.delete("");
  return [...values].sort().slice(0, MAX_COLORS);
}

function roundTripExponent(fromName, toName) {
  const seconds = estimateRoundTrip(coordinates.get(fromName), coordinates.get(toName));
  return Math.log10(Math.max(seconds, MIN_ROUND_TRIP));
}

/** A logarithmic scale: every ring has ten times the round trip of the one inside it. */
class RadialScale {
  constructor(svg, points) {
    const exponents = points.map(({ exponent }) => exponent);
    const remotePoints = points.filter(({ isCenter }) => !isCenter);
    const remoteExponents = remotePoints.map(({ exponent }) => exponent);
    this.min = Math.floor(Math.min(...remoteExponents));
    this.max = Math.max(this.min + 1, Math.ceil(Math.max(...exponents)));
    this.center = { x: svg.clientWidth / 2, y: svg.clientHeight / 2 };
  }

  radius(exponent) {
    const outerRadius = Math.min(this.center.x, this.center.y) - MARGIN_PX;
    const fraction = (exponent - this.min + 0.5) / (this.max - this.min + 0.5);
    return fraction * outerRadius;
  }

  position({ isCenter, exponent }, angle) {
    if (isCenter) return this.center;
    return {
      x: this.center.x + this.radius(exponent) * Math.sin(angle),
      y: this.center.y - this.radius(exponent) * Math.cos(angle),
    };
  }
}

function createRings(scale) {
  const { x, y } = scale.center;
  const elements = [];
  for (let exponent = scale.min + 1; exponent <= scale.max; exponent++) {
    const radius = scale.radius(exponent);
    elements.push(createSvg("circle", { class: "ring", cx: x, cy: y, r: radius }));
    elements.push(createSvg("text", { x, y: y - radius - 3 }, format.roundTrip(10 ** exponent)));
  }
  return elements;
}

function createMarker({ member, color }, { x, y }, onSelect) {
  const { name, status } = member;
  const element = createSvg("g", { class: "marker", transform: `translate(${x} ${y})` });
  if (isFailed(member)) {
    element.classList.add("failed");
  } else {
    element.classList.add(`color${color}`);
  }
  element.append(
    createSvg("title", {}, `${name}, ${status}`),
    createSvg("use", { href: `#icon-${status}`, x: -6, y: -6, width: 12, height: 12 }),
  );
  element.addEventListener("click", () => onSelect(name));
  return { x, y, name, element };
}

// Write names to the right of their markers if there is room. A tooltip shows the others.
function addLabels(markers, width) {
  const occupied = markers.map(({ x, y }) => ({ left: x - 6, right: x + 6, y }));
  for (const { x, y, name, element } of markers) {
    const right = x + 10 + LETTER_WIDTH_PX * format.printable(name).length;
    const needed = { left: x + 7, right, y };
    const fits = right <= width && !occupied.some((box) => overlaps(box, needed));
    if (fits) {
      occupied.push({ left: x + 8, right, y });
      element.append(createSvg("text", { x: 9, y: 4 }, name));
    }
  }
}

function overlaps(a, b) {
  const isSameLine = Math.abs(a.y - b.y) < LINE_HEIGHT_PX;
  return isSameLine && a.right > b.left && a.left < b.right;
}

function renderCaption(count, total, localNode) {
  let text = `Members near the center have a short round trip from ${localNode}.`;
  if (count < total) {
    text = `${format.number(count)} of ${format.number(total)} members. ${text}`;
  }
  setText(byId("map-text"), text);
}

function renderLegend(values, hasFailures) {
  const items = values.map((value, index) => {
    const swatch = createElement(`i.color${index}`);
    return createElement("li", [swatch, createElement("span", value)]);
  });
  if (hasFailures) {
    items.push(createElement("li", [createIcon("failed"), "failed"]));
  }
  byId("legend").replaceChildren(...items);
}

// The map: members near the center have a short round trip from the agent's own node. This module loads when the user first
// opens the map.

import { get } from "./cluster.js";
import { byId, make, makeSvg, setText, sign } from "./dom.js";
import { named, number, printable, roundTrip as inMs } from "./format.js";
import { counts, groups, roundTrip, sample, valueOf } from "./model.js";

const MOST = 150; // members on the map, because each needs a request to the agent
const PART = 28; // names in a request, which can have 32 parameters
const COLORS = 6; // values of the tag with their own color; the others are gray
const EVERY = 30_000; // ms between two requests for the same members; txserf caches coordinates for this time
const AGAIN = 3000; // ms between two requests if members or coordinates are missing
const MARGIN = 24; // px
const LETTER = 7; // px, the approximate width of a letter

let places = new Map(); // the coordinate of each member
let asked = ""; // the names in the last request
let askedAt = -Infinity;

/** Show members around *node*, colored by a tag. */
export function showMap(found, node, tag, choice) {
  const members = sample(found.filter(counts), MOST);
  const names = [...new Set([node, ...members.map(({ name }) => name)])];
  const isNew = names.join("\n") !== asked || places.size < names.length;
  if (members.length > 0 && performance.now() - askedAt > (isNew ? AGAIN : EVERY)) {
    asked = names.join("\n");
    askedAt = performance.now();
    read(names).then(() => draw(found, members, node, tag, choice), () => {}); // after an error, the map keeps the last places
  }
  draw(found, members, node, tag, choice);
}

async function read(names) {
  const parts = [];
  while (names.length > 0) parts.push(get(`coordinates?status=.*&${names.splice(0, PART).map(named).join("&")}`));
  places = new Map((await Promise.all(parts)).flat().map((place) => [place.name, place]));
}

function draw(found, members, node, tag, choice) {
  const svg = byId("map");
  const center = places.get(node);
  const values = groups(members, tag).map(({ value }) => value).filter(Boolean).sort().slice(0, COLORS);
  const color = (member) => values.indexOf(valueOf(member, tag));
  const shown = members.filter(({ name }) => center && places.has(name)).sort((a, b) => color(a) - color(b));
  const part = shown.length < found.length ? `${number(shown.length)} of ${number(found.length)} members. ` : "";
  setText(byId("map-text"), shown.length < 2 ? "No coordinates are known yet." : `${part}Members near the center have a short round trip from ${node}.`);
  if (shown.length < 2) return svg.replaceChildren();
  // Each ring is ten times as far away as the one inside it.
  const powers = shown.map(({ name }) => Math.log10(Math.max(roundTrip(center, places.get(name)), 1e-5)));
  const least = Math.floor(Math.min(...powers.filter((_, index) => shown[index].name !== node)));
  const most = Math.max(least + 1, Math.ceil(Math.max(...powers)));
  const middle = [svg.clientWidth / 2, svg.clientHeight / 2];
  const radius = (power) => ((power - least + 0.5) / (most - least + 0.5)) * (Math.min(...middle) - MARGIN);
  const rings = [];
  for (let power = least + 1; power <= most; power++) {
    const text = makeSvg("text", { x: middle[0], y: middle[1] - radius(power) - 3 });
    setText(text, inMs(10 ** power));
    rings.push(makeSvg("circle", { class: "ring", cx: middle[0], cy: middle[1], r: radius(power) }), text);
  }
  const marks = shown.map((member, index) => {
    const { name, status } = member;
    const [angle, far] = [(2 * Math.PI * index) / shown.length, name === node ? 0 : radius(powers[index])];
    const [x, y] = [middle[0] + far * Math.sin(angle), middle[1] - far * Math.cos(angle)];
    const isFailed = status === "failed";
    const group = makeSvg("g", { class: `spot ${isFailed ? "failed" : `c${color(member)}`}`, transform: `translate(${x} ${y})` });
    const title = makeSvg("title");
    setText(title, `${name}, ${status}`);
    group.append(title, makeSvg("use", { href: `#s-${status}`, x: -6, y: -6, width: 12, height: 12 }));
    group.addEventListener("click", () => choice.set({ member: name }, true));
    return { x, y, name, group };
  });
  label(marks, svg.clientWidth);
  svg.replaceChildren(...rings, ...marks.map(({ group }) => group));
  const legend = values.map((value, index) => make("li", [make(`i.c${index}`), make("span", value)]));
  const failed = shown.some(({ status }) => status === "failed") ? [make("li", [sign("failed"), "failed"])] : [];
  byId("legend").replaceChildren(...legend, ...failed);
}

// Write names to the right of their members if there is room. The mouse pointer shows the others.
function label(marks, width) {
  const taken = marks.map(({ x, y }) => [x - 6, x + 6, y]);
  for (const { x, y, name, group } of marks) {
    const end = x + 10 + LETTER * printable(name).length;
    if (end > width || taken.some(([left, right, at]) => right > x + 7 && left < end && Math.abs(at - y) < 14)) continue;
    taken.push([x + 8, end, y]);
    const text = makeSvg("text", { x: 9, y: 4 });
    setText(text, name);
    group.append(text);
  }
}

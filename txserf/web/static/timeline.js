// The number of failed members over time. Marks for user events show whether the trouble began with a deploy.

import { now as time } from "./cluster.js";
import { byId, make, makeSvg, setText } from "./dom.js";
import { clock, number } from "./format.js";

const HOUR = 3_600_000;
const HOURS = ["1", "6", "24"]; // what the user can choose
const STEPS = [1, 2, 5, 10, 30, 60, 120, 240].map((minutes) => minutes * 60_000); // ms between two labels
const TOP = 17; // px above the chart, for the marks
const BOTTOM = 16; // px below the chart, for the hours
const LETTER = 6.6; // px, the approximate width of a letter
const LONGEST = 24; // letters in a label

export class Timeline {
  #choice;
  #svg = byId("timeline");
  #data = null;
  #pointer = null; // px from the left

  constructor(choice) {
    this.#choice = choice;
    for (const hours of HOURS) {
      const button = make("button", `${hours} h`, { type: "button", "data-hours": hours });
      button.addEventListener("click", () => choice.set({ hours }));
      byId("hours").append(button);
    }
    new ResizeObserver(() => this.#draw()).observe(this.#svg);
    const point = (x) => {
      this.#pointer = x;
      this.#draw();
    };
    this.#svg.addEventListener("pointermove", ({ clientX }) => point(clientX - this.#svg.getBoundingClientRect().left));
    this.#svg.addEventListener("pointerleave", () => point(null));
  }

  update({ began, records, samples, isolated, state, lostSince }) {
    const now = time();
    // By default, show the last hour during trouble, and otherwise the last day.
    const last = samples.at(-1);
    const usual = last?.[2] > 0 && now - last[0] < HOUR ? "1" : "24";
    const hours = HOURS.includes(this.#choice.hours) ? this.#choice.hours : usual;
    for (const button of byId("hours").children) button.setAttribute("aria-pressed", String(button.dataset.hours === hours));
    const isCut = began > now - hours * HOUR; // nobody knows what happened before
    const from = isCut ? Math.min(began, now - 1000) : now - hours * HOUR;
    byId("hours").hidden = now - began < HOUR;
    // The last value before the start is still valid at the start.
    const before = samples.findLastIndex(([at]) => at <= from);
    const isKnown = ([at]) => !isolated.some(([start, end]) => at >= start && at < end);
    const line = samples.slice(Math.max(before, 0)).filter(isKnown).map(([at, alive, failed]) => ({ at: Math.max(at, from), alive, failed }));
    const marks = records.filter(({ type, time }) => type === "user" && time > from);
    const gaps = records.filter(({ type, time }) => type === "gap" && time > from).map(({ time, seconds }) => [time - seconds * 1000, time]);
    for (const [start, end] of isolated) if (end > from) gaps.push([start, Math.min(end, now)]);
    const lost = lostSince ?? (state?.healthy === false ? state.since : null);
    if (lost !== null) gaps.push([lost, now]);
    const period = isCut ? `Since ${clock(began)}` : `Last ${hours === "1" ? "hour" : `${hours} hours`}`;
    this.#data = { now, from, period, line, marks, gaps, known: lost ?? now };
    this.#draw();
  }

  #draw() {
    if (this.#data === null) return;
    const { now, from, line } = this.#data;
    const [width, height] = [this.#svg.clientWidth, this.#svg.clientHeight];
    const most = Math.max(0, ...line.map(({ failed }) => failed));
    const parts = [];
    const plot = {
      width,
      height,
      most,
      base: height - BOTTOM,
      place: (at) => (Math.max(0, at - from) / (now - from)) * width,
      add(tag, attributes, text = "") {
        const part = makeSvg(tag, attributes);
        setText(part, text);
        parts.push(part);
      },
    };
    drawHours(plot, this.#data);
    drawFailed(plot, this.#data);
    drawMarks(plot, this.#data);
    if (this.#pointer !== null) plot.add("path", { class: "cursor", d: `M${this.#pointer} ${TOP}V${plot.base}` });
    this.#svg.replaceChildren(...parts);
    this.#say(most, from + (this.#pointer / width) * (now - from));
  }

  #say(most, pointed) {
    const { period, line, marks, gaps } = this.#data;
    const all = `${period}: ${most > 0 ? `up to ${number(most)} failed` : gaps.length > 0 ? "no known failures" : "no failures"}`;
    const events = marks.slice(-5).map(({ time, name, payload }) => `${name} ${payload} at ${clock(time)}`);
    this.#svg.setAttribute("aria-label", [all, ...events].join(", "));
    const value = line.findLast((one) => one.at <= pointed);
    const there = value && !gaps.some(([start, end]) => start <= pointed && pointed < end) ? `${number(value.alive)} alive, ${number(value.failed)} failed` : "unknown";
    setText(byId("past-text"), this.#pointer === null ? all : `${clock(pointed)}: ${there}`);
  }
}

function drawHours({ add, place, base, width, height }, { now, from }) {
  const zone = new Date(now).getTimezoneOffset() * 60_000;
  const step = STEPS.find((ms) => (now - from) / ms <= 7);
  for (let at = Math.ceil((from - zone) / step) * step + zone; at < now; at += step) {
    const x = place(at);
    add("path", { class: "tick", d: `M${x} ${base}v4` });
    if (x > 16 && x < width - 50) add("text", { class: "hour", x, y: height - 2 }, clock(at));
  }
  add("text", { class: "hour now", x: width, y: height - 2 }, "now");
}

function drawFailed({ add, place, base, width, most }, { line, gaps, known }) {
  for (const [start, end] of gaps) {
    add("rect", { class: "gap", x: place(start), y: TOP, width: Math.max(3, place(end) - place(start)), height: base - TOP });
  }
  const bars = line.map(({ at, failed }, index) => {
    if (failed === 0) return "";
    const x = Math.floor(place(at));
    const end = Math.max(x + 2, Math.floor(place(line[index + 1]?.at ?? known)));
    return `M${x} ${base}v${-Math.max(3, (failed / most) * (base - TOP))}H${end}V${base}z`;
  });
  add("path", { class: "fallen", d: bars.join("") });
  add("path", { class: "base", d: `M0 ${base}H${width}` });
}

// Draw the user events. The latest ones get labels, as long as there is room.
function drawMarks({ add, place, base, width }, { marks }) {
  const spots = marks.map(({ time, name, payload }) => ({ x: Math.min(place(time), width - 5), text: `${name} ${payload}`.slice(0, LONGEST) }));
  for (const { x } of spots) add("path", { class: "mark", d: `M${x} ${TOP - 5}V${base}M${x} 3l5 5-5 5-5-5z` });
  let free = width; // px from the left, up to which there is room
  for (const { x, text } of spots.reverse()) {
    const long = LETTER * text.length;
    const isLeft = free === width && x + 9 + long > width;
    if (!isLeft && x + 9 + long > free) continue;
    add("text", { class: `label${isLeft ? " left" : ""}`, x: isLeft ? x - 9 : x + 9, y: 12 }, text);
    free = isLeft ? x - 9 - long : x - 6;
  }
}

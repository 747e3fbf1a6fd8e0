// The list of members, the most urgent first. Only visible rows have elements, so that thousands of members are no problem.

import { now } from "./cluster.js";
import { byId, eachFrame, make, setText, sign } from "./dom.js";
import { address as addressOf, number, tags } from "./format.js";
import { doing, matches, sections } from "./model.js";

const SPARE = 8; // rows above and below the visible ones
const ENDING = 8; // letters at the end of a name that are never cut, because names often differ only there
const STATUSES = ["failed", "unknown", "alive", "left"];

export class Members {
  /** The members that match the choice. */
  found = [];

  #choice;
  #byName = new Map();
  #items = []; // names of members and titles of sections, in their order on the page
  #tops = [0]; // px above each item, and the total height
  #rows = []; // elements, which are reused while the list scrolls
  #chosen = ""; // the user's choice at the last update
  #current = ""; // the member that the keyboard has selected
  #isPointed = false; // whether the mouse pointer is on the list
  #list = byId("rows");
  #space = byId("space");
  #draw = eachFrame(() => this.#show());

  constructor(choice) {
    this.#choice = choice;
    // This handles the list, and also the whole page, which scrolls on a phone.
    document.addEventListener("scroll", this.#draw, { capture: true, passive: true });
    new ResizeObserver(() => this.#measure()).observe(this.#list);
    this.#list.addEventListener("keydown", (event) => this.#key(event));
    this.#space.addEventListener("click", ({ target }) => {
      const row = this.#rows.find(({ element }) => element.contains(target));
      if (row?.name) this.#pick((this.#current = row.name));
    });
    this.#list.addEventListener("pointerenter", ({ pointerType }) => (this.#isPointed = pointerType === "mouse"));
    this.#list.addEventListener("pointerleave", () => {
      this.#isPointed = false;
      this.#arrange();
    });
    byId("search").addEventListener("input", ({ target }) => choice.set({ q: target.value }));
    for (const status of STATUSES) {
      const chip = make("button.chip", [sign(status), `${status} `, make("b", "0")], { type: "button", "data-status": status });
      chip.addEventListener("click", () => choice.set({ status: choice.status === status ? "" : status }, true));
      byId("statuses").append(chip);
    }
    for (const button of byId("view").children) button.addEventListener("click", () => choice.set({ view: button.dataset.view }, true));
  }

  /** Show these members according to the user's choice. */
  update(members) {
    const { filter, q, status, view } = this.#choice;
    this.#byName = new Map(members.map((member) => [member.name, member]));
    this.found = members.filter((member) => matches(member, filter));
    const longest = this.found.reduce((most, { name }) => Math.max(most, name.length), 0);
    this.#list.style.setProperty("--longest", `${longest + 2}ch`);
    if (byId("search").value !== q) byId("search").value = q;
    for (const button of byId("view").children) button.setAttribute("aria-pressed", String(button.dataset.view === view));
    this.#list.hidden = view === "map";
    byId("network").hidden = view !== "map";
    const some = members.filter((member) => matches(member, filter, true));
    for (const chip of byId("statuses").children) {
      const size = some.filter((member) => matches(member, { status: chip.dataset.status, tags: {}, search: "" })).length;
      setText(chip.lastChild, number(size));
      chip.setAttribute("aria-pressed", String(chip.dataset.status === status));
      chip.hidden = size === 0 && chip.dataset.status !== status;
    }
    this.#showTags();
    const chosen = JSON.stringify(filter);
    const isChosen = chosen !== this.#chosen;
    this.#chosen = chosen;
    // Keep the order while the user points at the list, so that no row moves away. A new choice changes it immediately.
    const isHeld = this.#isPointed || this.#list.matches(":focus-visible");
    if (isChosen || !isHeld || this.#items.length === 0) this.#arrange();
    if (isChosen) this.#list.scrollTop = 0;
    this.#draw();
  }

  #showTags() {
    const chosen = Object.entries(this.#choice.tags);
    const place = byId("chosen");
    const key = JSON.stringify(chosen);
    if (place.dataset.key === key) return;
    place.dataset.key = key;
    const chips = chosen.map(([name, value]) => {
      const chip = make("button.chip.drop", `${name}=${value}`, { type: "button", "aria-label": `Remove the filter ${name}=${value}` });
      chip.addEventListener("click", () => this.#choice.toggleTag(name, value));
      return chip;
    });
    place.replaceChildren(...chips);
  }

  // -- drawing

  #arrange() {
    const parts = sections(this.found, now());
    this.#items = parts.flatMap(({ title, members }) => [...(title ? [{ title, size: members.length }] : []), ...members.map(({ name }) => name)]);
    byId("nobody").hidden = this.found.length > 0;
    this.#measure();
  }

  #measure() {
    const style = getComputedStyle(this.#list);
    const [row, title] = ["--row", "--title"].map((name) => Number.parseFloat(style.getPropertyValue(name)));
    this.#tops = [0];
    for (const item of this.#items) this.#tops.push(this.#tops.at(-1) + (typeof item === "string" ? row : title));
    this.#draw();
  }

  // Return the index of the item at this position.
  #at(top) {
    let [low, high] = [0, this.#items.length];
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.#tops[middle + 1] <= top) low = middle + 1;
      else high = middle;
    }
    return low;
  }

  #show() {
    if (this.#list.hidden) return;
    this.#space.style.height = `${this.#tops.at(-1)}px`;
    const view = this.#list.getBoundingClientRect();
    const start = Math.max(0, view.top);
    const top = start - this.#space.getBoundingClientRect().top;
    const first = Math.max(0, this.#at(top) - SPARE);
    const last = Math.min(this.#items.length, this.#at(top + Math.min(innerHeight, view.bottom) - start) + SPARE);
    while (this.#rows.length < last - first) this.#addRow();
    // An item keeps its element while the list scrolls.
    const used = new Map();
    for (let index = first; index < last; index++) used.set(this.#rows[index % this.#rows.length], index);
    this.#list.removeAttribute("aria-activedescendant");
    for (const row of this.#rows) {
      row.element.hidden = !used.has(row);
      if (used.has(row)) this.#fill(row, used.get(row));
    }
  }

  #addRow() {
    const name = make("span.cell.name", [make("span"), make("span")]);
    const others = ["doing", "tags", "address"].map((kind) => make(`span.cell.${kind}`));
    const cells = [...name.children, ...others];
    const mark = sign("alive");
    const element = make("div.row", [mark, name, ...others], { id: `row-${this.#rows.length}` });
    this.#space.append(element);
    this.#rows.push({ element, mark, cells, name: "" });
  }

  #fill(row, index) {
    const item = this.#items[index];
    const { element, mark, cells } = row;
    const write = (name, ...texts) => {
      const ending = [...name].slice(-ENDING).join("");
      [name.slice(0, name.length - ending.length), ending, ...texts].forEach((text, at) => setText(cells[at], text));
    };
    const isTitle = typeof item === "object";
    row.name = isTitle ? "" : item;
    element.style.transform = `translateY(${this.#tops[index]}px)`;
    element.classList.toggle("title", isTitle);
    element.classList.toggle("current", !isTitle && item === this.#current);
    element.setAttribute("role", isTitle ? "presentation" : "option");
    if (isTitle) element.removeAttribute("aria-selected");
    if (isTitle) return write(`${item.title} · ${number(item.size)}`, "", "", "");
    // A removed member stays until the order can change.
    const member = this.#byName.get(item) ?? { name: item, status: "none", tags: {}, address: null };
    const { name, status, port, address } = member;
    element.setAttribute("aria-selected", String(name === this.#choice.member));
    if (name === this.#current) this.#list.setAttribute("aria-activedescendant", element.id);
    if (element.dataset.status !== status) {
      element.dataset.status = status;
      mark.setAttribute("class", `sign ${status}`);
      mark.firstChild.setAttribute("href", `#s-${status}`);
    }
    // Leave out Serf's default port.
    write(name, doing(member, now()), tags(member, this.#choice.by || undefined), port === 7946 ? address : addressOf(member));
  }

  // -- the keyboard

  #key(event) {
    const page = Math.max(1, Math.floor(this.#list.clientHeight / (this.#tops[1] ?? 1)) - 1);
    const steps = { ArrowDown: 1, ArrowUp: -1, PageDown: page, PageUp: -page, Home: -Infinity, End: Infinity };
    if (event.key === "Enter" || event.key === " ") {
      this.#pick(this.#current);
      requestAnimationFrame(() => byId("details-close").focus());
    } else if (event.key in steps) this.#move(steps[event.key]);
    else return;
    event.preventDefault();
  }

  #move(step) {
    const names = this.#items.filter((item) => typeof item === "string");
    if (names.length === 0) return;
    const at = names.indexOf(this.#current);
    this.#current = names[Math.min(Math.max(at === -1 ? 0 : at + step, 0), names.length - 1)];
    const index = this.#items.indexOf(this.#current);
    const most = this.#tops[Math.max(0, index - 1)]; // also shows the title above the row
    const least = this.#tops[index + 1] - this.#list.clientHeight;
    this.#list.scrollTop = Math.max(least, Math.min(this.#list.scrollTop, most));
    if (this.#choice.member) this.#choice.set({ member: this.#current }); // the open panel follows
    this.#draw();
  }

  #pick(name) {
    if (name) this.#choice.set({ member: this.#choice.member === name ? "" : name }, true);
  }
}

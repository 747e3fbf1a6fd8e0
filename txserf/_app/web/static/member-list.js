// The list of members, the most urgent first.
// It is a virtual list: only visible rows have elements, so that it can hold thousands of members.

import { serverTime } from "./cluster.js";
import { byId, createElement, createIcon, oncePerFrame, setIcon, setText } from "./dom.js";
import * as format from "./format.js";
import { describeStatus, describeTagChanges, splitIntoSections } from "./model.js";

const OVERSCAN = 8; // rows above and below the visible ones
const SUFFIX_LENGTH = 8; // the end of a name is never cut, because names often differ only there
const HOLD_MS = 10_000; // how long the order stays after the user's last input
const DEFAULT_GOSSIP_PORT = 7946;

export class MemberList {
  #urlState;
  #membersByName = new Map();
  #matching = [];
  #items = []; // { name } for a member and { title } for a section, in their order on the page
  #offsets = [0]; // px above each item, and finally the total height
  #rows = [];
  #renderedTop = 0; // px from the top of the window to the first item
  #filterKey = "";
  #currentName = ""; // the member that the keyboard has selected
  #holdTimer = null; // runs while the order stays, so that no row moves away from the user
  #list = byId("rows");
  #container = byId("row-container");
  #scheduleRender = oncePerFrame(() => this.#render());

  constructor(urlState) {
    this.#urlState = urlState;
    // This handles the list, and also the whole page, which scrolls on a phone.
    document.addEventListener("scroll", () => this.#onScroll(), { capture: true });
    new ResizeObserver(() => this.#computeOffsets()).observe(this.#list);

    this.#container.addEventListener("click", (event) => this.#onClick(event));
    this.#list.addEventListener("keydown", (event) => this.#onKeyDown(event));
    for (const type of ["pointermove", "pointerdown", "wheel", "keydown"]) {
      this.#list.addEventListener(type, () => this.#holdOrder(), { passive: true });
    }
    this.#list.addEventListener("pointerleave", ({ pointerType }) => {
      // A finger also leaves when it is lifted, or begins to scroll.
      if (pointerType === "mouse") this.#releaseOrder();
    });
  }

  /**
   * @param members all members.
   * @param matching those that match the user's filter.
   */
  update(members, matching) {
    this.#membersByName = new Map(members.map((member) => [member.name, member]));
    this.#matching = matching;

    let longestName = 0;
    for (const { name } of matching) {
      longestName = Math.max(longestName, name.length);
    }
    this.#list.style.setProperty("--name-width", `${longestName + 2}ch`);

    const filterKey = JSON.stringify(this.#urlState.filter);
    if (filterKey !== this.#filterKey) {
      this.#filterKey = filterKey;
      this.#reorder();
      this.#list.scrollTop = 0;
      this.#render(); // now, or #onScroll would take this for the user's scrolling
    } else if (this.#holdTimer === null || this.#items.length === 0) {
      this.#reorder();
    }
    this.#scheduleRender();
  }

  // -- layout

  #holdOrder() {
    clearTimeout(this.#holdTimer);
    this.#holdTimer = setTimeout(() => this.#releaseOrder(), HOLD_MS);
  }

  #releaseOrder() {
    clearTimeout(this.#holdTimer);
    this.#holdTimer = null;
    this.#reorder();
  }

  #reorder() {
    this.#items = [];
    for (const { title, members } of splitIntoSections(this.#matching, serverTime())) {
      if (title) {
        this.#items.push({ title: `${title} · ${format.number(members.length)}` });
      }
      for (const { name } of members) {
        this.#items.push({ name });
      }
    }
    byId("no-members").hidden = this.#matching.length > 0;
    this.#computeOffsets();
  }

  #computeOffsets() {
    const style = getComputedStyle(this.#list);
    const rowHeight = Number.parseFloat(style.getPropertyValue("--row-height"));
    const titleHeight = Number.parseFloat(style.getPropertyValue("--title-height"));

    let offset = 0;
    this.#offsets = [offset];
    for (const item of this.#items) {
      if (item.title) {
        offset += titleHeight;
      } else {
        offset += rowHeight;
      }
      this.#offsets.push(offset);
    }
    this.#scheduleRender();
  }

  // Return the index of the item at an offset, by binary search.
  #indexAt(offset) {
    let low = 0;
    let high = this.#items.length;
    while (low < high) {
      const middle = Math.floor((low + high) / 2);
      if (this.#offsets[middle + 1] <= offset) {
        low = middle + 1;
      } else {
        high = middle;
      }
    }
    return low;
  }

  #visibleRange() {
    const bounds = this.#list.getBoundingClientRect();
    const origin = this.#container.getBoundingClientRect().top;
    const top = Math.max(0, bounds.top) - origin;
    const bottom = Math.min(innerHeight, bounds.bottom) - origin;
    return {
      start: Math.max(0, this.#indexAt(top) - OVERSCAN),
      end: Math.min(this.#items.length, this.#indexAt(bottom) + OVERSCAN),
    };
  }

  // -- rendering

  #render() {
    if (this.#list.hidden) return;
    this.#container.style.height = `${this.#offsets.at(-1)}px`;
    this.#renderedTop = this.#container.getBoundingClientRect().top;
    this.#list.removeAttribute("aria-activedescendant");

    const { start, end } = this.#visibleRange();
    while (this.#rows.length < end - start) {
      const row = new Row(`row-${this.#rows.length}`);
      this.#rows.push(row);
      this.#container.append(row.element);
    }

    const usedRows = new Set();
    for (let index = start; index < end; index++) {
      // An item keeps its row while the list scrolls.
      const row = this.#rows[index % this.#rows.length];
      this.#renderItem(row, index);
      usedRows.add(row);
    }
    for (const row of this.#rows) {
      row.element.hidden = !usedRows.has(row);
    }
  }

  #renderItem(row, index) {
    const { title, name } = this.#items[index];
    row.element.style.transform = `translateY(${this.#offsets[index]}px)`;
    if (title) {
      row.showTitle(title);
      return;
    }

    const member = this.#membersByName.get(name) ?? removedMember(name);
    const isCurrent = name === this.#currentName;
    const isSelected = name === this.#urlState.member;
    const firstTag = this.#urlState.by || "role";
    row.showMember(member, { isCurrent, isSelected, firstTag });
    if (isCurrent) {
      this.#list.setAttribute("aria-activedescendant", row.element.id);
    }
  }

  // -- mouse and keyboard

  #onScroll() {
    // The browser also scrolls by itself, to keep the rows in place when the headline grows.
    const distance = this.#container.getBoundingClientRect().top - this.#renderedTop;
    if (Math.abs(distance) >= 1) this.#holdOrder();
    this.#scheduleRender();
  }

  #onClick({ target }) {
    const row = this.#rows.find(({ element }) => element.contains(target));
    if (row?.memberName) {
      this.#currentName = row.memberName;
      this.#urlState.toggle("member", row.memberName);
    }
  }

  #onKeyDown(event) {
    const itemHeight = this.#offsets[1] ?? 1;
    const pageSize = Math.max(1, Math.floor(this.#list.clientHeight / itemHeight) - 1);
    const steps = {
      ArrowDown: 1,
      ArrowUp: -1,
      PageDown: pageSize,
      PageUp: -pageSize,
      Home: -Infinity,
      End: Infinity,
    };

    if (event.key in steps) {
      event.preventDefault();
      this.#moveCursor(steps[event.key]);
    } else if (event.key === "Enter" || event.key === " ") {
      event.preventDefault();
      if (this.#currentName) {
        this.#urlState.toggle("member", this.#currentName);
      }
      requestAnimationFrame(() => byId("details-close").focus());
    }
  }

  #moveCursor(step) {
    const memberItems = this.#items.filter((item) => !item.title);
    if (memberItems.length === 0) return;

    const position = memberItems.findIndex(({ name }) => name === this.#currentName);
    let item = memberItems[0];
    if (position !== -1) {
      item = memberItems[clamp(position + step, 0, memberItems.length - 1)];
    }
    this.#currentName = item.name;
    this.#scrollIntoView(this.#items.indexOf(item));

    if (this.#urlState.member) {
      this.#urlState.replace({ member: item.name }); // the open panel follows
    }
    this.#scheduleRender();
  }

  #scrollIntoView(index) {
    const min = this.#offsets[index + 1] - this.#list.clientHeight;
    const max = this.#offsets[Math.max(0, index - 1)]; // also shows the title above the row
    this.#list.scrollTop = clamp(this.#list.scrollTop, min, max);
  }
}

/** An element of the list, which is reused for other items while the list scrolls. */
class Row {
  memberName = "";

  #icon = createIcon("alive");
  #name = createElement("span.cell.name", [createElement("span"), createElement("span")]);
  #status = createElement("span.cell.status");
  #tags = createElement("span.cell.tags", [createElement("b"), " ", createElement("span")]);
  #address = createElement("span.cell.address");

  constructor(id) {
    const cells = [this.#icon, this.#name, this.#status, this.#tags, this.#address];
    this.element = createElement("div.row", cells, { id });
  }

  showTitle(title) {
    this.memberName = "";
    this.element.classList.add("title");
    this.element.classList.remove("current");
    this.element.setAttribute("role", "presentation");
    this.element.removeAttribute("aria-selected");

    this.#setName(title);
    for (const cell of [this.#status, ...this.#tags.children, this.#address]) {
      setText(cell, "");
    }
  }

  showMember(member, { isCurrent, isSelected, firstTag }) {
    this.memberName = member.name;
    this.element.classList.remove("title");
    this.element.classList.toggle("current", isCurrent);
    this.element.setAttribute("role", "option");
    this.element.setAttribute("aria-selected", String(isSelected));
    if (this.element.dataset.status !== member.status) {
      this.element.dataset.status = member.status;
      setIcon(this.#icon, member.status);
    }

    this.#setName(member.name);
    setText(this.#status, describeStatus(member, serverTime()));
    const change = describeTagChanges(member, { short: true });
    this.element.style.setProperty("--change-width", `${change.length + 2}ch`);
    setText(this.#tags.firstChild, change);
    setText(this.#tags.lastChild, format.tags(member, firstTag));
    setText(this.#address, shortAddress(member));
  }

  #setName(name) {
    const characters = [...name];
    setText(this.#name.firstChild, characters.slice(0, -SUFFIX_LENGTH).join(""));
    setText(this.#name.lastChild, characters.slice(-SUFFIX_LENGTH).join(""));
  }
}

// Return the placeholder for a removed member, whose row stays until the order may change.
function removedMember(name) {
  return { name, status: "none", tags: {}, address: null };
}

function shortAddress(member) {
  if (member.port === DEFAULT_GOSSIP_PORT) return member.address;
  return format.address(member);
}

function clamp(value, min, max) {
  return Math.max(min, Math.min(value, max));
}

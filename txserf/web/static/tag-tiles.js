// The tiles that show the members by the value of a tag. A click on a tile filters the members and events.

import { byId, make, setText, sign } from "./dom.js";
import { number } from "./format.js";
import { groupingTags, groups } from "./model.js";

const MOST = 12; // tiles, before a button shows the others

export class Groups {
  #hasUnknown = false;
  #choice;
  #members = [];
  #all = false;

  constructor(choice) {
    this.#choice = choice;
    byId("by").addEventListener("change", (event) => choice.set({ by: event.target.value }));
  }

  /** The tag of the tiles: the chosen one, otherwise "role" or the first that groups members. */
  get tag() {
    const names = groupingTags(this.#members);
    return names.includes(this.#choice.by) ? this.#choice.by : (names[0] ?? "");
  }

  update(members) {
    this.#members = members;
    this.#hasUnknown = members.some(({ status }) => status === "unknown");
    const names = groupingTags(members);
    const tag = this.tag;
    byId("groups").hidden = names.length === 0;
    const select = byId("by");
    if ([...select.options].map((option) => option.value).join() !== names.join()) {
      select.replaceChildren(...names.map((name) => make("option", name, { value: name })));
    }
    select.value = tag;
    const found = groups(members, tag);
    const shown = this.#all ? found : found.slice(0, MOST);
    const tiles = byId("tiles");
    tiles.querySelector(".more")?.remove();
    while (tiles.children.length > shown.length) tiles.lastChild.remove();
    shown.forEach((group, index) => this.#fill(tiles.children[index] ?? tiles.appendChild(this.#tile()), tag, group));
    if (found.length > MOST) {
      const more = make("button.more", this.#all ? "Show fewer" : `${found.length - MOST} more`, { type: "button" });
      more.addEventListener("click", () => {
        this.#all = !this.#all;
        this.update(this.#members);
      });
      tiles.append(more);
    }
  }

  #tile() {
    const bar = make("span.share", [make("i")], { "aria-hidden": "true" });
    const name = make("span.value", [make("b"), make("span.all")]);
    const tile = make("button.tile", [name, make("span.of", [sign("failed"), make("span")]), bar], { type: "button" });
    tile.addEventListener("click", () => this.#choice.toggleTag(tile.dataset.tag, tile.dataset.value));
    return tile;
  }

  #fill(tile, tag, { value, all, failed }) {
    const [name, of, bar] = tile.children;
    Object.assign(tile.dataset, { tag, value });
    tile.setAttribute("aria-pressed", String(this.#choice.tags[tag] === value));
    setText(name.firstChild, value || `no ${tag}`);
    setText(name.lastChild, number(all));
    setText(of.lastChild, failed === all ? "all" : number(failed));
    of.hidden = failed === 0;
    tile.title = `${tag}=${value}: ${number(all - failed)} of ${number(all)} alive`;
    if (this.#hasUnknown) tile.title = `${tag}=${value}: ${number(all)}, status unknown`;
    tile.setAttribute("aria-label", tile.title);
    // Even one failed member of a thousand must be visible.
    bar.firstChild.style.width = failed === 0 ? "0" : `max(4px, ${(100 * failed) / all}%)`;
  }
}

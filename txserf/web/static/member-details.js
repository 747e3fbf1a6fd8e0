// The panel for one member: its state, its tags, its events and the actions.

import { get, now } from "./cluster.js";
import { byId, make, setText } from "./dom.js";
import { Feed } from "./event-list.js";
import { address, clock, day, duration, named, roundTrip as inMs } from "./format.js";
import { changedAt, doing, roundTrip } from "./model.js";
import { tell } from "./event-grouping.js";

export class Details {
  #choice;
  #actions;
  #feed;
  #drawn = "";

  constructor(choice, actions) {
    this.#choice = choice;
    this.#actions = actions;
    this.#feed = new Feed(byId("details-feed"), choice);
    byId("details-close").addEventListener("click", () => choice.set({ member: "" }));
  }

  update({ members, records, isolated, state }) {
    const member = members.find(({ name }) => name !== "" && name === this.#choice.member);
    byId("details").hidden = !member;
    byId("events").classList.toggle("covered", Boolean(member));
    if (!member) return (this.#drawn = "");
    const at = changedAt(member);
    const since = member.status === "failed" && at ? `, since ${day(at, now()) === "Today" ? "" : `${day(at, now())} `}${clock(at, true)}` : "";
    setText(byId("details-name"), member.name);
    byId("details-status").dataset.status = member.status;
    setText(byId("details-status"), doing(member, now()) + since);
    const own = records.filter((record) => record.members?.includes(member.name));
    this.#feed.update(tell(own, (name) => name === member.name, isolated), `No events in the last ${duration(now() - (records[0]?.time ?? state.started))}.`);
    const drawn = JSON.stringify([member.name, member.status, member.tags]);
    if (drawn === this.#drawn) return;
    this.#drawn = drawn;
    const rows = Object.entries(member.tags).sort(([a], [b]) => (a < b ? -1 : 1));
    byId("details-facts").replaceChildren(...[["Address", address(member)], ...rows].map(fact));
    byId("details-doing").replaceChildren(...this.#actions.forMember(member));
    this.#ask(member, state.node, drawn).catch(() => {}); // the headline already shows that txserf does not respond
  }

  // Request the versions and the round trip, which events do not contain.
  async #ask({ name, status }, node, drawn) {
    const add = (title, text) => drawn === this.#drawn && byId("details-facts").append(fact([title, text]));
    const own = named(name);
    const [member] = await get(`members?${own}`);
    if (!member) return; // the member has just been removed
    add("Protocols", `Serf ${member.versions.delegate.current}, memberlist ${member.versions.protocol.current}`);
    if (status !== "alive" || node === null || node === name) return;
    const [one, other] = await get(`coordinates?${own}&${named(node)}`);
    if (other) add("Round trip", `${inMs(roundTrip(one, other))} from ${node}`);
  }
}

const fact = ([name, value]) => make("div", [make("dt", name), make("dd", value)]);

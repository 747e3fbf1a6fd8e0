// The panel for one member: its status, its tags, its events and the actions.

import { fetchJson, serverTime } from "./cluster.js";
import { byId, createDefinition, setText } from "./dom.js";
import { groupRecords } from "./event-grouping.js";
import { EventList } from "./event-list.js";
import * as format from "./format.js";
import {
  changedAt,
  describeStatus,
  describeTagChanges,
  estimateRoundTrip,
  isFailed,
  isLive,
} from "./model.js";

export class MemberDetails {
  #urlState;
  #actions;
  #eventList;
  #facts = byId("details-facts");
  #factsKey = ""; // changes when the facts must be rendered again

  constructor(urlState, actions) {
    this.#urlState = urlState;
    this.#actions = actions;
    this.#eventList = new EventList(byId("details-feed"), urlState);
    byId("details-close").addEventListener("click", () => urlState.replace({ member: "" }));
  }

  update(snapshot) {
    const selectedName = this.#urlState.member;
    const member = snapshot.members.find(({ name }) => name === selectedName);
    const isOpen = selectedName !== "" && member !== undefined;
    byId("details").hidden = !isOpen;
    byId("events").classList.toggle("covered", isOpen);
    if (!isOpen) {
      this.#factsKey = "";
      return;
    }

    setText(byId("details-name"), member.name);
    byId("details-status").dataset.status = member.status;
    let status = statusText(member, serverTime());
    if (member.last?.tag_changes) {
      status += `: ${describeTagChanges(member)}`;
    }
    if (!isLive(snapshot)) {
      status = `Last known: ${status}`; // on a phone, the panel covers the headline
    }
    setText(byId("details-status"), status);
    this.#renderEvents(member, snapshot);
    this.#renderFacts(member, snapshot.state.node);
  }

  #renderEvents(member, snapshot) {
    const { members, records, isolations, state } = snapshot;
    const memberRecords = records.filter((record) => record.members);
    const includesMember = (name) => name === member.name;
    const entries = groupRecords(memberRecords, { members, includesMember, isolations });

    const knownSince = records[0]?.time ?? state.started;
    let emptyText = "No known events.";
    if (isLive(snapshot)) {
      emptyText = `No events in the last ${format.duration(serverTime() - knownSince)}.`;
    }
    this.#eventList.update(entries, { members, emptyText });
  }

  #renderFacts(member, localNode) {
    const address = format.address(member);
    const key = JSON.stringify([member.name, member.status, member.tags, address, localNode]);
    if (key === this.#factsKey) return;
    this.#factsKey = key;

    this.#facts.replaceChildren(createDefinition("Address", address));
    for (const tag of Object.keys(member.tags).sort()) {
      this.#facts.append(createDefinition(tag, member.tags[tag]));
    }
    byId("details-actions").replaceChildren(...this.#actions.createButtons(member));

    this.#loadMoreFacts(member, localNode, key).catch(() => {
      // The headline already shows that txserf does not respond.
    });
  }

  // Request the versions and the round trip, which events do not contain.
  async #loadMoreFacts({ name, status }, localNode, key) {
    const [member] = await fetchJson(`members?${format.nameParameter(name)}`);
    if (!member) return; // the member has just been removed
    const { delegate, protocol } = member.versions;
    this.#addFact(key, "Protocols", `Serf ${delegate.current}, memberlist ${protocol.current}`);

    const isRemote = localNode !== null && localNode !== name;
    if (status !== "alive" || !isRemote) return;

    const query = [name, localNode].map(format.nameParameter).join("&");
    const coordinates = await fetchJson(`coordinates?${query}`);
    if (coordinates.length < 2) return;
    const roundTrip = format.roundTrip(estimateRoundTrip(...coordinates));
    this.#addFact(key, "Round trip", `${roundTrip} from ${localNode}`);
  }

  #addFact(key, term, text) {
    if (key !== this.#factsKey) return; // the panel has changed during the request
    this.#facts.append(createDefinition(term, text));
  }
}

function statusText(member, now) {
  const status = describeStatus(member, now);
  if (!isFailed(member) || !member.last) return status;

  const day = format.day(changedAt(member), now);
  const time = format.timeOfDay(changedAt(member), { seconds: true });
  if (day === "Today") return `${status}, since ${time}`;
  return `${status}, since ${day} ${time}`;
}

// The buttons that change the cluster. A dialog explains the action, and asks for the token once.

import { byId, createButton, setText } from "./dom.js";
import * as format from "./format.js";
import { isLive, matchesFilter } from "./model.js";

const EMPTY_OR_MISSING = "^$"; // a pattern for a tag, because txserf refuses an empty pattern

/** txserf or its agent has refused an action. After any other error, it may have been sent. */
class Refusal extends Error {}

export class Actions {
  #cluster;
  #members = [];
  #token = ""; // never stored outside this page
  #action = null; // what the dialog submits
  #dialog = byId("action-dialog");
  #form = byId("action-form");
  #submitButton = byId("action-submit");

  constructor(cluster, urlState) {
    this.#cluster = cluster;
    byId("send-event").addEventListener("click", () => this.#openDialog(eventAction()));
    byId("send-query").addEventListener("click", () => {
      this.#openDialog(filterQueryAction(this.#members, urlState.filter));
    });
    byId("action-cancel").addEventListener("click", () => this.#dialog.close());
    this.#form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#submit();
    });
  }

  /** Show and enable the buttons if actions are possible. */
  update(snapshot) {
    this.#members = snapshot.members;
    for (const button of document.querySelectorAll(".action")) {
      button.hidden = !snapshot.state?.actions;
      button.disabled = !isLive(snapshot);
    }
  }

  /** Return the buttons for one member. */
  createButtons({ name, status }) {
    if (status === "failed") return [this.#createButton("Force to leave", forceLeaveAction(name))];
    if (status === "alive") return [this.#createButton("Send a query", memberQueryAction(name))];
    return [];
  }

  #createButton(label, action) {
    return createButton("button.action", label, () => this.#openDialog(action));
  }

  #openDialog(action) {
    this.#action = { ...action }; // a copy, so that #submit can tell two openings apart
    this.#form.reset();
    setText(byId("action-title"), action.title);
    setText(byId("action-description"), action.description);
    setText(byId("action-status"), "");
    setText(this.#submitButton, action.submitLabel);
    this.#submitButton.disabled = action.isDisabled === true;

    const inputs = this.#form.elements;
    toggleInput(inputs.name, hasPayload(action));
    toggleInput(inputs.payload, hasPayload(action));
    toggleInput(inputs.token, this.#token === "");
    this.#dialog.showModal();
  }

  async #submit() {
    const action = this.#action;
    const { path, fields } = action;
    const inputs = this.#form.elements;
    const body = { ...fields };
    if (hasPayload(action)) {
      body.name = inputs.name.value;
      body.payload = inputs.payload.value;
    }
    if (this.#token === "") {
      this.#token = inputs.token.value.trim();
    }

    setText(byId("action-status"), "…");
    this.#submitButton.disabled = true; // a double click would send it twice
    try {
      const response = await this.#post(path, body);
      if (this.#action === action) this.#dialog.close();
      if (path === "query") {
        await waitForResult(response);
        await this.#cluster.loadAnswers(this.#token);
      }
    } catch (error) {
      if (this.#action === action) this.#showError(error);
    }
  }

  #showError(error) {
    this.#submitButton.disabled = false;
    if (!this.#dialog.open) this.#dialog.showModal();

    if (error instanceof Refusal) {
      setText(byId("action-status"), error.message);
    } else {
      setText(byId("action-status"), `It may have been sent, despite this error: ${error.message}`);
      byId("action-status").focus(); // so that a key neither sends it again nor hides the warning
    }
  }

  async #post(path, body) {
    const response = await fetch(path, {
      method: "POST",
      headers: { Authorization: `Bearer ${this.#token}`, "Content-Type": "application/json" },
      body: JSON.stringify(body),
    });
    if (response.status === 401) {
      this.#token = "";
    }
    toggleInput(this.#form.elements.token, this.#token === "");

    if (!response.ok) throw await readError(response);
    return response;
  }
}

async function readError(response) {
  const { status } = response;
  const { error } = await response.json().catch(() => ({})); // a proxy's errors are not JSON
  const message = error ?? `HTTP status ${status}`;
  const agentHasRefused = status === 502 && error !== undefined;
  if (status < 500 || agentHasRefused) return new Refusal(message);
  return new Error(message);
}

// Read the events of a query to their end, because txserf ends a query that nobody reads.
async function waitForResult(response) {
  const lastEvent = /^event: (result|error)\ndata: (.*)\n/m.exec(await response.text());
  if (lastEvent === null) throw new Error("the response is incomplete");

  const [, type, data] = lastEvent;
  if (type === "result") return;
  const { error, refused } = JSON.parse(data);
  if (refused) throw new Refusal(error);
  throw new Error(error);
}

// A query cannot filter by a tag without a name, or by bytes that are not UTF-8, such as "\xff".
function hasPattern(tag, value) {
  return tag !== "" && !/\\x[89a-f][0-9a-f]/.test(`${tag}=${value}`);
}

function toggleInput(input, isVisible) {
  input.parentElement.hidden = !isVisible;
  input.disabled = !isVisible; // otherwise the form would still require it
}

function hasPayload(action) {
  return action.path !== "force-leave";
}

function eventAction() {
  return {
    title: "Send an event",
    description: "All members receive it and run their handlers.",
    submitLabel: "Send",
    path: "event",
    fields: {},
  };
}

function filterQueryAction(members, filter) {
  const { tags, search } = filter;
  const alive = members.filter(({ status }) => status === "alive");
  const matching = alive.filter((member) => matchesFilter(member, filter));
  const entries = Object.entries(tags);
  const labels = entries.map(([tag, value]) => format.tagFilter(tag, value));
  let recipients = format.count(matching.length, "live member");
  if (labels.length > 0) {
    recipients += ` with ${labels.join(", ")}`;
  }
  if (search !== "") {
    recipients += `, found by the search for “${search}”`;
  }

  // Name the members if patterns cannot select them. Serf cannot search either.
  const patterns = entries
    .filter(([tag, value]) => hasPattern(tag, value))
    .map(([tag, value]) => [tag, format.escapeRegex(value) || EMPTY_OR_MISSING]);
  const fields = { tags: Object.fromEntries(patterns), expect: "all" };
  if (search !== "" || patterns.length < entries.length) {
    fields.nodes = matching.map(({ name }) => name);
  }
  return {
    title: "Send a query",
    description: `Recipients: ${recipients}.`,
    submitLabel: "Send",
    isDisabled: matching.length === 0,
    path: "query",
    fields,
  };
}

function memberQueryAction(name) {
  return {
    title: `Send a query to ${name}`,
    description: "Other members do not answer.",
    submitLabel: "Send",
    path: "query",
    fields: { nodes: [name], expect: "all" },
  };
}

function forceLeaveAction(name) {
  return {
    title: `Force ${name} to leave`,
    description:
      `The cluster marks ${name} as left and stops trying to reach it. ` +
      `If ${name} is still alive, it can join again.`,
    submitLabel: "Force to leave",
    path: "force-leave",
    fields: { node: name },
  };
}

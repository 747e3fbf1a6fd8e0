// The buttons that change the cluster. A dialog explains the action, and asks for the token the first time.

import { byId, make, setText } from "./dom.js";
import { count, exactly } from "./format.js";

export class Actions {
  #token = ""; // never stored outside this page
  #job = null;
  #cluster;
  #dialog = byId("composer");
  #form = byId("composer-form");

  /** @param reach returns the chosen tags, and the number of living members that have them. */
  constructor(cluster, reach) {
    this.#cluster = cluster;
    byId("send").addEventListener("click", () =>
      this.#open({ title: "Send an event", about: "All members receive it and run their handlers.", go: "Send", path: "event", fields: {} }),
    );
    byId("ask").addEventListener("click", () => {
      const { tags, size } = reach();
      const chosen = Object.entries(tags).map((pair) => pair.join("="));
      const about = `Recipients: ${count(size, "living member")}${chosen.length > 0 ? ` with ${chosen.join(", ")}` : ""}.`;
      const patterns = Object.fromEntries(Object.entries(tags).map(([tag, value]) => [tag, exactly(value)]));
      this.#open({ title: "Send a query", about, go: "Send", path: "query", fields: { tags: patterns, expect: "all" } });
    });
    byId("composer-close").addEventListener("click", () => this.#dialog.close());
    this.#form.addEventListener("submit", (event) => {
      event.preventDefault();
      this.#run();
    });
  }

  /** Return the buttons for one member. */
  forMember({ name, status }) {
    const jobs = {
      failed: {
        button: "Force to leave",
        title: `Force ${name} to leave`,
        about: `The cluster marks ${name} as left and stops trying to reach it. If ${name} is still alive, it can join again.`,
        go: "Force to leave",
        path: "force-leave",
        fields: { node: name },
      },
      alive: { button: "Send a query", title: `Send a query to ${name}`, about: "Other members do not answer.", go: "Send", path: "query", fields: { nodes: [name], expect: "all" } },
    };
    if (!(status in jobs)) return [];
    const button = make("button.changes", jobs[status].button, { type: "button" });
    button.addEventListener("click", () => this.#open(jobs[status]));
    return [button];
  }

  #open(job) {
    this.#job = job;
    this.#form.reset();
    setText(byId("composer-title"), job.title);
    setText(byId("composer-about"), job.about);
    setText(byId("composer-go"), job.go);
    setText(byId("composer-status"), "");
    byId("composer-go").disabled = false;
    for (const field of byId("composer-what").children) field.hidden = field.firstElementChild.disabled = job.path === "force-leave";
    this.#askToken();
    this.#dialog.showModal();
  }

  #askToken() {
    const { token } = this.#form.elements;
    token.parentElement.hidden = token.disabled = this.#token !== "";
  }

  async #run() {
    const { name, payload, token } = this.#form.elements;
    const { path, fields } = this.#job;
    this.#token ||= token.value.trim();
    setText(byId("composer-status"), "…");
    byId("composer-go").disabled = true; // a double click would send it twice
    try {
      const answer = await fetch(path, {
        method: "POST",
        headers: { Authorization: `Bearer ${this.#token}`, "Content-Type": "application/json" },
        body: JSON.stringify(path === "force-leave" ? fields : { ...fields, name: name.value, payload: payload.value }),
      });
      if (answer.status === 401) this.#token = "";
      this.#askToken();
      if (!answer.ok) throw new Error((await answer.json()).error);
      this.#dialog.close();
      await answer.text(); // keep reading, because txserf ends the query if this request ends
      if (path === "query") await this.#cluster.loadAnswers(this.#token);
    } catch (error) {
      setText(byId("composer-status"), error.message);
      byId("composer-go").disabled = false;
    }
  }
}

// The merged logs of a service's tasks.

import { sleep, stream } from "../api.js";
import { card, empty, Listing, loading, notice } from "../components.js";
import { h } from "../dom.js";
import { clock, toDate } from "../format.js";
import { refresh, store, where } from "../store.js";

const MAX_LINES = 1000;
const RETRY_DELAY = 2000;
export const COLOUR_CODES = /\x1b\[[0-9;]*m/g;

export class LogPanel {
  #lines = [];
  /** The lines on display while the user has paused or scrolled up, or else null. */
  #frozen = null;
  #serial = 0;
  #error = null;
  #isConnected = false;
  #controller = null;
  #listing = new Listing("lines");

  constructor(id, signal) {
    this.id = id;
    signal.addEventListener("abort", () => this.setActive(false));
  }

  /** Logs are read only while their tab is open. */
  setActive(isActive) {
    if (isActive && !this.#controller) {
      this.#controller = new AbortController();
      this.#follow(this.#controller.signal);
    } else if (!isActive && this.#controller) {
      this.#controller.abort();
      this.#controller = this.#frozen = null;
    }
  }

  async #follow(signal) {
    while (!signal.aborted) {
      await stream(`services/${this.id}/logs`, (message) => this.#receive(message), signal);
      if (signal.aborted) return;
      this.#error ??= "The log stream has ended";
      refresh();
      do await sleep(RETRY_DELAY);
      while (store.problem && !signal.aborted);
    }
  }

  #receive({ lines, error = null }) {
    this.#error = error;
    if (lines) {
      // A stream begins with an empty batch, and then repeats the recent lines.
      const kept = lines.length ? this.#lines : [];
      const added = lines.map((line) => ({
        ...line,
        key: this.#serial++,
        at: toDate(line.time),
        text: line.text.replace(COLOUR_CODES, ""),
      }));
      this.#lines = [...kept, ...added].sort((a, b) => a.at - b.at).slice(-MAX_LINES);
      this.#isConnected = true;
    }
    refresh();
  }

  #setFollowing(isFollowing) {
    this.#frozen = isFollowing ? null : (this.#frozen ?? this.#lines);
    refresh();
  }

  #output(tasks) {
    if (!this.#isConnected) return loading();
    if (!this.#lines.length) return empty("events", "No output yet", "New lines appear here as the tasks write them.");
    const slots = new Map(tasks.map((task) => [task.id, task.slot]));
    const name = store.services.get(this.id).name;
    const taskName = (line) => (slots.get(line.task) ? `${name}.${slots.get(line.task)}` : line.task.slice(0, 12));
    const nodeName = (line) => store.nodes.get(line.node)?.name ?? "";
    const lines = this.#listing.filter(this.#frozen ?? this.#lines, (line) => [
      line.text,
      nodeName(line),
      taskName(line),
    ]);
    if (!lines.length) return this.#listing.noMatch();
    const row = (line) => {
      const task = taskName(line);
      if (line.taskName === task) return line.element;
      line.taskName = task;
      return (line.element = h(
        "div.line",
        { key: line.key, class: line.stderr && "stderr" },
        h("time", { title: line.time }, line.time && clock(line.at)),
        h("span.source", nodeName(line)),
        h("span.source.task", task),
        h("span.text", line.text),
      ));
    };
    const onscroll = ({ target }) => {
      if (target.scrollHeight - target.scrollTop - target.clientHeight > 40) this.#setFollowing(false);
    };
    const after = (element) => {
      if (!this.#frozen) element.scrollTop = element.scrollHeight;
    };
    return h(
      "div.log",
      { role: "log", "aria-live": "off", "aria-label": "Log lines", tabindex: 0, onscroll, after },
      lines.map(row),
    );
  }

  render(tasks) {
    const nodes = new Set(where("tasks", "service", this.id).map((task) => store.nodes.get(task.node)));
    const silent = [...nodes].filter((node) => node && node.state !== "ready");
    const toggle = h(
      "button",
      { onclick: () => this.#setFollowing(Boolean(this.#frozen)) },
      this.#frozen ? "Follow" : "Pause",
    );
    return [
      this.#error && notice("warn", `${this.#error}. Reconnecting…`),
      silent.length > 0 &&
        notice(
          "warn",
          `Lines may be missing from ${silent.map((node) => `${node.name} (${node.status.label.toLowerCase()})`).join(", ")}.`,
        ),
      card("Logs", h("div.actions", this.#listing.filterBox(), toggle), this.#output(tasks)),
    ];
  }
}

// The merged logs of a service's tasks.

import { sleep, stream } from "../api.js";
import { card, empty, Listing, loading, muted, notice } from "../components.js";
import { h } from "../dom.js";
import { capitalize, clock, dayAndTime, toDate } from "../format.js";
import { load, refresh, store, where } from "../store.js";

const MAX_LINES = 1000;
const RETRY_DELAY = 2000;
const TYPING_DELAY = 400;
const UP_KEYS = new Set(["Home", "PageUp", "ArrowUp"]);
const COLOUR_CODES = /\x1b\[[0-9;]*m/g;

/** Render a line from the history. */
export const keptLine = (line) =>
  (line.element ??= h(
    "div.line",
    { class: line.stderr && "stderr" },
    h("time", { title: line.time }, dayAndTime(toDate(line.time))),
    h("span.source", line.node),
    h("span.source.task", line.task),
    h("span.text", line.text.replace(COLOUR_CODES, "")),
  ));

export class LogPanel {
  #lines = [];
  /** The lines on display while the user has paused or scrolled up, or else null. */
  #frozen = null;
  #serial = 0;
  #error = null;
  #isConnected = false;
  #controller = null;
  #listing = new Listing("lines");
  /** The history's answer for the filter's `query`. */
  #search = { query: "" };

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

  /** Search the history once the user has stopped typing. Returns the search, or null without a filter. */
  #searchHistory() {
    const query = this.#listing.query.trim();
    if (query !== this.#search.query) {
      const search = (this.#search = { query, result: {} });
      const hex = [...new TextEncoder().encode(query)].map((byte) => byte.toString(16).padStart(2, "0")).join("");
      const start = () => (search.result = load(`services/${store.services.get(this.id)?.name}/search/${hex}`));
      if (query) setTimeout(() => search === this.#search && start(), TYPING_DELAY);
    }
    return query ? this.#search.result : null;
  }

  #output(tasks, search) {
    if (!this.#isConnected) return loading();
    if (!this.#lines.length && !search)
      return empty("events", "No output yet", "New lines appear here as the tasks write them.");
    const slots = new Map(tasks.map((task) => [task.id, task.slot]));
    const name = store.services.get(this.id).name;
    const taskName = (line) => (slots.get(line.task) ? `${name}.${slots.get(line.task)}` : line.task.slice(0, 12));
    const nodeName = (line) => store.nodes.get(line.node)?.name ?? "";
    const lines = this.#listing.filter(this.#frozen ?? this.#lines, (line) => [
      line.text,
      nodeName(line),
      taskName(line),
    ]);
    const identity = (line) => `${line.time} ${line.text.replace(COLOUR_CODES, "")}`;
    const shown = new Set(search && lines.map(identity));
    const older = search?.data?.lines.filter((line) => !shown.has(identity(line))) ?? [];
    if (!lines.length && !older.length) return search.data || search.error ? this.#listing.noMatch() : loading();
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
    // A redraw between a key or wheel event and its scroll would cancel that scroll, so the event itself pauses.
    const onkeydown = ({ key, currentTarget }) => {
      if (UP_KEYS.has(key) && currentTarget.scrollTop > 0) this.#setFollowing(false);
    };
    const onwheel = ({ deltaY, currentTarget }) => {
      if (deltaY < 0 && currentTarget.scrollTop > 0) this.#setFollowing(false);
    };
    const after = (element) => {
      if (!this.#frozen) element.scrollTop = element.scrollHeight;
    };
    return h(
      "div.log",
      { role: "log", "aria-live": "off", "aria-label": "Log lines", tabindex: 0, onscroll, onkeydown, onwheel, after },
      older.map(keptLine),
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
    const search = this.#searchHistory();
    const scope = "The history is searched for this whole text, and gives each task’s last 200 matches.";
    return [
      search?.error && notice("warn", `Only the latest lines were searched: ${search.error}`),
      search?.data?.notices.map((text) => notice("warn", capitalize(text))),
      this.#error && notice("warn", `${this.#error}. Reconnecting…`),
      silent.length > 0 &&
        notice(
          "warn",
          `Lines may be missing from ${silent.map((node) => `${node.name} (${node.status.label.toLowerCase()})`).join(", ")}.`,
        ),
      card(
        "Logs",
        h("div.actions", this.#listing.filterBox(), toggle),
        this.#output(tasks, search),
        search && h("footer", muted(scope)),
      ),
    ];
  }
}

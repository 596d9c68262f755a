// What has happened, as `swarmpy explain --since` lists it, and the range of time that all pages share.

import { badge, card, empty, loading, mono, muted, notice, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { capitalize, count, dayAndTime, number } from "../format.js";
import { poll, refresh } from "../store.js";
import { logsHref } from "./past-logs.js";

/** By range, the ms between two requests. */
const RANGES = { hour: 20_000, day: 60_000, week: 300_000, month: 300_000 };
const MARGIN = 60_000;
let range = "hour";

/** Like `poll`, for the selected range. Returns a function that returns the result. */
export function pollRange(path, signal) {
  let active = null;
  signal.addEventListener("abort", () => active?.controller.abort());
  return () => {
    if (active?.range !== range) {
      active?.controller.abort();
      const controller = new AbortController();
      active = { range, controller, result: poll(`${path}/${range}`, controller.signal, { interval: RANGES[range] }) };
    }
    return active.result;
  };
}

/** The buttons that select the range. A page with live charts passes `live`, whose `isOn` they set. */
export function rangePicker(live) {
  const selected = live?.isOn ? "live" : range;
  const button = (name) => {
    const onclick = () => {
      if (live) live.isOn = name === "live";
      if (name in RANGES) range = name;
      refresh();
    };
    return h("button", { "aria-pressed": String(name === selected), onclick }, capitalize(name));
  };
  return h(
    "div.ranges",
    { role: "group", "aria-label": "Range" },
    live && button("live"),
    Object.keys(RANGES).map(button),
  );
}

export function toneOf({ kind, failed }) {
  if (kind === "node-down" || kind === "node-fault" || kind === "failover") return "bad";
  if (failed) return "warn";
  return kind === "release" || kind === "update" ? "busy" : "idle";
}

function logsLink({ time, end, subject, scope, subject_id: id }) {
  const name = scope === "node" ? id : subject;
  const href = logsHref(`${scope}s`, name, Date.parse(time) - MARGIN, Date.parse(end) + MARGIN);
  return h("a.more", { href }, "Logs");
}

function entryRow(entry) {
  const cost = `${number(entry.failed_requests)} of ${count(entry.requests, "request")} failed`;
  return h(
    "li.entry",
    { "data-item": true, tabindex: -1 },
    h("span.dot", { class: toneOf(entry) }),
    muted(h("time", { datetime: entry.time }, mono(dayAndTime(new Date(entry.time))))),
    h("strong.name", entry.subject),
    h(
      "div.grow",
      capitalize(entry.text),
      entry.end.slice(0, 19) !== entry.time.slice(0, 19) && muted(` until ${dayAndTime(new Date(entry.end))}`),
      entry.details.map((text) => h("p", capitalize(text))),
      entry.lines.map((line) => h("div.quoted.mono", line)),
    ),
    entry.failed_requests > 0 && badge({ tone: "bad", label: cost }),
    entry.scope !== "cluster" && logsLink(entry),
  );
}

function entryList({ data, error }) {
  if (!data) return loading(error);
  if (!data.entries.length) return empty("check", `Nothing recorded in the last ${range}`);
  return h("ul.rows", data.entries.toReversed().map(entryRow));
}

export const timelineCard = (result) => card("Timeline", muted("Newest first"), entryList(result));

export function timelineView({ signal }) {
  const current = pollRange("timeline", signal);
  return () => [
    pageHeader({ title: "Timeline", actions: rangePicker() }),
    current().data?.notices.map((text) => notice("warn", capitalize(text))),
    h("div.card", entryList(current())),
  ];
}

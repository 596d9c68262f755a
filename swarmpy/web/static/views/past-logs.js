// The logs of a service, stack or node between two times. The service or node may be gone.

import { card, empty, Listing, loading, notice, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { capitalize, dayAndTime } from "../format.js";
import { load, store } from "../store.js";
import { keptLine } from "./logs.js";

const MIN_SPAN = 60_000;

/** Return the address of this view. `table` is services, stacks or nodes, and the times are in ms. */
export const logsHref = (table, name, from, to) => href(table, name, Math.floor(from / 1000), Math.ceil(to / 1000));
const href = (table, name, since, until) => `#/timeline/${[table, encodeURIComponent(name), since, until].join(",")}`;

export function pastLogsView({ id }) {
  const found = /^(services|stacks|nodes),(\w[\w.-]*),(\d{1,10}(?:\.\d{1,9})?),(\d{1,10})$/.exec(id);
  if (!found) return () => empty("search", "No such page");
  const [, table, name, since, until] = found;
  const [from, to] = [1000 * since, 1000 * until];
  const span = Math.max(to - from, MIN_SPAN);
  const result = load(`${table}/${name}/logs/${since}/${until}`);
  const listing = new Listing("lines");
  const move = (label, target) => h("button", { onclick: () => (location.hash = target) }, label);

  function output({ lines }) {
    if (!lines.length) return empty("events", "No lines from this time");
    const shown = listing.filter(lines, (line) => [line.text, line.node, line.task]);
    if (!shown.length) return listing.noMatch();
    return h("div.log", { role: "log", "aria-label": "Log lines", tabindex: 0 }, shown.map(keptLine));
  }

  return () => {
    const { data, error } = result;
    const nodeName = table === "nodes" && (store.nodes.get(name)?.name ?? data?.lines[0]?.node);
    const later = data?.next ? href(table, name, data.next, until) : logsHref(table, name, to, to + span);
    return [
      pageHeader({
        title: nodeName || name,
        parent: "timeline",
        subtitle: `${dayAndTime(new Date(from))} to ${dayAndTime(new Date(to))}`,
        actions: [move("Earlier", logsHref(table, name, from - span, from)), move("Later", later)],
      }),
      data?.notices.map((text) => notice("warn", capitalize(text))),
      data?.next && notice("idle", "These are the first lines of this time. “Later” continues after them."),
      card("Logs", listing.filterBox(), data ? output(data) : loading(error)),
    ];
  };
}

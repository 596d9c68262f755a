// The logs of a service, stack or node between two times. The service or node may be gone.

import { card, empty, Listing, loading, notice, pageHeader } from "../components.js";
import { h } from "../dom.js";
import { capitalize, dayAndTime, toDate } from "../format.js";
import { load, store } from "../store.js";
import { keptLine } from "./logs.js";

/** Return the address of this view. `table` is services, stacks or nodes, and the times are in ms. */
export const logsHref = (table, name, from, to) =>
  `#/timeline/${[table, encodeURIComponent(name), Math.floor(from / 1000), Math.ceil(to / 1000)].join(",")}`;

export function pastLogsView({ id }) {
  const found = /^(services|stacks|nodes),(\w[\w.-]*),(\d{1,10}),(\d{1,10})$/.exec(id);
  if (!found) return () => empty("search", "No such page");
  const [, table, name, since, until] = found;
  const [from, to] = [1000 * since, 1000 * until];
  const result = load(`${table}/${name}/logs/${since}/${until}`);
  const listing = new Listing("lines");
  const move = (label, start, end) =>
    h("button", { onclick: () => (location.hash = logsHref(table, name, start, end)) }, label);

  function output({ lines }) {
    if (!lines.length) return empty("events", "No lines from this time");
    const shown = listing.filter(lines, (line) => [line.text, line.node, line.task]);
    if (!shown.length) return listing.noMatch();
    return h("div.log", { role: "log", "aria-label": "Log lines", tabindex: 0 }, shown.map(keptLine));
  }

  return () => {
    const { data, error } = result;
    const nodeName = table === "nodes" && (store.nodes.get(name)?.name ?? data?.lines[0]?.node);
    const next = data?.more ? Math.max(from + 1000, toDate(data.lines.at(-1).time)) : to;
    return [
      pageHeader({
        title: nodeName || name,
        parent: "timeline",
        subtitle: `${dayAndTime(new Date(from))} to ${dayAndTime(new Date(to))}`,
        actions: [move("Earlier", 2 * from - to, from), move("Later", next, next + to - from)],
      }),
      data?.notices.map((text) => notice("warn", capitalize(text))),
      data?.more && notice("idle", "These are the first lines of this time. “Later” continues after them."),
      card("Logs", listing.filterBox(), data ? output(data) : loading(error)),
    ];
  };
}

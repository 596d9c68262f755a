// Recent cluster events, newest first.

import { empty, link, Listing, mono, muted, none, pageHeader, tag } from "../components.js";
import { h } from "../dom.js";
import { clock, toDate, withoutDigest } from "../format.js";
import { store } from "../store.js";

const NAMES = { updatestate: "update" };

export function eventSubject(event) {
  const hasPage = event.type === "node" || event.type === "service";
  return hasPage ? link(`${event.type}s`, event.id, event.name) : h("strong", event.name);
}

/** Describe the attributes, joining each `x.old` and `x.new` into one change. */
export function eventDetails({ attributes }) {
  const describe = ([key, value]) => {
    if (!key.endsWith(".new")) return `${key}: ${value}`;
    const name = key.slice(0, -".new".length);
    return `${NAMES[name] ?? name}: ${[attributes[`${name}.old`], value].filter(Boolean).map(withoutDigest).join(" → ")}`;
  };
  return Object.entries(attributes).filter(([key]) => !/\.(old|id)$/.test(key)).map(describe).join(", ");
}

function eventTime(event) {
  const date = toDate(event.at);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${date.toLocaleDateString()} `;
  return muted(h("time", { title: date.toString() }, mono(day, clock(date))));
}

const COLUMNS = [
  { title: "Time", cell: eventTime },
  { title: "Object", cell: eventSubject },
  { title: "Event", cell: (event) => tag(`${event.type} ${event.action}`) },
  { title: "Details", cell: (event) => eventDetails(event) || none(), wide: true },
];

export function eventsView() {
  const listing = new Listing("events");
  return () => [
    pageHeader({ title: "Events", actions: listing.filterBox() }),
    h("div.card", listing.table(store.events, {
      columns: COLUMNS,
      key: (event) => event.number,
      text: (event) => [event.type, event.action, event.name, eventDetails(event)],
      whenEmpty: empty("events", "No recent events", "Changes to nodes, services, networks and secrets appear here."),
    })),
  ];
}

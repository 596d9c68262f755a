// Recent cluster events, newest first.

import { empty, link, Listing, mono, muted, none, pageHeader, tag } from "../components.js";
import { h } from "../dom.js";
import { clock, toDate, withoutDigest } from "../format.js";
import { store } from "../store.js";

const NAMES = { updatestate: "update" };
const PAST_TENSE = { create: "created", update: "updated", remove: "removed", fail: "failed" };

export const eventTitle = ({ type, action }) => `${type} ${PAST_TENSE[action] ?? action}`;

export function eventSubject(event) {
  const { service, "service.id": serviceId } = event.attributes;
  if (event.type === "task") return link("services", serviceId, service);
  const hasPage = event.type === "node" || event.type === "service";
  return hasPage ? link(`${event.type}s`, event.id, event.name) : h("strong", event.name);
}

/** Describe the attributes, joining each `x.old` and `x.new` into one change. */
export function eventDetails({ type, attributes }) {
  if (type === "task") return [attributes.error, attributes.node].filter(Boolean).join(" on ");
  const describe = ([key, value]) => {
    if (!key.endsWith(".new")) return `${key}: ${value}`;
    const name = key.slice(0, -".new".length);
    return `${NAMES[name] ?? name}: ${[attributes[`${name}.old`], value].filter(Boolean).map(withoutDigest).join(" → ")}`;
  };
  return Object.entries(attributes)
    .filter(([key]) => !/\.(old|id)$/.test(key))
    .map(describe)
    .join(", ");
}

function eventTime(event) {
  const date = toDate(event.at);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${date.toLocaleDateString()} `;
  return muted(h("time", { title: date.toString() }, mono(day, clock(date))));
}

const COLUMNS = [
  { title: "Time", cell: eventTime },
  { title: "Object", cell: eventSubject },
  { title: "Event", cell: (event) => tag(eventTitle(event)) },
  { title: "Details", cell: (event) => eventDetails(event) || none() },
];

export function eventsView() {
  const listing = new Listing("events");
  return () => [
    pageHeader({ title: "Events", actions: listing.filterBox() }),
    h(
      "div.card",
      listing.table(store.events, {
        columns: COLUMNS,
        key: (event) => event.number,
        text: (event) => [eventTitle(event), event.name, eventDetails(event)],
        whenEmpty: empty("events", "No recent events", "Changes to nodes, services, networks and secrets appear here."),
      }),
    ),
  ];
}

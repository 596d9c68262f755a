// The list of services.

import { taskActions } from "../actions.js";
import { badge, empty, inline, link, Listing, meter, mono, muted, pageHeader, stackLink, time } from "../components.js";
import { h } from "../dom.js";
import { number, withoutDigest } from "../format.js";
import { severity } from "../health.js";
import { sorted } from "../store.js";

export const portsOf = (service) =>
  service.ports.map(
    ([published, target, protocol]) => `${published || "*"}→${target}${protocol === "tcp" ? "" : `/${protocol}`}`,
  );

export function rolloutMeter(service) {
  if (service.job) return meter(service.total, ["ok", service.completed], ["busy", service.running]);
  return meter(
    Math.max(service.total, service.running),
    ["ok", service.current],
    ["ok outdated", service.running - service.current],
  );
}

const done = (service) => (service.job ? service.completed : service.running);

const COLUMNS = [
  { title: "Service", cell: (service) => link("services", service.id), sort: (service) => service.name },
  {
    title: "Status",
    cell: (service) => badge(service.status),
    sort: (service) => severity(service.status),
  },
  {
    title: "Tasks",
    cell: (service) =>
      h("span.replicas", h("span", `${number(done(service))}/${number(service.total)}`), rolloutMeter(service)),
    sort: (service) => service.total,
  },
  { title: "Stack", cell: (service) => stackLink(service.stack), sort: (service) => service.stack },
  { title: "Mode", cell: (service) => muted(service.mode), sort: (service) => service.mode },
  {
    title: "Image",
    cell: (service) => mono(withoutDigest(service.image)),
    sort: (service) => service.image,
  },
  {
    title: "Ports",
    cell: (service) =>
      inline(
        portsOf(service).map((port) => mono(port)),
        2,
      ),
  },
  {
    title: "Updated",
    cell: (service) => muted(time(service.updated_at)),
    sort: (service) => -service.updated_at,
  },
];

/** On a stack's page, the controls take the place of the stack and the mode. */
export const STACK_COLUMNS = [
  ...COLUMNS.filter(({ title }) => !["Stack", "Mode"].includes(title)),
  { title: "Actions", cell: (service) => h("div.actions", taskActions(service)) },
];

export function servicesTable(listing, services, columns = COLUMNS) {
  return h(
    "div.card",
    listing.table(services, {
      columns,
      text: (service) => [
        service.name,
        service.stack,
        withoutDigest(service.image),
        service.mode,
        service.status.label,
        portsOf(service),
      ],
      whenEmpty: empty("services", "No services yet", "Create one with ", h("code", "swarmpy service create"), "."),
    }),
  );
}

export function servicesView() {
  const listing = new Listing("services");
  return () => [
    pageHeader({ title: "Services", actions: listing.filterBox() }),
    servicesTable(listing, sorted("services")),
  ];
}

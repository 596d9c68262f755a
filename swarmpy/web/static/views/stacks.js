// The list of stacks.

import { badge, empty, inline, link, Listing, meter, pageHeader, stackLink } from "../components.js";
import { h } from "../dom.js";
import { number, sum } from "../format.js";
import { severity } from "../health.js";
import { byName, sorted, where } from "../store.js";

/** A stack has the status of its worst service. */
export function stackNamed(name) {
  const services = where("services", "stack", name).toSorted(byName);
  const lasting = services.filter((service) => !service.job);
  return {
    id: name,
    name,
    services,
    status: services.map((service) => service.status).sort((a, b) => severity(a) - severity(b))[0],
    running: sum(lasting, (service) => service.running),
    total: sum(lasting, (service) => service.total),
  };
}

const COLUMNS = [
  { title: "Stack", cell: (stack) => stackLink(stack.name), sort: (stack) => stack.name },
  { title: "Status", cell: (stack) => badge(stack.status), sort: (stack) => severity(stack.status) },
  {
    title: "Tasks",
    cell: (stack) =>
      h(
        "span.replicas",
        h("span", `${number(stack.running)}/${number(stack.total)}`),
        meter(stack.total, ["ok", stack.running]),
      ),
    sort: (stack) => stack.total,
  },
  {
    title: "Services",
    cell: (stack) => inline(stack.services.map((service) => link("services", service.id))),
  },
];

export function stacksView() {
  const listing = new Listing("stacks");
  return () => {
    const names = new Set(
      sorted("services")
        .map((service) => service.stack)
        .filter(Boolean),
    );
    return [
      pageHeader({ title: "Stacks", actions: listing.filterBox() }),
      h(
        "div.card",
        listing.table([...names].map(stackNamed).sort(byName), {
          columns: COLUMNS,
          text: (stack) => [stack.name, stack.status.label, stack.services.map((service) => service.name)],
          whenEmpty: empty(
            "stacks",
            "No stacks yet",
            "Deploy a Compose file with ",
            h("code", "swarmpy stack deploy"),
            ".",
          ),
        }),
      ),
    ];
  };
}

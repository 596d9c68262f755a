// Overlay networks, with their subnets and members.

import { empty, inline, Listing, mono, pageHeader, stackLink, tag } from "../components.js";
import { h } from "../dom.js";
import { number } from "../format.js";
import { sorted, where } from "../store.js";

const taskCount = (network) => where("tasks", "networks", network.id).length;
const members = (network) => sorted("services").filter((service) => network.id in service.networks);

function memberLinks(network) {
  const title = (service) => service.networks[network.id] && `Virtual IP ${service.networks[network.id]}`;
  return inline(
    members(network).map((service) =>
      h("a", { href: `#/services/${service.id}`, title: title(service) }, service.name),
    ),
    4,
  );
}

const COLUMNS = [
  { title: "Network", cell: (network) => h("strong", network.name), sort: (network) => network.name },
  { title: "Subnets", cell: (network) => inline(network.subnets.map((subnet) => mono(subnet))) },
  { title: "Tasks", cell: (network) => number(taskCount(network)), sort: taskCount },
  { title: "Options", cell: (network) => inline(network.flags.map(tag)) },
  { title: "Stack", cell: (network) => stackLink(network.stack), sort: (network) => network.stack },
  { title: "Services", cell: memberLinks },
];

export function networksView() {
  const listing = new Listing("networks");
  return () => [
    pageHeader({ title: "Networks", actions: listing.filterBox() }),
    h(
      "div.card",
      listing.table(sorted("networks"), {
        columns: COLUMNS,
        text: (network) => [
          network.name,
          network.stack,
          network.subnets,
          network.flags,
          members(network).map((service) => service.name),
        ],
        whenEmpty: empty(
          "networks",
          "No overlay networks",
          "Create one with ",
          h("code", "swarmpy network create"),
          ".",
        ),
      }),
    ),
  ];
}

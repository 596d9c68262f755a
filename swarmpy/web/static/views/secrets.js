// The names of secrets and configs, and the services that use them. Their content never reaches the page.

import { empty, inline, link, Listing, muted, pageHeader, stackLink, time } from "../components.js";
import { h } from "../dom.js";
import { byName, sorted, where } from "../store.js";

const COLUMNS = [
  { title: "Name", cell: (file) => h("strong", file.name), sort: (file) => file.name },
  { title: "Kind", cell: (file) => muted(file.kind), sort: (file) => file.kind },
  {
    title: "Used by",
    cell: (file) =>
      file.users.length ? inline(file.users.map((service) => link("services", service.id))) : muted("Unused"),
    sort: (file) => file.users.length,
  },
  { title: "Stack", cell: (file) => stackLink(file.stack), sort: (file) => file.stack },
  { title: "Revision", cell: (file) => String(file.revision) },
  { title: "Changed", cell: (file) => muted(time(file.created_at)), sort: (file) => -file.created_at },
];

const files = (table, kind) =>
  sorted(table).map((file) => ({ ...file, kind, users: where("services", table, file.name).toSorted(byName) }));

export function secretsView() {
  const listing = new Listing("secrets");
  return () => [
    pageHeader({
      title: "Secrets and configs",
      subtitle: "Their content is never shown.",
      actions: listing.filterBox(),
    }),
    h(
      "div.card",
      listing.table([...files("secrets", "secret"), ...files("configs", "config")], {
        columns: COLUMNS,
        text: (file) => [
          file.name,
          file.kind,
          file.stack,
          file.users.length ? file.users.map((service) => service.name) : "unused",
        ],
        whenEmpty: empty(
          "secrets",
          "No secrets or configs",
          "Create one with ",
          h("code", "swarmpy secret create"),
          ".",
        ),
      }),
    ),
  ];
}

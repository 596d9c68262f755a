// A service's settings, and how they differ from its previous spec.

import { card, empty, facts, muted, none } from "../components.js";
import { h } from "../dom.js";
import { store } from "../store.js";

const lines = (items) => (items.length ? items.map((line) => h("div.mono", line)) : none());

export function changesTable(changes, oldTitle, newTitle) {
  const row = (change) => {
    const removed = change.old.filter((line) => !change.new.includes(line));
    const added = change.new.filter((line) => !change.old.includes(line));
    const cells =
      removed.length || added.length
        ? [h("td.removed", lines(removed)), h("td.added", lines(added))]
        : h("td", { colspan: 2 }, muted("Changed; the values are not shown"));
    return h("tr", h("td", change.title), cells);
  };
  return h(
    "div.scroll",
    h(
      "table.changes",
      h(
        "thead",
        h(
          "tr",
          ["Setting", oldTitle, newTitle].map((title) => h("th", { scope: "col" }, title)),
        ),
      ),
      h("tbody", changes.map(row)),
    ),
  );
}

export function settingsPanel(service, { settings, changes }) {
  const networks = Object.entries(service.networks).map(([id, vip]) => `${store.networks.get(id)?.name ?? id} ${vip}`);
  const all = [{ title: "ID", lines: [service.id] }, ...settings, { title: "Networks", lines: networks }];
  return h(
    "div.columns",
    card("Current spec", null, facts(all.map((setting) => [setting.title, lines(setting.lines)]))),
    card(
      "Last change",
      null,
      changes.length ? changesTable(changes, "Before", "After") : empty("check", "No difference from a previous spec"),
    ),
  );
}

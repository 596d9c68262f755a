// The output of `swarmpy explain` for a service.

import { badge, card, link, muted, none, table } from "../components.js";
import { h } from "../dom.js";
import { capitalize, number } from "../format.js";

const MAX_ROWS = 100;

const firstRows = (titles, rows, cells) => [
  table(
    titles,
    rows.slice(0, MAX_ROWS).map((row) => cells(row).map((cell) => cell || none())),
  ),
  rows.length > MAX_ROWS && h("footer", muted(`${number(rows.length - MAX_ROWS)} more`)),
];

export function explainPanel({ summary, smallest_change: change, notes, nodes, tasks, at }) {
  const waiting = tasks.filter((task) => task.waits.length || task.err);
  const nodeCells = (node) => [
    link("nodes", node.node_id, node.node),
    badge(node.fits ? { tone: "ok", label: "Yes" } : { tone: "warn", label: "No" }),
    node.reasons.join("; "),
    node.change,
  ];
  const taskCells = (task) => [
    task.name.replace(`.${task.id}`, ""),
    capitalize(task.state),
    task.node,
    (task.waits.join("; ") || task.err) +
      (task.until > at ? ` (for ${Math.ceil((task.until - at) / 1e9)} s more)` : ""),
  ];
  return [
    card(
      "Summary",
      null,
      h(
        "div.padded",
        h("p", capitalize(summary)),
        change && h("p", h("strong", "Smallest change: "), change),
        notes.map((note) => h("p.muted", capitalize(note))),
      ),
    ),
    waiting.length > 0 && card("Tasks", null, firstRows(["Task", "State", "Node", "Details"], waiting, taskCells)),
    nodes.length > 0 &&
      card(
        "Where another task fits",
        null,
        firstRows(["Node", "Fits", "Reason", "Suggested change"], nodes, nodeCells),
      ),
  ];
}

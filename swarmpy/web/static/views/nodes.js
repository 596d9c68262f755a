// All nodes with their tasks as tiles, and the page of one node.

import { nodeActions } from "../actions.js";
import {
  badge,
  card,
  empty,
  facts,
  inline,
  link,
  Listing,
  meter,
  mono,
  muted,
  notice,
  pageHeader,
  tag,
  time,
} from "../components.js";
import { h } from "../dom.js";
import { bytes, capitalize, count, number, rounded, sum } from "../format.js";
import { severity, taskStatus } from "../health.js";
import { byName, may, poll, sorted, store, where } from "../store.js";
import { markLegend, recorded } from "./history.js";
import { legend, tiles } from "./tiles.js";
import { rangePicker } from "./timeline.js";

export const roleOf = (node) => (node.manager === "leader" ? "Leader" : capitalize(node.role));
const labelsOf = (node) => Object.entries(node.labels).map(([key, value]) => `${key}=${value}`);
const cpus = (nanoCpus) => rounded(nanoCpus / 1e9);

function reservations(node, tasks) {
  const row = (label, field, format) => {
    const reserved = sum(tasks, (task) => task[field]);
    return h(
      "div",
      h("div.split", muted(label), h("span", `${format(reserved)} / ${format(node[field])}`)),
      meter(node[field], [reserved > 0.9 * node[field] ? "warn" : "accent", reserved]),
    );
  };
  return h("div.reservations", row("CPUs reserved", "nano_cpus", cpus), row("Memory reserved", "memory_bytes", bytes));
}

/** Start polling, and return a function that renders what a node's host really uses. */
function usageMeters(signal) {
  const result = poll("usage", signal, { interval: 5000 });
  const row = (label, used, total, text, limit = 0.9) =>
    h(
      "div",
      { key: label },
      h("div.split", muted(label), h("span", text)),
      meter(total, [used > limit * total ? "warn" : "accent", used]),
    );
  const percent = (used, total) => `${Math.ceil((100 * used) / total)}%`;
  const diskRow = (node, unit, label, format) => {
    const [used, free] = [(disk) => disk[`used_${unit}`], (disk) => disk[`free_${unit}`]];
    const total = (disk) => used(disk) + free(disk);
    const disk = node.usage.disks.filter(total).sort((a, b) => used(b) / total(b) - used(a) / total(a))[0];
    const text = disk && `${percent(used(disk), total(disk))}, ${format(free(disk))} free`;
    return disk && row(label, used(disk), total(disk), text, 0.85);
  };
  return ({ id }) => {
    const node = result.data?.nodes.find((entry) => entry.id === id);
    if (!node) return null;
    if (!node.usage) return h("div.reservations", h("p.muted", `No usage figures: ${node.error}`));
    const { cpu_percent: cpu, memory_used_bytes: memory, memory_total_bytes: installed } = node.usage;
    return h(
      "div.reservations",
      row("CPU used", cpu, 100, `${Math.round(cpu)}%`),
      row("Memory used", memory, installed, `${bytes(memory)} / ${bytes(installed)}`),
      diskRow(node, "bytes", "Disk used", bytes),
      diskRow(node, "inodes", "Inodes used", number),
    );
  };
}

export function nodesView({ signal }) {
  const usage = usageMeters(signal);
  const listing = new Listing("nodes", 24);
  const nodeCard = (node) => {
    const tasks = where("tasks", "node", node.id);
    return h(
      "section.card.node",
      { key: node.id, "aria-label": node.name, "data-item": true, tabindex: -1 },
      h(
        "header",
        h(
          "div.grow",
          h("h2", link("nodes", node.id)),
          h("p", `${roleOf(node)} · ${node.address} · ${count(tasks.length, "task")}`),
        ),
        badge(node.status),
      ),
      tiles(tasks),
      usage(node),
      reservations(node, tasks),
    );
  };
  const text = (node) => [
    node.name,
    node.address,
    node.role,
    node.manager,
    node.status.label,
    labelsOf(node),
    where("tasks", "node", node.id).map((task) => task.name),
  ];
  return () => {
    const [shown, pager] = listing.paginate(listing.filter(sorted("nodes"), text));
    return [
      pageHeader({ title: "Nodes", actions: listing.filterBox() }),
      shown.length ? [h("div.grid", shown.map(nodeCard)), legend(), pager] : h("div.card", listing.noMatch()),
    ];
  };
}

const TASK_COLUMNS = [
  {
    title: "Task",
    cell: (task) => h("a", { href: `#/services/${task.service}` }, task.name),
    sort: (task) => task.name,
  },
  { title: "Status", cell: (task) => badge(taskStatus(task)), sort: (task) => severity(taskStatus(task)) },
  {
    title: "CPUs reserved",
    cell: (task) => cpus(task.nano_cpus ?? 0),
    sort: (task) => task.nano_cpus ?? 0,
  },
  {
    title: "Memory reserved",
    cell: (task) => bytes(task.memory_bytes ?? 0),
    sort: (task) => task.memory_bytes ?? 0,
  },
  { title: "ID", cell: (task) => muted(mono(task.id.slice(0, 12))) },
];

export function nodeView({ id, signal }) {
  const usage = usageMeters(signal);
  const past = recorded("nodes", id, signal);
  const listing = new Listing("tasks");
  return () => {
    const node = store.nodes.get(id);
    if (!node) return empty("nodes", "No such node", "It may have been removed.");
    const status = node.status;
    const tasks = where("tasks", "node", id).toSorted(byName);
    const details = facts([
      ["ID", mono(id)],
      ["State", [capitalize(node.state), node.since > 0 && muted(", changed ", time(node.since))]],
      ["Availability", capitalize(node.availability)],
      ["Platform", node.platform],
      ["Docker Engine", node.engine_version],
      ["swarmpy", node.swarmpy_version || "Not reported"],
      ["Labels", inline(labelsOf(node).map(tag), Infinity)],
    ]);
    return [
      pageHeader({
        title: node.name,
        parent: "nodes",
        status,
        subtitle: `${roleOf(node)} · ${node.address}`,
        actions: nodeActions(node),
      }),
      // Only an admin is sent all tasks and volumes, from which a drain's end follows.
      status.detail && (status.tone !== "idle" || may("admin")) && notice(status.tone, capitalize(status.detail)),
      h(
        "div.columns",
        card("Details", null, details),
        h(
          "div.node",
          card(
            "Allocation",
            muted(count(tasks.length, "task")),
            tiles(tasks, { limit: 500 }),
            usage(node),
            reservations(node, tasks),
          ),
        ),
      ),
      !past.isOff() && [h("div.toolbar", rangePicker(), markLegend()), h("div.thirds", past.cards()), past.timeline()],
      card(
        "Tasks",
        listing.filterBox(),
        listing.table(tasks, {
          columns: TASK_COLUMNS,
          text: (task) => [task.name, task.id, taskStatus(task).label],
          whenEmpty: empty("services", "No tasks on this node"),
        }),
      ),
    ];
  };
}

// The page of one service: its rollout, usage, traffic and task history, with tabs for placement, logs and settings.

import { serviceActions } from "../actions.js";
import {
  badge,
  card,
  empty,
  link,
  Listing,
  loading,
  mono,
  muted,
  none,
  notice,
  pageHeader,
  stackLink,
  time,
} from "../components.js";
import { h } from "../dom.js";
import { capitalize, count, number, toDate, withoutDigest } from "../format.js";
import { LOST, severity, taskStatus } from "../health.js";
import { poll, store, where } from "../store.js";
import { canaryCard, updateAction } from "./canary.js";
import { explainPanel } from "./explain.js";
import { markLegend, recorded } from "./history.js";
import { LogPanel } from "./logs.js";
import { portsOf, rolloutMeter } from "./services.js";
import { settingsPanel } from "./settings.js";
import { tiles } from "./tiles.js";
import { rangePicker } from "./timeline.js";
import { trafficCards } from "./traffic.js";
import { usageCards } from "./usage.js";

const TABS = { "": "Overview", explain: "Explain", logs: "Logs", settings: "Settings" };

function rolloutCard(service) {
  const { current, running, total, update } = service;
  const [value, unit] = service.job ? [service.completed, "completed"] : [current, "running the current spec"];
  const outdated = !service.job && running > current && `${count(running - current, "task")} on a previous spec`;
  const tasks = where("tasks", "service", service.id).filter((task) => taskStatus(task) !== LOST);
  return card(
    "Rollout",
    muted("Changed ", time(service.updated_at)),
    h(
      "div.padded",
      h("p.figure", h("strong", number(value)), muted(` of ${number(total)} ${unit}`)),
      rolloutMeter(service),
      tiles(tasks, { limit: 100, named: false }),
      outdated && h("p.muted", outdated),
      update && h("p.muted", capitalize(update.message || update.state.replace("_", " "))),
    ),
  );
}

function outcome(task) {
  if (task.error) return h("span.error-text", task.error);
  return ["complete", "shutdown"].includes(task.state) && task.exit_code !== null
    ? muted(`exit code ${task.exit_code}`)
    : none();
}

function historyTable(listing, service, tasks) {
  const nodeName = (task) => store.nodes.get(task.node)?.name ?? "";
  const name = (task) => (task.slot ? `${service.name}.${task.slot}` : service.name);
  const slotOrder = (a, b) => a.slot - b.slot || (a.slot ? 0 : nodeName(a).localeCompare(nodeName(b)));
  const isPast = (task) => task.desired === "shutdown" || task.desired === "remove";
  return listing.table(
    tasks.toSorted((a, b) => slotOrder(a, b) || toDate(b.created_at) - toDate(a.created_at)),
    {
      columns: [
        {
          title: "Task",
          cell: (task) => h("span.task", { class: isPast(task) && "past", title: task.id }, name(task)),
          sort: name,
        },
        { title: "Status", cell: (task) => badge(taskStatus(task)), sort: (task) => severity(taskStatus(task)) },
        { title: "Node", cell: (task) => link("nodes", task.node), sort: nodeName },
        { title: "Image", cell: (task) => mono(withoutDigest(task.image)) },
        { title: "Since", cell: (task) => muted(time(task.since)), sort: (task) => -toDate(task.since) },
        { title: "Outcome", cell: outcome },
      ],
      text: (task) => [name(task), task.id, taskStatus(task).label, nodeName(task), task.image, task.error],
      whenEmpty: empty("services", "No tasks"),
    },
  );
}

export function serviceView({ id, signal }) {
  const details = poll(`services/${id}`, signal, { interval: 10_000, version: () => store.services.get(id)?.version });
  const past = recorded("services", id, signal);
  const live = { isOn: false };
  const logs = new LogPanel(id, signal);
  const listing = new Listing("tasks");

  function charts(service) {
    const picker = !past.isOff() && h("div.toolbar", rangePicker(live), !live.isOn && markLegend());
    if (picker && !live.isOn) return [picker, h("div.thirds", rolloutCard(service), past.cards()), past.timeline()];
    live.usage ??= usageCards(id, signal);
    live.traffic ??= trafficCards(id, signal);
    return [picker, h("div.thirds", rolloutCard(service), live.usage()), live.traffic()];
  }

  function panel(service, tab) {
    const { data, error } = details;
    if (tab === "logs") return logs.render(data?.tasks ?? []);
    if (tab === "explain") return data ? explainPanel(data.explain) : loading(error);
    if (tab === "settings") return data ? settingsPanel(service, data) : loading(error);
    return [
      service.canary?.active && canaryCard(service),
      charts(service),
      !service.canary?.active && canaryCard(service),
      card("Task history", listing.filterBox(), data ? historyTable(listing, service, data.tasks) : loading(error)),
    ];
  }

  return (tab) => {
    const service = store.services.get(id);
    logs.setActive(Boolean(service) && tab === "logs");
    if (!service) return empty("services", "No such service", "It may have been removed.");
    const status = service.status;
    const about = [
      mono(withoutDigest(service.image)),
      service.mode,
      service.stack && stackLink(service.stack),
      ...portsOf(service).slice(0, 4),
    ];
    const actions = [updateAction(service), serviceActions(service)];
    const subtitle = about.filter(Boolean).map((part, index) => [index > 0 && " · ", part]);
    const tabLink = ([name, title]) =>
      h("a", { href: `#/services/${id}/${name}`, "aria-current": name === tab && "page" }, title);
    return [
      pageHeader({ title: service.name, parent: "services", status, subtitle, actions }),
      status.detail && notice(status.tone, capitalize(status.detail)),
      h("nav.tabs", { "aria-label": "Service" }, Object.entries(TABS).map(tabLink)),
      h("div.column", { key: tab }, panel(service, tab)),
    ];
  };
}

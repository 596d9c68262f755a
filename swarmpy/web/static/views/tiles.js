// Tasks as tiles, coloured by status.

import { muted } from "../components.js";
import { h } from "../dom.js";
import { number } from "../format.js";
import { severity, taskStatus } from "../health.js";
import { byName } from "../store.js";

const MAX_NAMED = 18;

/** A few tasks are shown by name and many as squares. Beyond `limit`, the healthiest are left out. */
export function tiles(tasks, { limit = 120, named = tasks.length <= MAX_NAMED } = {}) {
  if (!tasks.length) return h("div.tiles", muted("No tasks"));
  let shown = tasks.map((task) => ({ task, ...taskStatus(task) }));
  if (shown.length > limit) shown = shown.sort((a, b) => severity(a) - severity(b)).slice(0, limit);
  const tile = ({ task, tone, label }, index) => {
    const title = `${task.name}: ${label.toLowerCase()}${task.outdated ? ", previous spec" : ""}`;
    const style = task.outdated && tone === "ok" ? "ok outdated" : tone;
    const attributes = {
      key: task.id,
      href: `#/services/${task.service}`,
      title,
      "aria-label": title,
      tabindex: index ? -1 : 0,
    };
    return h("a.tile", { ...attributes, class: style }, named && task.name);
  };
  return h(
    "div.tiles",
    { class: !named && "compact", "data-arrows": true },
    shown.sort((a, b) => byName(a.task, b.task)).map(tile),
    tasks.length > limit && muted(`+${number(tasks.length - limit)}`),
  );
}

export function legend() {
  const entries = { ok: "Running", "ok outdated": "Previous spec", busy: "Starting", idle: "Stopping", bad: "Lost" };
  return h(
    "div.legend",
    Object.entries(entries).map(([tone, label]) => h("span", h("span.tile", { class: tone }), label)),
  );
}

// The live CPU and memory charts of a service, which begin when they are opened. history.js has the recorded ones.

import { chart } from "../chart.js";
import { card, empty, loading, muted } from "../components.js";
import { h } from "../dom.js";
import { bytes, count, rounded, sum } from "../format.js";
import { poll } from "../store.js";

const INTERVAL = 3000;
const WINDOW = 10 * 60_000;
const METRICS = [
  {
    label: "CPU",
    field: "cpu_percent",
    limit: (task) => 100 * task.cpu_limit,
    format: (value) => `${rounded(Number(value.toFixed(2)))}%`,
    minimum: 2,
  },
  { label: "Memory", field: "memory_bytes", limit: (task) => task.memory_limit_bytes, format: bytes, minimum: 2 ** 20 },
];

/** Start sampling, and return a function that renders the charts. Values are sums over the tasks. */
export function usageCards(id, signal) {
  let samples = [];
  const onData = ({ tasks }) => {
    const at = Date.now();
    const values = METRICS.map((metric) => sum(tasks, (task) => task[metric.field]));
    if (tasks.length) samples = [...samples.filter((sample) => at - sample.at < WINDOW), { at, values }];
  };
  const stats = poll(`services/${id}/stats`, signal, { interval: INTERVAL, onData });

  function metricCard(metric, index) {
    if (!stats.data) return card(metric.label, null, loading(stats.error));
    const { tasks, missing } = stats.data;
    const silent = missing.map((entry) => entry.node_name);
    const gap = stats.error ?? (silent.length > 0 && `No data from ${silent.join(", ")}`);
    if (!tasks.length)
      return card(metric.label, null, gap ? empty("alert", "No samples", gap) : empty("events", "No running tasks"));
    const points = samples.map(({ at, values }) => ({ at, value: values[index] }));
    const limit = tasks.every(metric.limit) && ` of ${metric.format(sum(tasks, metric.limit))}`;
    return card(
      metric.label,
      muted(count(tasks.length, "task")),
      h(
        "div.padded",
        h("p.figure", h("strong", metric.format(points.at(-1).value)), limit && muted(limit)),
        chart(points, metric),
        gap && h("p.muted", gap),
      ),
    );
  }
  return () => METRICS.map(metricCard);
}

// The recorded charts of a service or a node.

import { card, empty, loading, muted } from "../components.js";
import { h } from "../dom.js";
import { bytes, number, rounded } from "../format.js";
import { historyChart } from "../history-chart.js";
import { logsHref } from "./past-logs.js";
import { pollRange, timelineCard, toneOf } from "./timeline.js";
import { milliseconds, percent } from "./traffic.js";

const MIN_INTERVALS = 5;
const SIZE = { format: bytes, minimum: 2 ** 20, isBinary: true, summary: "at most" };
const CPU = { label: "CPU", field: "cpu_percent", format: percent, minimum: 2, summary: "on average" };
const MEMORY = { ...SIZE, label: "Memory", field: "memory_peak_bytes", limit: "memory_limit_bytes" };
const DISK = { ...SIZE, label: "Disk", field: "disk_peak_bytes", limit: "disk_limit_bytes" };
const USAGE = {
  services: [
    { ...CPU, about: "All tasks" },
    { ...MEMORY, about: "Largest task" },
    { ...DISK, about: "Volumes" },
  ],
  nodes: [{ ...CPU, about: "100% is one core" }, MEMORY, { ...DISK, about: "Fullest file system" }],
};
const TRAFFIC = [
  {
    label: "Requests",
    field: "requests_per_second",
    format: (value) => `${rounded(value)}/s`,
    minimum: 2,
    summary: "on average",
  },
  { label: "Failed requests", field: "errors", format: number, minimum: 2, summary: "in all", hasBars: true },
  { label: "Latency (p95)", field: "p95_ms", format: milliseconds, minimum: 10, summary: "overall" },
];
const MARKED = ["release", "update", "node-down", "failover", "out-of-memory"];
const LEGEND = { busy: "Release", warn: "Failed release, out of memory", bad: "Node down, failover" };

export const markLegend = () =>
  h(
    "div.legend",
    Object.entries(LEGEND).map(([tone, text]) => h("span", h("span.dot", { class: tone }), text)),
    h("span", "Click a chart for the logs of that time"),
  );

/** Return what all charts of a page share. They begin with the first figures, if those are younger than the range. */
function frameOf({ series, step: seconds, until, entries }, href) {
  const step = 1000 * seconds;
  const end = Math.ceil(Date.parse(until) / step) * step;
  const start = Math.min(Date.parse(series.points[0].time), end - MIN_INTERVALS * step);
  const marksOf = (entry) =>
    entry.times.map((time) => ({ at: Date.parse(time), tone: toneOf(entry), text: `${entry.subject}: ${entry.text}` }));
  return { start, end, step, href, marks: entries.filter(({ kind }) => MARKED.includes(kind)).flatMap(marksOf) };
}

function metricCard(metric, series, frame) {
  const about = metric.about && muted(metric.about);
  const points = series.points
    .map((point) => ({ at: Date.parse(point.time), value: point[metric.field], limit: point[metric.limit] }))
    .filter((point) => point.value !== null);
  if (!points.length) return card(metric.label, about, empty("events", "Nothing recorded"));
  const { limit } = points.at(-1);
  const summary = muted(` ${metric.summary}`, limit && `, of ${metric.format(limit)}`);
  return card(
    metric.label,
    about,
    h(
      "div.padded",
      h("p.figure", h("strong", metric.format(series.total[metric.field])), summary),
      historyChart(points, metric, frame),
    ),
  );
}

/** Start polling the history of a row of `table`, and return functions that render it. */
export function recorded(table, id, signal) {
  const current = pollRange(`${table}/${id}/history`, signal);
  let drawn = {};

  function draw(data) {
    const { series } = data;
    const frame = frameOf(data, (from, to) => logsHref(table, table === "nodes" ? id : series.name, from, to));
    const [cpu, memory, disk] = USAGE[table];
    const disks = series.total.disk_peak_bytes ? [disk] : [];
    const traffic = series.total.requests ? TRAFFIC : [];
    const others = table === "nodes" ? [...disks, ...traffic] : [...traffic, ...disks];
    return [cpu, memory, ...others].map((metric) => metricCard(metric, series, frame));
  }

  return {
    /** Whether the cluster keeps no history, or its version has none. */
    isOff: () => current().data?.enabled === false,
    cards() {
      const { data, error } = current();
      if (!data) return [CPU, MEMORY].map(({ label }) => card(label, null, loading(error)));
      if (!data.series) return [CPU, MEMORY].map(({ label }) => card(label, null, empty("events", "Nothing recorded")));
      if (drawn.data !== data) drawn = { data, cards: draw(data) };
      return drawn.cards;
    },
    timeline: () => timelineCard(current()),
  };
}

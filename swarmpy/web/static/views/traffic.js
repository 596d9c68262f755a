// Request rate, errors and latency of a service with routes. Like usage, the charts begin when the page is opened.

import { chart } from "../chart.js";
import { card, empty, muted } from "../components.js";
import { h } from "../dom.js";
import { rounded } from "../format.js";
import { poll } from "../store.js";

const INTERVAL = 3000;
const WINDOW = 10 * 60_000;
export const percent = (value) => `${rounded(Number(value.toFixed(2)))}%`;
export const milliseconds = (value) => `${rounded(value)} ms`;
const METRICS = [
  {
    label: "Requests",
    value: (figures) => figures.requests_per_second,
    format: (value) => `${rounded(value)}/s`,
    minimum: 2,
  },
  {
    label: "Errors (5xx)",
    value: (figures) => (figures.requests ? (100 * figures.errors) / figures.requests : null),
    format: percent,
    minimum: 100 / 2 ** 2,
  },
  { label: "Latency (p95)", value: (figures) => figures.p95_ms, format: milliseconds, minimum: 10 },
];

/** Start sampling, and return a function that renders the charts, or nothing for a service without routes. */
export function trafficCards(id, signal) {
  let samples = [];
  const onData = ({ services }) => {
    const at = Date.now();
    if (services.length) samples = [...samples.filter((one) => at - one.at < WINDOW), { at, ...services[0].total }];
  };
  const traffic = poll(`services/${id}/traffic`, signal, { interval: INTERVAL, onData });

  function metricCard(metric) {
    const { seconds, missing } = traffic.data;
    const silent = missing.map((entry) => entry.node_name);
    const gap = traffic.error ?? (silent.length > 0 && `No data from ${silent.join(", ")}`);
    const period = muted(`Last ${Math.round(seconds)} s`);
    const points = samples.map((one) => ({ at: one.at, value: metric.value(one) }));
    if (points.at(-1).value === null) return card(metric.label, period, empty("events", "No requests", gap));
    return card(
      metric.label,
      period,
      h(
        "div.padded",
        h("p.figure", h("strong", metric.format(points.at(-1).value))),
        chart(
          points.filter((point) => point.value !== null),
          metric,
        ),
        gap && h("p.muted", gap),
      ),
    );
  }
  return () => traffic.data?.services.length > 0 && h("div.thirds", { key: "traffic" }, METRICS.map(metricCard));
}

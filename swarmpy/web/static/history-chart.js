// A chart of recorded figures, with events marked. Each interval is a link to the logs of its time.

import { h } from "./dom.js";
import { dayAndTime } from "./format.js";

const [WIDTH, HEIGHT] = [600, 100];
const MINUTE = 60_000;
const DAY = 1440 * MINUTE;
const TICK_MINUTES = [2, 5, 10, 15, 30, 60, 180, 360, 720, 1440, 2880, 10080];

/** Split the points where an interval has no value, so that missing data is drawn as a gap. */
function segments(points, step) {
  const found = [];
  points.forEach((point, index) => {
    if (index && point.at - points[index - 1].at <= step) found.at(-1).push(point);
    else found.push([point]);
  });
  return found;
}

/** Return a few round local times between `start` and `end`, each with its label. */
function timeTicks(start, end) {
  const gap = MINUTE * (TICK_MINUTES.find((minutes) => (end - start) / (minutes * MINUTE) <= 4.5) ?? 10080);
  const zone = new Date(end).getTimezoneOffset() * MINUTE;
  const ticks = [];
  for (let at = Math.ceil((start - zone) / gap) * gap + zone; at < end; at += gap) {
    const day = new Date(at + DAY / 2).toLocaleDateString("en", { month: "short", day: "numeric" });
    ticks.push({ at, label: gap >= DAY ? day : new Date(at).toTimeString().slice(0, 5) });
  }
  return ticks;
}

function axisTop(peak, { minimum, isBinary }) {
  const needed = Math.max(peak, minimum);
  if (isBinary) return 2 ** Math.ceil(Math.log2(needed));
  const power = 10 ** Math.floor(Math.log10(needed));
  return power * [1, 2, 4, 6, 8, 10].find((factor) => factor * power >= needed);
}

/**
 * `points` have `at` (ms), `value` and perhaps `limit`, and each covers `step` ms. `marks` have `at`, `tone` and
 * `text`. `href(from, to)` returns the address of an interval's logs.
 */
export function historyChart(points, metric, { start, end, step, marks, href }) {
  const { label, format } = metric;
  const peak = Math.max(...points.map((point) => point.value));
  const top = axisTop(Math.max(peak, ...points.map((point) => point.limit ?? 0)), metric);
  const share = (at) => Math.min(1, Math.max(0, (at - start) / (end - start)));
  const x = (at) => (WIDTH * share(at)).toFixed(1);
  const y = (value) => (HEIGHT * (1 - value / top)).toFixed(1);
  const left = (at) => ({ left: `${100 * share(at)}%` });
  const curve = (segment) => {
    const middles = segment.map((point) => `L${x(point.at + step / 2)} ${y(point.value)}`).join("");
    const line = `M${x(segment[0].at)} ${y(segment[0].value)}${middles}H${x(segment.at(-1).at + step)}`;
    return [h("path.area", { d: `${line}V${HEIGHT}H${x(segment[0].at)}z` }), h("path.line", { d: line })];
  };
  const bar = ({ at, value }) => {
    const height = Math.min(y(value), HEIGHT - 2); // a single failure stays visible beside thousands
    return (
      value > 0 && h("path.bar", { d: `M${x(at + 0.1 * step)} ${HEIGHT}V${height}H${x(at + 0.9 * step)}V${HEIGHT}z` })
    );
  };
  const limitLine = (segment) => {
    const steps = segment.map((point) => `V${y(point.limit)}H${x(point.at + step)}`).join("");
    return h("path.limit", { d: `M${x(segment[0].at)} ${y(segment[0].limit)}${steps}` });
  };
  const limited = points.filter((point) => point.limit);
  const values = new Map(points.map((point) => [point.at, format(point.value)]));
  const intervals = [];
  for (let at = start; at < end; at += step) {
    const tip = h("span.tip", h("strong", values.get(at) ?? "No data"), ` · ${dayAndTime(new Date(at)).slice(0, -3)}`);
    const tabindex = at + step < end ? -1 : 0;
    intervals.push(h("a.interval", { href: href(at, at + step), tabindex }, tip));
  }
  const mark = ({ at, tone, text }) =>
    h("a.mark", {
      class: tone,
      style: left(at),
      tabindex: -1, // the timeline below has the same links
      href: href(at - MINUTE, at + MINUTE),
      title: `${dayAndTime(new Date(at))}  ${text}`,
    });
  const description = `${label}: at most ${format(peak)}`;
  return h(
    "div.chart.recorded",
    h(
      "div.y-axis",
      [top, top / 2, 0].map((value) => h("span", format(value))),
    ),
    h(
      "div.plot",
      h(
        "svg",
        { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": description },
        h("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((level) => `M0 ${level}H${WIDTH}`).join("") }),
        metric.hasBars ? points.map(bar) : segments(points, step).map(curve),
        segments(limited, step).map(limitLine),
      ),
      h("div.intervals", { "data-arrows": true }, intervals),
      marks.filter(({ at }) => at >= start).map(mark),
    ),
    h(
      "div.x-axis",
      timeTicks(start, end).map((tick) => h("span", { style: left(tick.at) }, tick.label)),
    ),
  );
}

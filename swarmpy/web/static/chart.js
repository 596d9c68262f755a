// A time series as an SVG area chart. The labels are HTML, so that they keep their size at any width.

import { h } from "./dom.js";
import { clock } from "./format.js";

const [WIDTH, HEIGHT] = [600, 100];
const MIN_SPAN = 30_000;
const MAX_GAP = 20_000;

/** Split the points where samples are missing, such as while the page was hidden. */
function segments(points) {
  const found = [];
  points.forEach((point, index) => {
    if (index && point.at - points[index - 1].at <= MAX_GAP) found.at(-1).push(point);
    else found.push([point]);
  });
  return found;
}

/** `points` have `at` (ms) and `value`. The vertical axis ends at `minimum` times a power of two. */
export function chart(points, { label, format, minimum }) {
  const end = points.at(-1).at;
  const start = Math.min(points[0].at, end - MIN_SPAN);
  const peak = Math.max(...points.map((point) => point.value));
  const top = minimum * 2 ** Math.max(0, Math.ceil(Math.log2((1.1 * peak) / minimum)));
  const x = (point) => ((WIDTH * (point.at - start)) / (end - start)).toFixed(1);
  const y = (point) => (HEIGHT * (1 - point.value / top)).toFixed(1);
  const draw = (segment) => {
    const line = `M${segment.map((point) => `${x(point)} ${y(point)}`).join("L")}h0`;
    return [h("path.area", { d: `${line}V${HEIGHT}H${x(segment[0])}z` }), h("path.line", { d: line })];
  };
  const sample = (point) =>
    h(
      "path.sample",
      { d: `M${x(point)} 0V${HEIGHT}` },
      h("title", `${clock(new Date(point.at))}  ${format(point.value)}`),
    );
  const description = `${label}: ${format(points.at(-1).value)} now, at most ${format(peak)}`;
  return h(
    "div.chart",
    h(
      "div.y-axis",
      [top, top / 2, 0].map((value) => h("span", format(value))),
    ),
    h(
      "svg",
      { viewBox: `0 0 ${WIDTH} ${HEIGHT}`, preserveAspectRatio: "none", role: "img", "aria-label": description },
      h("path.grid", { d: [0, HEIGHT / 2, HEIGHT].map((level) => `M0 ${level}H${WIDTH}`).join("") }),
      segments(points).map(draw),
      points.map(sample),
    ),
    h(
      "div.x-axis",
      [start, end].map((at) => h("span", clock(new Date(at)))),
    ),
  );
}

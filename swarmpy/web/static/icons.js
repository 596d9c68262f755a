// Line icons on a 20 by 20 grid.

import { h } from "./dom.js";

const PATHS = {
  overview: "M3 3h6v8H3zM12 3h5v4h-5zM12 10h5v7h-5zM3 14h6v3H3z",
  nodes: "M3 3.5h14v5H3zM3 11.5h14v5H3zM6 6h.1M6 14h.1",
  stacks: "m10 3 7.5 3.8L10 10.5 2.5 6.8zM2.5 10.2 10 14l7.5-3.8M2.5 13.6 10 17.4l7.5-3.8",
  services: "m10 2.5 6.5 3.7v7.6L10 17.5l-6.5-3.7V6.2zM3.5 6.2 10 10l6.5-3.8M10 10v7.5",
  routes: "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0M2.5 10h15M10 2.5c-4 4-4 11 0 15 4-4 4-11 0-15",
  networks: "M8 2.5h4v4H8zM2.5 13.5h4v4h-4zM13.5 13.5h4v4h-4zM10 6.5V10M4.5 13.5V10h11v3.5",
  volumes: "M4 5c0-3 12-3 12 0s-12 3-12 0v10c0 3 12 3 12 0V5M4 10c0 3 12 3 12 0",
  snapshots: "M2.5 3.5h15v4h-15zM4 7.5v9h12v-9M8 11h4",
  secrets: "M4.5 9h11v8h-11zM7 9V6a3 3 0 0 1 6 0v3M10 12v2",
  timeline: "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0M10 5.5V10l3 2",
  events: "M2 10h3.5L8 4l4 12 2.5-6H18",
  doctor: "M10 2.5 3.5 5v5c0 3.5 2.5 6 6.5 7.5 4-1.5 6.5-4 6.5-7.5V5zM10 7v5.5M7.2 9.7h5.6",
  search: "M14 9A5 5 0 1 1 4 9a5 5 0 0 1 10 0M12.7 12.7 17 17",
  theme: "M17 10a7 7 0 1 1-14 0 7 7 0 0 1 14 0M10 3v14M10 7.5l4-3M10 11.5 16 7M10 15.5l6.8-5",
  keyboard: "M2 5h16v10H2zM5.5 8.5h.1M8.5 8.5h.1M11.5 8.5h.1M14.5 8.5h.1M7 12h6",
  copy: "M7 7h10v10H7zM13 7V3H3v10h4",
  check: "M17.5 10a7.5 7.5 0 1 1-15 0 7.5 7.5 0 0 1 15 0M6.8 10.2 9 12.5l4.2-4.7",
  alert: "M10 3 2 16.5h16zM10 8.5V12M10 14.2v.1",
};

export const icon = (name) =>
  h("svg.icon", { viewBox: "0 0 20 20", "aria-hidden": "true" }, h("path", { d: PATHS[name] }));

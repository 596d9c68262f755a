// The stacks' table of `swarmpy status`: each route with its release, certificate and failed requests.

import { badge, card, inline, muted, none, stackLink, time } from "../components.js";
import { h } from "../dom.js";
import { capitalize, number } from "../format.js";

const CERTIFICATE_TONES = { off: "idle", pending: "busy", valid: "ok", "renewal-failed": "warn" };
const RELEASE_TONES = { running: "busy", failed: "bad" };

/** Link to a route's URL. A wildcard or a catch-all has none to visit. */
export function siteLink({ url, maintenance, unserved, tasks }) {
  const isVisitable = /^https?:\/\/[^*]+$/.test(url);
  const outage = tasks.desired ? { tone: "bad", label: "Down" } : { tone: "idle", label: "Stopped" };
  const state = maintenance ? { tone: "warn", label: "Maintenance" } : unserved && outage;
  const attributes = { href: url, target: "_blank", rel: "noreferrer" };
  return inline([isVisitable ? h("a.breakable", attributes, url) : h("span.breakable", url), state && badge(state)]);
}

function releaseCell({ release }) {
  if (!release) return none();
  const origin = release.restores ? `back to ${release.restores}` : release.commit.slice(0, 7);
  const label = release.state === "running" ? "Under way" : capitalize(release.state);
  const state = badge({ tone: RELEASE_TONES[release.state] ?? "idle", label });
  const name = h("span", `${release.number}${origin && ` (${origin})`}`);
  return inline([name, release.state === "succeeded" ? muted(time(release.created_at)) : state]);
}

function certificateCell({ site }) {
  const state = site?.certificate.state;
  return state
    ? badge({ tone: CERTIFICATE_TONES[state] ?? "bad", label: capitalize(state.replace("-", " ")) })
    : none();
}

function failedCell({ site }) {
  const counts = site?.last_hour;
  return counts ? `${number(counts.failed)} of ${number(counts.requests)}` : none();
}

const COLUMNS = [
  { title: "Stack", cell: (row) => stackLink(row.stack), sort: (row) => row.stack },
  { title: "URL", cell: ({ site }) => (site ? siteLink(site) : none()) },
  { title: "Release", cell: releaseCell },
  { title: "Certificate", cell: certificateCell },
  { title: "Failed in 1 h", cell: failedCell, sort: ({ site }) => site?.last_hour?.failed ?? -1 },
];

/** There is a row for each route, and for each stack without one. Those with problems come first. */
export function sitesCard(listing, { stacks, sites, problems }) {
  const releaseOf = (name) => stacks.find((stack) => stack.name === name)?.release;
  const unrouted = stacks.filter(({ name }) => !sites.some((site) => site.stack === name));
  const isTroubled = ({ stack }) => problems.some((one) => one.category === "open" && one.stack === stack);
  const rows = [
    ...sites.map((site) => ({ id: site.url, stack: site.stack, site, release: releaseOf(site.stack) })),
    ...unrouted.map(({ name, release }) => ({ id: name, stack: name, release })),
  ].sort((a, b) => isTroubled(b) - isTroubled(a));
  return rows.length > 0 && card("Sites", null, listing.table(rows, { columns: COLUMNS }));
}

// The overview: the report of `swarmpy status`, rollouts, and where tasks run.

import { badge, card, command, empty, link, Listing, loading, muted, pageHeader, stat, time } from "../components.js";
import { h } from "../dom.js";
import { capitalize, number, sum } from "../format.js";
import { isRollingOut, problemStatus, severity } from "../health.js";
import { cached, may, poll, sorted, store, where } from "../store.js";
import { eventDetails, eventSubject, eventTitle } from "./events.js";
import { roleOf } from "./nodes.js";
import { rolloutMeter } from "./services.js";
import { sitesCard } from "./sites.js";
import { legend, tiles } from "./tiles.js";

const MAX_ROWS = 6;
const MAX_NODES = 8;
const MAX_SITES = 10;
const INTERVAL = 10_000;
const BACKGROUND_INTERVAL = 60_000;
export const VERDICTS = { ok: "ok", problems: "bad", unknown: "warn" };
const UNKNOWN = { verdict: "unknown", headline: "Cannot tell whether all is well." };

const more = (path, text) => h("a.more", { href: `#/${path}` }, text);
const labels = (table) =>
  cached(table, "labels", () =>
    sorted(table)
      .map((row) => row.id + (row.status ?? row).label)
      .join(),
  );

let report = null;
let viewers = 0;

/**
 * Return the polled overview report. Each report queries all nodes. So while the overview page is not open, a new
 * report is fetched only when the problems change, or every `BACKGROUND_INTERVAL`.
 */
export function overview() {
  const shown = () => [Math.floor(performance.now() / INTERVAL), labels("nodes"), labels("services")];
  const version = () => [store.problem?.kind, labels("problems"), viewers && shown()].join();
  const { signal } = new AbortController();
  return (report ??= poll("overview", signal, { interval: BACKGROUND_INTERVAL, version, withoutLeader: true }));
}

function totals({ counts, snapshot }) {
  const counted = ([name, text]) => {
    const [, figure, rest] = /^(\d+ of \d+|\S+) ?(.*)/.exec(text);
    return stat(capitalize(name), figure, " ", rest);
  };
  const services = sorted("services").filter((service) => !service.job);
  const desired = sum(services, (service) => service.total - service.finished);
  const running = sum(services, (service) => Math.min(service.running, service.total));
  const last = snapshot?.last_complete_at;
  return h(
    "div.stats",
    Object.entries(counts).map(counted),
    stat("Tasks", `${number(running)} of ${number(desired)}`, " running"),
    snapshot && stat("Snapshot", last ? time(last) : "None", snapshot.advice),
  );
}

/** Render a problem of the overview, or a finding of the doctor, which has no `category` and no `next`. */
export function problemRow({ category = "open", next, action, ...found }) {
  const problem = problemStatus(found);
  return h(
    "li",
    { "data-item": true, tabindex: -1 },
    h(
      "div.grow",
      h(
        "div.toolbar",
        h("span", h("a", { href: problem.href }, problem.name), category !== "open" && muted(` ${category}`)),
        badge(category === "open" || category === "unknown" ? problem : { ...problem, tone: "idle" }),
      ),
      [problem.outage, problem.detail].map((text) => text && h("p", capitalize(text))),
      problem.fix && h("p", h("strong", "Fix: "), problem.fix),
      action && h("div.actions", action),
      next && h("p", h("strong", next.node ? `Next, on ${next.node}: ` : "Next: "), command(next.command)),
    ),
  );
}

function problemsCard(listing, problems) {
  const [shown, pager] = listing.paginate(problems);
  const allClear = h("div.ok", empty("check", "No problems"));
  return card("Problems", null, shown.length ? h("ul.rows", shown.map(problemRow)) : allClear, pager);
}

function risksCard(listing, risks) {
  const [shown, pager] = listing.paginate(risks ?? []);
  const row = (risk) =>
    h("li", h("div.grow", h("strong", `${risk.name}: `), h("span.label", risk.label), h("p", capitalize(risk.fix))));
  return may("admin") && card("Risks", more("doctor", "Check for risks"), h("ul.rows", shown.map(row)), pager);
}

function rolloutsCard() {
  const services = sorted("services").filter(isRollingOut);
  const row = (service) =>
    h(
      "li",
      { key: service.id, "data-item": true, tabindex: -1 },
      h(
        "div.grow",
        h("div.split", link("services", service.id), muted(`${service.current} of ${service.total} updated`)),
        rolloutMeter(service),
      ),
    );
  return (
    services.length > 0 &&
    card(
      "Rollouts",
      services.length > MAX_ROWS && more("services", `${number(services.length - MAX_ROWS)} more`),
      h("ul.rows", services.slice(0, MAX_ROWS).map(row)),
    )
  );
}

function nodesCard() {
  let nodes = sorted("nodes");
  const hidden = nodes.length - MAX_NODES;
  if (hidden > 0) nodes = nodes.toSorted((a, b) => severity(a.status) - severity(b.status)).slice(0, MAX_NODES);
  const row = (node) =>
    h(
      "li.placement",
      { key: node.id, "data-item": true, tabindex: -1 },
      h("div.name", link("nodes", node.id), h("p", roleOf(node))),
      tiles(where("tasks", "node", node.id), { limit: 36 }),
      badge(node.status),
    );
  return card(
    "Tasks by node",
    hidden > 0 && more("nodes", `${number(hidden)} more`),
    h("ul.rows", nodes.map(row)),
    h("footer", legend()),
  );
}

function eventsCard() {
  const row = (event) =>
    h(
      "li.event",
      { key: event.number },
      h("div.name", eventSubject(event)),
      h("p.grow", eventDetails(event) || eventTitle(event)),
      muted(time(event.at)),
    );
  return card(
    "Recent events",
    more("events", "All events"),
    store.events.length ? h("ul.rows", store.events.slice(0, 4).map(row)) : empty("events", "No recent events"),
  );
}

export function overviewView({ signal }) {
  const [problems, risks] = [new Listing("problems", MAX_ROWS), new Listing("risks", MAX_ROWS)];
  const sites = new Listing("sites", MAX_SITES);
  viewers += 1;
  signal.addEventListener("abort", () => (viewers -= 1));
  return () => {
    const { data, error } = overview();
    if (!data) return [pageHeader({ title: "Overview" }), loading(error)];
    const isOutdated = error || (store.problem && data.verdict === "ok");
    const { verdict, headline } = isOutdated ? UNKNOWN : data;
    return [
      pageHeader({ title: "Overview" }),
      h(
        "p.notice.verdict",
        { class: VERDICTS[verdict] },
        h("span", h("strong", headline), error && !store.problem && ` ${capitalize(error)}`),
      ),
      totals(data),
      sitesCard(sites, data),
      h(
        "div.columns",
        h("div.column", problemsCard(problems, data.problems), risksCard(risks, data.risks)),
        h("div.column", rolloutsCard(), nodesCard(), eventsCard()),
      ),
    ];
  };
}

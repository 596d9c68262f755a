// The overview: quorum margin, totals, current problems, rollouts and where tasks run.

import { badge, card, empty, link, Listing, meter, muted, pageHeader, stat, time } from "../components.js";
import { h } from "../dom.js";
import { bytes, capitalize, count, number, rounded, sum } from "../format.js";
import { isProblem, isRollingOut, problems, quorum, severity } from "../health.js";
import { may, sorted, store, where } from "../store.js";
import { eventDetails, eventSubject, eventTitle } from "./events.js";
import { roleOf } from "./nodes.js";
import { rolloutMeter } from "./services.js";
import { legend, tiles } from "./tiles.js";

const MAX_ROWS = 6;
const MAX_NODES = 8;

const more = (path, text) => h("a.more", { href: `#/${path}` }, text);

function quorumStat() {
  const { managers, reachable, needed, margin, lost } = quorum();
  const tone = (node) => (lost ? "idle" : node.manager === "unreachable" ? "bad" : margin ? "ok" : "warn");
  const members = h(
    "span.members",
    managers.map((node) => h("span", { class: tone(node), title: `${node.name}: ${node.manager}` })),
  );
  if (lost)
    return stat(
      "Quorum margin",
      "Lost",
      "",
      members,
      h("p", `${needed} of ${count(managers.length, "manager")} needed`),
    );
  return stat(
    "Quorum margin",
    String(margin),
    `${margin === 1 ? "manager" : "managers"} can fail`,
    members,
    h("p", `${reachable} of ${managers.length} reachable, ${needed} needed`),
  );
}

function totals() {
  const nodes = sorted("nodes");
  const ready = nodes.filter((node) => node.state === "ready");
  const statuses = sorted("services").map((service) => service.status);
  const failing = statuses.filter(isProblem).length;
  const busy = statuses.filter((status) => status.tone === "busy").length;
  const healthy = statuses.length - failing - busy;
  const services = sorted("services").filter((service) => !service.job);
  const desired = sum(services, (service) => service.total - service.finished);
  const running = sum(services, (service) => Math.min(service.running, service.total));
  const capacity = `${rounded(sum(ready, (node) => node.nano_cpus) / 1e9)} CPUs, ${bytes(sum(ready, (node) => node.memory_bytes))} of memory`;
  const attention = [failing && `${number(failing)} with problems`, busy && `${number(busy)} in progress`].filter(
    Boolean,
  );
  return h(
    "div.stats",
    quorumStat(),
    stat(
      "Nodes",
      number(ready.length),
      `of ${number(nodes.length)} ready`,
      meter(nodes.length, ["ok", ready.length], ["bad", nodes.length - ready.length]),
      h("p", capacity),
    ),
    stat(
      "Services",
      number(healthy),
      `of ${number(statuses.length)} healthy`,
      meter(statuses.length, ["ok", healthy], ["busy", busy], ["bad", failing]),
      h("p", attention.join(", ") || "None in progress"),
    ),
    stat(
      "Tasks",
      number(running),
      `of ${number(desired)} running`,
      meter(desired, ["ok", running]),
      h("p", running < desired ? `${number(desired - running)} missing` : "None missing"),
    ),
  );
}

function problemsCard(listing) {
  const [shown, pager] = listing.paginate(problems());
  const row = (problem) =>
    h(
      "li",
      { key: problem.id, "data-item": true, tabindex: -1 },
      h("div.grow", h("a", { href: problem.href }, problem.name), problem.detail && h("p", capitalize(problem.detail))),
      badge(problem),
    );
  const allClear = h("div.ok", empty("check", "No problems", "Failing services and unreachable nodes appear here."));
  return card("Problems", may("admin") && more("doctor", "Check for risks"), shown.length ? h("ul.rows", shown.map(row)) : allClear, pager);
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
  if (hidden > 0)
    nodes = nodes.toSorted((a, b) => severity(a.status) - severity(b.status)).slice(0, MAX_NODES);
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

export function overviewView() {
  const listing = new Listing("problems", MAX_ROWS);
  return () => [
    pageHeader({ title: "Overview" }),
    totals(),
    h("div.columns.overview", h("div.column", problemsCard(listing), rolloutsCard()), nodesCard()),
    eventsCard(),
  ];
}

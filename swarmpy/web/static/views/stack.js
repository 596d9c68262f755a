// The page of one stack: its site, services, data, variables and history.

import { button, perform } from "../actions.js";
import { card, empty, inline, Listing, loading, pageHeader } from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { count, number, sum } from "../format.js";
import { may, poll, store, where } from "../store.js";
import { problemRow, VERDICTS } from "./overview.js";
import { stackReleases } from "./releases.js";
import { servicesTable, STACK_COLUMNS } from "./services.js";
import { siteLink } from "./sites.js";
import { stackData } from "./stack-data.js";
import { stackNamed } from "./stacks.js";
import { stackVariables } from "./variables.js";

const INTERVAL = 15_000;

function setMaintenance(stack, on) {
  const effect = on ? "Visitors get the maintenance page, and the tasks keep running." : "Visitors get the site again.";
  openDialog({
    title: `Turn maintenance ${on ? "on" : "off"} for ${stack}?`,
    verb: on ? "Turn on" : "Turn off",
    body: () => h("p", effect),
    submit: () =>
      perform(`stacks/${encodeURIComponent(stack)}/maintenance`, { on }, `Maintenance is ${on ? "on" : "off"}`),
  });
}

const isFailedValue = (stack) => (problem) => problem.kind === "failed-variables" && problem.stack === stack;

function siteCard(stack, { data, error }, revert) {
  if (!data) return card("Site", null, loading(error));
  const isOn = data.sites.some((site) => site.maintenance);
  const label = isOn ? "End maintenance" : "Start maintenance";
  const isKnown = !error && !store.problem;
  const row = (problem) => problemRow({ ...problem, action: isFailedValue(stack)(problem) && revert });
  return card(
    "Site",
    button(stack, label, () => setMaintenance(stack, !isOn), data.sites.length > 0),
    h(
      "div.padded",
      data.sites.length > 0 && inline(data.sites.map(siteLink)),
      h(
        "p.notice",
        { class: VERDICTS[isKnown ? data.verdict : "unknown"] },
        h("strong", isKnown ? data.headline : "Cannot tell whether all is well."),
      ),
    ),
    data.problems.length > 0 && h("ul.rows", data.problems.map(row)),
  );
}

export function stackView({ id, signal }) {
  const specs = () => sum(where("services", "stack", id), (service) => service.version);
  const version = () => [specs(), store.problems.size, where("problems", "stack", id).map(({ fix }) => fix)].join();
  const site = poll(`stacks/${encodeURIComponent(id)}/site`, signal, { interval: INTERVAL, version });
  const releases = stackReleases(id, signal);
  const data = stackData(id, signal, releases);
  const variables = stackVariables(id, signal, releases, () => site.data?.problems.find(isFailedValue(id)));
  const listing = new Listing("services");
  return () => {
    const { services, status, running, total } = stackNamed(id);
    const isFollowed = Boolean(releases.history.data?.follow);
    const stored = isFollowed && may("read-values") && variables();
    if (!services.length) {
      if (isFollowed) return [pageHeader({ title: id, parent: "stacks" }), releases.follow(), stored];
      return releases.progress() || empty("stacks", "No such stack", "It may have been removed.");
    }
    const subtitle = `${count(services.length, "service")} · ${number(running)} of ${count(total, "task")} running`;
    return [
      pageHeader({ title: id, parent: "stacks", status, subtitle, actions: [listing.filterBox(), releases.button()] }),
      releases.progress(),
      data.returned(),
      siteCard(id, site, releases.revertButton()),
      releases.follow(),
      servicesTable(listing, services, STACK_COLUMNS),
      data.volumes(site.data?.clone_of),
      data.snapshots(),
      stored,
      releases.card(),
    ];
  };
}

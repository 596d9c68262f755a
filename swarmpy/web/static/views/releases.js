// A stack's releases: what each changed, its logs, and the rollback to it.

import { button, perform } from "../actions.js";
import {
  badge,
  card,
  checking,
  command,
  empty,
  errorLine,
  fullTime,
  Listing,
  loading,
  mono,
  muted,
  none,
  notice,
} from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { capitalize, count, number, prose, sum } from "../format.js";
import { load, may, poll, where } from "../store.js";
import { changesTable } from "./settings.js";

const INTERVAL = 3000;
const BUILD_INTERVAL = 1000;
const PAGE_SIZE = 20;
const TONES = { running: "busy", succeeded: "ok", failed: "bad", superseded: "idle" };
const ACTIONS = { create: "added", update: "changed", remove: "removed", keep: "unchanged", leave: "stays" };

function changeList({ data, error }, oldTitle, newTitle) {
  if (!data) return checking(error);
  if (!data.objects.length) return h("p", "No setting differs.");
  return data.objects.map((item) => [
    h("p", h("strong", capitalize(item.name)), " ", muted(ACTIONS[item.action])),
    item.changes.length > 0 && changesTable(item.changes, oldTitle, newTitle),
    item.notes.map((note) => notice("warn", capitalize(note))),
  ]);
}

function showChanges(path, release) {
  const changes = load(`${path}/releases/${release.number}/changes`);
  openDialog({ title: `Release ${release.number}`, body: () => changeList(changes, "Before", "After") });
}

const output = (lines) =>
  h(
    "div.output.mono",
    { tabindex: 0 },
    lines.map((line) => h("div", line)),
  );

function showLastLines(path, release) {
  const result = load(`${path}/releases/${release.number}/logs`);
  const task = ({ service, task: id, lines, problem }) => [
    h("p", h("strong", service), " ", muted(mono(id.slice(0, 12)))),
    lines.length ? output(lines) : h("p", muted(capitalize(problem || "it printed nothing"))),
  ];
  const tasks = (found) => (found.length ? found.map(task) : h("p", "No lines of a failed task were kept."));
  const body = () => (result.data ? tasks(result.data.tasks) : loading(result.error));
  openDialog({ title: `Last lines of release ${release.number}`, body });
}

function showBuildLog(path, build) {
  const body = () => {
    if (!result.data) return loading(result.error);
    const state = badge({ tone: TONES[result.data.state] ?? "busy", label: capitalize(result.data.state) });
    const log = output(result.data.log.split("\n"));
    log.after = (element) => !result.data.ended_at && (element.scrollTop = element.scrollHeight);
    return [h("p", state), log];
  };
  const signal = openDialog({ title: `Log of build ${build.number}`, body });
  const result = poll(`${path}/builds/${build.number}`, signal, { interval: BUILD_INTERVAL });
}

function rollBack(path, stack, to) {
  const preview = load(`${path}/releases/${to}/rollback`);
  const names = () => preview.data?.variables.join(", ");
  openDialog({
    title: `Roll back ${stack} to release ${to}?`,
    verb: "Roll back",
    danger: true,
    wording: prose,
    body: () => [
      h("p", "The data in volumes stays as it is."),
      names() && h("p", `Stored variables that return to release ${to}: `, h("strong.breakable", names())),
      preview.data?.objects.length === 0
        ? h("p", names() ? "No service changes." : "Nothing would change.")
        : changeList(preview, "Now", "After"),
    ],
    isReady: () => preview.data?.objects.length > 0 || Boolean(names()),
    submit: () => perform(`${path}/rollback`, { to, current: preview.data.current }),
  });
}

function retryCommit(path, stack) {
  openDialog({
    title: `Retry the newest commit of ${stack}?`,
    verb: "Retry",
    body: () => h("p", "It is built and deployed again, and its jobs run."),
    submit: () => perform(`${path}/retry`, {}, `Retrying the newest commit of ${stack}`),
  });
}

export function progressRows(release) {
  const row = ([name, text]) => h("li", { key: name }, h("strong", name), h("p.grow", prose(text)));
  return h("ul.rows", { role: "status" }, Object.entries(release.progress ?? {}).map(row));
}

function description(release) {
  const changed = !release.message && release.changed.length > 0 && `Changed ${release.changed.join(", ")}`;
  const origin = release.restores ? `Rollback to ${release.restores}` : changed;
  const { failed_requests: failed, requests, commit, author } = release;
  return [
    h("div", [origin, release.message].filter(Boolean).join(": ")),
    release.changed_variables?.length > 0 && h("div.breakable", `Variables: ${release.changed_variables.join(", ")}`),
    h("div.muted", commit && mono(commit.slice(0, 7), release.dirty && "-dirty", " "), author && `by ${author}`),
    errorLine(release.reason && capitalize(release.reason)),
    failed > 0 && errorLine(`${number(failed)} of ${count(requests, "request")} failed meanwhile`),
  ];
}

/** Return functions that render the parts of a stack's page that follow from its history. */
export function stackReleases(stack, signal) {
  const path = `stacks/${encodeURIComponent(stack)}`;
  const version = () => sum(where("services", "stack", stack), (service) => service.version);
  const history = poll(`${path}/releases`, signal, { interval: INTERVAL, version });
  const listing = new Listing("releases", PAGE_SIZE);
  const latest = () => history.data?.releases.at(-1);

  const buildLog = (build) =>
    build && may("logs") && h("button", { onclick: () => showBuildLog(path, build) }, "Build log");
  const actions = (release) =>
    h(
      "div.actions",
      Object.keys(release.images).length > 0 && h("button", { onclick: () => showChanges(path, release) }, "Changes"),
      release.state === "failed" &&
        may("logs") &&
        h("button", { onclick: () => showLastLines(path, release) }, "Last lines"),
      buildLog(history.data.follow?.builds.find((build) => build.release === release.number)),
      button(stack, "Roll back to it", () => rollBack(path, stack, release.number), Boolean(release.command)),
    );
  const columns = [
    { title: "Release", cell: (release) => h("strong.task", `Release ${release.number}`) },
    { title: "When", cell: (release) => muted(fullTime(release.created_at)) },
    { title: "State", cell: ({ state }) => badge({ tone: TONES[state], label: capitalize(state) }) },
    { title: "Description", cell: (release) => [description(release), actions(release)] },
    { title: "Return to it with", cell: (release) => (release.command ? command(release.command) : none()) },
  ];
  const table = ({ releases }) =>
    listing.table(releases.toReversed(), {
      columns,
      key: (release) => release.number,
      whenEmpty: empty("stacks", "No releases", "The next change is recorded here."),
    });
  return {
    history,
    latest,
    button() {
      const target = history.data?.rollback_target;
      return button(stack, "Roll back", () => rollBack(path, stack, target), Boolean(target));
    },
    /** A rollback to the latest release changes only the stored variables. */
    revertButton: () =>
      button(stack, "Revert the variables", () => rollBack(path, stack, latest().number), Boolean(latest())),
    follow() {
      const follow = history.data?.follow;
      const isWrong = ["failed", "unreachable"].includes(follow?.state);
      const summary = follow && (isWrong ? notice("warn", follow.summary) : h("p", muted(follow.summary)));
      const owner = follow?.preview_of || stack;
      const retry = button(owner, "Retry the commit", () => retryCommit(path, stack), follow?.state === "failed");
      return follow && h("div.toolbar", h("div.grow", summary), buildLog(follow.builds.at(-1)), retry);
    },
    progress: () =>
      latest()?.state === "running" &&
      card(`Release ${latest().number}`, badge({ tone: "busy", label: "Under way" }), progressRows(latest())),
    card: () => card("Releases", null, history.data ? table(history.data) : loading(history.error)),
  };
}

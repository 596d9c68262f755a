// A stack's releases and snapshots on one line of time, with the way back to each.

import { button, perform } from "../actions.js";
import {
  badge,
  card,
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
import { capitalize, count, number, sum } from "../format.js";
import { load, may, poll, where } from "../store.js";
import { downloadFile, returnWithData } from "./stack-data.js";
import { changesTable } from "./settings.js";
import { status } from "./snapshots.js";

const INTERVAL = 3000;
const BUILD_INTERVAL = 1000;
const PAGE_SIZE = 20;
const REASONS = {
  request: "On request",
  release: "One service's checkpoint",
  replaced: "Data that was replaced",
  removed: "Data that was removed",
};
const TONES = { running: "busy", succeeded: "ok", failed: "bad", superseded: "idle" };
const ACTIONS = { create: "added", update: "changed", remove: "removed", keep: "unchanged", leave: "stays" };

function changeList({ data, error }, oldTitle, newTitle) {
  if (!data) return loading(error);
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
    body: () => [
      h("p", "The data in volumes stays as it is."),
      names() && h("p", `Stored variables that return to release ${to}: `, h("strong.breakable", names())),
      preview.data?.objects.length === 0 ? h("p", "No service changes.") : changeList(preview, "Now", "After"),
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

function progressCard(release) {
  const rows = Object.entries(release.progress ?? {}).map(([name, text]) =>
    h("li", { key: name }, h("strong", name), h("p.grow", capitalize(text))),
  );
  const aside = badge({ tone: "busy", label: "Under way" });
  return card(`Release ${release.number}`, aside, h("ul.rows", { role: "status" }, rows));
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

const releaseRow = (release, actions) => ({
  id: release.number,
  at: release.created_at,
  name: h("strong", `Release ${release.number}`),
  state: badge({ tone: TONES[release.state], label: capitalize(release.state) }),
  about: [description(release), actions],
  commands: release.command ? [release.command] : [],
});

const extent = ({ state }) => (state === "partial" ? "A part of the data" : "All data");

const snapshotRow = ({ scope, ...snapshot }, actions) => ({
  id: snapshot.id,
  at: snapshot.taken_at ?? snapshot.started_at,
  name: ["Snapshot ", muted(mono(snapshot.id.slice(0, 12)))],
  state: status(snapshot),
  about: [
    scope?.release ? `The data before release ${scope.release}` : (REASONS[scope?.reason] ?? extent(snapshot)),
    !snapshot.ended_at && snapshot.progress && h("div.muted", capitalize(snapshot.progress)),
    snapshot.errors.map(errorLine),
    actions,
  ],
  precedes: scope?.release,
  commands: snapshot.commands,
});

/** Return the rows of both, newest first. The snapshot before a release is taken once that has been requested. */
function lineOfTime(releases, snapshots) {
  const timeOf = (row) => {
    const release = releases.find(({ id }) => id === row.precedes);
    return release ? Date.parse(release.at) - 0.5 : Date.parse(row.at);
  };
  return [...snapshots, ...releases].sort((a, b) => timeOf(a) - timeOf(b)).reverse();
}

const COLUMNS = [
  { title: "What", cell: (row) => h("span.task", row.name) },
  { title: "When", cell: (row) => muted(fullTime(row.at)) },
  { title: "State", cell: (row) => row.state },
  { title: "Description", cell: (row) => row.about },
  {
    title: "Return to it with",
    cell: ({ commands }) => (commands.length ? commands.map((text) => h("div", command(text))) : none()),
  },
];

/** Return functions that render the parts of a stack's page that follow from its history. */
export function stackReleases(stack, signal) {
  const path = `stacks/${encodeURIComponent(stack)}`;
  const version = () => sum(where("services", "stack", stack), (service) => service.version);
  const history = poll(`${path}/releases`, signal, { interval: INTERVAL, version });
  const listing = new Listing("releases", PAGE_SIZE);
  let stored = null;
  let requested = 0;

  /** Listing them makes the manager read the repository, so that is rare unless something is under way. */
  function snapshots() {
    const isRunning = () => stored?.data?.snapshots.some(({ state }) => state === "queued" || state === "running");
    const latest = () => history.data.releases.at(-1);
    const tick = () => isRunning() && Math.floor(Date.now() / INTERVAL);
    const changes = () => [latest()?.number, latest()?.state, requested, tick()].join();
    if (may("deploy")) stored ??= poll(`${path}/snapshots`, signal, { interval: 60_000, version: changes });
    return stored?.data?.snapshots ?? [];
  }

  const buildLog = (build) =>
    build && may("logs") && h("button", { onclick: () => showBuildLog(path, build) }, "Build log");
  const actions = (release) =>
    h(
      "div.actions",
      h("button", { onclick: () => showChanges(path, release) }, "Changes"),
      release.state === "failed" &&
        may("logs") &&
        h("button", { onclick: () => showLastLines(path, release) }, "Last lines"),
      buildLog(history.data.follow?.builds.find((build) => build.release === release.number)),
      release.command && button("Roll back to it", () => rollBack(path, stack, release.number)),
      release.command &&
        button("Return with data", () => returnWithData(stack, { to: release.number }), snapshots().length > 0),
    );
  const snapshotActions = (snapshot) =>
    snapshot.commands.length > 0 &&
    h(
      "div.actions",
      button("Return with data", () => returnWithData(stack, { snapshot: snapshot.id })),
      button("Download a file", () => downloadFile(stack, snapshot), Boolean(snapshot.restic_id)),
    );
  const table = ({ releases }) => {
    const rows = lineOfTime(
      releases.map((release) => releaseRow(release, actions(release))),
      snapshots().map((snapshot) => snapshotRow(snapshot, snapshotActions(snapshot))),
    );
    const problem = stored?.error ?? stored?.data?.error;
    return [
      listing.table(rows, {
        columns: COLUMNS,
        whenEmpty: empty("stacks", "No releases", "The next change is recorded here."),
      }),
      problem && h("footer", errorLine(`Snapshots may be missing: ${problem}`)),
    ];
  };
  return {
    button() {
      const target = history.data?.rollback_target;
      return button("Roll back", () => rollBack(path, stack, target), Boolean(target));
    },
    /** A rollback to the latest release changes only the stored variables. */
    revertButton() {
      const latest = history.data?.releases.at(-1);
      return button("Revert the variables", () => rollBack(path, stack, latest.number), Boolean(latest));
    },
    follow() {
      const follow = history.data?.follow;
      const isWrong = ["failed", "unreachable"].includes(follow?.state);
      const summary = follow && (isWrong ? notice("warn", follow.summary) : h("p", muted(follow.summary)));
      const retry = button("Retry the commit", () => retryCommit(path, stack), follow?.state === "failed");
      return follow && h("div.toolbar", h("div.grow", summary), buildLog(follow.builds.at(-1)), retry);
    },
    number: () => history.data?.releases.at(-1)?.number,
    isFollowed: () => Boolean(history.data?.follow),
    /** The release under way, or else the control that undoes one that has replaced data. */
    latest() {
      const { releases = [], undo } = history.data ?? {};
      const release = releases.at(-1);
      if (release?.state === "running") return progressCard(release);
      if (!undo) return null;
      const outcome = release.state === "succeeded" ? "has replaced the data" : `${release.state}: ${release.reason}`;
      const text = h("div.grow", notice(TONES[release.state], `Release ${release.number} ${outcome}.`));
      const control = button("Undo", () => returnWithData(stack, { to: undo }));
      return h("div.toolbar.undo", text, control);
    },
    snapshotRequested: () => (requested += 1),
    snapshotVersion: () => stored?.data?.snapshots.map(({ state }) => state).join(),
    card: () => card("Releases and snapshots", null, history.data ? table(history.data) : loading(history.error)),
  };
}

// A stack's release history: what each release changed, and the rollback to one.

import { button, perform } from "../actions.js";
import { badge, card, empty, errorLine, Listing, loading, mono, muted, none, notice, time } from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { capitalize, count, number, sum } from "../format.js";
import { load, poll, where } from "../store.js";
import { changesTable } from "./settings.js";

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

function rollBack(path, stack, to) {
  const preview = load(`${path}/releases/${to}/rollback`);
  openDialog({
    title: `Roll back ${stack} to release ${to}?`,
    verb: "Roll back",
    danger: true,
    body: () => [h("p", "The data in volumes stays as it is."), changeList(preview, "Now", "After")],
    submit() {
      if (!preview.data) throw new Error(preview.error ?? "The changes have not loaded yet.");
      return perform(`${path}/rollback`, { to, current: preview.data.current }, `Rolling back ${stack}`);
    },
  });
}

function description(release) {
  const changed = !release.message && release.changed.length > 0 && `Changed ${release.changed.join(", ")}`;
  const origin = release.restores ? `Rollback to ${release.restores}` : changed;
  const text = [origin, release.message].filter(Boolean).join(": ");
  const { failed_requests: failed, requests } = release;
  return [
    h("div", text || none()),
    errorLine(release.reason && capitalize(release.reason)),
    failed > 0 && errorLine(`${number(failed)} of ${count(requests, "request")} failed meanwhile`),
  ];
}

/** Return functions that render the stack's rollback button, the repository that it follows, and its history. */
export function stackReleases(stack, signal) {
  const path = `stacks/${encodeURIComponent(stack)}`;
  const version = () => sum(where("services", "stack", stack), (service) => service.version);
  const history = poll(`${path}/releases`, signal, { interval: 3000, version });
  const listing = new Listing("releases");
  const commit = (release) => (release.commit ? mono(release.commit.slice(0, 7), release.dirty && "-dirty") : none());
  const actions = (release) => [
    h("button", { onclick: () => showChanges(path, release) }, "Changes"),
    " ",
    release.state === "succeeded" &&
      release !== history.data.releases.at(-1) &&
      button("Restore", () => rollBack(path, stack, release.number)),
  ];
  const columns = [
    { title: "Release", cell: (release) => String(release.number) },
    { title: "State", cell: (release) => badge({ tone: TONES[release.state], label: capitalize(release.state) }) },
    { title: "Description", cell: description },
    { title: "Author", cell: (release) => release.author || none(), wide: true },
    { title: "Commit", cell: commit, wide: true },
    { title: "Created", cell: (release) => muted(time(release.created_at)), wide: true },
    { title: "Actions", cell: actions },
  ];
  const table = ({ releases, notice: why }) =>
    listing.table(releases.map((release) => Object.assign(release, { id: release.number })).toReversed(), {
      columns,
      text: (release) => release.message,
      whenEmpty: empty("stacks", "No releases", capitalize(why || "the next change is recorded here")),
    });
  return {
    button() {
      const target = history.data?.rollback_target;
      return button("Roll back", () => rollBack(path, stack, target), Boolean(target));
    },
    follow() {
      const follow = history.data?.follow;
      const isWrong = ["failed", "unreachable"].includes(follow?.state);
      return follow && (isWrong ? notice("warn", follow.summary) : h("p", muted(follow.summary)));
    },
    card: () => card("Releases", null, history.data ? table(history.data) : loading(history.error)),
  };
}

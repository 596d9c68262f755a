// A stack's data: its volumes and snapshots, and the dialogs that take one, return to one, and read from one.

import { button, deploys, perform } from "../actions.js";
import { download, request } from "../api.js";
import {
  card,
  checking,
  command,
  errorLine,
  fullTime,
  Listing,
  loading,
  muted,
  none,
  notice,
  table,
} from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { bytes, capitalize, dayAndTime, prose, toDate } from "../format.js";
import { byName, load, may, poll, refresh, store, where } from "../store.js";
import { progressRows } from "./releases.js";
import { status } from "./snapshots.js";
import { COLUMNS, keyOf, lastSnapshot, pollVolumes } from "./volumes.js";

const BUSY_INTERVAL = 3000;
const PAGE_SIZE = 10;
const ACTIONS = { create: "is added", update: "changes", remove: "is removed" };
const pathOf = (stack) => `stacks/${encodeURIComponent(stack)}`;
const dataOf = (snapshot) => `the data of ${dayAndTime(toDate(snapshot.taken_at))}`;

/** Return a field in which the user types the stack's name, and a function that tells whether they have. */
function confirmation(stack) {
  let typed = "";
  const oninput = (event) => {
    typed = event.target.value.trim();
    refresh();
  };
  const field = () =>
    h(
      "label.field.wide",
      `Type ${stack} to confirm`,
      h("input", { oninput, autocomplete: "off", autocapitalize: "none", spellcheck: "false" }),
    );
  return [field, () => typed === stack];
}

function planDetails({ target, volumes, variables, changes, notes }) {
  const changed = changes.filter(({ action }) => action in ACTIONS);
  return [
    h("p", `The stack stops, and returns to release ${target} and to this data. What was written since is set aside.`),
    table(
      ["Volume", "As of", "Size"],
      volumes.map((volume) => [h("span.breakable", volume.name), fullTime(volume.taken_at), bytes(volume.size)]),
    ),
    changed.map(({ kind, name, action }) => h("p", h("strong", `${capitalize(kind)} ${name}`), ` ${ACTIONS[action]}.`)),
    variables.length > 0 && h("p", "Stored variables that return: ", h("strong", variables.join(", "))),
    notes.map((note) => notice("warn", prose(note))),
  ];
}

/**
 * Open a dialog that shows the progress of the release that restores the data. The release continues if the dialog is
 * closed.
 */
function followReturn(stack, snapshot, history, number) {
  function body() {
    const release = history.data?.releases.find((one) => one.number === number) ?? { state: "running" };
    if (release.state === "running") return [h("p", "This goes on if you close the page."), progressRows(release)];
    const outcome = `${stack} has ${release.has_replaced_data ? "" : "not "}returned to ${dataOf(snapshot)}.`;
    const tone = release.state === "succeeded" ? "ok" : "bad";
    return h("div", { role: "status" }, notice(tone, outcome, " ", release.reason && prose(release.reason)));
  }
  openDialog({ title: `Return of ${stack}`, body });
}

function returnTo(stack, snapshot, history) {
  const path = `${pathOf(stack)}/data-rollback`;
  const [field, isConfirmed] = confirmation(stack);
  const plan = load(`${path}/plan`, { snapshot: snapshot.id });
  openDialog({
    title: `Return ${stack} to ${dataOf(snapshot)}?`,
    verb: "Return",
    danger: true,
    wording: prose,
    body: () => (plan.data ? [planDetails(plan.data), field()] : checking(plan.error)),
    isReady: () => Boolean(plan.data) && isConfirmed(),
    progress: () => "Checking the snapshot…",
    async submit() {
      const { release } = await request(path, { snapshot: snapshot.id, current: plan.data.current });
      followReturn(stack, snapshot, history, release);
    },
  });
}

function downloadFile(stack, snapshot) {
  const services = where("services", "stack", stack).toSorted(byName);
  let received = 0;
  const onProgress = (size) => {
    received = size;
    refresh();
  };
  openDialog({
    title: "Download a file",
    verb: "Download",
    body: () => [
      h("p", "As it was at ", fullTime(snapshot.taken_at), ". A folder comes as a tar archive."),
      h(
        "label.field.wide",
        "Service",
        h(
          "select",
          { name: "service" },
          services.map(({ id, name }) => h("option", { key: id }, name)),
        ),
      ),
      h(
        "label.field.wide",
        "Path in its container",
        h("input", { name: "path", required: true, pattern: "/.*", placeholder: "/data/file", autocapitalize: "none" }),
      ),
    ],
    progress: () => (received ? `${bytes(received)} so far…` : "Reading the snapshot…"),
    submit({ elements: { service, path } }) {
      const body = { path: path.value, snapshot: snapshot.id };
      const name = path.value.split("/").findLast(Boolean) ?? stack;
      return download(`services/${services[service.selectedIndex].id}/snapshot-file`, body, name, onProgress);
    },
  });
}

function takeSnapshot(stack, onRequested) {
  openDialog({
    title: `Take a snapshot of ${stack}?`,
    verb: "Take it",
    body: () => h("p", "Tasks that write to its volumes pause for a moment."),
    submit: () => perform(`${pathOf(stack)}/snapshot`, {}, `Taking a snapshot of ${stack}`).then(onRequested),
  });
}

function refreshClone(stack, source) {
  const [field, isConfirmed] = confirmation(stack);
  openDialog({
    title: `Give ${stack} the data of ${source}?`,
    verb: "Refresh",
    danger: true,
    body: () => [
      h("p", `It keeps its code and settings, and its present data is set aside. ${source} goes on running.`),
      field(),
    ],
    isReady: isConfirmed,
    progress: () => `Taking a snapshot of ${source}. This goes on if you close the page.`,
    submit: () => perform(`${pathOf(stack)}/refresh`, {}, `Copying the data of ${source}`),
  });
}

const SNAPSHOT_COLUMN = {
  title: "Last snapshot",
  cell: ({ snapshot }) => lastSnapshot(snapshot && { ...snapshot, command: "" }),
};

function snapshotColumns(stack, history) {
  const reason = (snapshot) => [
    h("div.breakable", capitalize(snapshot.reason)),
    snapshot.state !== "complete" && status(snapshot),
    !snapshot.ended_at && snapshot.progress && h("div.muted", capitalize(snapshot.progress)),
    snapshot.errors.map((error) => errorLine(prose(error))),
  ];
  const actions = (snapshot) => [
    h(
      "div.actions",
      button(stack, "Return", () => returnTo(stack, snapshot, history), snapshot.returnable),
      snapshot.commands.length > 0 &&
        button(stack, "Download a file", () => downloadFile(stack, snapshot), Boolean(snapshot.restic_id)),
    ),
    (!snapshot.returnable || store.session.read_only) && snapshot.commands.map((text) => h("div", command(text))),
  ];
  return [
    { title: "Time", cell: (snapshot) => h("strong", fullTime(snapshot.taken_at)) },
    { title: "Reason", cell: reason },
    { title: "Release", cell: (snapshot) => snapshot.release ?? none() },
    { title: "Actions", cell: actions },
  ];
}

/** Return functions that render the parts of a stack's page that concern its data. */
export function stackData(stack, signal, { history, latest }) {
  let stored = null;
  let requested = 0;

  /**
   * Return the polled list of snapshots. Each listing makes the manager read the repository, so the list is fetched
   * rarely, unless a snapshot is under way or the latest release changes.
   */
  function snapshots() {
    const isRunning = () => stored?.data?.snapshots.some(({ state }) => state === "queued" || state === "running");
    const tick = () => isRunning() && Math.floor(Date.now() / BUSY_INTERVAL);
    const version = () => [latest()?.number, latest()?.state, requested, tick()].join();
    if (history.data && deploys(stack))
      stored ??= poll(`${pathOf(stack)}/snapshots`, signal, { interval: 60_000, version });
    return stored ?? {};
  }

  const { result, withSizes } = pollVolumes(signal, () => stored?.data?.snapshots.map(({ state }) => state).join());
  const volumeListing = new Listing("volumes");
  const snapshotListing = new Listing("snapshots", PAGE_SIZE);
  const columns = [...COLUMNS, ...(may("deploy") ? [SNAPSHOT_COLUMN] : [])];
  const nothing = (text) => h("p.padded", muted(text));
  return {
    /** `source` is the stack that this one is a clone of, if any. */
    volumes(source) {
      const names = new Set(where("services", "stack", stack).map((service) => service.name));
      const volumes = result.data?.volumes.filter((volume) => volume.services.some((name) => names.has(name)));
      if (!volumes) return card("Data", null, loading(result.error));
      const hasSource = Boolean(source) && where("services", "stack", source).length > 0;
      return card(
        "Data",
        button(stack, "Refresh the clone", () => refreshClone(stack, source), hasSource && deploys(source)),
        volumeListing.table(withSizes(volumes), { columns, key: keyOf, whenEmpty: nothing("It has no volume.") }),
      );
    },
    snapshots() {
      if (!deploys(stack)) return null;
      const { data, error } = snapshots();
      const problem = error ?? data?.error;
      const options = { columns: snapshotColumns(stack, history), whenEmpty: nothing("None has its data.") };
      return card(
        "Snapshots",
        button(stack, "Take a snapshot", () => takeSnapshot(stack, () => (requested += 1)), Boolean(data)),
        data ? snapshotListing.table(data.snapshots.toReversed(), options) : !error && loading(),
        problem && h("footer", errorLine(prose(problem))),
      );
    },
    /** Say which data the stack has returned to, for as long as the data from before that is kept. */
    returned() {
      const { returned_to: past, replaced, volumes, command: undo } = history.data?.last_return ?? {};
      if (!past) return null;
      const listed = snapshots().data?.snapshots;
      const before = replaced && listed?.find(({ id }) => id.startsWith(replaced.id));
      if (replaced && listed && !before) return null;
      const offer = () => returnTo(stack, before, history);
      return h(
        "div.toolbar",
        h("div.grow", notice("warn", `Returned ${volumes.join(", ")} to ${dataOf(past)}.`)),
        volumes.length > 0 && undo && command(undo),
        before && button(stack, `Return to ${dataOf(before)}, from before that`, offer, !volumes.length),
      );
    },
  };
}

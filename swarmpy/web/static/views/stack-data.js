// A stack's data: its volumes, and the dialogs that store it, return it to an earlier time, and read from it.

import { button, perform } from "../actions.js";
import { download } from "../api.js";
import { card, fullTime, Listing, loading, muted, notice, table } from "../components.js";
import { openDialog } from "../dialog.js";
import { h } from "../dom.js";
import { bytes, capitalize, zone } from "../format.js";
import { byName, load, may, refresh, where } from "../store.js";
import { COLUMNS, keyOf, lastSnapshot, pollVolumes } from "./volumes.js";

const ACTIONS = { create: "is added", update: "changes", remove: "is removed" };
const pathOf = (stack) => `stacks/${encodeURIComponent(stack)}`;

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

function planDetails({ target, volumes, changes, notes }) {
  const changed = changes.filter(({ action }) => action in ACTIONS);
  return [
    h("p", `The stack stops, and returns to release ${target} and to this data. What was written since is set aside.`),
    table(
      ["Volume", "As of", "Size"],
      volumes.map((volume) => [h("span.breakable", volume.name), fullTime(volume.taken_at), bytes(volume.size)]),
    ),
    changed.map(({ kind, name, action }) => h("p", h("strong", `${capitalize(kind)} ${name}`), ` ${ACTIONS[action]}.`)),
    notes.map((note) => notice("warn", capitalize(note))),
  ];
}

/** Show the plan of a rollback with data, and begin it. `time` has `to` or `snapshot`; without it, the user picks one. */
export function returnWithData(stack, time) {
  const path = `${pathOf(stack)}/data-rollback`;
  const picks = !time;
  const [field, isConfirmed] = confirmation(stack);
  let plan = time && load(`${path}/plan`, time);
  const onchange = ({ target: { value } }) => {
    time = value && { at: new Date(value) / 1000 };
    plan = time && load(`${path}/plan`, time);
    refresh();
  };
  const picker = () => h("label.field.wide", `Time, in ${zone()}`, h("input", { type: "datetime-local", onchange }));
  const details = () => (plan.data ? [planDetails(plan.data), field()] : loading(plan.error));
  openDialog({
    title: `Return ${stack} with its data?`,
    verb: "Return",
    danger: true,
    body: () => [picks && picker(), plan && details()],
    isReady: () => Boolean(plan?.data) && isConfirmed(),
    submit: () => perform(path, { ...time, current: plan.data.current }, `Returning ${stack} with its data`),
  });
}

export function downloadFile(stack, snapshot) {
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
      h("p", "As it was at ", fullTime(snapshot.taken_at ?? snapshot.started_at), ". A folder comes as a tar archive."),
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

/** Return a function that renders the stack's data. It takes the stack that this one is a clone of, if any. */
export function stackData(stack, signal, releases) {
  const { result, withSizes } = pollVolumes(signal, releases.snapshotVersion);
  const listing = new Listing("volumes");
  const columns = [...COLUMNS, ...(may("deploy") ? [SNAPSHOT_COLUMN] : [])];
  return (source) => {
    const names = new Set(where("services", "stack", stack).map((service) => service.name));
    const volumes = result.data?.volumes.filter((volume) => volume.services.some((name) => names.has(name)));
    const hasSource = Boolean(source) && where("services", "stack", source).length > 0;
    const actions = h(
      "div.actions",
      button("Take a snapshot", () => takeSnapshot(stack, releases.snapshotRequested)),
      button("Return to a time", () => returnWithData(stack)),
      button("Refresh the clone", () => refreshClone(stack, source), hasSource),
    );
    if (!volumes) return card("Data", null, loading(result.error));
    const whenEmpty = h("p.padded", muted("It has no volume."));
    return card("Data", actions, listing.table(withSizes(volumes), { columns, key: keyOf, whenEmpty }));
  };
}

// The snapshots in the repository, each volume's last good one, and the settings.
//
// Listing them makes the manager read the repository. That happens once a minute, and when the settings or the
// problems show that a snapshot has ended.

import {
  badge,
  card,
  empty,
  errorLine,
  facts,
  fullTime,
  link,
  Listing,
  loading,
  mono,
  muted,
  none,
  notice,
  pageHeader,
  time,
} from "../components.js";
import { h } from "../dom.js";
import { bytes, capitalize, number } from "../format.js";
import { poll, where } from "../store.js";

const SETTINGS_INTERVAL = 3000;
const LISTING_INTERVAL = 60_000;
const PAGE_SIZE = 10;
const MINUTE = 60e9;
const TONES = {
  complete: "ok",
  ok: "ok",
  queued: "busy",
  running: "busy",
  pending: "busy",
  partial: "warn",
  local: "warn",
  overdue: "warn",
  failed: "bad",
};

export const status = ({ state }) =>
  badge({ tone: TONES[state] ?? "idle", label: state === "ok" ? "OK" : capitalize(state) });
const resticId = (item) => (item.restic_id ? mono(item.restic_id.slice(0, 8)) : none());
const timeOf = (item) => item.taken_at ?? item.started_at;
const duration = (nanoseconds) =>
  nanoseconds % MINUTE ? `${number(nanoseconds / 1e9)} s` : `${number(nanoseconds / MINUTE)} min`;

const SNAPSHOT_COLUMNS = [
  {
    title: "Time",
    cell: (item) => [
      h("strong", fullTime(timeOf(item))),
      !item.ended_at && item.progress && h("div.muted.breakable", capitalize(item.progress)),
      item.errors.map(errorLine),
      errorLine(item.retention_error && `Expired snapshots were not removed: ${item.retention_error}`),
    ],
    sort: (item) => timeOf(item) ?? "",
  },
  { title: "Status", cell: status, sort: (item) => item.state },
  { title: "Type", cell: (item) => muted(capitalize(item.type)), sort: (item) => item.type },
  { title: "Volumes", cell: (item) => (item.restic_id ? number(item.stored) : none()) },
  {
    title: "Size",
    cell: (item) => (item.restic_id ? bytes(item.size) : none()),
    sort: (item) => item.size,
  },
  { title: "ID", cell: (item) => mono(item.id.slice(0, 12)) },
];

const VOLUME_COLUMNS = [
  {
    title: "Volume",
    cell: (volume) => [h("strong.breakable", volume.name), errorLine(volume.error)],
    sort: (volume) => volume.name,
  },
  { title: "Node", cell: ({ node }) => link("nodes", node.id, node.name), sort: ({ node }) => node.name },
  { title: "Status", cell: status, sort: (volume) => volume.state },
  {
    title: "Last good",
    cell: (volume) => muted(volume.last_good_at ? time(volume.last_good_at) : "Never"),
    sort: (volume) => volume.last_good_at ?? "",
  },
  {
    title: "Size",
    cell: (volume) => (volume.last_good_at ? bytes(volume.size) : none()),
    sort: (volume) => volume.size,
  },
  { title: "Restic ID", cell: resticId },
];

function settingsCard(settings) {
  const keep = Object.entries(settings.keep).map(([period, total]) => `${period}=${total}`);
  return card(
    "Settings",
    null,
    facts([
      ["Repository", mono(settings.location)],
      ["Schedule", settings.schedule ? `${settings.schedule} (${settings.timezone})` : "None"],
      ["Keep", keep.join(", ") || "All"],
      ["Exclude", settings.exclude.join(", ") || "None"],
      ["Freeze timeout", duration(settings.freeze_timeout)],
      ["Command timeout", duration(settings.command_timeout)],
      ["Verify", settings.verify_weeks > 0 ? `1/${settings.verify_weeks} of the data each week` : "On request only"],
    ]),
  );
}

function summary({ last_complete_at, next_at }) {
  return [
    "Last complete: ",
    last_complete_at ? time(last_complete_at) : "never",
    next_at && [". Next: ", fullTime(next_at)],
  ];
}

function scheduleNotice({ suspended, overdue }) {
  const resume = h("code", "swarmpy snapshot configure --resume");
  if (suspended) return notice("warn", "Snapshots are suspended since the restore. Continue them with ", resume, ".");
  return overdue && notice("warn", "A complete snapshot is overdue.");
}

export function snapshotsView({ signal }) {
  const snapshotListing = new Listing("snapshots", PAGE_SIZE);
  const volumeListing = new Listing("volumes", PAGE_SIZE);
  const configured = poll("snapshot-settings", signal, { interval: SETTINGS_INTERVAL });
  const version = () => JSON.stringify([configured.data.settings, where("problems", "kind", "snapshot")]);
  let listed = null;

  function lists({ snapshots, volumes, error }) {
    volumeListing.query = snapshotListing.query; // one filter for both tables
    const history = snapshotListing.table(snapshots.toReversed(), {
      columns: SNAPSHOT_COLUMNS,
      text: (item) => [item.id, timeOf(item), item.type, item.state, item.errors],
      whenEmpty: error
        ? empty("alert", "No snapshots could be listed")
        : empty("snapshots", "No snapshots yet", "Take one with ", h("code", "swarmpy snapshot create"), "."),
    });
    const saved = volumeListing.table(volumes, {
      columns: VOLUME_COLUMNS,
      key: (volume) => `${volume.node.id}/${volume.name}`,
      text: (volume) => [volume.name, volume.node.name, volume.state],
      whenEmpty: empty("volumes", "No volumes", "A snapshot still holds the cluster state and the pushed images."),
    });
    return [
      listed.error && notice("warn", `These lists may be out of date: ${listed.error}`),
      error && notice("bad", `The history is incomplete, because the repository cannot be read: ${error}`),
      card("Volumes", null, saved),
      card("History", null, history),
    ];
  }

  return () => {
    const { data, error } = configured;
    if (!data?.settings) {
      const advice = ["Turn them on with ", h("code", "swarmpy snapshot configure --repo built-in"), "."];
      const content = data ? empty("snapshots", "Snapshots are turned off", advice) : loading(error);
      return [pageHeader({ title: "Snapshots" }), h("div.card", content)];
    }
    listed ??= poll("snapshots", signal, { interval: LISTING_INTERVAL, version });
    return [
      pageHeader({ title: "Snapshots", subtitle: summary(data.settings), actions: snapshotListing.filterBox() }),
      error && notice("warn", `This page may be out of date: ${error}`),
      scheduleNotice(data.settings),
      listed.data ? lists(listed.data) : h("div.card", loading(listed.error)),
      settingsCard(data.settings),
    ];
  };
}

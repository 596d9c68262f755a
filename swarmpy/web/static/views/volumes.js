// The volumes of all nodes. Listing them asks every node, so it happens only while this view is open.

import {
  badge,
  command,
  empty,
  inline,
  link,
  Listing,
  loading,
  muted,
  none,
  notice,
  pageHeader,
  time,
} from "../components.js";
import { h } from "../dom.js";
import { bytes, capitalize } from "../format.js";
import { poll, where } from "../store.js";

const TONES = { "in use": "ok", held: "busy", "left behind": "warn", "out of reach": "bad" };

export const keyOf = (volume) => `${volume.node.id}/${volume.name}`;
const serviceLink = (name) => link("services", where("services", "name", name)[0]?.id, name);

const SNAPSHOT_BADGES = {
  failed: { tone: "bad", label: "Latest failed" },
  overdue: { tone: "warn", label: "Overdue" },
};

export function lastSnapshot(snapshot) {
  if (!snapshot || snapshot.state === "excluded") return muted(snapshot ? "Excluded" : "None");
  const problem = SNAPSHOT_BADGES[snapshot.state];
  const lastGood = snapshot.last_good_at ? time(snapshot.last_good_at) : "None";
  return [
    inline([muted(lastGood), ...(problem ? [badge(problem)] : [])]),
    snapshot.command && h("div", command(snapshot.command)),
  ];
}

const SNAPSHOT_COLUMN = {
  title: "Last snapshot, and the way back",
  cell: (volume) => lastSnapshot(volume.snapshot),
  sort: (volume) => volume.snapshot?.last_good_at ?? "",
};

const REPLICA_TONES = { current: "ok", new: "busy", syncing: "busy", failed: "bad", down: "bad" };

function statusCell({ move, replica, status }) {
  if (move) return inline([badge({ tone: move.error ? "warn" : "busy", label: "Moving" }), muted(move.summary)]);
  if (!replica) return badge({ tone: TONES[status] ?? "idle", label: capitalize(status) });
  return inline([badge({ tone: REPLICA_TONES[replica.state] ?? "warn", label: "Replicated" }), muted(replica.summary)]);
}

export const COLUMNS = [
  {
    title: "Volume",
    cell: (volume) => [h("strong.breakable", volume.name), volume.driver !== "local" && h("div.muted", volume.driver)],
    sort: (volume) => volume.name,
  },
  {
    title: "Node",
    cell: (volume) => link("nodes", volume.node.id, volume.node.name),
    sort: (volume) => volume.node.name,
  },
  {
    title: "Status",
    cell: statusCell,
    sort: (volume) => volume.status,
  },
  {
    title: "Used by",
    cell: (volume) =>
      inline([...volume.services.map(serviceLink), ...volume.containers.map((name) => h("span", name))]),
  },
  { title: "Size", cell: ({ size }) => (size === null ? none() : bytes(size)), sort: ({ size }) => size ?? -1 },
];

/** Poll the volumes. `withSizes` adds their sizes, whose measuring reads every directory and is therefore rare. */
export function pollVolumes(signal, changes) {
  const result = poll("volumes", signal, { interval: 10_000, version: changes });
  const version = () => result.data.volumes.map((volume) => keyOf(volume) + volume.status).join();
  let measured = null;
  const withSizes = (volumes) => {
    measured ??= poll("volumes/sizes", signal, { interval: 300_000, version });
    const sizes = new Map(measured.data?.volumes.map((volume) => [keyOf(volume), volume.size]));
    return volumes.map((volume) => ({ ...volume, size: sizes.get(keyOf(volume)) ?? null }));
  };
  return { result, withSizes };
}

export function volumesView({ signal }) {
  const listing = new Listing("volumes");
  const { result, withSizes } = pollVolumes(signal, () => where("nodes", "state", "ready").length);
  const table = (volumes) =>
    listing.table(withSizes(volumes), {
      columns: volumes.some((volume) => volume.snapshot) ? [...COLUMNS, SNAPSHOT_COLUMN] : COLUMNS,
      key: keyOf,
      text: (volume) => [
        volume.name,
        volume.node.name,
        volume.status,
        volume.driver,
        volume.services,
        volume.containers,
      ],
      whenEmpty: empty("volumes", "No volumes", "A volume is created when a task first mounts it."),
    });
  return () => {
    const { data, error } = result;
    return [
      pageHeader({ title: "Volumes", actions: listing.filterBox() }),
      data && error && notice("warn", `This list may be out of date: ${error}`),
      data?.unreachable.map(({ name, error: why }) =>
        notice("warn", `Only the volumes on record are listed for ${name}: ${why}`),
      ),
      h("div.card", data ? table(data.volumes) : loading(error)),
    ];
  };
}

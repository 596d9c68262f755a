"""The immutable, indexed cluster state, and `apply`, which advances it.

Applying changes creates a new `ClusterState` that shares unchanged data, so readers may hold one
indefinitely. Iteration is in ID order, so no decision depends on insertion order.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from swarmpy.model.ids import volume_id
from swarmpy.model.kinds import NAME_INDEX, NETWORK, REGISTRY, SERVICE, Kind
from swarmpy.model.labels import DASHBOARD_LABEL
from swarmpy.model.objects import (
    Action,
    Address,
    AnyObject,
    BindSource,
    Build,
    Certificate,
    Checkpoint,
    Choices,
    Clone,
    Cluster,
    ComposeReading,
    Config,
    Follow,
    Image,
    Network,
    Node,
    Object,
    Receiver,
    Release,
    ReleaseSpec,
    ReplicatedVolume,
    RouteHealth,
    Secret,
    Service,
    Snapshot,
    SnapshotPlacement,
    StackGrants,
    StackSettings,
    StandaloneContainer,
    Takeover,
    Task,
    User,
    Volume,
    VolumeUser,
    kind_of,
)
from swarmpy.state.changes import Batch, Change, Put
from swarmpy.state.persistent_map import EditableMap, begin_edit, finish_edit
from swarmpy.state.request_cache import RequestCache
from swarmpy.state.table import Table

type Index[O: Object] = Mapping[str, Mapping[str, O]]
"""Objects by key, then by ID."""
IndexName = tuple[str, str]
"""The kind, and the name of one of its indexes."""

_INDEXES = tuple((kind.name, name) for kind in REGISTRY.values() for name in kind.indexes)
_EMPTY: Mapping[str, Any] = {}


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The cluster state at `version` (the Raft log index of the last batch) and cluster time `at` (ns)."""

    version: int = 0
    at: int = 0
    cluster: Cluster | None = None
    nodes: Table[Node] = field(default_factory=Table)
    services: Table[Service] = field(default_factory=Table)
    tasks: Table[Task] = field(default_factory=Table)
    networks: Table[Network] = field(default_factory=Table)
    standalone_containers: Table[StandaloneContainer] = field(default_factory=Table)
    secrets: Table[Secret] = field(default_factory=Table)
    configs: Table[Config] = field(default_factory=Table)
    volumes: Table[Volume] = field(default_factory=Table)
    images: Table[Image] = field(default_factory=Table)
    certificates: Table[Certificate] = field(default_factory=Table)
    receivers: Table[Receiver] = field(default_factory=Table)
    users: Table[User] = field(default_factory=Table)
    grants: Table[StackGrants] = field(default_factory=Table)
    compose_readings: Table[ComposeReading] = field(default_factory=Table)
    clones: Table[Clone] = field(default_factory=Table)
    releases: Table[Release] = field(default_factory=Table)
    release_specs: Table[ReleaseSpec] = field(default_factory=Table)
    snapshots: Table[Snapshot] = field(default_factory=Table)
    actions: Table[Action] = field(default_factory=Table)
    snapshot_placements: Table[SnapshotPlacement] = field(default_factory=Table)
    follows: Table[Follow] = field(default_factory=Table)
    builds: Table[Build] = field(default_factory=Table)
    replicated_volumes: Table[ReplicatedVolume] = field(default_factory=Table)
    addresses: Table[Address] = field(default_factory=Table)
    route_health: Table[RouteHealth] = field(default_factory=Table)
    checkpoints: Table[Checkpoint] = field(default_factory=Table)
    bind_sources: Table[BindSource] = field(default_factory=Table)
    stack_settings: Table[StackSettings] = field(default_factory=Table)
    choices: Table[Choices] = field(default_factory=Table)
    takeovers: Table[Takeover] = field(default_factory=Table)
    requests: RequestCache = field(default_factory=RequestCache)
    indexes: Mapping[IndexName, Index[Any]] = field(default_factory=lambda: dict.fromkeys(_INDEXES, _EMPTY))

    # ---- any kind

    def table[O: Object](self, kind: Kind[O]) -> Table[O]:
        """Return all objects of a kind, including old revisions and removed objects."""
        table: Table[O] = getattr(self, kind.table)
        return table

    def revisions[O: Object](self, kind: Kind[O], name: str) -> list[O]:
        """Return the objects named `name` (case-insensitive), oldest revision first."""
        found = self.indexes[kind.name, NAME_INDEX].get(name.lower(), _EMPTY)
        return sorted((item for item in found.values() if not kind.removed(item)), key=kind.revision)

    def named[O: Object](self, kind: Kind[O], name: str) -> O | None:
        """Return the current object named `name`. Only for kinds whose names are unique."""
        found = self.indexes[kind.name, NAME_INDEX].get(name.lower(), _EMPTY)
        if len(found) == 1:  # the usual case, which needs no sorting
            only: O
            (only,) = found.values()
            return None if kind.removed(only) else only
        return next(reversed(self.revisions(kind, name)), None)

    def is_listed[O: Object](self, kind: Kind[O], item: O) -> bool:
        """Return whether the object is visible to users: neither removed nor superseded by a later
        revision.
        """
        return NAME_INDEX not in kind.indexes or self.named(kind, kind.name_of(item)) is item

    def listed[O: Object](self, kind: Kind[O]) -> list[O]:
        """Return the objects visible to users, sorted by ID."""
        return [item for item in self.table(kind) if self.is_listed(kind, item)]

    def services_using[O: Object](self, kind: Kind[O], ids: Collection[str]) -> list[Service]:
        """Return the services that refer to any of `ids`, sorted by ID."""
        wanted = {(kind.name, key) for key in ids}
        return [service for service in self.services if not wanted.isdisjoint(SERVICE.references(service))]

    # ---- particular indexes

    def network_named(self, name: str) -> Network | None:
        """Return the network named `name` (case-insensitive)."""
        return self.named(NETWORK, name)

    def user_with(self, digest: str) -> User | None:
        """Return the user who has the credential with this hash, even if either has expired."""
        return next(iter(self.indexes["user", "credential"].get(digest, _EMPTY).values()), None)

    @property
    def has_dashboard(self) -> bool:
        """Whether the managers serve the dashboard."""
        return self.cluster is not None and DASHBOARD_LABEL in self.cluster.view.labels

    def ingress_network(self) -> Network | None:
        """Return the routing mesh's network, if there is one."""
        return next((row for row in self.networks.rows.values() if row.view.ingress), None)

    def task_map_in(self, network_id: str) -> Mapping[str, Task] | None:
        """Return the tasks attached to a network, as a shared map (see `task_map_of`)."""
        return self.indexes["task", "network"].get(network_id)

    def standalones_in(self, network_id: str) -> Mapping[str, StandaloneContainer] | None:
        """Return the standalone containers attached to a network, as a shared map (see `task_map_of`)."""
        return self.indexes["guest", "network"].get(network_id)

    def standalones_on(self, node_id: str) -> Mapping[str, StandaloneContainer] | None:
        """Return the standalone containers on a node, as a shared map (see `task_map_of`)."""
        return self.indexes["guest", "node"].get(node_id)

    def services_in(self, network_id: str) -> Mapping[str, Service] | None:
        """Return the services with a VIP on a network, as a shared map (see `task_map_of`)."""
        return self.indexes["service", "network"].get(network_id)

    def services_with_fixed_addresses(self, network_id: str) -> list[Service]:
        """Return the services that ask for a fixed address on a network, sorted by ID.

        A service's current, held and previous specs all count.
        """
        rows = self.indexes["service", "fixed"].get(network_id)
        return sorted(rows.values(), key=lambda service: service.id) if rows else []

    def halted_services(self) -> list[Service]:
        """Return the services whose tasks stay stopped for a rollback, sorted by ID."""
        return sorted(self.indexes["service", "halted"].get("", {}).values(), key=lambda service: service.id)

    def held_services(self) -> list[Service]:
        """Return the services that have a hold, sorted by ID."""
        rows = self.indexes["service", "held"].get("")
        return sorted(rows.values(), key=lambda service: service.id) if rows else []

    def services_requiring(self, name: str) -> list[Service]:
        """Return the services that depend on the one named `name`, or start after it, in no set order."""
        return list(self.indexes["service", "requires"].get(name.lower(), {}).values())

    def services_joining(self, name: str) -> list[Service]:
        """Return the services that ask to share the namespaces of the service `name`, in no set order."""
        return list(self.indexes["service", "joins"].get(name.lower(), {}).values())

    def service_named(self, name: str) -> Service | None:
        """Return the service named `name` (case-insensitive)."""
        return self.named(SERVICE, name)

    def tasks_of(self, service_id: str) -> list[Task]:
        """Return a service's tasks, sorted by slot and ID."""
        rows = self.indexes["task", "service"].get(service_id)
        return sorted(rows.values(), key=lambda task: (task.slot, task.id)) if rows else []

    def tasks_on(self, node_id: str) -> list[Task]:
        """Return a node's tasks, sorted by ID."""
        rows = self.indexes["task", "node"].get(node_id)
        return [rows[key] for key in sorted(rows)] if rows else []

    def has_tasks_on(self, node_id: str) -> bool:
        """Return whether the node has any tasks, including terminated ones."""
        return node_id in self.indexes["task", "node"]

    def removed_nodes_with_tasks(self) -> list[str]:
        """Return the sorted IDs of removed nodes that still have tasks."""
        return sorted(self.indexes["task", "node"].keys() - self.nodes.rows.keys())

    def unhealthy_tasks(self) -> Iterable[Task]:
        """Return the live tasks that fail their health check, or are being stopped for having failed it."""
        return self.indexes["task", "unhealthy"].get("", {}).values()

    def tasks_in_reboot_wait(self) -> Mapping[str, Task]:
        """Return the tasks that wait for their dependencies after a reboot, by ID."""
        return self.indexes["task", "reboot-wait"].get("", {})

    def unassigned_tasks(self) -> list[Task]:
        """Return the tasks whose observed state is before ASSIGNED, sorted by ID."""
        rows = self.indexes["task", "unplaced"].get("", _EMPTY)
        return [rows[key] for key in sorted(rows)]

    def task_map_of(self, service_id: str) -> Mapping[str, Task] | None:
        """Return a service's tasks as a shared map.

        The same object is returned until one of the tasks changes, so callers can detect changes by identity.
        """
        return self.indexes["task", "service"].get(service_id)

    def task_map_on(self, node_id: str) -> Mapping[str, Task] | None:
        """Return a node's tasks, as a shared map (see `task_map_of`)."""
        return self.indexes["task", "node"].get(node_id)

    def removed_services_with_tasks(self) -> list[str]:
        """Return the sorted IDs of removed services that still have tasks."""
        return sorted(self.indexes["task", "service"].keys() - self.services.rows.keys())

    def certificates_of(self, host: str) -> list[Certificate]:
        """Return a host's certificates from all issuers, sorted by ID."""
        rows = self.indexes["certificate", "host"].get(host, _EMPTY)
        return [rows[key] for key in sorted(rows)]

    def volume_on(self, name: str, node_id: str) -> Volume | None:
        """Return the volume `name` of a node."""
        return self.volumes.get(volume_id(name, node_id))

    def volumes_named(self, name: str) -> list[Volume]:
        """Return the volumes called `name` on all nodes, sorted by ID."""
        return self._volumes("copies", name)

    def bind_sources_at(self, path: str) -> list[BindSource]:
        """Return the records of a bind source on all nodes, sorted by ID."""
        found = self.indexes["bind-source", "copies"].get(path, _EMPTY)
        return [found[key] for key in sorted(found)]

    def volumes_on(self, node_id: str) -> list[Volume]:
        """Return a node's volumes, sorted by ID."""
        return self._volumes("node", node_id)

    def volumes_of(self, user: VolumeUser) -> list[Volume]:
        """Return the volumes that a slot uses or has left behind, sorted by ID."""
        return self._volumes("user", user.name)

    def one_off_tasks(self) -> list[Task]:
        """Return the tasks of one-off commands."""
        rows = self.indexes["task", "one-off"].get("", _EMPTY)
        return [rows[key] for key in sorted(rows)]

    def held_volumes(self) -> list[Volume]:
        """Return the volumes with a hold, sorted by ID."""
        return self._volumes("held", "")

    def moving_volumes(self) -> list[Volume]:
        """Return the volumes with a move, including a failed one, sorted by ID."""
        return self._volumes("moving", "")

    def restoring_volumes(self) -> list[Volume]:
        """Return the volumes with a restore, including a failed one, sorted by ID."""
        return self._volumes("restoring", "")

    def replicated_named(self, name: str) -> ReplicatedVolume | None:
        """Return the replicated volume `name`, which may still be converting."""
        return next(iter(self.indexes["replicated-volume", "live"].get(name, _EMPTY).values()), None)

    def removed_nodes_with_volumes(self) -> list[str]:
        """Return the sorted IDs of removed nodes that still have volumes on record."""
        return sorted(key for key in self.indexes["volume", "node"] if key not in self.nodes)

    def _volumes(self, index: str, key: str) -> list[Volume]:
        rows = self.indexes["volume", index].get(key, _EMPTY)
        return [rows[item] for item in sorted(rows)]

    def object(self, kind: str, key: str) -> AnyObject | None:
        """Return the object of `kind` whose ID is `key`, or None."""
        if kind == "cluster":
            return self.cluster if self.cluster and self.cluster.id == key else None
        found: AnyObject | None = self.table(REGISTRY[kind]).get(key)
        return found

    def with_changes(
        self, changes: Iterable[Change], index: int | None = None, at: int | None = None
    ) -> ClusterState:
        """Return the state after `changes`, committed at Raft log `index`.

        Without `index` the result is a draft: it keeps this state's version, and written objects are stamped
        with the next one. IDs derived from a draft's version never repeat, because each committed batch
        increases the version and only one batch is accepted per version.
        """
        time = self.at if at is None else max(at, self.at)
        stamp = self.version + 1 if index is None else index
        return _StateEditor(self, stamp, time).run(changes, self.version if index is None else index)

    def with_unstamped(self, changes: Iterable[Change]) -> ClusterState:
        """Return the state after `changes`, whose objects keep the version and times that they have."""
        return _StateEditor(self, None, self.at).run(changes, self.version)


class _IndexEditor[O: Object](dict[str, EditableMap[O]]):
    """An index under modification. Holds only the changed buckets."""

    __slots__ = ("base",)

    def __init__(self, base: Index[O]) -> None:
        self.base = base

    def __missing__(self, key: str) -> EditableMap[O]:
        bucket = self[key] = begin_edit(self.base.get(key, {}))
        return bucket

    def result(self) -> Index[O]:
        """Return the updated index, without empty buckets."""
        if not self:
            return self.base
        merged = begin_edit(self.base)
        for key, edit in self.items():
            bucket = finish_edit(edit)
            if bucket:
                merged[key] = bucket
            else:
                merged.pop(key, None)
        return finish_edit(merged)


class _TableEditor[O: Object]:
    """A table under modification, with its indexes."""

    __slots__ = ("base", "indexes", "keys", "rows")

    def __init__(self, state: ClusterState, kind: Kind[O]) -> None:
        self.base = state.table(kind)
        self.rows = begin_edit(self.base.rows)
        self.keys: list[str] = []
        self.indexes: list[tuple[IndexName, Callable[[O], tuple[str, ...]], _IndexEditor[O]]] = [
            ((kind.name, name), keys_of, _IndexEditor(state.indexes[kind.name, name]))
            for name, keys_of in kind.indexes.items()
        ]

    def put(self, item: O, old: O | None) -> None:
        """Add the object, or replace `old` with it."""
        self.keys.append(item.id)
        self.rows[item.id] = item
        for _, keys_of, buckets in self.indexes:
            keys = keys_of(item)
            if old is not None and (before := keys_of(old)) != keys:
                for key in before:
                    buckets[key].pop(item.id, None)
            for key in keys:
                buckets[key][item.id] = item

    def delete(self, item_id: str) -> None:
        """Remove the object if it exists."""
        self.keys.append(item_id)
        if (old := self.rows.pop(item_id, None)) is not None:
            for _, keys_of, buckets in self.indexes:
                for key in keys_of(old):
                    buckets[key].pop(item_id, None)


class _StateEditor(dict[str, _TableEditor[Any]]):
    """The tables under modification, by kind. Each is copied once, on its first change."""

    def __init__(self, base: ClusterState, index: int | None, at: int) -> None:
        self.base = base
        self.index = index
        self.at = at

    def __missing__(self, kind: str) -> _TableEditor[Any]:
        table = self[kind] = _TableEditor(self.base, REGISTRY[kind])
        return table

    def run(self, changes: Iterable[Change], version: int) -> ClusterState:
        cluster = self.base.cluster
        for change in changes:
            if not isinstance(change, Put):
                self[change.kind].delete(change.id)
            elif isinstance(change.item, Cluster):
                cluster = self._stamp(change.item, cluster)
            else:
                item = change.item
                table = self[kind_of(item)]
                old = table.rows.get(item.id)
                table.put(self._stamp(item, old), old)
        tables: dict[str, Any] = {
            REGISTRY[kind].table: one.base.with_rows(finish_edit(one.rows), one.keys)
            for kind, one in self.items()
        }
        indexes = dict(self.base.indexes)
        indexes.update(
            (name, buckets.result()) for entry in self.values() for name, _, buckets in entry.indexes
        )
        return replace(self.base, version=version, at=self.at, cluster=cluster, indexes=indexes, **tables)

    def _stamp[O: Object](self, item: O, old: Object | None) -> O:
        if self.index is None:
            return item
        return msgspec.structs.replace(
            item,
            version=self.index,
            updated_at=self.at,
            created_at=old.created_at if old is not None else (item.created_at or self.at),
        )


def build_indexes(tables: Mapping[str, Table[Any]]) -> dict[IndexName, Index[Any]]:
    """Build all indexes of `tables`, which is keyed by table name."""
    indexes: dict[IndexName, Index[Any]] = {}
    for kind in REGISTRY.values():
        for name, keys_of in kind.indexes.items():
            index: dict[str, dict[str, Any]] = {}
            for item in tables[kind.table].rows.values():
                for key in keys_of(item):
                    index.setdefault(key, {})[item.id] = item
            indexes[kind.name, name] = index
    return indexes


def apply(state: ClusterState, batch: Batch, index: int) -> tuple[ClusterState, bool]:
    """Apply the batch committed at Raft log `index`, and return (new state, whether it was accepted).

    A batch based on another version is rejected, identically on every replica.
    """
    if batch.based_on != state.version:
        return state, False
    after = state.with_changes(batch.changes, index, batch.at)
    if batch.requests:
        after = replace(after, requests=state.requests.extended(batch.requests))
    return after, True

"""The immutable, indexed world, and `apply`, the only way it moves.

A Snapshot is never modified: applying changes makes a new one that shares what did not change, so a reader
may keep one for as long as it likes. Iteration is by id, so no decision depends on insertion order.
What does not belong here: any decision (plan/), any I/O.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any, Generic

import msgspec

from swarmpy.model.kinds import NAME_INDEX, NETWORK, REGISTRY, SERVICE, Kind
from swarmpy.model.objects import (
    AnyObject,
    Cluster,
    Config,
    Network,
    Node,
    Object,
    Secret,
    Service,
    StandaloneContainer,
    Task,
    kind_of,
)
from swarmpy.state.changes import Batch, Change, Put
from swarmpy.state.persistent_map import EditableMap, begin_edit, finish_edit
from swarmpy.state.request_cache import RequestCache
from swarmpy.state.table import O, Table

Index = Mapping[str, Mapping[str, O]]
"""Objects by key, then by ID."""
IndexName = tuple[str, str]
"""The kind, and the name of one of its indexes."""

_INDEXES = tuple((kind.name, name) for kind in REGISTRY.values() for name in kind.indexes)
_EMPTY: Mapping[str, Any] = {}


@dataclass(frozen=True, slots=True)
class ClusterState:
    """The world at a version (the log index of the last batch applied) and cluster time `at` (ns)."""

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
    requests: RequestCache = field(default_factory=RequestCache)
    indexes: Mapping[IndexName, Index[Any]] = field(default_factory=lambda: dict.fromkeys(_INDEXES, _EMPTY))

    # ---- any kind

    def table(self, kind: Kind[O]) -> Table[O]:
        """All objects of a kind, including old revisions and removed ones."""
        table: Table[O] = getattr(self, kind.table)
        return table

    def revisions(self, kind: Kind[O], name: str) -> list[O]:
        """The objects with that name, oldest revision first; case does not matter."""
        found = self.indexes[kind.name, NAME_INDEX].get(name.lower(), _EMPTY)
        return sorted((item for item in found.values() if not kind.removed(item)), key=kind.revision)

    def named(self, kind: Kind[O], name: str) -> O | None:
        """The current object with that name, for kinds whose names are unique."""
        return next(reversed(self.revisions(kind, name)), None)

    def is_listed(self, kind: Kind[O], item: O) -> bool:
        """Whether users see the object: it is neither removed nor superseded by a later revision."""
        return NAME_INDEX not in kind.indexes or self.named(kind, kind.name_of(item)) is item

    def listed(self, kind: Kind[O]) -> list[O]:
        """The objects that users see, by ID."""
        return [item for item in self.table(kind) if self.is_listed(kind, item)]

    def services_using(self, kind: Kind[O], ids: Collection[str]) -> list[Service]:
        """The services that refer to any of these objects, by ID."""
        wanted = {(kind.name, key) for key in ids}
        return [service for service in self.services if not wanted.isdisjoint(SERVICE.references(service))]

    # ---- particular indexes

    def network_named(self, name: str) -> Network | None:
        """The network with that name; case does not matter."""
        return self.named(NETWORK, name)

    def ingress_network(self) -> Network | None:
        """The network of the routing mesh."""
        return next((row for row in self.networks.rows.values() if row.view.ingress), None)

    def task_map_in(self, network_id: str) -> Mapping[str, Task] | None:
        """The tasks with a place in a network as one shared mapping, like `bucket`."""
        return self.indexes["task", "network"].get(network_id)

    def standalones_in(self, network_id: str) -> Mapping[str, StandaloneContainer] | None:
        """The guests with a place in a network as one shared mapping, like `bucket`."""
        return self.indexes["guest", "network"].get(network_id)

    def standalones_on(self, node_id: str) -> Mapping[str, StandaloneContainer] | None:
        """The guests on a node as one shared mapping, like `bucket`."""
        return self.indexes["guest", "node"].get(node_id)

    def services_in(self, network_id: str) -> Mapping[str, Service] | None:
        """The services with a virtual address in a network as one shared mapping, like `bucket`."""
        return self.indexes["service", "network"].get(network_id)

    def service_named(self, name: str) -> Service | None:
        """The service with that name; case does not matter."""
        return self.named(SERVICE, name)

    def tasks_of(self, service_id: str) -> list[Task]:
        """Tasks of a service, by slot, then id."""
        rows = self.indexes["task", "service"].get(service_id)
        return sorted(rows.values(), key=lambda task: (task.slot, task.id)) if rows else []

    def tasks_on(self, node_id: str) -> list[Task]:
        """Tasks of a node, by id."""
        rows = self.indexes["task", "node"].get(node_id)
        return [rows[key] for key in sorted(rows)] if rows else []

    def has_tasks_on(self, node_id: str) -> bool:
        """Whether the node has any task, ended ones included."""
        return node_id in self.indexes["task", "node"]

    def removed_nodes_with_tasks(self) -> list[str]:
        """Ids of nodes that are no longer members but still have tasks, sorted."""
        return sorted(self.indexes["task", "node"].keys() - self.nodes.rows.keys())

    def unassigned_tasks(self) -> list[Task]:
        """Tasks that are not yet assigned (observed state before ASSIGNED), by id."""
        rows = self.indexes["task", "unplaced"].get("", _EMPTY)
        return [rows[key] for key in sorted(rows)]

    def task_map_of(self, service_id: str) -> Mapping[str, Task] | None:
        """The tasks of a service as one shared mapping: the same object for as long as none of them
        changed, so that a reader can tell cheaply that nothing happened."""
        return self.indexes["task", "service"].get(service_id)

    def task_map_on(self, node_id: str) -> Mapping[str, Task] | None:
        """The tasks of a node as one shared mapping, like `bucket`."""
        return self.indexes["task", "node"].get(node_id)

    def removed_services_with_tasks(self) -> list[str]:
        """Ids of removed services that still have tasks, sorted."""
        return sorted(self.indexes["task", "service"].keys() - self.services.rows.keys())

    def object(self, kind: str, key: str) -> AnyObject | None:
        """The object of a kind by id."""
        if kind == "cluster":
            return self.cluster if self.cluster and self.cluster.id == key else None
        found: AnyObject | None = self.table(REGISTRY[kind]).get(key)
        return found

    def with_changes(
        self, changes: Iterable[Change], index: int | None = None, at: int | None = None
    ) -> ClusterState:
        """The world after the changes committed at log `index`.

        Without an index it is a draft: what would be, still of this world's version, with the objects
        written stamped as of the next one. Ids derived from a draft's version therefore never repeat: the
        version grows with each committed batch, and only one batch is decided on each version.
        """
        time = self.at if at is None else max(at, self.at)
        stamp = self.version + 1 if index is None else index
        return _StateEditor(self, stamp, time).run(changes, self.version if index is None else index)


class _IndexEditor(dict[str, EditableMap[O]]):
    """An index being changed: those of its buckets that are."""

    __slots__ = ("base",)

    def __init__(self, base: Index[O]) -> None:
        self.base = base

    def __missing__(self, key: str) -> EditableMap[O]:
        bucket = self[key] = begin_edit(self.base.get(key, {}))
        return bucket

    def result(self) -> Index[O]:
        """The index with its changes; empty buckets go."""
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


class _TableEditor(Generic[O]):
    """A table being changed, with its indexes."""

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
    """The tables being changed, by kind. Each is copied once, on its first change."""

    def __init__(self, base: ClusterState, index: int, at: int) -> None:
        self.base, self.index, self.at = base, index, at

    def __missing__(self, kind: str) -> _TableEditor[Any]:
        table = self[kind] = _TableEditor(self.base, REGISTRY[kind])
        return table

    def run(self, changes: Iterable[Change], version: int) -> ClusterState:
        cluster = self.base.cluster
        for change in changes:
            if not isinstance(change, Put):
                self[change.kind].delete(change.id)
            elif isinstance(item := change.item, Cluster):
                cluster = self._stamp(item, cluster)
            else:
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

    def _stamp(self, item: O, old: Object | None) -> O:
        return msgspec.structs.replace(
            item, version=self.index, updated_at=self.at,
            created_at=old.created_at if old is not None else (item.created_at or self.at),
        )  # fmt: skip


def build_indexes(tables: Mapping[str, Table[Any]]) -> dict[IndexName, Index[Any]]:
    """All indexes of these tables, which are given by their names."""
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
    """The world after the batch committed at log `index`, and whether it was accepted.

    A batch that was decided on another world changes nothing: every replica refuses it alike.
    """
    if batch.based_on != state.version:
        return state, False
    after = state.with_changes(batch.changes, index, batch.at)
    if batch.requests:
        after = replace(after, requests=state.requests.extended(batch.requests))
    return after, True

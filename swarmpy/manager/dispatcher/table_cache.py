"""The leader's memory of network tables: each worked out once per change, with the differences between them.

What does not belong here: what is in a table (plan/network/tables), when it is sent (dispatcher.py).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Set
from dataclasses import dataclass, field
from math import inf

from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network_tables import NetworkTable, TableDelta, compute_delta
from swarmpy.plan.network import tables
from swarmpy.plan.network.draining import ACK_TIMEOUT
from swarmpy.state.snapshot import ClusterState

MAX_UNACKED = 64
"""Messages without an answer that are told apart: a node whose kernel refuses something never answers."""


class TableCache:
    """Tables of the present world. What belongs to a network alone is shared between worlds while it does not
    change: the same parts, and no service or node that matters there another one, mean the same table."""

    def __init__(self, state: Callable[[], ClusterState]) -> None:
        self._get_state = state
        self._state = ClusterState()
        """The one that was followed last."""
        self._cache: dict[str, tuple[tuple[object, ...], NetworkTable]] = {}
        self._stale: set[str] = set()
        """Networks whose services or nodes changed since their tables were made."""
        self._on_all_nodes: tuple[object, object, frozenset[str]] = None, None, frozenset()
        self.build_count = 0
        """How many were worked out."""

    def state(self) -> ClusterState:
        """The present one, whose tables these are from now on."""
        before, state = self._state, self._get_state()
        if before is not state:
            if self._cache:
                self._stale |= tables.affected_networks(before, state)
            self._state = state
        return state

    def networks_of(self, node_id: str) -> list[str]:
        """Ids of all networks that the node carries, in the order of their tables."""
        state = self.state()
        services, networks, on_all_nodes = self._on_all_nodes
        if services is not state.services or networks is not state.networks:
            on_all_nodes = tables.cluster_wide_networks(
                state
            )  # asked for each node, and takes a look at each service
            self._on_all_nodes = state.services, state.networks, on_all_nodes
        return sorted(tables.workload_networks(state, node_id) | on_all_nodes)

    def get(self, network_id: str) -> NetworkTable | None:
        """The network's table; None where there is no such network any more."""
        state = self.state()
        network = state.networks.get(network_id)
        if network is None:
            return None
        keyring = state.cluster.network_keys if state.cluster else None
        inputs = (
            network.spec,
            network.vni,
            state.task_map_in(network_id),
            state.standalones_in(network_id),
            keyring,
        )
        cached = self._cache.get(network_id)
        if (
            cached is not None
            and network_id not in self._stale
            and all(a is b for a, b in zip(cached[0], inputs, strict=True))
        ):
            return cached[1]
        table = tables.build_table(state, network)
        self.build_count += 1
        if cached is not None and cached[1] == table:
            table = cached[1]  # the same object: sessions see at once that nothing changed
        self._cache[network_id] = (inputs, table)
        self._stale.discard(network_id)
        return table

    def prune(self) -> None:
        """Drop the tables of networks that are gone."""
        state = self.state()
        for network_id in [key for key in self._cache if key not in state.networks]:
            del self._cache[network_id]
        self._stale &= self._cache.keys()


@dataclass(slots=True)
class NetworkSync:
    """What one agent was told of its networks, and how far its kernel has followed."""

    tables: dict[str, NetworkTable] = field(default_factory=dict)
    started_at: float = -inf
    """When its session began, in seconds of the leader's monotonic clock."""
    applied_version: int = 0
    """The world's version that its kernel is known to be up to."""
    _in_progress: frozenset[str] = frozenset()
    """Networks of the message that is being made."""
    _unacked: list[tuple[int, int, frozenset[str]]] = field(default_factory=list)
    """(sequence number, the world's version, networks whose tables it takes away) of what was sent and not
    answered."""

    def next_update(
        self, cache: TableCache, node_id: str, seq: int, *, full: bool
    ) -> Generator[None, None, NetworkUpdates | None]:
        """The message with number `seq` that brings the agent up to the world; None where it knows all. One
        table at a time: the world may move meanwhile, so each is as new as the world was first, or newer."""
        state_version, network_ids = cache.state().version, cache.networks_of(node_id)
        self._in_progress = frozenset(network_ids)
        desired: dict[str, NetworkTable] = {}
        deltas: list[TableDelta] = []
        for key in network_ids:
            builds_before, table = cache.build_count, cache.get(key)
            if table is None:
                continue
            desired[key] = table
            old = None if full else self.tables.get(key)
            if old is not table:
                deltas.append(compute_delta(old, table))
            if old is not table or cache.build_count > builds_before:
                yield
        removed = tuple(sorted(key for key in self.tables if key not in desired))
        self.tables, self._in_progress = desired, frozenset()
        if not (full or deltas or removed):
            self._mark_unchanged(state_version)
            return None
        self._unacked.append((seq, state_version, frozenset(removed)))
        if len(self._unacked) > MAX_UNACKED:  # the oldest two count as answered together
            (_, _, one), (last, version, other) = self._unacked[:2]
            self._unacked[:2] = [(last, version, one | other)]
        return NetworkUpdates(seq=seq, full=full, deltas=tuple(deltas), removed=removed)

    def _mark_unchanged(self, version: int) -> None:
        if self._unacked:
            seq, _, removed = self._unacked[-1]
            self._unacked[-1] = (seq, version, removed)
        else:
            self.applied_version = version

    def acknowledge(self, seq: int) -> None:
        """The agent's kernel is as everything up to `seq` says."""
        while self._unacked and self._unacked[0][0] <= seq:
            self.applied_version = self._unacked.pop(0)[1]

    def may_be_stale(self, now: float, networks: Set[str], version: int) -> bool:
        """Whether the agent's kernel may still hold of these networks what was so before the world's version:
        tables that it was told or is being told, those that it was told to drop and has not answered for, and
        at the beginning of a session, before the first answer, whatever an earlier one left there. Not for
        longer: one whose kernel refuses something never answers, and delays those only who share a network
        with it."""
        if self.applied_version >= version:
            return False
        if not self.applied_version and now < self.started_at + ACK_TIMEOUT:
            return True
        candidates = (self.tables, self._in_progress, *(item[2] for item in self._unacked))
        return any(not networks.isdisjoint(candidate) for candidate in candidates)

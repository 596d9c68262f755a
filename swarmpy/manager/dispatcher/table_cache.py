"""The leader's network table cache and per-session deltas. Each table is built once per change."""

from collections.abc import Callable, Generator, Set
from dataclasses import dataclass, field
from math import inf
from operator import is_

from swarmpy.model.messages import NetworkUpdates, RouteGap
from swarmpy.model.network.tables import NetworkTable, TableDelta, compute_delta, without_same_members
from swarmpy.plan.network import tables
from swarmpy.plan.network.ingress_update import update_table
from swarmpy.plan.nodes.status import awaited_nodes
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT
from swarmpy.state.cluster_state import ClusterState

MAX_UNACKED = 64
"""Maximum unacknowledged updates tracked separately. A node whose kernel rejects an update never acks."""
MAX_DELTAS = 4
"""The most deltas that are cached for each network. Each delta keeps an older table in memory."""


class TableCache:
    """Network tables for the current cluster state.

    A table is reused while its inputs are the same objects and no relevant service or node has changed.
    """

    def __init__(
        self,
        state: Callable[[], ClusterState],
        gaps: Callable[[ClusterState], tuple[RouteGap, ...]] = lambda _state: (),
    ) -> None:
        self.gaps = gaps
        self._get_state = state
        self._state = ClusterState()
        """The most recently seen cluster state."""
        self._cache: dict[str, tuple[tuple[object, ...], NetworkTable]] = {}
        self._ingress_state = ClusterState()
        """The state from which the ingress network's table was last built."""
        self._deltas: dict[str, tuple[NetworkTable, list[tuple[NetworkTable, TableDelta]]]] = {}
        """By network ID: the latest table, and for each older table that sessions had, the delta from that
        table to the latest.
        """
        self._stale: set[str] = set()
        """Networks whose services or nodes changed since their tables were built."""
        self._on_all_nodes: tuple[object, frozenset[str]] = None, frozenset()
        self._workload_networks: dict[str, tuple[tuple[object, ...], frozenset[str]]] = {}
        """By node ID: the node's tasks and standalone containers, and the networks derived from them."""
        self._awaited: tuple[object, tuple[str, ...]] = None, ()
        self.build_count = 0
        """Number of tables built."""

    def state(self) -> ClusterState:
        """Return the current cluster state, and mark the tables that it invalidates as stale."""
        before = self._state
        state = self._get_state()
        if before is not state:
            if self._cache:
                self._stale |= tables.affected_networks(before, state)
            if tables.have_networks_changed(before, state):
                self._workload_networks.clear()
                self._on_all_nodes = None, frozenset()
            elif before.has_dashboard != state.has_dashboard:
                self._on_all_nodes = None, frozenset()
            self._state = state
        return state

    def on_all_nodes(self) -> frozenset[str]:
        """Return the IDs of the networks that every node needs."""
        state = self.state()
        if self._on_all_nodes[0] is not state.services:
            self._on_all_nodes = state.services, tables.cluster_wide_networks(state)
        return self._on_all_nodes[1]

    def networks_of(self, node_id: str) -> list[str]:
        """Return the sorted IDs of the networks that the node needs."""
        state = self.state()
        inputs = state.task_map_on(node_id), state.standalones_on(node_id)
        cached = self._workload_networks.get(node_id)
        if cached is None or not _are_same(cached[0], inputs):
            cached = self._workload_networks[node_id] = inputs, tables.workload_networks(state, node_id)
        return sorted(cached[1] | self.on_all_nodes())

    def awaited(self) -> tuple[str, ...]:
        """Return the sorted IDs of the nodes that have not reconnected since a restore."""
        state = self.state()
        if self._awaited[0] is not state.nodes:
            self._awaited = state.nodes, tuple(sorted(node.id for node in awaited_nodes(state)))
        return self._awaited[1]

    def get(self, network_id: str) -> NetworkTable | None:
        """Return the network's table, or None if the network no longer exists."""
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
        if cached is not None and network_id not in self._stale and _are_same(cached[0], inputs):
            return cached[1]
        if cached is not None and cached[1].ingress:
            table = update_table(self._ingress_state, state, network, cached[1])
        else:
            table = tables.build_table(state, network)
        if table.ingress:
            self._ingress_state = state
        self.build_count += 1
        if cached is not None and cached[1] == table:
            table = cached[1]  # keep the identity so that sessions can skip the comparison
        self._cache[network_id] = (inputs, table)
        self._stale.discard(network_id)
        return table

    def delta(self, old: NetworkTable | None, table: NetworkTable) -> TableDelta:
        """Return the delta between two tables. Most sessions need the same one."""
        if old is None:
            return compute_delta(None, table)
        target, known = self._deltas.get(table.id, (None, []))
        if target is not table:
            known = []
            self._deltas[table.id] = table, known
        for source, delta in known:
            if source is old:
                return delta
        delta = without_same_members(old, compute_delta(old, table))
        known[:] = [(old, delta), *known[: MAX_DELTAS - 1]]
        return delta

    def prune(self) -> None:
        """Drop what is cached for deleted networks and nodes."""
        state = self.state()
        for network_id in [key for key in self._cache if key not in state.networks]:
            del self._cache[network_id]
            self._deltas.pop(network_id, None)
        self._stale &= self._cache.keys()
        if len(self._workload_networks) > len(state.nodes):
            self._workload_networks.clear()


def _are_same(old: tuple[object, ...], new: tuple[object, ...]) -> bool:
    return all(map(is_, old, new, strict=True))


@dataclass(slots=True)
class NetworkSync:
    """The network tables sent to one agent, and how much of that it has applied."""

    tables: dict[str, NetworkTable] = field(default_factory=dict)
    started_at: float = -inf
    """Session start, in seconds on the leader's monotonic clock."""
    applied_version: int = 0
    """The cluster state version that the node's kernel is known to reflect."""
    busy_tasks: frozenset[str] = frozenset()
    """The draining tasks that still have requests from the node's proxy."""
    transferring_tasks: frozenset[str] = frozenset()
    """See `Applied.transferring`."""
    _awaited: tuple[str, ...] = ()
    _gap_tasks: tuple[str, ...] = ()
    _in_progress: frozenset[str] = frozenset()
    """Networks in the update that is being built."""
    _unacked: list[tuple[int, int, frozenset[str]]] = field(default_factory=list)
    """(sequence number, cluster state version, removed networks) of each unacknowledged update."""

    def next_update(
        self, cache: TableCache, node_id: str, seq: int, *, full: bool
    ) -> Generator[None, None, NetworkUpdates | None]:
        """Build update number `seq` for the agent, or return None if the agent is up to date.

        Yields between tables. The cluster state may advance meanwhile, so each table is at least as new as
        the state at the start.
        """
        state_version = cache.state().version
        network_ids = cache.networks_of(node_id)
        self._in_progress = frozenset(network_ids)
        sent_before = (self._awaited, self._gap_tasks)
        self._awaited = cache.awaited()
        gaps = cache.gaps(cache.state())
        self._gap_tasks = tuple(gap.task_id for gap in gaps)
        desired: dict[str, NetworkTable] = {}
        deltas: list[TableDelta] = []
        for key in network_ids:
            builds_before = cache.build_count
            table = cache.get(key)
            if table is None:
                continue
            desired[key] = table
            old = None if full else self.tables.get(key)
            if old is not table:
                deltas.append(cache.delta(old, table))
            if old is not table or cache.build_count > builds_before:
                yield
        removed = tuple(sorted(key for key in self.tables if key not in desired))
        self.tables = desired
        self._in_progress = frozenset()
        if not (full or deltas or removed or sent_before != (self._awaited, self._gap_tasks)):
            self._mark_unchanged(state_version)
            return None
        self._unacked.append((seq, state_version, frozenset(removed)))
        if len(self._unacked) > MAX_UNACKED:  # merge the two oldest entries
            (_, _, one), (last, version, other) = self._unacked[:2]
            self._unacked[:2] = [(last, version, one | other)]
        return NetworkUpdates(
            seq=seq, full=full, deltas=tuple(deltas), removed=removed, awaited=self._awaited, gaps=gaps
        )

    def _mark_unchanged(self, version: int) -> None:
        if self._unacked:
            seq, _, removed = self._unacked[-1]
            self._unacked[-1] = (seq, version, removed)
        else:
            self.applied_version = version

    def acknowledge(self, seq: int) -> None:
        """Record that the agent has applied all updates up to `seq`."""
        while self._unacked and self._unacked[0][0] <= seq:
            self.applied_version = self._unacked.pop(0)[1]

    def may_be_stale(self, now: float, networks: Set[str], version: int) -> bool:
        """Return whether the node's kernel may hold state for `networks` that is older than `version`.

        This covers tables that were sent or are being built, and unacknowledged removals. Until a session's
        first acknowledgement it also covers anything left by an earlier session, but only for ACK_TIMEOUT: a
        node whose kernel rejects an update never acks, and should delay only the tasks that share a network
        with it.
        """
        if self.applied_version >= version:
            return False
        if not self.applied_version and now < self.started_at + ACK_TIMEOUT:
            return True
        candidates = (self.tables, self._in_progress, *(item[2] for item in self._unacked))
        return any(not networks.isdisjoint(candidate) for candidate in candidates)

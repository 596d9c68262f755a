"""The leader's memory of network tables: each worked out once per change, with the differences between them.

What does not belong here: what is in a table (plan/network/tables), when it is sent (dispatcher.py).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Set
from dataclasses import dataclass, field
from math import inf

from swarmpy.model.messages import Networks
from swarmpy.model.network_tables import Delta, NetworkTable, difference
from swarmpy.plan.network import tables
from swarmpy.plan.network.draining import PATIENCE
from swarmpy.state.snapshot import Snapshot

UNANSWERED = 64
"""Messages without an answer that are told apart: a node whose kernel refuses something never answers."""


class Tables:
    """Tables of the present world. What belongs to a network alone is shared between worlds while it does not
    change: the same parts, and no service or node that matters there another one, mean the same table."""

    def __init__(self, world: Callable[[], Snapshot]) -> None:
        self._present = world
        self._world = Snapshot()
        """The one that was followed last."""
        self._known: dict[str, tuple[tuple[object, ...], NetworkTable]] = {}
        self._stale: set[str] = set()
        """Networks whose services or nodes changed since their tables were made."""
        self._everywhere: tuple[object, object, frozenset[str]] = None, None, frozenset()
        self.made = 0
        """How many were worked out."""

    def world(self) -> Snapshot:
        """The present one, whose tables these are from now on."""
        before, world = self._world, self._present()
        if before is not world:
            if self._known:
                self._stale |= tables.touched(before, world)
            self._world = world
        return world

    def networks_of(self, node_id: str) -> list[str]:
        """Ids of all networks that the node carries, in the order of their tables."""
        world = self.world()
        services, networks, everywhere = self._everywhere
        if services is not world.services or networks is not world.networks:
            everywhere = tables.of_all(world)  # asked for each node, and takes a look at each service
            self._everywhere = world.services, world.networks, everywhere
        return sorted(tables.of_work(world, node_id) | everywhere)

    def of(self, network_id: str) -> NetworkTable | None:
        """The network's table; None where there is no such network any more."""
        world = self.world()
        network = world.networks.get(network_id)
        if network is None:
            return None
        ring = world.cluster.network_keys if world.cluster else None
        own = network.spec, network.vni, world.bucket_in(network_id), world.guests_in(network_id), ring
        known = self._known.get(network_id)
        if (
            known is not None
            and network_id not in self._stale
            and all(a is b for a, b in zip(known[0], own, strict=True))
        ):
            return known[1]
        made = tables.table(world, network)
        self.made += 1
        if known is not None and known[1] == made:
            made = known[1]  # the same object: sessions see at once that nothing changed
        self._known[network_id] = (own, made)
        self._stale.discard(network_id)
        return made

    def forget(self) -> None:
        """Drop the tables of networks that are gone."""
        world = self.world()
        for network_id in [key for key in self._known if key not in world.networks]:
            del self._known[network_id]
        self._stale &= self._known.keys()


@dataclass(slots=True)
class Told:
    """What one agent was told of its networks, and how far its kernel has followed."""

    tables: dict[str, NetworkTable] = field(default_factory=dict)
    since: float = -inf
    """When its session began, in seconds of the leader's monotonic clock."""
    settled: int = 0
    """The world's version that its kernel is known to be up to."""
    _coming: frozenset[str] = frozenset()
    """Networks of the message that is being made."""
    _pending: list[tuple[int, int, frozenset[str]]] = field(default_factory=list)
    """(sequence number, the world's version, networks whose tables it takes away) of what was sent and not
    answered."""

    def news(
        self, known: Tables, node_id: str, seq: int, *, full: bool
    ) -> Generator[None, None, Networks | None]:
        """The message with number `seq` that brings the agent up to the world; None where it knows all. One
        table at a time: the world may move meanwhile, so each is as new as the world was first, or newer."""
        now, carried = known.world().version, known.networks_of(node_id)
        self._coming = frozenset(carried)
        wanted: dict[str, NetworkTable] = {}
        deltas: list[Delta] = []
        for key in carried:
            made, table = known.made, known.of(key)
            if table is None:
                continue
            wanted[key] = table
            old = None if full else self.tables.get(key)
            if old is not table:
                deltas.append(difference(old, table))
            if old is not table or known.made > made:
                yield
        removed = tuple(sorted(key for key in self.tables if key not in wanted))
        self.tables, self._coming = wanted, frozenset()
        if not (full or deltas or removed):
            self._unchanged(now)
            return None
        self._pending.append((seq, now, frozenset(removed)))
        if len(self._pending) > UNANSWERED:  # the oldest two count as answered together
            (_, _, one), (last, version, other) = self._pending[:2]
            self._pending[:2] = [(last, version, one | other)]
        return Networks(seq=seq, full=full, deltas=tuple(deltas), removed=removed)

    def _unchanged(self, version: int) -> None:
        if self._pending:
            seq, _, removed = self._pending[-1]
            self._pending[-1] = (seq, version, removed)
        else:
            self.settled = version

    def applied(self, seq: int) -> None:
        """The agent's kernel is as everything up to `seq` says."""
        while self._pending and self._pending[0][0] <= seq:
            self.settled = self._pending.pop(0)[1]

    def may_hold(self, now: float, networks: Set[str], version: int) -> bool:
        """Whether the agent's kernel may still hold of these networks what was so before the world's version:
        tables that it was told or is being told, those that it was told to drop and has not answered for, and
        at the beginning of a session, before the first answer, whatever an earlier one left there. Not for
        longer: one whose kernel refuses something never answers, and delays those only who share a network
        with it."""
        if self.settled >= version:
            return False
        if not self.settled and now < self.since + PATIENCE:
            return True
        held = (self.tables, self._coming, *(one[2] for one in self._pending))
        return any(not networks.isdisjoint(one) for one in held)

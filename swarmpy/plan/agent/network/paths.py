"""Failure detector for overlay paths, and its effect on a node's network tables.

Heartbeats and peer probes have their own ports, so they pass where VXLAN or ESP is dropped. These probes go
through the overlays, and kernels answer them, so a stalled or stopped daemon changes nothing.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Set
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.network.dataplane import TCP_PROBE, L2Endpoint, OverlayProbe
from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.network.tables import Endpoint, IngressNode, NetworkTable
from swarmpy.plan.agent.network.probes import exclude_lost_peers, select_peers

FAILED_ROUNDS = 10
"""Rounds in a row that must fail alike. With 30% loss in each direction, that has a chance of 2 in 10^9."""
PASSED_ROUNDS = 2
"""Rounds in a row that end a fault. Each relapse doubles the number."""
MAX_DOUBLINGS = 5
STABLE_ROUNDS = 120
"""Good rounds after which earlier faults are forgotten."""
MAX_TASK_TARGETS = 3
SMALL_PING = 84


class PathKey(NamedTuple):
    """Identifies a path from this node."""

    peer: str
    encrypted: bool


class Check(NamedTuple):
    """The probes of one path. Any of `small` must be answered, and `large` too."""

    vtep: str
    small: tuple[OverlayProbe, ...]
    large: OverlayProbe | None = None
    """Set if the target is the node itself. A container may still have an earlier, smaller MTU."""

    @property
    def probes(self) -> tuple[OverlayProbe, ...]:
        """All of its probes."""
        return (*self.small, self.large) if self.large else self.small


class PathState(NamedTuple):
    """What is known about one path. None stands for a path that works."""

    verdict: BrokenPath | None = None
    latest: BrokenPath | None = None
    streak: int = 0
    """How many rounds in a row have had the `latest` result."""
    faults: int = 0
    """Recent faults that were not the peer's own outage."""

    @property
    def is_pending(self) -> bool:
        """Whether further rounds may be about to change the verdict."""
        return self.latest != self.verdict


class Findings(NamedTuple):
    """What the node knows about all of its paths."""

    broken: tuple[BrokenPath, ...] = ()
    reported: tuple[BrokenPath, ...] = ()
    """The broken paths that the leader is told about. They are kept across a restart of the daemon."""
    yields: bool = False
    """Whether the node lacks a service and a leader, while a peer offers to take its visitors."""


def plan_checks(tables: Mapping[str, NetworkTable], node_id: str, local: str) -> dict[PathKey, Check]:
    """Return one check for each path, however many networks use it. `tables` is keyed by namespace.

    Nodes have addresses only on the ingress network. For the paths that it does not use, tasks stand in.
    """
    checks: dict[PathKey, Check] = {}
    for namespace, table in sorted(tables.items()):
        checks.update(_node_checks(namespace, table, node_id))
    covered = {key.encrypted for key in checks}
    targets: dict[PathKey, dict[str, Check]] = {}
    for namespace, table in sorted(tables.items()):
        if table.ingress or table.encrypted in covered:
            continue
        serving = [one for one in table.endpoints if one.serving and _station(one).address]
        source = next((_station(one) for one in serving if one.node_id == node_id), None)
        if source is None:
            continue
        for task in (one for one in serving if one.node_id != node_id):
            by_service = targets.setdefault(PathKey(task.node_id, table.encrypted), {})
            if len(by_service) < MAX_TASK_TARGETS and task.service_id not in by_service:
                sizes = (TCP_PROBE, min(SMALL_PING, table.mtu))  # a container may filter either
                probes = tuple(OverlayProbe(namespace, source, _station(task), size) for size in sizes)
                by_service[task.service_id] = Check(task.vtep, probes)
    for key, by_service in targets.items():
        parts = list(by_service.values())
        checks[key] = Check(parts[0].vtep, tuple(probe for part in parts for probe in part.small))
    peers = set(select_peers(local, (check.vtep for check in checks.values())))
    return {key: check for key, check in checks.items() if check.vtep in peers}


def _node_checks(namespace: str, table: NetworkTable, node_id: str) -> Iterator[tuple[PathKey, Check]]:
    nodes = {one.id: one for one in table.nodes if _station(one).address}
    own = nodes.pop(node_id, None)
    if own is None:
        return
    for node in nodes.values():
        small = OverlayProbe(namespace, _station(own), _station(node), TCP_PROBE)
        large = OverlayProbe(namespace, small.source, small.target, table.mtu)
        yield PathKey(node.id, table.encrypted), Check(node.vtep, (small,), large)


def _station(member: Endpoint | IngressNode) -> L2Endpoint:
    return L2Endpoint(member.mac, next((one for one in member.addresses if ":" not in one), ""))


def result_of(
    key: PathKey, check: Check, answered: Set[OverlayProbe], responsive: Set[str]
) -> BrokenPath | None:
    """Return what one round shows. `responsive` has the addresses of the peers that answer peer probes."""
    peer_answers = check.large is not None and check.vtep in responsive
    if answered.isdisjoint(check.small):
        return BrokenPath(key.peer, key.encrypted, 0, peer_answers)
    if check.large and check.large not in answered:
        return BrokenPath(key.peer, key.encrypted, check.large.size, peer_answers)
    return None


def advance(state: PathState, result: BrokenPath | None) -> PathState:
    """Return a path's state after one more round."""
    streak = state.streak + 1 if result == state.latest else 1
    verdict = state.verdict
    faults = state.faults
    if result is not None:
        if streak >= FAILED_ROUNDS:
            verdict = result
    elif verdict is None:
        if streak >= STABLE_ROUNDS:
            faults = 0
    elif not verdict.peer_answers:  # a machine that has rebooted is not kept waiting
        if streak >= PASSED_ROUNDS:
            verdict = None
    elif streak >= PASSED_ROUNDS * 2 ** min(faults, MAX_DOUBLINGS):
        verdict = None
        faults += 1
    return PathState(verdict, result, streak, faults)


# ---------------------------------------------------------------- effect on network tables


def unreachable_in(table: NetworkTable, paths: Iterable[BrokenPath]) -> frozenset[str]:
    """Return the underlay addresses that `paths` cut off on one network."""
    peers = {one.peer for one in paths if one.affects(encrypted=table.encrypted, mtu=table.mtu)}
    if not peers:
        return frozenset()
    with_tasks = frozenset(one.vtep for one in table.endpoints if one.node_id in peers)
    return with_tasks | {one.vtep for one in table.nodes if one.id in peers}


def steer(
    table: NetworkTable, node_id: str, lost: frozenset[str], paths: Iterable[BrokenPath]
) -> NetworkTable:
    """Return `table` without the backends that are out of reach or avoided. A service keeps its last ones."""
    lost |= unreachable_in(table, paths)
    table = exclude_lost_peers(table, lost)
    if not table.avoided:
        return table
    avoided = set(table.avoided)
    others = (one for one in table.endpoints if one.id not in avoided and one.vtep not in lost)
    served = {one.service_id for one in others if one.serving}
    local_only = {port.service_id for port in table.ports if port.source == "local"}

    def mask(one: Endpoint) -> Endpoint:
        is_last = one.service_id not in served or (one.node_id == node_id and one.service_id in local_only)
        return replace(one, serving=False, canary=False) if one.id in avoided and not is_last else one

    return replace(table, endpoints=tuple(map(mask, table.endpoints)))


def lacks_a_service(tables: Iterable[NetworkTable], paths: Collection[BrokenPath]) -> bool:
    """Return whether `paths` cut this node off from all backends of some service."""
    for table in tables:
        if unreachable := unreachable_in(table, paths):
            serving = [one for one in table.endpoints if one.serving]
            reached = {one.service_id for one in serving if one.vtep not in unreachable}
            if any(one.service_id not in reached for one in serving):
                return True
    return False


def replaceable_peers(tables: Collection[NetworkTable]) -> frozenset[str]:
    """Return the addresses of the peers whose visitors this node could take, given that it lacks no service.

    A node that the leader has lost may still run a database, which then serves nobody else.
    """
    needed: set[str] = set()
    for table in tables:
        served = {one.service_id for one in table.endpoints if one.serving} | {""}
        needed.update(one.vtep for one in table.endpoints if one.service_id not in served)
    return frozenset(peer for table in tables for peer in table.peers) - needed

"""Periodic probes of the overlay paths to other nodes. `plan.agent.network.paths` judges the results."""

import asyncio
import logging
from collections.abc import Callable, Mapping

from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.model.network.paths import BrokenPath, bounded
from swarmpy.plan.agent.network import paths as p
from swarmpy.ports import NetworkError
from swarmpy.streams.lateness import slowdown

logger = logging.getLogger(__name__)

SWEEP_INTERVAL = 5.0
"""Seconds between rounds for all paths. In between, only those whose verdict is pending are probed."""
MAX_SWEEP_INTERVAL = 20.0
PATHS_PER_SECOND = 3.0
"""With more paths than that allows, the interval grows up to its maximum."""
ROUND_TIME = 0.9
"""Seconds that a round takes, in which an unanswered probe is sent three times."""
LEADERLESS_TIME = 10.0
"""Seconds without a leader after which the node compares itself with its peers."""


class PathMonitor:
    """Tells the reconciler and the peer monitor about broken paths, and the leader through `on_report`."""

    def __init__(
        self,
        node_id: str,
        reconciler: NetworkReconciler,
        peers: PeerMonitor,
        has_leader: Callable[[], bool],
        on_report: Callable[[tuple[BrokenPath, ...]], None],
    ) -> None:
        self._node_id = node_id
        self._network = reconciler
        self._peers = peers
        self._has_leader = has_leader
        self._on_report = on_report
        self._states: dict[p.PathKey, p.PathState] = {}
        self._reported: dict[p.PathKey, BrokenPath] = {}

    def restore(self) -> None:
        """Resume with the report of the last daemon, so that a restart sends no traffic down those paths."""
        self._reported = {p.PathKey(one.peer, one.encrypted): one for one in self._network.paths.reported}
        self._states = {key: p.PathState(one, one) for key, one in self._reported.items()}
        self._publish(is_leaderless=False)

    async def run(self) -> None:
        """Probe until cancelled."""
        clock = asyncio.get_running_loop().time
        leader_seen_at = sweep_at = clock()
        while True:
            started = clock()
            if self._has_leader():
                leader_seen_at = started
            checks = self._plan()
            self._states = {key: self._states.get(key, p.PathState()) for key in checks}
            if started + ROUND_TIME >= sweep_at:
                interval = max(SWEEP_INTERVAL, len(checks) / PATHS_PER_SECOND)
                sweep_at = started + min(interval, MAX_SWEEP_INTERVAL)
            else:
                checks = {key: one for key, one in checks.items() if self._states[key].is_pending}
            if checks:
                await self._probe(checks)
            self._publish(is_leaderless=started - leader_seen_at >= LEADERLESS_TIME)
            is_pending = any(state.is_pending for state in self._states.values())
            await asyncio.sleep((started + ROUND_TIME * slowdown() if is_pending else sweep_at) - clock())

    def _plan(self) -> dict[p.PathKey, p.Check]:
        network = self._network
        tables = {network.ports.overlay.namespace(key): table for key, table in network.tables.items()}
        return p.plan_checks(tables, self._node_id, network.local_address())

    async def _probe(self, checks: Mapping[p.PathKey, p.Check]) -> None:
        had_leader = self._has_leader()
        probes = [probe for check in checks.values() for probe in check.probes]
        try:
            results = await self._network.ports.path_prober.send_probes(probes, ROUND_TIME)
        except NetworkError as error:
            logger.debug("overlay paths not probed: error=%s", error)
            return
        answered = {probe for probe, is_answered in results.items() if is_answered}
        responsive = self._peers.responsive
        for key, check in checks.items():
            if not any(probe in results for probe in check.small):
                continue  # a probe that could not be sent proves nothing
            before = self._states[key]
            state = self._states[key] = p.advance(before, p.result_of(key, check, answered, responsive))
            if state.verdict and not before.verdict:
                logger.warning("overlay path broken: peer=%s encrypted=%s", check.vtep, key.encrypted)
            elif before.verdict and not state.verdict:
                logger.info("overlay path works again: peer=%s encrypted=%s", check.vtep, key.encrypted)
            # What a node finds while it is cut off would be out of date by the time that a leader hears it.
            if state.verdict and not state.is_pending and had_leader and self._has_leader():
                self._reported[key] = state.verdict

    def _publish(self, *, is_leaderless: bool) -> None:
        broken = {key: state.verdict for key, state in self._states.items() if state.verdict}
        self._reported = {key: one for key, one in self._reported.items() if key in broken}
        paths = tuple(sorted(broken.values()))
        report = bounded(self._reported.values())
        network = self._network
        prober = network.ports.prober
        tables = network.tables.values()
        is_lacking = p.lacks_a_service(tables, paths)
        yields = is_leaderless and is_lacking and bool(self._peers.responsive & prober.takeover_offers())
        network.set_paths(p.Findings(paths, report, yields))
        self._on_report(report)
        self._peers.broken = frozenset(peer for table in tables for peer in p.unreachable_in(table, paths))
        can_replace = self._has_leader() and not is_lacking and not network.is_unavailable
        prober.offer_takeover(p.replaceable_peers(tables) if can_replace else frozenset())

"""Detects that the node is cut off: it has lost the leader, and at least half of all nodes.

Peer probes alone cannot show that. Daemons answer them, and a node whose daemon is stopped still runs its
tasks. So the kernels of the silent peers get TCP probes too, over the path that requests take.
"""

import logging
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING

from swarmpy.features.routes.plan import partition
from swarmpy.features.routes.port.proxy import ProxyError

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext
    from swarmpy.features.routes.port.proxy import Proxy
    from swarmpy.model.network.tables import NetworkTable
    from swarmpy.model.routes import ProxyConfig

logger = logging.getLogger(__name__)

PROBE_TIMEOUT = 0.5
"""Seconds for which a TCP probe waits."""
PROBE_ATTEMPTS = 4
"""TCP probes in a row that a peer must miss to become unreachable."""


class PartitionDetector:
    """Finds the peers that the node is cut off from. It sends nothing while the leader or most nodes answer.

    It needs no history, so a daemon that starts during a partition comes to the same result as the last one.
    """

    def __init__(self, agent: AgentContext) -> None:
        self._agent = agent
        self._unreachable = frozenset[str]()
        """The underlay addresses of those peers. Empty unless the node is cut off."""

    async def check(self, proxy: Proxy, ingress: NetworkTable | None) -> None:
        """Update the result, and take the tasks of unreachable peers out of the node's load balancers."""
        unreachable = frozenset[str]()
        if ingress is not None and not self._agent.session.is_responsive:
            with suppress(ProxyError):  # a probe that could not be sent proves nothing
                unreachable = await self._find_unreachable(proxy, ingress)
        if unreachable == self._unreachable:
            return
        if unreachable:
            logger.warning("node is cut off from the cluster: unreachable=%s", ",".join(sorted(unreachable)))
        else:
            logger.info("node is no longer cut off from the cluster")
        self._unreachable = unreachable
        self._agent.network.set_partitioned_peers(unreachable)

    def restrict(self, config: ProxyConfig) -> ProxyConfig:
        """Return `config` with what follows from the last check, and from broken overlay paths."""
        if not self._unreachable:
            return replace(config, cut_off=True) if self._agent.network.is_unavailable else config
        agent = self._agent
        sandboxes = agent.state.task_sandboxes
        return partition.while_cut_off(
            config,
            agent.network.tables.values(),
            agent.node_id,
            self._unreachable,
            running=None if sandboxes is None else sandboxes.keys(),
            has_frozen_volume=agent.state.has_frozen_volume,
        )

    async def _find_unreachable(self, proxy: Proxy, ingress: NetworkTable) -> frozenset[str]:
        namespace = self._agent.network.ports.overlay.namespace(ingress.id)
        addresses = {one.vtep: one.addresses[0] for one in ingress.nodes if one.id != self._agent.node_id}
        suspects = self._suspects(ingress, frozenset(addresses))
        for _ in range(PROBE_ATTEMPTS):
            if not suspects:
                break
            answered = await proxy.probe(namespace, {addresses[peer] for peer in suspects}, PROBE_TIMEOUT)
            silent = frozenset(peer for peer in suspects if addresses[peer] not in answered)
            suspects = self._suspects(ingress, silent)
            if suspects <= self._unreachable:
                break
        return suspects

    def _suspects(self, ingress: NetworkTable, peers: frozenset[str]) -> frozenset[str]:
        """Return those of `peers` whose daemons are silent, or none if the node cannot be cut off."""
        if self._agent.session.is_responsive:
            return frozenset()
        silent = peers - self._agent.peers.responsive
        return silent if partition.is_cut_off(ingress, silent) else frozenset()

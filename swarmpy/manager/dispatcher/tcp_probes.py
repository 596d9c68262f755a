"""TCP liveness probes for unresponsive nodes. The kernel answers even if the daemon is slow or down."""

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.model.commands import AnyCommand, ObserveHostAlive, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.plan.nodes.liveness import should_probe
from swarmpy.ports import RpcTransport
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

PROBE_TIMEOUT = 1.5
"""Probe timeout in seconds. It allows for one SYN retransmission, which happens after 1 s."""
MAX_PROBES_PER_WINDOW, PROBE_WINDOW = 256, 0.1
"""Rate limit: probes started per window, and the window in seconds. A whole site may be down, and each probe
costs a file descriptor and leader CPU. Concurrency is not limited, or probes of dead nodes would delay probes
of slow ones.
"""


class TcpProber:
    """Probes nodes and commits the results. `now` returns the cluster time in ns since the epoch."""

    def __init__(
        self,
        transport: RpcTransport,
        submit: Callable[[AnyCommand], Awaitable[Result]],
        state: Callable[[], ClusterState],
        now: Callable[[], int],
    ) -> None:
        self._transport = transport
        self._submit = submit
        self._state = state
        self._now = now
        self._rate_limit = asyncio.Semaphore(MAX_PROBES_PER_WINDOW)
        self._in_flight: dict[asyncio.Task[None], str] = {}
        """Node ID of each probe task, kept until the result is committed."""

    async def run(self, interval: Callable[[], float]) -> None:
        """Probe suspect nodes every `interval()` seconds until cancelled.

        The loop never waits for a commit, because the Raft log tends to be slow when nodes are.
        """
        try:
            while True:
                now, state, in_flight = self._now(), self._state(), set(self._in_flight.values())
                for node in state.nodes:
                    if node.id not in in_flight and should_probe(now, state, node):
                        self.probe(node.id)
                await asyncio.sleep(coalesced(interval()))
        finally:
            for task in self._in_flight:
                task.cancel()
            if self._in_flight:
                await asyncio.wait(list(self._in_flight))

    def probe(self, node_id: str) -> None:
        """Start probing a node. The writer admits the result before it next plans."""
        task = asyncio.create_task(self._probe(node_id), name="tcp-probe")
        self._in_flight[task] = node_id
        task.add_done_callback(self._in_flight.pop)

    async def is_host_up(self, node: Node, *, timeout: float) -> bool:
        """Return whether a host answers at the node's address within `timeout` seconds. Commits nothing."""
        address = node.tunnel_address or node.status.address  # which may be that of a NAT router
        return await self._transport.tcp_probe(address, node.listen_port, timeout=timeout)

    async def _probe(self, node_id: str) -> None:
        await self._rate_limit.acquire()
        asyncio.get_running_loop().call_later(PROBE_WINDOW, self._rate_limit.release)
        node = self._state().nodes.get(node_id)
        if node is None:
            return  # removed while rate-limited
        answered = await self.is_host_up(node, timeout=PROBE_TIMEOUT)
        extends_timeout = answered and node.status.state is not NodeState.DOWN
        if node.liveness.host_answers is answered and not extends_timeout:
            return
        try:
            await self._submit(ObserveHostAlive(node=node_id, answered=answered))
        except ClusterError as error:
            logger.info("cannot record TCP probe result: node=%s error=%s", node_id, error)

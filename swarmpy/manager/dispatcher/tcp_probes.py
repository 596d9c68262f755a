"""Asks silent nodes' machines whether they are there: a kernel answers though its daemon is slow or away.

What belongs here: knocking, and recording who answered. What does not: noticing silence (heartbeats.py), whom
to ask and what an answer is worth (plan/liveness).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.model.commands import AnyCommand, ObserveHostAlive, Result
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.liveness import should_probe
from swarmpy.ports import RpcTransport
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

PROBE_TIMEOUT = 1.5
"""Seconds that a machine may take to answer: TCP repeats a first packet that was lost after one."""
MAX_PROBES_PER_WINDOW, PROBE_WINDOW = 256, 0.1
"""So many knocks begin in so many seconds at most: a whole site may be silent, and each takes a descriptor
and some of the leader's time. None waits for another's end, or the dead would use up the time of the slow."""


class TcpProber:
    """`now` tells the time by which the leader decides, in ns since the epoch."""

    def __init__(
        self,
        transport: RpcTransport,
        submit: Callable[[AnyCommand], Awaitable[Result]],
        state: Callable[[], ClusterState],
        now: Callable[[], int],
    ) -> None:
        self._transport, self._submit, self._state, self._now = transport, submit, state, now
        self._rate_limit = asyncio.Semaphore(MAX_PROBES_PER_WINDOW)
        self._in_flight: dict[asyncio.Task[None], str] = {}
        """Questions and their nodes, until the answer is recorded."""

    async def run(self, interval: Callable[[], float]) -> None:
        """Ask those that are in doubt until cancelled, with so many seconds between looks. No look waits for
        the log: where nodes are slow, that is, too."""
        try:
            while True:
                now, state, in_flight = self._now(), self._state(), set(self._in_flight.values())
                for node in state.nodes:
                    if node.id not in in_flight and should_probe(now, state, node):
                        self.probe(node.id)
                await asyncio.sleep(interval())
        finally:
            for task in self._in_flight:
                task.cancel()
            if self._in_flight:
                await asyncio.wait(list(self._in_flight))

    def probe(self, node_id: str) -> None:
        """Begin to ask this one. The writer takes in the answer before it plans again."""
        task = asyncio.create_task(self._probe(node_id), name="knock")
        self._in_flight[task] = node_id
        task.add_done_callback(self._in_flight.pop)

    async def _probe(self, node_id: str) -> None:
        await self._rate_limit.acquire()
        asyncio.get_running_loop().call_later(PROBE_WINDOW, self._rate_limit.release)
        node = self._state().nodes.get(node_id)
        if node is None or node.status.state is NodeState.DOWN:
            return  # settled while it waited for its turn
        if not await self._transport.tcp_probe(node.status.address, node.listen_port, timeout=PROBE_TIMEOUT):
            return
        try:
            await self._submit(ObserveHostAlive(node=node_id))
        except ClusterError as error:
            logger.info("that the machine of node %s answers could not be recorded: %s", node_id, error)

"""Asks silent nodes' machines whether they are there: a kernel answers though its daemon is slow or away.

What belongs here: knocking, and recording who answered. What does not: noticing silence (heartbeats.py), whom
to ask and what an answer is worth (plan/liveness).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable

from swarmpy.model.commands import AnyCommand, ObserveMachine, Result
from swarmpy.model.errors import Refusal
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.liveness import is_in_doubt
from swarmpy.ports import Wire
from swarmpy.state.snapshot import Snapshot

logger = logging.getLogger(__name__)

KNOCK = 1.5
"""Seconds that a machine may take to answer: TCP repeats a first packet that was lost after one."""
BURST, PACE = 256, 0.1
"""So many knocks begin in so many seconds at most: a whole site may be silent, and each takes a descriptor
and some of the leader's time. None waits for another's end, or the dead would use up the time of the slow."""


class Machines:
    """`now` tells the time by which the leader decides, in ns since the epoch."""

    def __init__(
        self,
        wire: Wire,
        submit: Callable[[AnyCommand], Awaitable[Result]],
        world: Callable[[], Snapshot],
        now: Callable[[], int],
    ) -> None:
        self._wire, self._submit, self._world, self._now = wire, submit, world, now
        self._room = asyncio.Semaphore(BURST)
        self._asked: dict[asyncio.Task[None], str] = {}
        """Questions and their nodes, until the answer is recorded."""

    async def watch(self, rest: Callable[[], float]) -> None:
        """Ask those that are in doubt until cancelled, with so many seconds between looks. No look waits for
        the log: where nodes are slow, that is, too."""
        try:
            while True:
                now, world, asked = self._now(), self._world(), set(self._asked.values())
                for node in world.nodes:
                    if node.id not in asked and is_in_doubt(now, world, node):
                        self.ask(node.id)
                await asyncio.sleep(rest())
        finally:
            for task in self._asked:
                task.cancel()
            if self._asked:
                await asyncio.wait(list(self._asked))

    def ask(self, node_id: str) -> None:
        """Begin to ask this one. The writer takes in the answer before it plans again."""
        task = asyncio.create_task(self._ask(node_id), name="knock")
        self._asked[task] = node_id
        task.add_done_callback(self._asked.pop)

    async def _ask(self, node_id: str) -> None:
        await self._room.acquire()
        asyncio.get_running_loop().call_later(PACE, self._room.release)
        node = self._world().nodes.get(node_id)
        if node is None or node.status.state is NodeState.DOWN:
            return  # settled while it waited for its turn
        if not await self._wire.knock(node.status.address, node.listen_port, timeout=KNOCK):
            return
        try:
            await self._submit(ObserveMachine(node=node_id))
        except Refusal as refusal:
            logger.info("that the machine of node %s answers could not be recorded: %s", node_id, refusal)

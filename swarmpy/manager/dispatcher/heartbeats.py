"""Heartbeats: while this manager leads, turns the silence of nodes into observations of them.

What belongs here: how often agents beat, looking for who is not heard, recording it. What does not: sessions
and what is said there (dispatcher.py), what happens to a silent node (plan/liveness).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping

from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.dispatcher.tcp_probes import Machines
from swarmpy.model.commands import AnyCommand, ObserveNode, Result
from swarmpy.model.errors import Refusal
from swarmpy.model.ids import node_of
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan import liveness
from swarmpy.ports import Clock, Log
from swarmpy.state.snapshot import Snapshot

logger = logging.getLogger(__name__)

BEATS_PER_PERIOD = 5
"""An agent beats this often per heartbeat period (5 s by default: once a second)."""
SUSPECT_SHARE = 0.4
"""Share of the heartbeat period after which a silent node is suspect (2 s by default)."""
LOOK = 5.0
"""Seconds between two looks for silent nodes, at most: a long heartbeat may be shortened meanwhile."""
LATE = 3
"""So many looks for silent nodes in a row are left out where they come late."""

Submit = Callable[[AnyCommand], Awaitable[Result]]


class Heartbeats:
    """`sessions` are the live ones by node id, as the dispatcher keeps them."""

    def __init__(
        self,
        sessions: Mapping[str, Session],
        submit: Submit,
        world: Callable[[], Snapshot],
        clock: Clock,
        log: Log,
        machines: Machines,
    ) -> None:
        self._sessions, self._submit, self._world = sessions, submit, world
        self._clock, self._log, self._machines = clock, log, machines

    @property
    def period(self) -> float:
        """The heartbeat period that the cluster wants, in seconds."""
        return liveness.period_of(self._world())

    async def watch(self) -> None:
        """Look for silent nodes until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._machines.watch(self._rest))
            await self._watch()

    def _rest(self) -> float:
        return min(self.period / BEATS_PER_PERIOD / 2, LOOK)

    async def _watch(self) -> None:
        late = 0
        while True:
            # After a pause of its own this manager has still to read what nodes said meanwhile. But one
            # that is always late must find the dead, too.
            if not 0 < late <= LATE:
                await self.look()
                late = 0
            rest = self._rest()
            due = self._clock.monotonic() + rest
            await asyncio.sleep(rest)
            late = late + 1 if self._clock.monotonic() - due > rest else 0

    async def look(self) -> None:
        """Record who is silent now, and who is heard though the world has it otherwise."""
        allowed, now, nodes = SUSPECT_SHARE * self.period, self._clock.monotonic(), self._world().nodes
        # All at once: nodes that are lost together would else wait for each other's commits.
        async with asyncio.TaskGroup() as group:
            for session in self._sessions.values():
                silent, node = now - session.heard, nodes.get(session.node_id)
                if session.suspect or session.outbox.locked() or not session.recorded.is_set():
                    continue  # who is being told something is heard after it; the wire says if he is gone
                if silent > max(allowed, SUSPECT_SHARE * session.period):
                    session.suspect = True
                    group.create_task(self._miss(session.node_id, silent))
                elif node is not None and node.status.state is not NodeState.READY:
                    group.create_task(self._repair(session))
        # A leader that begins waits for all nodes, but it knows since when a manager is silent: the one that
        # led before it, above all.
        unheard = {node_of(seat): silent for seat, silent in self._log.status().silence.items()}
        async with asyncio.TaskGroup() as group:
            for node in self._world().nodes:
                if not self._is_missed(node.id):
                    continue
                if node.status.state is NodeState.READY:
                    group.create_task(self._miss(node.id, 0.0))
                elif (
                    node.status.state is NodeState.UNKNOWN and (silent := unheard.get(node.id, 0.0)) > allowed
                ):
                    group.create_task(self._miss(node.id, silent))

    async def observe(self, node_id: str, state: NodeState, message: str = "", silent: float = 0.0) -> None:
        """Record what was seen of a node, if that works; `silent`: for how many seconds it was so already."""
        seen = ObserveNode(node=node_id, state=state, message=message, silent_ns=int(silent * 1e9))
        try:
            await self._submit(seen)
        except Refusal as refusal:
            logger.info("node %s could not be recorded as %s: %s", node_id, state.word, refusal)

    def _is_missed(self, node_id: str) -> bool:
        held = self._sessions.get(node_id)
        return held is None or held.suspect

    async def _miss(self, node_id: str, silent: float) -> None:
        if self._is_missed(node_id):  # it may have come since
            self._machines.ask(node_id)  # at once: much of its time is over, and the commit may take the rest
            counted = liveness.silence_counted(self._world(), silent)
            await self.observe(node_id, NodeState.DISCONNECTED, "heartbeat failure", counted)

    async def _repair(self, session: Session) -> None:
        """A node that is heard is ready: an observation that could not be recorded is made again."""
        node = self._world().nodes.get(session.node_id)
        if node is not None and node.status.state is not NodeState.READY:
            await self.observe(session.node_id, NodeState.READY)

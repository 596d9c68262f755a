"""Whether running containers still have their links: asked after each look at the kernel's.

What belongs here: remembering what was missed until it was looked for again. What does not: the judgement
(plan/agent/network/link_monitor), the container's end (agent/tasks/worker.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping

from swarmpy.agent.local_state import LocalState
from swarmpy.model.dataplane import LinkSeen
from swarmpy.model.network_tables import NetworkTable
from swarmpy.plan.agent.network import link_monitor as p

logger = logging.getLogger(__name__)


class TetherKeeper:
    """Detects running tasks whose network link has disappeared.

    `look` requests a new container listing; `lost` is called when a container has lost a link permanently.
    """

    def __init__(self, state: LocalState, look: Callable[[], None], lost: Callable[[], None]) -> None:
        self._state = state
        self._look, self._lost = look, lost
        self._engine_at = -1.0
        self._missing: Mapping[p.Place, float] = {}
        self._severed: dict[str, str] = {}

    def engine_seen(self, began: float) -> None:
        """The worker has looked at the Engine, from this time of the loop on."""
        self._engine_at = began

    def links_seen(
        self, links: Mapping[str, LinkSeen], tables: Mapping[str, NetworkTable], began: float
    ) -> None:
        """The kernel's links were looked at, from this time of the loop on."""
        loop = asyncio.get_running_loop()
        running = {key: one.endpoints for key, one in (self._state.task_sandboxes or {}).items()}
        world = p.Tethers(self._state.tasks, running, self._engine_at, links, began, self._missing)
        verdict = p.judge(loop.time(), world)
        if not verdict.missing.keys() <= self._missing.keys():
            loop.call_later(p.HOLD, self._look)
        self._missing = verdict.missing
        severed = {
            key: p.sentence(tuple(tables[one].name if one in tables else one for one in network_ids))
            for key, network_ids in verdict.lost.items()
        }
        for key in sorted(severed.keys() - self._severed.keys()):
            logger.warning("task %s: %s", key, severed[key])
        self._severed = severed
        if severed:
            self._lost()

    def severed(self, task_id: str) -> str:
        """Why the task's container cannot run on, "" where it can."""
        return self._severed.get(task_id, "")

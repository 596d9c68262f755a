"""Detection of running tasks that have lost a network link.

Keeps the state between polls for `plan.agent.network.link_monitor`. The worker stops the affected containers.
"""

import asyncio
import logging
from collections.abc import Callable, Mapping

from swarmpy.agent.local_state import LocalState
from swarmpy.model.network.dataplane import ObservedLink
from swarmpy.model.network.tables import NetworkTable
from swarmpy.plan.agent.tasks import link_monitor as p

logger = logging.getLogger(__name__)


class LinkMonitor:
    """Detects running tasks whose network link has disappeared.

    `refresh` requests a new container listing. `on_lost` is called when a link is permanently lost.
    """

    def __init__(self, state: LocalState, refresh: Callable[[], None], on_lost: Callable[[], None]) -> None:
        self._state = state
        self._refresh = refresh
        self._on_lost = on_lost
        self._containers_polled_at = -1.0
        self._missing_since: Mapping[p.LinkKey, float] = {}
        self.errors: Mapping[str, str] = {}
        """By task ID, why its container must be replaced. A change makes a new mapping."""

    def containers_polled(self, started_at: float) -> None:
        """Record a container listing that began at event loop time `started_at`."""
        self._containers_polled_at = started_at

    def links_polled(
        self, links: Mapping[str, ObservedLink], tables: Mapping[str, NetworkTable], started_at: float
    ) -> None:
        """Check for lost links after a poll that began at event loop time `started_at`."""
        loop = asyncio.get_running_loop()
        running = {key: one.endpoints for key, one in (self._state.task_sandboxes or {}).items()}
        observed = p.LinkState(
            self._state.tasks, running, self._containers_polled_at, links, started_at, self._missing_since
        )
        decision = p.check_links(loop.time(), observed)
        if not decision.missing_since.keys() <= self._missing_since.keys():
            loop.call_later(p.RECHECK_DELAY, self._refresh)
        self._missing_since = decision.missing_since
        errors = {
            key: p.link_error_message(
                tuple(tables[item].name if item in tables else item for item in network_ids)
            )
            for key, network_ids in decision.lost.items()
        }
        for key in sorted(errors.keys() - self.errors.keys()):
            logger.warning("task lost a network link: task=%s error=%s", key, errors[key])
        self.errors = errors
        if errors:
            self._on_lost()

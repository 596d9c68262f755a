"""What is wrong with this node, as the agent's monitors have found it."""

import logging
from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.model.conditions import DISK_FAILURE, Condition, Incident
from swarmpy.model.lifecycle import MESSAGE_SHUTTING_DOWN
from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.objects import NodeDescription

logger = logging.getLogger(__name__)


class NodeHealth:
    """Collects the node's conditions and why it cannot start tasks. Calls `on_change` after each change."""

    def __init__(self, on_change: Callable[[], None]) -> None:
        self._on_change = on_change
        self._conditions: dict[str, Condition] = {}
        self._incidents: dict[str, Incident] = {}
        self._engine_error = ""
        self._is_shutting_down = False
        self._broken_paths: tuple[BrokenPath, ...] = ()

    def condition(self, kind: str) -> Condition | None:
        """Return the node's condition of this kind, if it has one."""
        return self._conditions.get(kind)

    def report(self, condition: Condition) -> None:
        """Begin a condition, or change its texts."""
        if condition.kind not in self._conditions:
            self._add_incident(condition.kind, condition.detail)
        if self._conditions.get(condition.kind) != condition:
            self._conditions[condition.kind] = condition
            self._on_change()
            logger.warning("node condition reported: kind=%s detail=%s", condition.kind, condition.detail)

    def clear(self, kind: str) -> None:
        """End the condition of this kind, if there is one."""
        if self._conditions.pop(kind, None):
            self._on_change()
            logger.info("node condition ended: kind=%s", kind)

    def record(self, kind: str, text: str) -> None:
        """Report a fault that is already over."""
        self._add_incident(kind, text)
        self._on_change()
        logger.warning("node incident recorded: kind=%s detail=%s", kind, text)

    def _add_incident(self, kind: str, text: str) -> None:
        previous = self._incidents.get(kind, Incident(kind))
        self._incidents[kind] = Incident(kind, previous.number + 1, text)

    def set_engine_error(self, error: str) -> None:
        """Report an Engine outage, or with "" its end."""
        if error != self._engine_error:
            self._engine_error = error
            self._on_change()

    def set_broken_paths(self, paths: tuple[BrokenPath, ...]) -> None:
        """Report the overlay paths that fail. Only the leader can tell whether this node is at fault."""
        if paths != self._broken_paths:
            self._broken_paths = paths
            self._on_change()

    def begin_shutdown(self) -> None:
        """Report that the host is shutting down. That lasts until the daemon ends."""
        self._is_shutting_down = True
        self._on_change()

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Return the node's description with these findings up to date."""
        description = replace(description, broken_paths=self._broken_paths)
        conditions = tuple(self._conditions[kind] for kind in sorted(self._conditions))
        incidents = tuple(self._incidents.values())
        return replace(description, conditions=conditions, incidents=incidents, problem=self._problem())

    def _problem(self) -> str:
        """Return why the node cannot start tasks. A failed disk also explains an Engine that hangs."""
        if self._is_shutting_down:
            return MESSAGE_SHUTTING_DOWN
        if disk := self.condition(DISK_FAILURE):
            return disk.detail
        return self._engine_error

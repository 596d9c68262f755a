"""The recent requests to each task, from checkpoints of the proxy's totals.

An update is compared with the time before it, when no manager was reading. Intervals without requests leave
no checkpoint, so the figures of a quiet site reach further back. Without checkpoints, as after a restart of
the daemon, they cover the task's whole life.
"""

from collections import deque
from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.model.streams.traffic import CHECKPOINT_INTERVAL, CHECKPOINTS, Outcomes, TaskTraffic


class TaskHistory:
    """The last checkpoints of each task."""

    def __init__(self) -> None:
        self._checkpoints: dict[str, deque[Outcomes]] = {}
        self._due_at = 0.0

    def is_due(self, now: float) -> bool:
        """Return whether it is time for a checkpoint."""
        return now >= self._due_at

    def checkpoint(self, now: float, tasks: Mapping[str, TaskTraffic] | None) -> None:
        """Record the proxy's totals, or None if it did not answer."""
        self._due_at = now + CHECKPOINT_INTERVAL
        if tasks is None:
            return
        known = self._checkpoints
        self._checkpoints = {}
        for key, traffic in tasks.items():
            checkpoints = known.get(key) or deque([Outcomes()], maxlen=CHECKPOINTS)
            if traffic.total != checkpoints[-1]:
                checkpoints.append(traffic.total)
            self._checkpoints[key] = checkpoints

    def complete(self, task_id: str, traffic: TaskTraffic) -> TaskTraffic:
        """Return a reading of the proxy with its `recent` and `latest` requests."""
        checkpoints = list(self._checkpoints.get(task_id) or [Outcomes()])
        total = traffic.total
        return replace(traffic, recent=total.since(checkpoints[0]), latest=total.since(checkpoints[-2:][0]))

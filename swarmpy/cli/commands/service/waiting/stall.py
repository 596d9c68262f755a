"""Decides when a wait for a service gives up.

It gives up if the service's tasks keep failing, fit on no node, or wait for an unhealthy node.
"""

from typing import Any

from swarmpy.model.limits import (
    MAX_SLOT_FAILURES,
    MIN_FAILING_SECONDS,
    PENDING_TIMEOUT,
    SICK_NODE_TIMEOUT,
    UNHEALTHY_TIMEOUT,
)
lazy from swarmpy.model.status_text import pending_reason


class StallTimer:
    """Judges the successive statuses of a service that has not converged. Times are in seconds."""

    def __init__(self) -> None:
        self.pending_since: float | None = None
        self._failures: dict[str, dict[str, float]] = {}
        """When each failed task was first seen, by slot."""
        self._restarting_since: float | None = None
        self._unhealthy_since: float | None = None
        self._most_done = -1
        self._advanced_at = 0.0

    def observe(self, status: dict[str, Any], now: float, *, count_failures: bool = True) -> str:
        """Take the service's latest status, and return why the wait should give up, or "" to keep waiting."""
        if status.get("conversion", {}).get("stalled"):
            return f"{status['conversion']['summary']}; the cluster keeps trying"
        if status.get("node_wait", {}).get("stalled") and not self._advances(status, now):
            return f"{status['node_wait']['summary']}; the cluster keeps trying"
        if hung := status.get("hung_start"):
            if self._unhealthy_since is None:
                self._unhealthy_since = now
            if now - self._unhealthy_since >= UNHEALTHY_TIMEOUT:
                return f"{hung}; the cluster keeps trying"
        makes_room = status.get("stopping") or (status["job"] and status["running"])
        if makes_room or not status["pending"] or pending_reason(status["pending"]) == "volume-busy":
            self.pending_since = None
        elif self.pending_since is None:
            self.pending_since = now
        if count_failures and (reason := self._observe_failures(status, now)):
            return reason
        is_overdue = self.pending_since is not None and now - self.pending_since >= PENDING_TIMEOUT
        return str(status["pending"]) if is_overdue else ""

    def _advances(self, status: dict[str, Any], now: float) -> bool:
        """Return whether the tasks on the healthy nodes have made progress lately."""
        done = status["running"] + status["completed"]
        if done > self._most_done:
            self._most_done = done
            self._advanced_at = now
        return now - self._advanced_at < SICK_NODE_TIMEOUT

    def _observe_failures(self, status: dict[str, Any], now: float) -> str:
        error = status["failures"][-1]["error"] if status["failures"] else ""
        if status["gave_up"]:
            return f"{error or 'its task was stopped'}; the restart policy allows no further attempt"
        began = []
        for failure in status["failures"]:
            seen = self._failures.setdefault(failure["slot"], {})
            if failure["task"] not in seen:
                seen[failure["task"]] = now
                if len(seen) >= MAX_SLOT_FAILURES:
                    began.append(min(seen.values()))
        failing = status.get("failing") or {}
        if failing.get("count") != 0 or status.get("starting"):
            self._restarting_since = None
        elif self._restarting_since is None:  # the task history keeps no failures to count
            self._restarting_since = now
        else:
            began.append(self._restarting_since)
        if began and now - min(began) >= MIN_FAILING_SECONDS:
            return f"its tasks keep failing: {failing.get('summary') or error}"
        return ""

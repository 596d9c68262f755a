"""The leader's record of its work: audit log lines and counters.

Only the leader that proposes a batch records it, so nothing is repeated by followers, by a replay of the Raft
log or by a retried request.
"""

import logging
from collections.abc import Iterable, Sequence

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.pki.rate_limit import Rate, RateLimiter, source_key
from swarmpy.plan.audit import AuditEntry, has_just_failed
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.ports.audit import log_audit
from swarmpy.ports.metrics import LeaderCounters
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

REFUSAL_LINES_PER_SOURCE = Rate(burst=5, per_second=1 / 60)
REFUSAL_LINES = Rate(burst=30, per_second=1 / 6)


def log_entries(entries: Iterable[AuditEntry], **more: str) -> None:
    """Write entries to the audit log, with the fields in `more` added."""
    for entry in entries:
        log_audit(entry.phrase, entry.fields | more, logging.WARNING if entry.warning else logging.INFO)


def count_changes(
    counters: LeaderCounters, before: ClusterState, after: ClusterState, changes: Sequence[Change]
) -> None:
    """Count the task assignments, failures and restarts of a committed batch, which writes each task once."""
    for change in changes:
        if not isinstance(change, Put):
            if change.kind == "service":
                counters.failures.pop(change.id, None)
                counters.restarts.pop(change.id, None)
        elif isinstance(change.item, Task) and change.item.service_id in after.services:
            task = change.item
            old = before.tasks.get(task.id)
            if task.status.state == TaskState.ASSIGNED and (
                old is None or old.status.state < task.status.state
            ):
                counters.assignments += 1
            if has_just_failed(old, task):
                counters.failures[task.service_id] += 1
            if old is None and task.replaces and _is_restart(after, task):
                counters.restarts[task.service_id] += 1


def _is_restart(state: ClusterState, task: Task) -> bool:
    """Return whether the task replaces one that exited. Only a restart has a delay."""
    replaced = state.tasks.get(task.replaces)
    return bool(task.not_before) if replaced is None else exited_on_its_own(replaced)


class TokenRefusals:
    """Logs refused join tokens. Anyone can send one, so the lines are rate-limited."""

    def __init__(self, counters: LeaderCounters) -> None:
        self._counters = counters
        self._limiter = RateLimiter(REFUSAL_LINES_PER_SOURCE, REFUSAL_LINES)
        self._suppressed = 0

    def record(self, now: float, address: str, reason: str) -> None:
        """Count a refusal at monotonic time `now`, and log it unless there have been too many."""
        self._counters.refused_tokens += 1
        if self._limiter.admit(source_key(address), now):
            self._suppressed += 1
            return
        fields = {"address": address, "reason": reason, "suppressed": self._suppressed or None}
        self._suppressed = 0
        log_audit("join token refused", fields, logging.WARNING)

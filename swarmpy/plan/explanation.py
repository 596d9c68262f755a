"""The result of `explain`: plain, serializable data with user-facing messages."""

from dataclasses import dataclass

from swarmpy.plan.scheduler.explain import NodeVerdict


@dataclass(frozen=True, slots=True)
class TaskReport:
    """A task and what it is waiting for. `until` is when the wait expires (cluster time, ns), or 0."""

    id: str
    name: str
    state: str
    desired: str
    node: str
    waits: tuple[str, ...] = ()
    until: int = 0
    err: str = ""


@dataclass(frozen=True, slots=True)
class Explanation:
    """The result of `explain`. `nodes` are the verdicts for a pending task, or else for a hypothetical
    one.
    """

    kind: str
    id: str
    name: str
    summary: str
    at: int
    """Cluster time of the state that was read, in ns."""
    tasks: tuple[TaskReport, ...] = ()
    nodes: tuple[NodeVerdict, ...] = ()
    smallest_change: str = ""
    """The cheapest change that would let a pending task run, or "" if no task is pending."""
    notes: tuple[str, ...] = ()
    """Service-level notes: update progress, slots that stay empty and nodes without a task."""
    log_task: str = ""
    """ID of a failed task whose logs may show the cause, or ""."""

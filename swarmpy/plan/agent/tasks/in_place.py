"""The node's decisions about restarts in place. The leader's are in plan/orchestrator/in_place.py.

A task takes over its predecessor's exited container by connecting it with its own addresses, and renaming it.
A container's labels cannot change, so its name says which task has it (see `container.task_of`). Until it
starts again, the container is planned like a new one. The task's status records when it last exited, which
tells whether it has run since, also after a restart of the daemon.
"""

from collections.abc import Mapping
from typing import NamedTuple

from msgspec.structs import replace

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Reuse
from swarmpy.model.specs import SECOND, template_view
from swarmpy.plan.agent.tasks.container import template_context
from swarmpy.plan.agent.tasks.model import Container, LocalTask, WorkerState
from swarmpy.plan.template import expand_container, has_templates

STOP_TIMEOUT = 30 * SECOND
"""How long beyond its grace period a task waits for the container that it is to take over."""


class Offer(NamedTuple):
    """A container that a task can take over, and the task that has it."""

    container: Container
    owner: LocalTask
    is_free: bool
    """Whether the container has exited, and its owner is done with it."""


def offer(now: int, node_state: WorkerState, local: LocalTask) -> Offer | None:
    """Return the existing container that a task without a container should take over.

    With None, the task gets a new container.
    """
    if local.unstartable_id:
        return None
    for key in local.assigned.predecessors:
        owner = node_state.tasks.get(key)
        container = next((one for one in node_state.containers if one.task_id == key), None)
        if owner is None or container is None:
            continue
        if not _is_usable(owner, container) or not _is_interchangeable(node_state, owner, local):
            return None
        if container.alive or awaits_start(owner, container):
            return Offer(container, owner, is_free=False) if _may_wait(now, owner, local) else None
        return Offer(container, owner, owner.status.state in TERMINAL and key not in node_state.in_flight)
    return None


def _is_usable(owner: LocalTask, container: Container) -> bool:
    is_being_removed = owner.unassigned or owner.assigned.desired is TaskState.REMOVE
    return (container.alive or container.state == "exited") and not is_being_removed


def _is_interchangeable(node_state: WorkerState, old: LocalTask, new: LocalTask) -> bool:
    """Return whether the container of `old` also suits `new`.

    Two tasks with the same spec can still differ in their GPUs, and in the values of placeholders.
    """
    if old.assigned.generic != new.assigned.generic:
        return False
    spec = template_view(new.assigned.template).container
    if not has_templates(spec):
        return True
    try:
        before, after = (
            expand_container(spec, template_context(one.assigned, node_state.node)) for one in (old, new)
        )
    except ValueError:
        return False
    return before == after


def _may_wait(now: int, owner: LocalTask, local: LocalTask) -> bool:
    """Return whether a task should wait for its predecessor's container to exit.

    It does not wait for a predecessor that is to keep running, because the two tasks may be meant to overlap.
    """
    if local.assigned.desired < TaskState.RUNNING:
        return True
    if max(owner.assigned.desired, owner.status.state) <= TaskState.RUNNING and not owner.stop_reason:
        return False
    timeout = template_view(owner.assigned.template).container.stop_time + STOP_TIMEOUT
    return local.status.state < TaskState.PREPARING or now < local.status.at + timeout


def hooks_passed(old: LocalTask, new: LocalTask) -> int:
    """Return how many `post_start` hooks to skip because they have run in the container.

    As under Compose, a restart by a deployment runs all hooks again.
    """
    before, after = (template_view(one.assigned.template).force_update for one in (old, new))
    return old.hooks_passed if before == after else 0


def awaits_start(local: LocalTask | None, container: Container) -> bool:
    """Return whether the task has taken the container over, and has yet to start it."""
    if local is None or local.status.state > TaskState.STARTING:
        return False
    if container.state != "exited" or not container.is_inherited:
        return False
    reuse = local.status.reuse
    if reuse is None or reuse.container_id != container.id:
        return local.status.state < TaskState.STARTING
    return reuse.finished_at == container.finished_at


def as_planned(local: LocalTask | None, container: Container) -> Container:
    """Return the container as if it were newly created, if the task has taken it over but not started it."""
    if not awaits_start(local, container):
        return container
    return replace(container, state="created", exit_code=0, oom_killed=False)


def reuse_to_report(now: int, local: LocalTask, container: Container) -> Reuse | None:
    """Return `TaskStatus.reuse` for a task with this container."""
    known = local.status.reuse
    if known is not None and known.container_id == container.id:
        return known
    if not container.is_inherited:
        return None
    if container.state == "created":
        return Reuse(container.id, max(now, container.finished_at + 1), container.finished_at)
    return Reuse(container.id, container.started_at or now, 0)  # the record was lost


class Run(NamedTuple):
    """The part of a container's life, and so of its log, that belongs to one task."""

    task_id: str
    since: int
    """When the run began, by the node's clock (ns); 0 for the first run."""
    until: int = 0
    """When the next run began; 0 for the last run."""


def runs(tasks: Mapping[str, LocalTask], container_id: str, first_task_id: str) -> list[Run]:
    """Return a container's runs, as far as their tasks are known, oldest first."""
    reuses = ((local.status.reuse, key) for key, local in tasks.items())
    later = sorted(
        (reuse.since, key) for reuse, key in reuses if reuse and reuse.container_id == container_id
    )
    starts = [(0, first_task_id), *later]
    ends = [since for since, _ in starts[1:]]
    return [Run(key, since, until) for (since, key), until in zip(starts, [*ends, 0], strict=True)]

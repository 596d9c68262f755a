"""Whether an ejected task may be replaced. The drainer does that, in the service's update order."""

from collections.abc import Sequence

from msgspec.structs import replace

from swarmpy.model.labels.routes import DEFAULT_IDLE_TIMEOUT
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Ejection, Replacement, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.status import is_active
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own, max_attempts
from swarmpy.plan.problem_types import HOUR, MINUTE
from swarmpy.plan.rebalance.obstacles import busy
from swarmpy.plan.volumes import data
from swarmpy.state.cluster_state import ClusterState

MAX_PER_HOUR = 3


def is_serving(task: Task) -> bool:
    """Return whether the task runs, and is meant to."""
    return task.desired is task.status.state is TaskState.RUNNING


def is_due(now: int, service: Service, task: Task, ejection: Ejection, failing_for: int) -> bool:
    """Return whether the task has failed its probes for long enough (ns).

    One that does not answer may still work on a slow request whose visitor has left, so it gets as long as
    any request may take.
    """
    if ejection.cause == "error":
        wait = MINUTE
    elif ejection.cause == "unavailable":
        wait = SECOND * max(DEFAULT_IDLE_TIMEOUT, *(route.idle_timeout for route in service.view.routes))
    else:
        return False
    return min(failing_for, now - ejection.cause_since) >= max(wait, task.view.restart_policy.delay)


def is_settled(now: int, state: ClusterState, service: Service, earlier: Sequence[Replacement]) -> bool:
    """Return whether the last replacement has ended, and its new task has had a minute to fail as well."""
    if not earlier:
        return True
    last = earlier[-1]
    live = (task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
    return all(
        is_serving(task) and not is_evicted(task) and now >= task.state_since + MINUTE
        for task in live
        if str(task.slot_key) == last.slot
    )


def with_obstacles(
    state: ClusterState, service: Service, ejections: Sequence[Ejection], earlier: Sequence[Replacement]
) -> tuple[Ejection, ...]:
    """Return the ejections with `kept_because` up to date."""
    shared = _service_obstacle(state, service) or _futility(state, ejections, earlier)
    found = []
    for ejection in ejections:
        task = state.tasks[ejection.task]
        reason = _task_obstacle(state, service, task, ejection)
        if not reason and not _may_restart(state, task, ejection, earlier):
            reason = "its restart policy forbids that"
        found.append(replace(ejection, kept_because="" if is_evicted(task) else reason or shared))
    return tuple(found)


def _service_obstacle(state: ClusterState, service: Service) -> str:
    if state.cluster is None or not state.cluster.replace_ejected:
        return "the cluster has --replace-ejected off"
    if not all(route.eject for route in service.view.routes):
        return "one of its routes has eject=false"
    return "an update, a canary or a move has not ended" if busy(state, service) else ""


def _futility(state: ClusterState, ejections: Sequence[Ejection], earlier: Sequence[Replacement]) -> str:
    """Give up if the hour before an ejection began had a replacement in its slot, or too many in all."""
    for ejection in ejections:
        task = state.tasks[ejection.task]
        recent = [one for one in earlier if one.at > ejection.since - HOUR and one.task != task.id]
        if len(recent) >= MAX_PER_HOUR or any(one.slot == str(task.slot_key) for one in recent):
            return "replacing tasks has not helped"
    return ""


def _task_obstacle(state: ClusterState, service: Service, task: Task, ejection: Ejection) -> str:
    siblings = [one for one in state.tasks_of(service.id) if is_serving(one) and one.id != task.id]
    if ejection.cause == "requests":
        return "only visitors' requests speak against it"
    if not siblings:
        return "it is the only replica"
    if _writes_alone(state, service, task, siblings):
        return "it is the only writer of a volume"
    node = state.nodes.get(task.node_id)
    if node is None or not is_active(node):
        return "its node takes no new tasks"
    if node.description.path_verdict is not None:
        return "its node has a broken network path"
    return "it still has requests in progress" if ejection.cause == "busy" else ""


def _writes_alone(state: ClusterState, service: Service, task: Task, siblings: Sequence[Task]) -> bool:
    """Return whether the task writes to a volume or a bind mount that no sibling on its node has."""
    written = [one for one in data.classify(state, task, service) if one.is_written]
    if any(one.is_only_writer or not one.source or "{{" in one.source for one in written):
        return True
    return bool(written) and all(one.node_id != task.node_id for one in siblings)


def _may_restart(state: ClusterState, task: Task, ejection: Ejection, earlier: Sequence[Replacement]) -> bool:
    """Return whether the restart policy allows another attempt. Replacements and crashes both count."""
    policy = task.view.restart_policy
    run = (str(task.slot_key), task.spec_version)
    crashed = filter(exited_on_its_own, state.tasks_of(task.service_id))
    attempts = [one.at for one in earlier if (one.slot, one.spec_version) == run]
    attempts += [one.state_since for one in crashed if (str(one.slot_key), one.spec_version) == run]
    if policy.window > 0:
        attempts = [at for at in attempts if at > ejection.since - policy.window]
    return policy.condition != "none" and not 0 < max_attempts(task) <= len(attempts)

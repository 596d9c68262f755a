"""Capacity estimates: how many more tasks of one kind the nodes can take, without placing any."""

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from swarmpy.model.objects import Node, Task
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.scheduler.filters import (
    FILTERS,
    build_node_info,
    explain_failures,
    first_failing_filter,
    passes_static_filters,
    placement_requirements,
)
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Capacity:
    """How many tasks fit and, if fewer than were wanted, the scheduler's reason for the next one."""

    count: int
    reason: str = ""


def estimate(
    state: ClusterState, task: Task, wanted: int, nodes: Iterable[Node], ignore: Callable[[Task], bool]
) -> Capacity:
    """Count how many tasks like `task` fit on `nodes`, up to `wanted`, if the tasks selected by `ignore` were
    gone. A node that is only reconnecting counts as ready, and a global service fits once per node.
    """
    required = placement_requirements(summarize_networks(state), task.template, task.endpoint)
    competes = required.cpus or required.memory or required.generic or required.ports or required.max_replicas
    per_node = isinstance(task.slot_key, str)
    count = 0
    rejections = [0] * len(FILTERS)
    for node in nodes:
        others = [other for other in state.tasks_on(node.id) if not ignore(other)] if competes else []
        info = build_node_info(node, 0, others)
        info.ready = is_reachable(node) and is_active(node) and not node.description.problem
        while (failing := first_failing_filter(required, info, task.service_id)) is None:
            count += 1 if competes or per_node else wanted
            if count >= wanted:
                return Capacity(wanted)
            if per_node:
                break
            info.add_task(task, required)
        if failing is not None:
            rejections[FILTERS.index(failing)] += 1
    return Capacity(count, explain_failures(rejections))


def static_misfit(state: ClusterState, tasks: Iterable[Task], node: Node) -> str:
    """Return why the tasks could not run on the node even if it were active and idle, or ""."""
    info = build_node_info(node, 0, [])
    for task in tasks:
        required = placement_requirements(summarize_networks(state), task.template, task.endpoint)
        if not passes_static_filters(required, info):
            return f"it does not meet the constraints, platform or plugins of service {task.service_name}"
    return ""

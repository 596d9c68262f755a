"""Moves the owner of shared namespaces when a sharer cannot run on its node, and another suits them all."""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.lookup.namespaces import owner_of, shared_in, task_to_join
from swarmpy.plan.orchestrator.enforcer import evict, is_evicted
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.scheduler.namespaces import group_site, next_task
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.cluster_state import ClusterState


def is_sharer(service: Service | None) -> bool:
    """Return whether the service joins another's namespaces."""
    return service is not None and bool(shared_in(service.view.task_template).owner)


def gather(state: ClusterState, sharer: Service) -> Plan:
    """Evict the owner's task if a sharer's task cannot run on its node, and another node suits the whole
    group.

    The other sharers then follow the owner.
    """
    live = (task for task in state.tasks_of(sharer.id) if task.desired <= TaskState.RUNNING)
    if not any(task.status.state < TaskState.ASSIGNED and not task.only_pulls for task in live):
        return EMPTY_PLAN
    root = _root(state, sharer)
    task = task_to_join(state, root)
    if root is None or task is None or is_evicted(task) or task.view.restart_policy.condition == "none":
        return EMPTY_PLAN
    site = group_site(state, root)
    if site.conflict or task.node_id in site.node_ids:
        return EMPTY_PLAN
    nodes = [state.nodes[key] for key in sorted(site.node_ids)]
    if not capacity.estimate(state, next_task(state, root), 1, nodes, lambda _: False).count:
        return EMPTY_PLAN
    reason = f"service {sharer.name}, which shares its namespaces, cannot run on its node"
    return Plan((evict(task, reason, error=reason),))


def _root(state: ClusterState, sharer: Service) -> Service | None:
    """Return the owner that joins no other service, at the end of a chain of sharers."""
    seen = {sharer.id}
    owner = owner_of(state, sharer)
    while owner is not None and is_sharer(owner):
        if owner.id in seen:
            return None
        seen.add(owner.id)
        owner = owner_of(state, owner)
    return owner

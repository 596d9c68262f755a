"""Global services: exactly one task on every eligible node."""

from swarmpy.model.lifecycle import Availability, TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.nodes.eligibility import ineligible_reason
from swarmpy.plan.nodes.status import availability
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.resumption import retire_resumably
from swarmpy.plan.orchestrator.slots import Slot, is_stopped, new_task
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def reconcile_node(now: int, state: ClusterState, service: Service, node_id: str, slot: Slot | None) -> Plan:
    """Create the node's task if it is missing, or shut it down if the node is not eligible. `slot` holds the
    node's existing tasks, if any.
    """
    if service.is_between_runs:
        return EMPTY_PLAN
    node = state.nodes.get(node_id)
    if node is None:
        return _shut_down_slot(now, state, slot, f"node {node_id} was removed from the cluster")
    ineligible = ineligible_reason(service, node)
    if ineligible:
        return _shut_down_slot(now, state, slot, f"node {node.hostname} {ineligible}")
    if availability(node) != Availability.ACTIVE or (slot is not None and slot.tasks and occupants(slot)):
        return EMPTY_PLAN
    # If the node's previous task is still stopping, the new one waits for it.
    earlier = (*slot.removing, *slot.tasks) if slot is not None else ()
    must_wait = any(not is_stopped(state, task) for task in earlier)
    task = new_task(
        now,
        state,
        service,
        slot if slot and slot.tasks else node.id,
        origin="global",
        replaces=earlier[-1].id if must_wait else "",
        desired=TaskState.READY if must_wait else TaskState.RUNNING,
    )
    return Plan((Put(task, f"global service {service.name} had no task on node {node.hostname}"),))


def _shut_down_slot(now: int, state: ClusterState, slot: Slot | None, reason: str) -> Plan:
    if slot is None:
        return EMPTY_PLAN
    return Plan(tuple(Put(retire_resumably(now, state, slot, task), reason) for task in slot.live))

"""Admission of the commands on one-off tasks.

A task is created with the desired state READY, so that its image is pulled and its client attached before
anything is stopped for it. The step `start` is then repeated until no other task is left on its volumes.
"""

from msgspec.structs import replace

from swarmpy.features.oneoff.plan import cleanup, template, volumes
from swarmpy.model.commands import AdvanceOneOff, CreateOneOff, Result
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import OneOff, Service, Task
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.lookup import references
from swarmpy.plan.lookup.namespaces import owner_for, shared_in
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import SlotKey, new_task, retire, service_slots
from swarmpy.plan.volumes import kept
from swarmpy.plan.volumes.mounts import node_name, task_volumes
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def build_task(now: int, state: ClusterState, command: CreateOneOff) -> Task:
    """Return the command's task, before it is placed. Raises ClusterError."""
    service = references.service(state, command.service)
    slot_key = _slot_key(state, service, command.slot)
    replica = new_task(now, state, service, slot_key, origin="one-off", desired=TaskState.READY)
    replica = kept.for_one_off(state, service, replica)
    task = replace(
        replica,
        id=command.id,
        service_id=command.id,
        template=template.derive(service, replica.template, command),
        endpoint="{}",
        run_state="",
        volumes_recorded=True,
        one_off=OneOff(service=service.id, until=now + cleanup.LEASE, hold=command.hold),
    )
    if task_volumes(state, task, "").keys() - task_volumes(state, replica, "").keys():
        raise FailedPrecondition(
            "a volume is named after {{.Service.ID}}, which differs in a one-off task: use 'swarmpy exec', "
            + volumes.WITHOUT
        )
    return task


def _slot_key(state: ClusterState, service: Service, wanted: str) -> SlotKey:
    """Return the slot that the user named, or else the first."""
    slots: dict[str, SlotKey] = {}
    if mode_of(service).per_node:
        for node in sorted(state.nodes, key=sickness.is_sick):
            if is_usable(node) and is_eligible(service, node):
                slots |= {node.hostname: node.id, node.id: node.id}
    else:
        slots = {str(slot.newest.slot): slot.slot_key for slot in service_slots(state, service)} or {"1": 1}
    if wanted in slots:
        return slots[wanted]
    if wanted or not slots:
        raise InvalidArgument(
            f"service {service.name} has no such slot or available node: 'swarmpy service ps "
            f"{service.name}' lists its tasks"
        )
    return next(iter(slots.values()))


def _create(now: int, state: ClusterState, command: CreateOneOff) -> Admitted:
    if command.id in state.tasks:
        raise AlreadyExists(f"task {command.id} already exists")
    task = build_task(now, state, command)
    service = state.services[task.source_id]
    if name := shared_in(task.view).owner:  # the scheduler places the task on that service's node
        owner = owner_for(state, task)
        if owner is None or owner.view.is_scaled_to_zero:
            raise FailedPrecondition(
                f"service {service.name} shares the namespaces of {name}, which does not run: deploy or "
                "start that first"
            )
    elif node_id := volumes.data_node(state, service, task) or volumes.last_node(state, service, task):
        _check_node(state, service, node_id)
        task = replace(task, node_id=node_id)
    volumes.check_available(state, service, task)
    warnings = []
    if command.hold and not volumes.single_writer_names(state, service, task):
        warnings.append(f"--hold stops nothing, because service {service.name} has no single-writer volume")
    return [Put(task, "one-off command")], Result(id=task.id, warnings=tuple(warnings))


def _check_node(state: ClusterState, service: Service, node_id: str) -> None:
    where = f"the data of service {service.name} is on node {node_name(state, node_id)}"
    if not is_usable(state.nodes.get(node_id)):
        raise FailedPrecondition(f"{where}, which is down or drained: bring it back, {volumes.WITHOUT}")
    if problem := sickness.describe(state.nodes[node_id]):
        raise FailedPrecondition(f"{where}, and {problem}: repair it, {volumes.WITHOUT}")


def _advance(now: int, state: ClusterState, command: AdvanceOneOff) -> Admitted:
    task = state.tasks.get(command.id)
    result = Result(id=command.id)
    if task is None and command.step == "remove":
        return [], result
    if task is None or task.one_off is None or task.source_id != command.service:
        raise NotFound(f"one-off task {command.id} not found")
    match command.step:
        case "start":
            return _start(now, state, task), result
        case "renew":
            updated = replace(task, one_off=replace(task.one_off, until=now + cleanup.LEASE))
        case "delivered":
            updated = replace(task, one_off=replace(task.one_off, delivered=True))
        case "remove":
            updated = retire(task, now, TaskState.REMOVE)
            if (service := state.services.get(task.source_id)) and cleanup.is_spent(state, service, task.id):
                cause = "one-off command: remove"
                return [Put(updated, cause), Delete("service", service.id, cause)], result
    return [Put(updated, f"one-off command: {command.step}")], result


def _start(now: int, state: ClusterState, task: Task) -> list[Change]:
    """Take the task's volumes, and let it run once no other task uses them.

    The checks made at its creation are repeated, because anything may have changed while its image was
    pulled.
    """
    if (task.desired, task.status.state) != (TaskState.READY, TaskState.READY):
        return []
    service = references.service(state, task.source_id)
    if volumes.data_node(state, service, task) not in ("", task.node_id):
        raise FailedPrecondition(f"the data of service {service.name} has moved: run the command again")
    volumes.check_available(state, service, task)
    changes = volumes.take(now, state, service, task)
    if not volumes.other_users(state, service, task):
        changes.append(Put(replace(task, desired=TaskState.RUNNING), "one-off command: start"))
    return changes


COMMANDS = (
    Declaration(CreateOneOff, _create, Permission.OWN_SERVICE, audit=ROUTINE),
    Declaration(AdvanceOneOff, _advance, Permission.OWN_SERVICE, audit=ROUTINE),
)

"""Adoption of the running tasks that a restored cluster does not know, because they began after the backup.

Each node of the backup reports its tasks once, before it gets any assignment. A task that matches its
service's spec takes its slot. Any other is *kept*: it is desired to shut down, but goes on serving until
`orchestrator.handover` releases it.
"""

import json

from msgspec.structs import replace

from swarmpy.model.commands import AdoptTask, Result
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.ids import ID_LENGTH
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.limits import MAX_SPEC_BYTES
from swarmpy.model.network import addressing
from swarmpy.model.objects import ADOPTED, ADOPTED_LABEL, KEPT, Attachment, Network, Service, Task, TaskStatus
from swarmpy.model.specs import SECOND, compact_json
from swarmpy.plan.admission.cluster import require_node
from swarmpy.plan.admission.validate import is_container_id
from swarmpy.plan.allocator import pools
from swarmpy.plan.allocator.addresses import used_addresses
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import (
    Slot,
    build_slot,
    is_dirty,
    new_task,
    retire,
    spec_parts,
    with_state,
)
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_ENDED = "replaced after the backup was taken"
CLOCK_MARGIN = 10 * SECOND
"""How far a node's clock may be behind when its task is compared with those of the backup."""


def adopt(now: int, state: ClusterState, command: AdoptTask) -> Admitted:
    """Adopt the reported task, or end the node's report. A task that is not adopted is stopped later."""
    node = require_node(state, command.node)
    changes: list[Change] = []
    if node.description.unconfirmed and command.task is None:
        confirmed = replace(node, description=replace(node.description, unconfirmed=False))
        changes = [Put(confirmed, "reported its tasks after the restore")]
    elif node.description.unconfirmed and command.task is not None:
        reported = replace(command.task, node_id=node.id)
        service = state.services.get(reported.service_id) or state.service_named(reported.service_name)
        if service is not None and command.image:
            reported = _with_assumed_spec(service, reported, command.image)
        if service is not None and _is_adoptable(state, service, reported):
            changes = _adopt(now, state, service, reported, assumed=bool(command.image))
    return changes, Result(id=node.id)


def _with_assumed_spec(service: Service, task: Task, image: str) -> Task:
    """Return the task with the service's spec, apart from the image."""
    text, endpoint = spec_parts(service.spec)
    template = json.loads(text)
    template["ContainerSpec"] = {**(template.get("ContainerSpec") or {}), "Image": image}
    return replace(task, template=compact_json(template), endpoint=endpoint)


def _is_adoptable(state: ClusterState, service: Service, task: Task) -> bool:
    if task.id in state.tasks or task.id in state.standalone_containers or service.view.is_job:
        return False
    if task.service_id == task.id:  # a one-off command
        return False
    if not (task.id.isascii() and task.id.isalnum() and len(task.id) == ID_LENGTH):
        return False
    if task.slot < 0 or task.is_canary or mode_of(service).per_node != (task.slot == 0):
        return False
    try:
        image = task.view.container.image
        _ = task.endpoint_view  # raises if it is malformed
    except InvalidArgument:
        return False
    return bool(image) and len(task.template) + len(task.endpoint) <= MAX_SPEC_BYTES


def _adopt(now: int, state: ClusterState, service: Service, reported: Task, *, assumed: bool) -> list[Change]:
    siblings = [task for task in state.tasks_of(service.id) if task.slot_key == reported.slot_key]
    slot = build_slot(reported.slot_key, siblings)
    elsewhere = (task for task in slot.live if task.node_id != reported.node_id and _is_presumed(state, task))
    if any(task.created_at > reported.status.at + CLOCK_MARGIN for task in elsewhere):
        return []  # it predates the backup: its node was cut off while the slot moved on
    networks, outdated = _claim_addresses(state, reported)
    container_id = reported.status.container_id if is_container_id(reported.status.container_id) else ""
    task = Task(
        id=reported.id,
        service_id=service.id,
        service_name=service.name,
        slot=reported.slot,
        node_id=reported.node_id,
        template=reported.template,
        endpoint=reported.endpoint,
        networks=networks,
        status=TaskStatus(state=TaskState.RUNNING, at=reported.status.at, container_id=container_id),
        state_since=now,
        created_at=max([now, *(item.created_at + 1 for item in siblings)]),
    )
    # A slot that is known to be served needs no change. Otherwise the adopted task is its latest.
    served = any(
        item.status.state is TaskState.RUNNING and not _is_presumed(state, item) for item in slot.live
    )
    superseded = [] if served else slot.live
    outdated += [item for item in superseded if item.node_id == task.node_id and _is_presumed(state, item)]
    changed = {item.id: retire(item, now) for item in superseded}
    for item in outdated:  # ended here, so that no address or reservation is held twice
        changed[item.id] = with_state(changed.get(item.id, item), now, TaskState.SHUTDOWN, MESSAGE_ENDED)
    current = len(networks) == len(reported.networks) and not (reported.generic or assumed)
    if superseded and current and not is_dirty(service, task, state.nodes[task.node_id]):
        new = [replace(task, spec_version=service.spec_version, labels={ADOPTED_LABEL: ADOPTED})]
    else:
        new = [_as_kept(task)]
        if superseded:
            with_kept = Slot(slot.slot_key, (*slot.tasks, task))
            new.append(
                new_task(
                    now,
                    state,
                    service,
                    with_kept,
                    origin="adoption",
                    desired=TaskState.READY,
                    replaces=task.id,
                )
            )
    reason = f"task {task.name} was started after the backup and is running"
    return [Put(item, reason) for item in (*changed.values(), *new)]


def _is_presumed(state: ClusterState, task: Task) -> bool:
    """Return whether only the backup says that the task has a container."""
    node = state.nodes.get(task.node_id)
    return (
        node is not None
        and node.description.unconfirmed
        and task.status.state > TaskState.ASSIGNED
        and task.status.state not in TERMINAL
        and ADOPTED_LABEL not in task.labels
    )


def _as_kept(task: Task) -> Task:
    """Return the task without reservations and host ports, so that its replacement can be prepared on the
    same node.
    """
    template = json.loads(task.template)
    endpoint = json.loads(task.endpoint)
    (template.get("Resources") or {}).pop("Reservations", None)
    endpoint["Ports"] = [port for port in endpoint.get("Ports") or () if port.get("PublishMode") != "host"]
    return replace(
        task,
        desired=TaskState.SHUTDOWN,
        template=compact_json(template),
        endpoint=compact_json(endpoint),
        labels={ADOPTED_LABEL: KEPT},
    )


def _claim_addresses(state: ClusterState, task: Task) -> tuple[tuple[Attachment, ...], list[Task]]:
    """Return the attachments that the task can keep, and the tasks that must give up an address for that."""
    kept: dict[str, Attachment] = {}
    displaced: list[Task] = []
    for attachment in task.networks:
        network = state.networks.get(attachment.network_id)
        if network is None or not _is_valid(network, attachment):
            continue
        holders = [
            other
            for other in (state.task_map_in(network.id) or {}).values()
            if other.status.state not in TERMINAL
            and _addresses(other, network) & _addresses(task, network)
            and (other.status.state < TaskState.RUNNING or _is_presumed(state, other))
        ]
        freed = {address for other in holders for address in _addresses(other, network)}
        if _addresses(task, network).isdisjoint(used_addresses(state, network) - freed):
            kept.setdefault(network.id, attachment)
            displaced += holders
    return tuple(kept.values()), displaced


def _is_valid(network: Network, attachment: Attachment) -> bool:
    """Return whether the network's allocator could have made the attachment."""
    versions = {pools.ip_version(cidr) for cidr in attachment.addresses}
    if not versions or len(versions) != len(attachment.addresses):
        return False
    return all(_is_allocatable(network, cidr) for cidr in attachment.addresses)


def _is_allocatable(network: Network, cidr: str) -> bool:
    address = pools.canonical(cidr.partition("/")[0])
    if not address:
        return False
    return any(
        cidr == f"{address}/{addressing.parse(subnet.subnet).prefixlen}"
        and addressing.in_subnet(address, subnet.subnet)
        and pools.is_allocatable(subnet, address)
        for subnet in network.subnets
    )


def _addresses(task: Task, network: Network) -> set[str]:
    return {
        addressing.strip_prefix(cidr)
        for attachment in task.networks
        if attachment.network_id == network.id
        for cidr in attachment.addresses
    }


COMMANDS = (Declaration(AdoptTask, adopt, audit=ROUTINE),)

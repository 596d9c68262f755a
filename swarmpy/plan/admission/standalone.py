"""Admission of commands that attach standalone containers to attachable networks and detach them.

Both commands are idempotent.
"""

from msgspec.structs import replace

from swarmpy.model.commands import AttachContainer, DetachContainer, Result
from swarmpy.model.errors import InvalidArgument, NotFound, PermissionDenied
from swarmpy.model.objects import Attachment, StandaloneContainer
from swarmpy.plan.admission.validate import is_container_id
from swarmpy.plan.allocator import addresses
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration
from swarmpy.plan.lookup import references
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState


def attach(now: int, state: ClusterState, command: AttachContainer) -> Admitted:
    """Attach the container to all requested networks, or to none. Raises ClusterError."""
    if command.node not in state.nodes:
        raise NotFound(f"node {command.node} not found")
    if not command.id or command.id in state.tasks:
        raise InvalidArgument(f"invalid attachment ID {command.id!r}")
    if command.container_id and not is_container_id(command.container_id):
        raise InvalidArgument(f"invalid container ID {command.container_id!r}")
    existing = state.standalone_containers.get(command.id)
    if existing is not None and existing.node_id != command.node:
        raise PermissionDenied(f"attachment {command.id} belongs to another node")
    attachments = (
        {attachment.network_id: attachment for attachment in existing.networks}
        if existing is not None
        else {}
    )
    requested: dict[str, Attachment] = {}
    for item in command.networks:
        network = references.network(state, item.network_id)
        if network.id in attachments:
            continue
        if not network.view.attachable or network.view.node_local:
            raise PermissionDenied(f"network {network.name} not manually attachable")
        requested[network.id] = replace(item, network_id=network.id)
    allocated, changes = addresses.allocate_standalone(state, requested.values())
    attachments |= {attachment.network_id: attachment for attachment in allocated}
    if not attachments:
        raise InvalidArgument("no network specified: an attachment needs at least one")
    base = existing or StandaloneContainer(id=command.id, node_id=command.node, created_at=now)
    standalone = replace(
        base,
        name=command.name or base.name,
        container_id=command.container_id or base.container_id,
        hostname=command.hostname or base.hostname,
        networks=tuple(attachments[key] for key in sorted(attachments)),
    )
    if standalone != existing:
        cause = "network attach" if allocated else "container details updated"
        changes = [*changes, Put(standalone, cause)]
    return changes, Result(id=standalone.id)


def detach(_now: int, state: ClusterState, command: DetachContainer) -> Admitted:
    """Detach the container from the given networks, or from all if none are given. Raises ClusterError."""
    existing = state.standalone_containers.get(command.id)
    if existing is None:
        return [], Result(id=command.id)
    if existing.node_id != command.node:
        raise PermissionDenied(f"attachment {command.id} belongs to another node")
    remaining = tuple(
        attachment
        for attachment in existing.networks
        if command.networks and attachment.network_id not in command.networks
    )
    if not remaining:
        return [Delete("guest", existing.id, "network detach")], Result(id=existing.id)
    if remaining == existing.networks:
        return [], Result(id=existing.id)
    return [Put(replace(existing, networks=remaining), "network detach")], Result(id=existing.id)


COMMANDS = (
    Declaration(AttachContainer, attach, audit=ROUTINE),
    Declaration(DetachContainer, detach, audit=ROUTINE),
)

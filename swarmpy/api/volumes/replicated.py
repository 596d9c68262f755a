"""Replicated volumes in the list of volumes, and their removal. The cluster state knows their copies."""

from collections.abc import Iterator, Sequence
from typing import Any

from swarmpy.api.volumes.catalog import Copy, Listing
from swarmpy.model.commands import RemoveReplicas
from swarmpy.model.labels.replication import format_size
from swarmpy.model.objects import Node, Replica, ReplicatedVolume
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes import durability, replica_notes, replicas
from swarmpy.state.cluster_state import ClusterState


def _copies(state: ClusterState, name: str) -> Iterator[tuple[ReplicatedVolume, Replica]]:
    for volume in sorted(state.replicated_volumes, key=lambda item: not item.is_live):
        if name in ("", volume.name):
            yield from ((volume, copy) for copy in volume.copies)


def add_copies(state: ClusterState, listing: Listing, nodes: Sequence[Node], name: str) -> None:
    """Add the copies that no Engine has listed: those that were never mounted, or whose node is down."""
    rows = {(copy.volume.name, copy.node.id): copy for copy in listing.copies}
    asked = {node.id: node for node in nodes}
    for volume, copy in _copies(state, name):
        if copy.node_id in asked:
            blank = LocalVolume(name=volume.name, on_disk=False, labels=volume.labels)
            rows.setdefault((volume.name, copy.node_id), Copy(asked[copy.node_id], blank))
    listing.copies = sorted(rows.values(), key=lambda copy: (copy.volume.name, copy.node.hostname))


def render(state: ClusterState, name: str, node_id: str, status: str) -> dict[str, Any] | None:
    """Return the node's copy of the volume, if it has one. `status` is that of its Engine volume."""
    volume, copy = next(
        ((item, one) for item, one in _copies(state, name) if one.node_id == node_id), (None, None)
    )
    if volume is None or copy is None:
        return None
    if volume.phase == "retired":
        role = ""
    elif copy is volume.copies[0]:
        role = "primary"
    else:
        role = "secondary"
    details = [role, replica_notes.describe_copy(state, volume, copy)]
    if role == "primary" and volume.is_active and volume.capacity:
        details.append(f"{volume.used_percent}% of {format_size(volume.capacity)}")
    if volume.phase in ("converting", "reverting"):
        details.append("converting")
    summary = ", ".join(filter(None, details))
    return {
        "role": role,
        "state": replica_notes.copy_state(state, volume, copy),
        "unsafe": durability.is_unsafe(state, copy),
        "phase": volume.phase,
        "progress": copy.progress if copy.state == "syncing" else None,
        "size": volume.size,
        "capacity": volume.capacity,
        "used_percent": volume.used_percent,
        "error": copy.error or volume.error,
        "summary": f"{status} ({summary})" if role == "primary" else summary,
    }


def removal(state: ClusterState, name: str, reference: str, *, force: bool) -> RemoveReplicas | None:
    """Return the command for `volume rm`, or None if the request is for a plain volume."""
    volume = replicas.active(state, name)
    copies = [*(copy for _, copy in replicas.retired_copies(state, name)), *(volume.copies if volume else ())]
    if reference:
        node_id = next((copy.node_id for copy in copies if reference in (copy.node_id, copy.node_name)), "")
        return RemoveReplicas(name=name, node_id=node_id, force=force) if node_id else None
    has_plain = any(not replicas.is_dormant(state, name, item.node_id) for item in state.volumes_named(name))
    return RemoveReplicas(name=name, force=force) if volume or (copies and not has_plain) else None

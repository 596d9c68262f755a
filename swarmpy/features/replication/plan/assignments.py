"""What each node is told about its copies."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.drbd import Link
from swarmpy.model.objects import Replica, ReplicatedVolume
from swarmpy.model.streams.replicas import Assignment, Assignments, Job, Member, Role
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

_JOBS: dict[tuple[str, str], Job] = {
    ("converting", "copying"): "copy-in",
    ("converting", "finishing"): "finish-in",
    ("reverting", "copying"): "copy-out",
    ("reverting", "finishing"): "finish-out",
    ("replicated", "finishing"): "release",
}
"""By phase and step."""


def holders(state: ClusterState) -> set[str]:
    """Return the IDs of the nodes that are up and have a copy, are to get one, or are to delete one."""
    listed = {copy.node_id for item in state.replicated_volumes for copy in (*item.copies, *item.discarded)}
    return {
        node.id
        for node in state.nodes
        if is_reachable(node)
        and (about := node.description.replication)
        and (about.has_copies or node.id in listed)
    }


def for_node(state: ClusterState, node_id: str) -> Assignments:
    """Return a node's assignments. A volume that is known only from a backup has none."""
    volumes = (item for item in state.replicated_volumes if not item.unconfirmed)
    return Assignments(tuple(one for item in volumes for one in _assignments(state, item, node_id)))


def _assignments(state: ClusterState, volume: ReplicatedVolume, node_id: str) -> Iterator[Assignment]:
    blank = Assignment(id="", volume_id=volume.id, name=volume.name, epoch=volume.epoch, role="discarded")
    yield from (replace(blank, id=copy.id) for copy in volume.discarded if copy.node_id == node_id)
    for copy in (item for item in volume.copies if item.node_id == node_id):
        role = _role(volume, copy)
        assignment = replace(
            blank,
            id=copy.id,
            role=role,
            members=tuple(Member(item.id, item.node_id, item.current) for item in volume.copies),
            size=volume.size,
            may_grow=all(item.reserved >= volume.size for item in volume.copies),
            port=volume.port,
            link=_link(state, volume, copy),
            labels=volume.labels,
            converting=volume.phase == "converting",
            replaces_plain=copy.replaces_plain,
        )
        if role == "primary":
            job = _JOBS.get((volume.phase, volume.step), "")
            assignment = replace(
                assignment, grant=volume.grant, forced=volume.forced, job=job, job_id=volume.since
            )
        yield assignment


def _role(volume: ReplicatedVolume, copy: Replica) -> Role:
    if volume.phase == "retired":
        return "retired"
    if copy is volume.copies[0]:
        return "primary"
    return "successor" if volume.step == "fencing" else "secondary"


def _link(state: ClusterState, volume: ReplicatedVolume, copy: Replica) -> Link | None:
    """Return the copy's DRBD link to its peer, or None if it has no peer.

    The copies use the overlays' addresses, and with them the WireGuard tunnel.
    """
    other = next((item for item in volume.copies if item is not copy), None)
    local = state.nodes.get(copy.node_id)
    peer = state.nodes.get(other.node_id) if other else None
    if local is None or peer is None or volume.phase == "retired":
        return None
    return Link(local=local.vtep, peer=peer.vtep, port=volume.port, secret=volume.secret)

"""Replicated volumes in words: for `volume ls`, `explain`, warnings and the waits of tasks."""

from collections.abc import Iterator

from swarmpy.model.labels.replication import format_size
from swarmpy.model.objects import Node, Replica, ReplicatedVolume, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import durability, recovery, replicas, shared, waits
from swarmpy.plan.volumes.waits import Wait
from swarmpy.state.cluster_state import ClusterState

CONNECT_TIME = 30 * SECOND
"""How long (ns) two new copies may take to connect before that is reported."""


def is_current(state: ClusterState, volume: ReplicatedVolume, copy: Replica) -> bool:
    """Return whether the copy has every confirmed write, and can be reached."""
    is_up = is_reachable(state.nodes.get(copy.node_id)) and copy.state not in ("failed", "unverified")
    return volume.is_active and copy.current and is_up and not volume.unconfirmed


def has_two_current_copies(state: ClusterState, volume: ReplicatedVolume) -> bool:
    """Return whether the volume would survive the loss of either node."""
    return sum(is_current(state, volume, copy) for copy in volume.copies) == 2


def copy_state(state: ClusterState, volume: ReplicatedVolume, copy: Replica) -> str:
    """Return one of: left behind, down, unconfirmed, new, failed, syncing, unverified, current, stale."""
    states = (
        ("left behind", volume.phase == "retired"),
        ("down", not is_reachable(state.nodes.get(copy.node_id))),
        ("unconfirmed", volume.unconfirmed),
        ("new", volume.phase == "converting"),
        (copy.state, copy.state in ("failed", "syncing", "unverified")),
        ("current", copy.current),
    )
    return next((name for name, applies in states if applies), "stale")


def describe_copy(state: ClusterState, volume: ReplicatedVolume, copy: Replica) -> str:
    """Return the copy's state, with a resync's progress, an unsafe file system and the last error."""
    text = copy_state(state, volume, copy)
    if text == "syncing":
        text += f" {copy.progress}%"
    if volume.is_live and durability.is_unsafe(state, copy):
        text += f", unsafe on {durability.file_system(state.nodes[copy.node_id])}"
    is_in_use = volume.phase != "retired" and is_reachable(state.nodes.get(copy.node_id))
    return f"{text}: {copy.error}" if copy.error and is_in_use else text


def describe_copies(state: ClusterState, volume: ReplicatedVolume) -> str:
    """Describe both copies."""
    described = [
        f"the {role} on {copy.node_name} is {describe_copy(state, volume, copy)}"
        for role, copy in zip(("primary", "secondary"), volume.copies, strict=False)
    ]
    return " and ".join(described if len(described) > 1 else [*described, "there is no secondary"])


def obstacle(now: int, volume: ReplicatedVolume) -> str:
    """Return why a conversion makes no progress, or ""."""
    failing = (f"node {copy.node_name}: {copy.error}" for copy in volume.copies if copy.is_failing)
    if error := next(failing, volume.error):
        return error
    other = volume.secondary
    is_apart = volume.phase == "converting" and other is not None and other.state == "connecting"
    if is_apart and all(copy.reserved for copy in volume.copies) and now > volume.since + CONNECT_TIME:
        nodes = " and ".join(copy.node_name for copy in volume.copies)
        return f"nodes {nodes} have not connected: allow TCP port {volume.port} between them"
    return ""


def is_used_by(state: ClusterState, name: str, service: Service) -> bool:
    """Return whether the service mounts the volume. A name from a template is known only by its users."""
    sources = {mount.source for mount in service.view.task_template.container.mounts}
    users = (user.service for record in state.volumes_named(name) for user in record.users)
    return name in sources or (any("{{" in source for source in sources) and service.name in users)


def service_notes(now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Describe the replicated volumes that a service mounts or has used."""
    for volume in (item for item in state.replicated_volumes if item.is_live):
        if not is_used_by(state, volume.name, service):
            continue
        if volume.phase == "replicated":
            usage = f"{volume.used_percent}% of {format_size(volume.capacity or volume.size)} used"
            note = f"volume {volume.name} is replicated ({usage}): {describe_copies(state, volume)}"
            yield f"{note}; {volume.error}" if volume.error else note
        else:
            goal = "replicated" if volume.phase == "converting" else "plain"
            reason = obstacle(now, volume)
            yield f"volume {volume.name} is being converted to a {goal} volume" + (
                f": {reason}" if reason else ""
            )


def wait_of(state: ClusterState, service: Service | None, task: Task) -> Wait | None:
    """Return what the task waits for because of replication, if anything.

    A new volume that is to be replicated never starts as a plain one. One with data serves until it is.
    """
    for name in replicas.requested_names(state, service, task):
        if not shared.current_copies(state, name):
            return wait_for_creation(state, name)
    for volume in replicas.mounted_by(state, task):
        if task.node_id not in ("", volume.node_id):
            where = waits.located(state, [volume.name], volume.node_id)
            return Wait(
                f"{where}, which is replicated and served there alone", "constrain the service to that node"
            )
        if wait := wait_for_primary(state, volume):
            return wait
    return None


def wait_for_creation(state: ClusterState, name: str) -> Wait:
    """Return the wait for a new volume's copies."""
    volume = state.replicated_named(name)
    return Wait(f"volume {name}, whose copies are being made", obstacle(0, volume) if volume else "")


def wait_for_primary(state: ClusterState, volume: ReplicatedVolume) -> Wait | None:
    """Return what a task waits for if the volume's primary cannot serve it."""
    name, primary = volume.name, volume.copies[0]
    if volume.unconfirmed:
        return Wait(
            f"volume {name}, whose copies have not been confirmed since the restore",
            f"start the nodes {waits.listed(copy.node_name for copy in volume.copies)}, or choose a copy "
            f"that may lack the last writes with 'swarmpy volume use --node NODE {name}'",
        )
    is_up = is_reachable(state.nodes.get(primary.node_id))
    if (
        is_up
        and primary.state not in ("failed", "unverified")
        and primary.current
        and volume.step != "fencing"
    ):
        return None
    if (other := replicas.successor(state, volume)) is not None:
        return Wait(f"volume {name}, whose copy on node {other.node_name} is taking over")
    if wait := _wait_for_verification(state, volume):
        return wait
    if not is_up:
        return waits.for_lost_node(state, [name], primary.node_id)
    record = state.volume_on(name, primary.node_id)
    left = recovery.describe_sources(state, record) if record else ""
    return Wait(
        f"{waits.located(state, [name], primary.node_id)}, whose disk has failed",
        f"repair it and run 'swarmpy volume use --node {primary.node_name} {name}'"
        + (f", or run {left}" if left else ""),
        is_complete=True,
    )


def _wait_for_verification(state: ClusterState, volume: ReplicatedVolume) -> Wait | None:
    for copy, other in zip(volume.copies, reversed(volume.copies), strict=True):
        if copy_state(state, volume, copy) == "unverified":
            use = f"'swarmpy volume use --node {copy.node_name} {volume.name}'"
            return Wait(
                f"volume {volume.name}, whose copy on node {copy.node_name} has restarted and must be "
                f"compared with that on {other.node_name}",
                f"start node {other.node_name}; if it is gone, run {use}, which loses writes only if "
                f"the disk of {copy.node_name} failed before that restart",
                is_complete=True,
            )
    return None


def switchover_obstacle(state: ClusterState, task: Task) -> str:
    """Return why a replicated volume of the task cannot leave the task's node, or ""."""
    for volume in replicas.served_beside(state, task):
        if volume.error and volume.step != "fencing":
            return f"volume {volume.name} cannot leave: {volume.error}"
    return ""


def departures(state: ClusterState, node_id: str) -> Iterator[tuple[str, str, str]]:
    """Yield the name, the state of the copies and any error of each volume that a drained node serves."""
    for volume in state.replicated_volumes:
        if volume.is_active and volume.node_id == node_id:
            is_stuck = volume.error and volume.step != "fencing"
            error = f"the node has its only current copy, and {volume.error}" if is_stuck else ""
            yield volume.name, describe_copies(state, volume), error


def drain_warning(state: ClusterState, volume: ReplicatedVolume, node: Node) -> str:
    """Return what becomes of a volume whose primary must leave the node."""
    if (other := replicas.successor(state, volume)) is not None:
        return f"volume {volume.name} switches to its copy on node {other.node_name}, and its tasks restart"
    return (
        f"node {node.hostname} has the only current copy of volume {volume.name}: its tasks stay until "
        "another is current, so keep the node up (see 'swarmpy volume ls')"
    )

"""The rules that convert a volume in either direction, and the steps that a switchover shares with them.

The primary copies the files while the tasks run, and again once a hold has stopped them. One entry then ends
the hold and says where the data is. Until then, any failure leaves it where it was. A new volume is the
conversion of an empty one.
"""

from msgspec.structs import replace

from swarmpy.features.replication.plan import holds, placement
from swarmpy.features.replication.plan.protocol import is_in_sync
from swarmpy.features.replication.plan.situation import Decision, Situation
from swarmpy.model.drbd import PORTS
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Node, ReplicatedVolume
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import durability, replicas, survey
from swarmpy.plan.volumes.mounts import is_plain, task_volumes
from swarmpy.plan.volumes.shared import current_copies, writes_to
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def source_of(state: ClusterState, name: str) -> str:
    """Return the ID of the node with the plain volume's data, or "". Raises FailedPrecondition."""
    if not all(map(is_plain, state.volumes_named(name))):
        raise FailedPrecondition(
            "it has a driver or options, and only a plain local volume can be replicated"
        )
    copies = current_copies(state, name)
    if len(copies) > 1:
        raise FailedPrecondition(
            f"it has data on several nodes ({listed(item.node_name for item in copies)}): choose one with "
            f"'swarmpy volume use --node NODE {name}'"
        )
    if copies and copies[0].missing:
        raise FailedPrecondition(f"it has disappeared from node {copies[0].node_name}")
    return copies[0].node_id if copies else ""


def choose_pair(state: ClusterState, volume: ReplicatedVolume, source: str) -> tuple[Node, Node]:
    """Return the nodes for the first two copies. Raises FailedPrecondition."""
    if reason := durability.refusal(state.nodes.get(source), volume):
        raise FailedPrecondition(
            f"its data is on node {state.nodes[source].hostname} ({reason}): first move it to another node "
            "with 'swarmpy volume move'"
        )
    first = placement.choose(state, volume, (), source or placement.anchor(state, volume.name))
    return first, placement.choose(state, volume, [first.id])


def place(it: Situation) -> Decision | None:
    """Choose the nodes, once it is known whether the volume has data and where."""
    state, volume = it.state, it.volume
    if volume.copies or _may_be_replicated_already(it):
        return None
    try:
        source = source_of(state, volume.name)
        if not (source or _is_known_to_be_new(state, volume.name)):
            return None
        if not source:
            _check_nothing_is_left(state, volume.name)
        nodes = choose_pair(state, volume, source)
        port = volume.port or free_port(state)
    except FailedPrecondition as error:
        return Decision(replace(volume, error=error.message), "it cannot be replicated yet")
    if not it.may_retry and any(node.id in volume.failed_on for node in nodes):
        return None
    primary, secondary = (placement.new_copy(it, node) for node in nodes)
    copies = (replace(primary, replaces_plain=True), secondary)
    placed = replace(it.at_step("copying"), copies=copies, port=port, secret=it.new_secret())
    cause = f"its copies are made on nodes {nodes[0].hostname} and {nodes[1].hostname}"
    return Decision(replace(placed, error="", failed_at=0), cause)


def _may_be_replicated_already(it: Situation) -> bool:
    """Return whether a reachable node that holds copies has yet to report them.

    After a restore, a node may have a copy that the backup did not know of.
    """
    holders = (
        node for node in it.state.nodes if (about := node.description.replication) and about.has_copies
    )
    return any(is_reachable(node) and node.id not in it.reports for node in holders)


def _is_known_to_be_new(state: ClusterState, name: str) -> bool:
    """Return whether the volume is known to have no data yet.

    Only the survey for a pending task shows that no node has data under the name.
    """
    service_ids = {task.service_id for task in placement.tasks_of(state, name)}
    tasks = [task for key in service_ids for task in state.tasks_of(key)]
    placed = (task for task in tasks if is_reachable(state.nodes.get(task.node_id)))
    if any(holds_resources(task.status.state) and writes_to(state, task, name) for task in placed):
        return False
    return any(
        task.status.state < TaskState.ASSIGNED
        and task.desired <= TaskState.RUNNING
        and name in task_volumes(state, task, "")
        and not survey.awaited_names(state, task)
        for task in tasks
    )


def _check_nothing_is_left(state: ClusterState, name: str) -> None:
    for _, copy in replicas.retired_copies(state, name):
        if not copy.incomplete and is_reachable(state.nodes.get(copy.node_id)):
            where = f"--node {copy.node_name} {name}"
            raise FailedPrecondition(
                f"node {copy.node_name} has a copy that was left behind; accept it with 'swarmpy volume use "
                f"{where}', or start empty with 'swarmpy volume rm --force {where}'"
            )


def free_port(state: ClusterState) -> int:
    """Return a port that no volume, service or host uses. Raises FailedPrecondition."""
    taken = {item.port for item in state.replicated_volumes}
    taken.update(port.published_port for service in state.services for port in service.ports)
    used = (item for node in state.nodes for item in node.host_usage.ports)
    taken.update(port for item in used for port in range(item.first, item.last + 1))
    for port in PORTS:
        if port not in taken:
            return port
    raise FailedPrecondition(f"all TCP ports from {PORTS[0]} to {PORTS[-1]} are in use")


def without_copies(volume: ReplicatedVolume) -> ReplicatedVolume:
    """Return the volume with all its copies to be deleted."""
    return replace(volume, copies=(), discarded=(*volume.discarded, *volume.copies), step="", serving=False)


def start_over(it: Situation) -> Decision | None:
    """Drop the copies of a conversion that anything has disturbed. The plain volume still has the data."""
    volume = it.volume
    for copy in volume.copies:
        report = it.report(copy)
        device = report.device if report else None
        if report is not None and (device.failed if device else report.error):
            error = f"node {copy.node_name}: {report.error or 'the disk has failed'}"
            return Decision(
                it.failed(without_copies(volume), error, copy.node_id), "a copy could not be made"
            )
        if it.node(copy) is None or (device is not None and device.frozen):
            return Decision(without_copies(volume), f"the copy on node {copy.node_name} was lost")
    if volume.copies and any(
        item.node_id != volume.node_id for item in current_copies(it.state, volume.name)
    ):
        return Decision(without_copies(volume), "its data is on another node")
    return None


def abort(it: Situation) -> Decision | None:
    """Let the tasks run again if what they were stopped for cannot be completed."""
    volume = it.volume
    if volume.step not in holds.HELD_STEPS:
        return None
    is_switchover = volume.phase == "replicated"
    back = it.at_step("" if is_switchover else "copying")
    report = it.report(it.primary)
    if report is not None and report.job_failed:
        return Decision(
            it.failed(back, f"node {it.primary.node_name}: {report.error}"), "its last step failed"
        )
    if not holds.is_held(it) or (is_switchover and replicas.successor(it.state, volume) is None):
        return Decision(back, "its last step was interrupted")
    return None


def advance(it: Situation) -> Decision | None:
    """Take the next step when the last one is done. The protocol ends a switchover."""
    volume = it.volume
    if not volume.copies:
        return None
    report = it.report(it.primary)
    is_done = report is not None and report.done == volume.since
    is_done = is_done and (volume.phase != "converting" or is_in_sync(it))
    if volume.phase == "reverting" and not volume.step and volume.serving:
        return Decision(it.at_step("copying"), "its files are copied")
    if volume.step == "copying" and is_done and it.may_retry and holds.is_free(it):
        return Decision(it.at_step("stopping"), "its tasks stop")
    if volume.step == "stopping" and holds.has_stopped(it):
        return Decision(it.at_step("finishing"), "its tasks have stopped")
    if volume.step == "finishing" and is_done and holds.has_stopped(it) and volume.phase != "replicated":
        return _commit(it)
    return None


def _commit(it: Situation) -> Decision:
    volume = replace(it.at_step(""), error="", failed_at=0, failed_on=())
    if volume.phase == "reverting":
        return Decision(replace(without_copies(volume), phase="removed"), "it is a plain volume again")
    copies = tuple(replace(copy, current=True, incomplete=False) for copy in volume.copies)
    changes = tuple(replicas.move_record(it.state, volume.name, volume.node_id, volume.node_id))
    return Decision(replace(volume, phase="replicated", copies=copies), "it is replicated", changes)

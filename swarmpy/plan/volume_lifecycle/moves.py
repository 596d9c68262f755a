"""Preconditions of volume moves: what must move together, and where its users can run."""

from collections.abc import Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Task, Volume, VolumeMove, VolumeUser
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.nodes.status import is_last_resort, is_reachable
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler.explain import evaluate_node
from swarmpy.plan.scheduler.filters import NodeInfo, build_node_info, placement_requirements
from swarmpy.plan.scheduler.namespaces import next_task
from swarmpy.plan.volumes import binds, replicas
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.plan.volumes.copies import is_occupied, is_replaceable
from swarmpy.plan.volumes.mounts import (
    is_local,
    mounts_name,
    node_name,
    record_of,
    task_volumes,
    tasks_using,
    user_of,
)
from swarmpy.plan.volumes.shared import followed_volumes
from swarmpy.plan.volumes.waits import partial_restore_advice, relocation_advice
from swarmpy.state.cluster_state import ClusterState


def volumes_moving_with(state: ClusterState, name: str, node_id: str) -> tuple[str, ...]:
    """Return `name` and every local volume on the node that is tied to it by a common user, sorted."""
    found = {name}
    queue = [name]
    while queue:
        for other in _companions(state, queue.pop(), node_id):
            if other not in found:
                found.add(other)
                queue.append(other)
    return tuple(sorted(found))


def _companions(state: ClusterState, name: str, node_id: str) -> Iterator[str]:
    """Yield the local volumes that this volume's users have on the node.

    A removed service counts too, because it may come back and need all of its volumes.
    """
    for task in _with_partners(state, next_tasks(state, [name], node_id)):
        for other, requested in task_volumes(state, task, node_id).items():
            volume = state.volume_on(other, node_id)
            if volume is not None and is_local(volume) and is_local(requested):
                yield other
    volume = state.volume_on(name, node_id)
    if volume is None:
        return
    for user in volume.users:
        if state.service_named(user.service) is not None:
            continue
        for item in state.volumes_of(user):
            if item.node_id == node_id and user in item.users and "device" not in item.options:
                yield item.name


def _with_partners(state: ClusterState, tasks: list[Task]) -> list[Task]:
    """Add a task of each other service that must move with these, because they share namespaces."""
    own = {task.service_id for task in tasks}
    others = {one.id: one for key in sorted(own) for one in partners(state, state.services[key])}
    return [*tasks, *(next_task(state, one) for key, one in others.items() if key not in own)]


def services_needing(state: ClusterState, name: str, node_id: str) -> list[str]:
    """Return the sorted names of the services that keep their current data in the node's volume."""
    return sorted({task.service_name for task in next_tasks(state, [name], node_id)})


def check_move(state: ClusterState, name: str, source: str, target: str) -> None:
    """Check that the volume and those that move with it can go from one node to another (both IDs), and that
    their users can run there. Raises ClusterError.
    """
    node = state.nodes.get(target)
    if node is None:
        raise NotFound(f"node {target} not found")
    if source == target:
        raise InvalidArgument(f"volume {name} is already on node {node.hostname}: choose another node")
    names = volumes_moving_with(state, name, source)
    if obstacle := _obstacle(state, names, source, node_info(state, node, [])):
        raise FailedPrecondition(f"volume {name} cannot move to node {node.hostname}: {obstacle}")


def drain_moves(state: ClusterState, node_id: str) -> list[tuple[tuple[str, ...], str]]:
    """Return (volume names, target node ID) for the node's volumes that replicated services use.

    Raises FailedPrecondition if no node can take a group, unless all its users have the affinity `none`: then
    the group stays.
    """
    moves: list[tuple[tuple[str, ...], str]] = []
    arriving: dict[str, list[Task]] = {node.id: [] for node in state.nodes if node.id != node_id}
    for volume in sorted(state.volumes_on(node_id), key=lambda item: item.name):
        if any(volume.name in names for names, _ in moves) or not is_local(volume):
            continue
        is_used = any(user_of(task).slot for task in next_tasks(state, [volume.name], node_id))
        if not is_used or replicas.active(state, volume.name):
            continue
        names = volumes_moving_with(state, volume.name, node_id)
        tasks = next_tasks(state, names, node_id)
        try:
            target = choose_target(state, names, node_id, arriving)
        except FailedPrecondition:
            if all(affinity_of(state, state.services.get(task.service_id)) == NONE for task in tasks):
                continue
            raise
        arriving[target] += tasks
        moves.append((names, target))
    return moves


def startable_moves(
    state: ClusterState, running: Mapping[str, list[Volume]]
) -> list[tuple[VolumeMove, list[Volume]]]:
    """Return the moves that can start beside those `running` (by ID), each with its volumes.

    A node sends one move at a time, and a service is stopped for one move at a time. Moves that an earlier
    leader began come first, and then the oldest.
    """
    groups: dict[str, tuple[VolumeMove, list[Volume]]] = {}
    for volume in state.moving_volumes():
        if volume.move is not None and volume.move.phase != "failed" and volume.move.id not in running:
            groups.setdefault(volume.move.id, (volume.move, []))[1].append(volume)

    def needs(volumes: list[Volume]) -> set[str]:
        return {key for item in volumes for key in (item.node_id, *(user.service for user in item.users))}

    busy = set[str]().union(*map(needs, running.values()))
    startable = []
    for move, volumes in sorted(groups.values(), key=lambda item: (item[0].phase == "queued", item[0].since)):
        if busy.isdisjoint(needs(volumes)):
            busy |= needs(volumes)
            startable.append((move, volumes))
    return startable


def choose_target(
    state: ClusterState,
    names: tuple[str, ...],
    source: str,
    arriving: Mapping[str, list[Task]],
    failed_on: Sequence[str] = (),
) -> str:
    """Return the ID of the least loaded node that fits the volumes' users.

    Some nodes rank lower, in this order: those with an old copy that must be kept, those with a nearly full
    disk, those with data of their own (which refuse the move), and last those in `failed_on`. Raises
    FailedPrecondition if no node fits, or if the volumes must not move unless a user asks.
    """
    for task in next_tasks(state, names, source):
        if advice := partial_restore_advice(state, task):
            raise FailedPrecondition(advice)
    infos = [node_info(state, node, arriving.get(node.id, [])) for node in state.nodes if node.id != source]
    last_failure = {node_id: number for number, node_id in enumerate(failed_on, 1)}

    def rank(info: NodeInfo) -> tuple[int, bool, bool, bool, int]:
        node = info.node
        occupied = [name for name in names if is_occupied(state, name, node.id)]
        refuses = not all(is_replaceable(state, name, node.id) for name in occupied)
        return last_failure.get(node.id, 0), refuses, is_last_resort(node), bool(occupied), info.active_tasks

    obstacles: list[str] = []
    for info in sorted(infos, key=rank):
        if not (obstacle := _obstacle(state, names, source, info)):
            return info.node.id
        obstacles.append(f"{info.node.hostname}: {obstacle}")
    raise FailedPrecondition(
        f"no node can take volume {', '.join(names)} from node {node_name(state, source)} "
        f"({'; '.join(obstacles[:3]) or 'there is no other node'})"
    )


def node_info(state: ClusterState, node: Node, arriving: list[Task]) -> NodeInfo:
    """Account for the node's tasks and `arriving`. A suspect node counts as ready, so that a leader change
    does not fail a move.
    """
    if is_reachable(node):
        node = replace(node, status=replace(node.status, state=NodeState.READY))
    assigned = [replace(task, status=replace(task.status, state=TaskState.ASSIGNED)) for task in arriving]
    return build_node_info(node, 0, [*state.tasks_on(node.id), *assigned])


def _obstacle(state: ClusterState, names: Collection[str], source: str, info: NodeInfo) -> str:
    """Return why the volumes cannot move to the node, or "". Adds their users to `info`."""
    target = info.node
    if not is_reachable(target):
        return "the node is down; bring it back up, or choose another node"
    for name in names:
        if reason := _why_it_stays(state, name, source, target.id):
            return reason
        if users := [task for task in next_tasks(state, [name], target.id) if not _is_surplus(state, task)]:
            return f"{user_of(users[0]).name} uses the volume {name} there; choose another node"
    for task in _with_partners(state, next_tasks(state, names, source)):
        user = user_of(task)
        if not user.slot:
            return f"the global service {user.name} uses it, and its tasks do not move; export and import it"
        if task_volumes(state, task, source).keys() != task_volumes(state, task, target.id).keys():
            return f"{user.name} mounts volumes with other names there; export and import it"
        sites = binds.sites(state, state.services.get(task.service_id), task)
        if sites is not None and sites.last and target.id not in sites.node_ids:
            advice = relocation_advice(state, task, sites.paths, sites.last)
            return f"{user.name} also keeps data in {sites.paths[0]}, which does not move; instead, {advice}"
        if _needs_room(state, task) and (reason := misfit(state, task, info)):
            return reason
    return ""


def _why_it_stays(state: ClusterState, name: str, source: str, target: str) -> str:
    if replicas.active(state, name):
        return f"volume {name} is replicated; switch to its other copy with 'swarmpy volume use'"
    if (volume := state.volume_on(name, source)) is not None and not is_local(volume):
        return f"volume {name} keeps no data on node {node_name(state, source)}, so it needs no move"
    if any(item.restore for item in state.volumes_named(name) if item.node_id in (source, target)):
        return f"volume {name} is being restored from a snapshot; wait for that"
    if volume is not None and volume.restored_from:
        return f"the nodes have not confirmed since the restore that this is the current copy of {name}"
    if volume is not None and "device" in volume.options:
        return f"volume {name} has a device option; copy it with the tools of that storage"
    return ""


def misfit(state: ClusterState, task: Task, info: NodeInfo) -> str:
    """Return why the task could not run on the node, or add it to `info` and return ""."""
    required = placement_requirements(summarize_networks(state), task.template, task.endpoint)
    verdict = evaluate_node(state, required, info, task.service_id)
    if not verdict.fits:
        reasons = ", ".join(map(_with_subject, verdict.reasons))
        return f"{user_of(task).name} could not run there ({reasons}); {verdict.change}"
    info.add_task(task, required)
    return ""


def _with_subject(reason: str) -> str:
    """Complete a reason that is worded for a table with a row for each node."""
    about_node = reason.startswith(("is ", "has ", "already has ", "does not ", "lacks ", "reports "))
    return f"the node {reason}" if about_node else reason


def _needs_room(state: ClusterState, task: Task) -> bool:
    """Return whether the target of a move needs room for this task.

    A shared volume lists as many users as its services ever had replicas, and the surplus ones need none.
    """
    is_shared = followed_volumes(state, state.services.get(task.service_id), task)
    return not (is_shared and _is_surplus(state, task))


def _is_surplus(state: ClusterState, task: Task) -> bool:
    """Return whether the task's slot was scaled away, while the service still runs others."""
    live = {item.slot_key for item in state.tasks_of(task.service_id) if item.desired <= TaskState.RUNNING}
    return bool(live) and isinstance(task.slot_key, int) and task.slot_key not in live


def next_tasks(state: ClusterState, names: Collection[str], node_id: str) -> list[Task]:
    """Return the task that each user of the node's volumes would get next, if that still mounts one."""
    users: set[VolumeUser] = set()
    for name in names:
        volume = record_of(state, name, node_id)
        users.update(volume.users if volume else (), map(user_of, tasks_using(state, name, node_id)))
    tasks = (
        new_task(state.at, state, service, user.slot or node_id, origin="volume")
        for user in sorted(users)
        if (service := state.service_named(user.service)) is not None
    )
    return [task for task in tasks if any(mounts_name(state, task, name, node_id) for name in names)]

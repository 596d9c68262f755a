"""Messages about volumes that tasks have left behind, or are about to."""

from collections.abc import Iterable, Iterator

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Task, Volume, VolumeUser
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volume_lifecycle.moves import choose_target, volumes_moving_with
from swarmpy.plan.volume_lifecycle.relocation import must_leave
from swarmpy.plan.volumes import binds, replica_notes, replicas, scratch
from swarmpy.plan.volumes.affinity import affinity_of
from swarmpy.plan.volumes.copies import is_old_copy, start_elsewhere
from swarmpy.plan.volumes.homes import is_pinned, keeps_data_of
from swarmpy.plan.volumes.lineage import predecessors
from swarmpy.plan.volumes.mounts import is_local, node_name, task_volumes, user_of, volume_mounts
from swarmpy.plan.volumes.restores import name_for
from swarmpy.plan.volumes.waits import listed, relocation_advice
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids


def left_behind(state: ClusterState, tasks: Iterable[Task]) -> list[str]:
    """Name the volumes on other nodes that hold earlier data of these live tasks' slots, and the volumes
    that they no longer share with another service.
    """
    notes: dict[str, None] = {}
    for task in tasks:
        if not (volume_mounts(task.template) and task.node_id and task.desired <= TaskState.RUNNING):
            continue
        user = user_of(task)
        if not user.slot or affinity_of(state, state.services.get(task.service_id)) == NONE:
            continue
        for volume in state.volumes_of(user):
            if volume.node_id != task.node_id and keeps_data_of(state, task, volume):
                here = state.volume_on(volume.name, task.node_id)
                resumed = here is not None and (here.resumed or is_old_copy(here, user))
                if not resumed and _was_restored(state, task, volume):
                    notes |= dict.fromkeys(_superseded_by_restore(state, user, volume))
                    continue
                note = (
                    f"{user.name} left volume {volume.name} behind on node "
                    f"{node_name(state, volume.node_id)}: its task on node {node_name(state, task.node_id)} "
                    "does not have that data"
                )
                notes[f"{note}, and uses that node's older copy" if resumed else note] = None
            elif volume.node_id == task.node_id and keeps_data_of(state, task, volume):
                notes |= dict.fromkeys(_no_longer_shared(state, user, volume))
    return list(notes)


def _was_restored(state: ClusterState, task: Task, left: Volume) -> bool:
    """Return whether the task has a snapshot's data in the place of a volume on another node."""
    here = state.volume_on(name_for(state, task, left, task.node_id), task.node_id)
    return here is not None and (bool(here.restored_by) or left.node_id in predecessors(state, here))


def _superseded_by_restore(state: ClusterState, user: VolumeUser, volume: Volume) -> Iterator[str]:
    if is_reachable(state.nodes.get(volume.node_id)):
        yield (
            f"{user.name} runs on data that was restored from a snapshot: the volume {volume.name} that it "
            f"left behind on node {node_name(state, volume.node_id)} may have later changes"
        )


def _no_longer_shared(state: ClusterState, user: VolumeUser, volume: Volume) -> Iterator[str]:
    present = {item.service for item in volume.users}
    for other in volume.left_by:
        if other.service not in present and state.service_named(other.service) is not None:
            yield (
                f"{user.name} uses volume {volume.name} on node {node_name(state, volume.node_id)}, which "
                f"{other.name} has left: they no longer share that data"
            )


def newly_left_behind(old: ClusterState, new: ClusterState) -> Iterator[tuple[Volume, VolumeUser]]:
    """Yield the volumes that a slot has left behind between two states, each with that slot."""
    for key in sorted(changed_ids(old.volumes, new.volumes)):
        before = old.volumes.get(key)
        after = new.volumes.get(key)
        if before is not None and after is not None:
            for user in sorted(set(after.left_by) & set(before.users)):
                if affinity_of(new, new.service_named(user.service)) != NONE:
                    yield after, user
        elif before is not None and before.node_id not in new.nodes:  # the record went with its node
            for user in before.users:
                service = new.service_named(user.service)
                if user.slot and service is not None and affinity_of(new, service) != NONE:
                    yield before, user


def departure_warnings(state: ClusterState, node: Node, tasks: Iterable[Task]) -> list[str]:
    """Name the volumes on a node which `tasks` must leave, and what becomes of them and of those tasks."""
    warnings: dict[str, None] = {}
    moving: dict[str, set[str]] = {}
    for task in sorted(tasks, key=user_of):
        user = user_of(task)
        service = state.services.get(task.service_id)
        if (sites := binds.sites(state, service, task)) and sites.node_ids == {node.id}:
            stays = f"the data in {', '.join(sites.paths)} stays on node {node.hostname}"
            advice = relocation_advice(state, task, sites.paths, node.id)
            warnings[f"{stays}: {user.name} waits until it can run there again. To move it, {advice}"] = None
        for name, requested in task_volumes(state, task, node.id).items():
            if (replicated := replicas.active(state, name)) is not None:
                warnings[replica_notes.drain_warning(state, replicated, node)] = None
                continue
            is_tied = (
                user.slot and affinity_of(state, service) != NONE and name not in scratch.sources(state, task)
            )
            if not is_tied or not is_local(state.volume_on(name, node.id) or requested):
                continue
            if (obstacle := obstacle_to_moving(state, name, node)) == "":
                moving.setdefault(name, set()).add(user.name)
                continue
            if sites and sites.node_ids == {node.id} and is_pinned(state, service, task):
                continue  # the volume follows when the user moves the task
            outcome = (
                f"waits until it can run there again, or until 'swarmpy volume move {name} --to NODE'"
                if is_pinned(state, service, task)
                else start_elsewhere(state, user, [name], node.id)
            )
            warning = f"volume {name} stays on node {node.hostname}: {user.name} {outcome}"
            warnings[f"{warning}; {obstacle}" if obstacle else warning] = None
    return [*(_move_warning(name, users, node) for name, users in moving.items()), *warnings]


def _move_warning(name: str, users: set[str], node: Node) -> str:
    return (
        f"volume {name} moves to another node, and {listed(users)} {'stops' if len(users) == 1 else 'stop'} "
        f"for the end of the copy: keep node {node.hostname} up until then (see 'swarmpy volume ls')"
    )


def obstacle_to_moving(state: ClusterState, name: str, node: Node) -> str | None:
    """Return why the leader cannot move the volume off the changed node, or "" if it will move it.

    Return None if it will not try.
    """
    names = volumes_moving_with(state, name, node.id)
    volumes = (state.volume_on(item, node.id) for item in names)
    if not any(volume is not None and must_leave(state, volume, node) for volume in volumes):
        return None
    try:
        choose_target(state, names, node.id, {})
    except FailedPrecondition as error:
        return error.message
    return ""


def describe_move(state: ClusterState, volume: Volume) -> str:
    """Describe the progress of a volume's move in a few words."""
    assert volume.move is not None
    move = volume.move
    target = node_name(state, volume.move.target)
    if move.phase == "failed":
        return f"move to {target} failed: {move.error}"
    percent = f" {min(99, 100 * move.copied // move.total)}%" if move.copied and move.total else ""
    return f"moving to {target} ({move.phase}{percent})"

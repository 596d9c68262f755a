"""Plans the automatic moves of volumes, under the affinities `auto` and `shared`.

It moves single-writer and shared volumes off nodes that their tasks must leave, and brings the volumes' other
tasks to them.

This only records the moves; manager/volumes/mover.py carries them out. A drain leaves a task running while
its volume has a move.
"""

from collections import defaultdict
from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model import ids
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.volumes import REQUIRED
from swarmpy.model.lifecycle import Availability, TaskState
from swarmpy.model.objects import Node, Task, Volume, VolumeMove, VolumeRestore
from swarmpy.model.specs import SECOND
from swarmpy.plan import constraints
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.nodes.status import availability, is_reachable
from swarmpy.plan.orchestrator.enforcer import evict, is_evicted
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler.volumes import obstacle_at_home
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volume_lifecycle.moves import choose_target, next_tasks, volumes_moving_with
from swarmpy.plan.volumes import scratch, shared
from swarmpy.plan.volumes.affinity import affinity_of, exclusive_volumes, owners, shared_by, sharers
from swarmpy.plan.volumes.homes import find_home
from swarmpy.plan.volumes.mounts import task_volumes, tasks_using
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

FIRST_RETRY, MAX_RETRY = SECOND, 300 * SECOND
"""The backoff (ns) after a failed move or restore, which doubles with each attempt."""
MAX_REMEMBERED_FAILURES = 10
FAILURE_RETENTION = 60 * SECOND
"""How long (ns) the failure of a requested move or restore is kept, for the clients that follow it."""


def plan(now: int, state: ClusterState) -> Plan:
    """Start the moves that are needed, retry those that failed, and drop those that are obsolete."""
    leaving = [volume for volume in state.volumes if must_leave(state, volume)]
    needed = {volume.move.id for volume in leaving if volume.move is not None}
    moves: dict[str, VolumeMove | None] = {}
    arriving: defaultdict[str, list[Task]] = defaultdict(list)
    for volume in state.moving_volumes():
        assert volume.move is not None
        move = volume.move
        is_over = retry_time(move) <= now or not (move.requested or move.id in needed)
        moves[volume.id] = None if is_over else move
        if not is_over and move.phase != "failed":
            tasks = next_tasks(state, [volume.name], volume.node_id)
            arriving[move.target] += [task for task in tasks if task not in arriving[move.target]]
    for volume in leaving:
        names = volumes_moving_with(state, volume.name, volume.node_id)
        group = [ids.volume_id(name, volume.node_id) for name in names]
        if not any(map(moves.get, group)):
            moves |= dict.fromkeys(group, _new_move(now, state, volume, names, arriving))
    changes = [
        Put(replace(volume, move=move), f"volume {volume.name} {'must move' if move else 'has no move'}")
        for key, move in moves.items()
        if (volume := state.volumes[key]).move != move
    ]
    wake_at = earliest(retry_time(move) for move in moves.values() if move and move.phase == "failed")
    return Plan((*changes, *_gather_readers(state), *_gather_sharers(state)), wake_at)


def must_leave(state: ClusterState, volume: Volume, node: Node | None = None) -> bool:
    """Return whether a single writer or sharer cannot stay on the volume's node, because of a drain or a
    constraint.

    `node` is for a change of the node that is not stored yet.
    """
    node = node or state.nodes.get(volume.node_id)
    if node is None or volume.missing or not is_reachable(node) or availability(node) == Availability.PAUSE:
        return False
    for user in volume.users:
        if not user.slot or (service := state.service_named(user.service)) is None:
            continue
        placements = (one.view.task_template.placement for one in (service, *partners(state, service)))
        is_allowed = all(constraints.node_matches(one.constraints, node) for one in placements)
        stays = availability(node) == Availability.ACTIVE and is_allowed
        if not stays and affinity_of(state, service) != REQUIRED:
            task = new_task(state.at, state, service, user.slot, origin="volume")
            followed = () if volume.unwritten else shared.followed_volumes(state, service, task)
            is_tied = volume.name in (*exclusive_volumes(state, service, task), *followed)
            if is_tied and volume.name not in scratch.sources(state, task):
                return True
    return False


def retry_time(move: VolumeMove | VolumeRestore) -> int:
    """Return when a failed move or restore is tried again or dropped (cluster time, ns)."""
    if move.phase != "failed":
        return 1 << 63
    backoff = min(FIRST_RETRY << len(move.failed_on), MAX_RETRY)
    return move.since + (FAILURE_RETENTION if move.requested else backoff)


def _new_move(
    now: int, state: ClusterState, volume: Volume, names: tuple[str, ...], arriving: dict[str, list[Task]]
) -> VolumeMove | None:
    """Return a move of the volumes `names`, or None if no node can take them. Adds to `arriving`."""
    last = volume.move if volume.move is not None and not volume.move.requested else None
    failed_on = (*last.failed_on, last.target)[-MAX_REMEMBERED_FAILURES:] if last else ()
    try:
        target = choose_target(state, names, volume.node_id, arriving, failed_on)
    except FailedPrecondition:
        return None
    arriving[target] += next_tasks(state, names, volume.node_id)
    key = ids.derive_id(volume.id, state.version, now)
    error = last.error if last else ""
    return VolumeMove(id=key, target=target, since=now, error=error, failed_on=failed_on)


def _gather_readers(state: ClusterState) -> Iterator[Change]:
    """Evict the tasks that read another copy of a volume than its single writer's, as happens when they
    start before that service exists.
    """
    evicted: set[str] = set()
    common = (name for name, mounts in sharers(state.services).items() if len(mounts) > 1)
    names = (name for name in common if name not in shared_by(state.services))
    for volume in (item for name in names for item in state.volumes_named(name)):
        if not any(item.users for item in state.volumes_named(volume.name) if item is not volume):
            continue
        if _is_as_before_upgrade(state, volume.name):
            continue
        for task in tasks_using(state, volume.name, volume.node_id):
            service = state.services.get(task.service_id)
            mounted = task_volumes(state, task, task.node_id)
            is_live = task.desired <= TaskState.RUNNING and not is_evicted(task) and task.id not in evicted
            if not (is_live and task.slot) or task.job or mounted[volume.name].writable:
                continue
            home = find_home(state, task) if owners(state, service, mounted[volume.name]) else None
            if home is None or home.node_id == task.node_id or home.elsewhere:
                continue
            if not obstacle_at_home(state, task, home.node_id):
                evicted.add(task.id)
                yield evict(task, f"volume {volume.name} is written on another node")


def _gather_sharers(state: ClusterState) -> Iterator[Change]:
    """Evict the tasks that got another node before their volume was shared. A reader stays until the volume
    has data, and the node with it has room.
    """
    for name in shared_by(state.services):
        node_id = shared.node_of(state, name)
        if not node_id:
            continue
        for task in shared.placed_tasks(state, name):
            if task.node_id == node_id or is_evicted(task) or _is_as_before_upgrade(state, name):
                continue
            if shared.writes_to(state, task, name) or _can_join(state, task, name, node_id):
                yield evict(task, f"the shared volume {name} is on another node")


def _is_as_before_upgrade(state: ClusterState, name: str) -> bool:
    """Return whether all tasks that mount the volume started before an upgrade gave the cluster new defaults.

    New defaults must not move running tasks, so these are brought together only once one of them is replaced.
    """
    if state.cluster is None or not state.cluster.upgraded_at:
        return False
    services = (service for service, _ in sharers(state.services).get(name, ()))
    tasks = (task for service in services for task in state.tasks_of(service.id))
    started = (task for task in tasks if task.status.state > TaskState.ASSIGNED and task.node_id)
    return all(task.created_at < state.cluster.upgraded_at for task in started)


def _can_join(state: ClusterState, task: Task, name: str, node_id: str) -> bool:
    home = find_home(state, task) if shared.current_copies(state, name) else None
    return home is not None and not home.elsewhere and not obstacle_at_home(state, task, node_id)

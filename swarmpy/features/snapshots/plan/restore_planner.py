"""Decides which node each restore goes to, when it starts, and what follows a failure.

features/snapshots/leader/restorer.py carries the restores out.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Sequence

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Task, Volume, VolumeRestore
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volume_lifecycle.moves import misfit, next_tasks, node_info
from swarmpy.plan.volume_lifecycle.relocation import MAX_REMEMBERED_FAILURES, retry_time
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.copies import is_left, is_replaceable
from swarmpy.plan.volumes.durability import safety
from swarmpy.plan.volumes.mounts import mounts_volume, user_of
from swarmpy.plan.volumes.restores import is_restoring, name_for, restore_of
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_CHANGES = 200
"""Volumes per plan, which bounds its Raft entry."""
MAX_PER_NODE = 2
"""Restores that a node runs at once."""


def name_on(state: ClusterState, volume: Volume, node_id: str) -> str:
    """Return the name under which the volume's users would mount it on another node."""
    tasks = next_tasks(state, [volume.name], volume.node_id)
    return name_for(state, tasks[0], volume, node_id) if tasks else volume.name


def end(volume: Volume, cause: str) -> Change:
    """Return the change that removes the volume's restore."""
    if volume.provisional and volume.hold is None:
        return Delete("volume", volume.id, cause)
    return Put(replace(volume, restore=None), cause)


def groups(volumes: Sequence[Volume]) -> list[list[Volume]]:
    """Group the volumes that are on one node and tied by a common user."""
    by_node: defaultdict[str, list[list[Volume]]] = defaultdict(list)
    for volume in volumes:
        found = by_node[volume.node_id]
        users = set(volume.users)
        tied = [group for group in found if any(users.intersection(item.users) for item in group)]
        found[:] = [group for group in found if group not in tied]
        found.append([*(item for group in tied for item in group), volume])
    return [group for found in by_node.values() for group in found]


def startable(state: ClusterState, running: Collection[str]) -> Iterator[Volume]:
    """Yield the volumes whose restores can start now. `running` has the IDs of the volumes being restored."""
    waiting = [item for item in state.restoring_volumes() if restore_of(item).phase != "failed"]
    busy = Counter(restore_of(item).target for item in waiting if item.id in running)
    for volume in sorted(waiting, key=lambda item: (not item.users, restore_of(item).total)):
        node = state.nodes.get(restore_of(volume).target)
        # A requested restore on an unreachable node starts, so that it fails at once.
        is_due = not is_reachable(node) if restore_of(volume).requested else False
        if node is not None and node.status.state is NodeState.READY:
            is_due = busy[node.id] < MAX_PER_NODE
        if is_due and volume.id not in running:
            busy[restore_of(volume).target] += 1
            yield volume


def plan(now: int, state: ClusterState) -> Plan:
    """Drop the restores that are obsolete, retry those that failed, and choose the missing targets."""
    changes: list[Change] = []
    unplaced: list[Volume] = []
    for volume in state.restoring_volumes():
        restore = restore_of(volume)
        is_over = retry_time(restore) <= now if restore.requested else is_left(volume)
        if is_over:
            changes.append(end(volume, "its restore is over"))
        elif restore.requested:
            continue
        elif not restore.target:
            unplaced.append(volume)
        elif (retried := _retried(now, state, volume)) is not None:
            changes.append(Put(replace(volume, restore=retried), "its restore starts again"))
    if not changes and any(node.status.state is NodeState.READY for node in state.nodes):
        targets = Targets(state)
        for group in sorted(groups(unplaced), key=targets.priority):
            changes += (
                Put(item, "it is to be restored")
                for item in _placed(now, state, targets, group)
                if item != state.volumes[item.id]
            )
            if len(changes) >= MAX_CHANGES:
                break
    failed = (item.restore for item in state.restoring_volumes())
    return Plan(tuple(changes), earliest(retry_time(one) for one in failed if one and one.phase == "failed"))


def _retried(now: int, state: ClusterState, volume: Volume) -> VolumeRestore | None:
    """Return the restore as it starts again, or None if it goes on as it is."""
    restore = restore_of(volume)
    again = replace(restore, phase="queued", since=now, copied=0)
    has_returned = restore.target != volume.node_id and is_reachable(state.nodes.get(volume.node_id))
    is_unfinished = restore.written and restore.overwrite and restore.target == volume.node_id
    is_awaited = is_unfinished and restore.target in state.nodes
    is_lost = not is_reachable(state.nodes.get(restore.target)) and not is_awaited
    if is_lost or (has_returned and not restore.written):
        return replace(again, target="", written=False)
    if retry_time(restore) > now:
        return None
    again = replace(again, failed_on=(*restore.failed_on, restore.target)[-MAX_REMEMBERED_FAILURES:])
    is_global = bool(volume.users) and not any(user.slot for user in volume.users)
    return again if is_global or restore.written else replace(again, target="")


def _placed(now: int, state: ClusterState, targets: Targets, group: list[Volume]) -> list[Volume]:
    """Return the volumes with their restore's target node or error, or an empty list if they must wait.

    If their own node is still reachable, it is the target. There, a volume that has data is kept as it is.
    """
    node_id = group[0].node_id
    try:
        if (node := state.nodes.get(node_id)) is None or not is_reachable(node):
            node_id = targets.choose(group)
        elif node.status.state is not NodeState.READY:
            return []
    except FailedPrecondition as error:
        return [replace(item, restore=replace(restore_of(item), error=error.message)) for item in group]
    return [with_target(now, state, item, node_id) for item in group]


def with_target(now: int, state: ClusterState, volume: Volume, node_id: str) -> Volume:
    """Return the volume with a restore that goes to the node."""
    restore = restore_of(volume)
    name = name_on(state, volume, node_id)
    error = restore.error if restore.failed_on else ""
    return replace(volume, restore=replace(restore, target=node_id, name=name, since=now, error=error))


class Targets:
    """Chooses nodes for groups of volumes, and accounts for the restores that have a node already."""

    def __init__(self, state: ClusterState) -> None:
        self._state = state
        self._nodes = [node for node in state.nodes if node.status.state is NodeState.READY]
        self._arriving: defaultdict[str, dict[str, Task]] = defaultdict(dict)
        self._taken: dict[tuple[str, str], str] = {}
        """The IDs of the volumes being restored, by the target node's ID and the volume's name on
        that node.
        """
        self._waiting = {
            user_of(item) for item in state.unassigned_tasks() if item.desired <= TaskState.RUNNING
        }
        for volume in filter(is_restoring, state.restoring_volumes()):
            if restore_of(volume).target:
                self._record([volume], restore_of(volume).target)

    def priority(self, group: list[Volume]) -> tuple[bool, bool, int, bool, str]:
        """Return a group's sort key. The order matters because a node takes only one volume of each name.

        Groups with waiting tasks come first, then those with users, then the lowest slots, and then the
        groups whose former node has a successor with the same hostname.
        """
        users = {user for item in group for user in item.users}
        former = group[0].node_name
        first_slot = min((user.slot for user in users if user.slot), default=0)
        has_namesake = any(node.hostname == former for node in self._nodes)
        return self._waiting.isdisjoint(users), not users, first_slot, not has_namesake, former

    def choose(self, group: list[Volume]) -> str:
        """Return the ID of the node for a group. Raises FailedPrecondition if none can take it."""
        failed_on = [key for item in group for key in restore_of(item).failed_on]
        is_replicated = any(self._state.replicated_named(item.name) for item in group)

        def rank(node: Node) -> tuple[int, int, bool, bool, int]:
            has_old_copy = any(is_replaceable(self._state, item.name, node.id) for item in group)
            load = len(self._state.tasks_on(node.id)) + len(self._arriving[node.id])
            risk = -safety(node) if is_replicated else 0
            return failed_on.count(node.id), risk, has_old_copy, node.hostname != group[0].node_name, load

        obstacles = []
        for node in sorted(self._nodes, key=rank):
            obstacle = sickness.describe(node) or self.obstacle(group, node)
            if not obstacle and not is_active(node):
                obstacle = "it is not active"
            if not obstacle:
                self._record(group, node.id)
                return node.id
            obstacles.append(f"{node.hostname}: {obstacle}")
        raise FailedPrecondition(
            f"no node can take volume {', '.join(item.name for item in group)} of node {group[0].node_name} "
            f"({'; '.join(sorted(obstacles)[:3]) or 'none is ready'}): add a node that can"
        )

    def obstacle(self, group: list[Volume], node: Node, *, overwrite: bool = False) -> str:
        """Return why the group cannot be restored on the node, or ""."""
        state = self._state
        for volume in group:
            name = name_on(state, volume, node.id)
            there = state.volume_on(name, node.id)
            if self._taken.get((node.id, name), volume.id) != volume.id:
                return f"it gets another copy of {name}"
            if obstacle := replicas.import_obstacle(state, name, node.id):
                return obstacle
            if there is not None and (users := [user.name for user in there.users if user.slot]):
                return f"{users[0]} uses the volume {name} there"
            if there is not None and not (
                there.provisional or overwrite or is_replaceable(state, name, node.id)
            ):
                return f"it has a volume {name} already"
        if (home := self._home(group)) is not None and home.id != node.id:
            return f"the other volumes of the task are on node {home.hostname}"
        tasks = self._tasks(group)
        others = [task for key, task in self._arriving[node.id].items() if key not in tasks]
        info = node_info(state, node, others)
        # With `overwrite`, a global service's task is already on the node, so it is not checked.
        checked = (task for task in tasks.values() if task.slot or not overwrite)
        return next(filter(None, (misfit(state, task, info) for task in checked)), "")

    def _home(self, group: list[Volume]) -> Node | None:
        """Return the node that has other volumes of the group's slots, or that they are being restored to."""
        state = self._state
        members = {item.id for item in group}
        for task in self._tasks(group).values():
            if not task.slot:
                continue
            user = user_of(task)
            for other in state.volumes_of(user):
                is_needed = user in other.users and mounts_volume(state, task, other)
                node = state.nodes.get(restore_of(other).target if is_restoring(other) else other.node_id)
                if is_needed and other.id not in members and is_reachable(node):
                    return node
        return None

    def _tasks(self, group: list[Volume]) -> dict[str, Task]:
        tasks = next_tasks(self._state, [item.name for item in group], group[0].node_id)
        return {user_of(task).name: task for task in tasks}

    def _record(self, group: list[Volume], node_id: str) -> None:
        self._arriving[node_id] |= self._tasks(group)
        self._taken |= {(node_id, name_on(self._state, item, node_id)): item.id for item in group}

"""Scheduling of a task that mounts named volumes: on the node with its data, on any node, or not yet.

A task that does not get its node is left with a decision that further assignments cannot change, so planning
again changes nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from swarmpy.model.lifecycle import NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task, VolumeUser
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.nodes.status import availability, is_active, is_reachable, is_usable
from swarmpy.plan.scheduler.explain import NodeVerdict
from swarmpy.plan.scheduler.filters import (
    NodeInfo,
    Requirements,
    build_node_info,
    has_capacity,
    passes_static_filters,
    placement_requirements,
)
from swarmpy.plan.scheduler.volume_queue import Dependency
from swarmpy.plan.volumes.affinity import NONE, REQUIRED, Home, affinity_of, find_home, home_node_id
from swarmpy.plan.volumes.mounts import mounts_volume, node_name, task_volumes, user_of, volume_mounts
from swarmpy.state.snapshot import ClusterState

NO_ROOM = "has no room for the task (reservations, host ports or replicas per node)"
_UNSUITABLE = "does not meet the task's constraints, platform or plugins"
_ELSEWHERE = "to start elsewhere, on an empty volume or an older copy"
_GIVE_UP = f"set --volume-affinity preferred {_ELSEWHERE}"
_IMPORT = "import a backup on another node with 'swarmpy volume import'"


@dataclass(frozen=True, slots=True)
class Wait:
    """What a task is waiting for, and what the user can do about it."""

    text: str
    remedy: str = ""

    @property
    def reason(self) -> str:
        """The task's pending reason."""
        return f"waiting for {self.text}: {self.remedy}" if self.remedy else f"waiting for {self.text}"


@dataclass(frozen=True, slots=True)
class _Occupants:
    """A node's tasks that hold resources: their slots, and those of them that are stopping."""

    slots: set[VolumeUser]
    stopping: dict[VolumeUser, list[Task]]


class VolumePlacement:
    """Decides on pending tasks for one cluster state. `info_of` returns None for a removed node."""

    def __init__(self, state: ClusterState, info_of: Callable[[str], NodeInfo | None]) -> None:
        self._state, self._info_of = state, info_of
        self._occupants: dict[str, _Occupants] = {}

    def decide(self, task: Task, required: Requirements) -> NodeInfo | Wait | None:
        """Return the node for the task, or what it must wait for, or None if its volumes leave it free."""
        state = self._state
        holds = {
            volume.node_id: Wait(
                f"volume {volume.name} on node {node_name(state, volume.node_id)}, which is held for "
                f"{volume.hold.reason or 'an operation'}"
            )
            for volume in state.held_volumes()
            if volume.hold is not None and mounts_volume(state, task, volume)
        }
        if task.node_id:
            return holds.get(task.node_id)
        affinity = affinity_of(state, state.services.get(task.service_id))
        home = find_home(state, task) if affinity != NONE or task.after_hold else None
        if home is not None:
            decision = holds.get(home.node_id) or self._at_home(task, required, home, affinity)
            if decision is not None:
                return decision
        return next(iter(holds.values()), None)  # the held volume may be the target of an import or a move

    def dependencies(self, task: Task) -> set[Dependency]:
        """Return everything that `decide` reads for the task, except for the cluster object."""
        state, user = self._state, user_of(task)
        names = task_volumes(state, task, task.node_id)
        volumes = [item for item in state.volumes_of(user) if user in item.users] if user.slot else []
        volumes += state.held_volumes()
        if user.slot and (home := find_home(state, task)) is not None:
            volumes += home.volumes
        return {
            ("service", task.service_id),
            ("user", user.name),
            *(("volume", name) for name in (*names, *(volume.name for volume in volumes))),
            *(("node", volume.node_id) for volume in volumes),
        }

    def _at_home(
        self, task: Task, required: Requirements, home: Home, affinity: str
    ) -> NodeInfo | Wait | None:
        names = sorted(volume.name for volume in home.volumes)
        where = f"volume {', '.join(names)} on node {node_name(self._state, home.node_id)}"
        move = f"move the volume with 'swarmpy volume move {names[0]} --to NODE'"
        info = self._info_of(home.node_id)
        if info is None:
            wait = Wait(f"{where}, which was removed", _IMPORT)
        elif not is_reachable(info.node):
            wait = Wait(f"{where}, which is down", f"start the node, {_IMPORT}")
        elif not passes_static_filters(required, info):
            wait = Wait(f"{where}, which {_UNSUITABLE}", move)
        elif not is_usable(info.node):
            wait = Wait(f"{where}, which is drained", f"set the node to active, {move}")
        else:
            decision = self._on_usable_node(task, required, info, where)
            if not isinstance(decision, str):
                return decision
            wait = Wait(f"{where}, which {decision}", move)
            if task.after_hold:  # copying a volume must not be what separates a task from it
                return wait
        return Wait(wait.text, f"{wait.remedy}, or {_GIVE_UP}") if affinity == REQUIRED else None

    def _on_usable_node(
        self, task: Task, required: Requirements, info: NodeInfo, where: str
    ) -> NodeInfo | Wait | str:
        """Return the node, or a wait that ends by itself, or else why the node cannot take the task."""
        if obstacle := _unavailable(info.node):
            return obstacle
        if info.node.status.state is not NodeState.READY:  # it is soon either ready or down
            return Wait(f"{where}, which is not connected")
        if info.node.description.problem:  # as with running tasks, a slow or restarting Engine moves nothing
            return Wait(f"{where}, which reports a problem", "repair the node, or drain it")
        user, occupants = user_of(task), self._occupants_of(info.node.id)
        for old in occupants.stopping.get(user, ()):
            # Promotion keeps a READY task from starting, but only until its own service's tasks have stopped.
            if task.desired > TaskState.READY or old.service_id != task.service_id:
                return Wait(f"{where}, where the previous task is still stopping")
        if has_capacity(required, info, task.service_id):
            return info
        if occupants.stopping:
            return Wait(f"{where}, where stopping tasks still hold resources or ports")
        if user in occupants.slots:
            return Wait(
                f"{where}, which has no room for the new task beside the old one",
                f"free resources there, or set --volume-affinity none {_ELSEWHERE}",
            )
        return NO_ROOM

    def _occupants_of(self, node_id: str) -> _Occupants:
        if node_id not in self._occupants:
            found = self._occupants[node_id] = _Occupants(set(), {})
            for task in self._state.tasks_on(node_id):
                if holds_resources(task.status.state):
                    found.slots.add(user_of(task))
                    if task.desired > TaskState.RUNNING:
                        found.stopping.setdefault(user_of(task), []).append(task)
        return self._occupants[node_id]


def _unavailable(node: Node) -> str:
    return "" if is_active(node) else f"is set to {availability(node).api_name}"


def _requirements(state: ClusterState, task: Task) -> Requirements:
    return placement_requirements(summarize_networks(state), task.template, task.endpoint, task.job)


def needs_stop_first(state: ClusterState, service: Service, old: Task, new: Task) -> bool:
    """Return whether a start-first update must stop `old` first, because `new` belongs on the same node and
    only fits there in its place.
    """
    node = state.nodes.get(old.node_id)
    if node is None or new.node_id or home_node_id(state, service, new) != node.id or not is_active(node):
        return False
    required, tasks = _requirements(state, new), state.tasks_on(node.id)
    beside = build_node_info(node, 0, tasks)
    instead = build_node_info(node, 0, [task for task in tasks if task.id != old.id])
    return (
        passes_static_filters(required, beside)
        and not has_capacity(required, beside, service.id)
        and has_capacity(required, instead, service.id)
    )


def obstacle_at_home(state: ClusterState, task: Task, node_id: str) -> str:
    """Return why a planned task could not take its slot's place on the node with its data, or ""."""
    node = state.nodes.get(node_id)
    if node is None or not is_reachable(node):
        return "is down" if node else "was removed"
    user, required = user_of(task), _requirements(state, task)
    staying = (item for item in state.tasks_on(node_id) if item.desired <= TaskState.RUNNING)
    info = build_node_info(node, 0, [item for item in staying if user_of(item) != user])
    if not passes_static_filters(required, info):
        return _UNSUITABLE
    return _unavailable(node) or ("" if has_capacity(required, info, task.service_id) else NO_ROOM)


def with_volume_waits(
    state: ClusterState, task: Task, verdicts: list[NodeVerdict]
) -> tuple[list[NodeVerdict], str]:
    """Return the verdicts for a pending task, and the remedy if it waits for a volume, or else "".

    During such a wait no node fits, and no node has a remedy of its own.
    """

    def info_of(node_id: str) -> NodeInfo | None:
        node = state.nodes.get(node_id)
        return build_node_info(node, 0, state.tasks_on(node_id)) if node is not None else None

    if task.id not in state.tasks or not volume_mounts(task.template):
        return verdicts, ""
    wait = VolumePlacement(state, info_of).decide(task, _requirements(state, task))
    if not isinstance(wait, Wait):
        return verdicts, ""
    reason, change = f"the task waits for {wait.text}", wait.remedy or f"wait for {wait.text}"
    blocked = [
        NodeVerdict(item.node_id, item.node, fits=False, reasons=(*item.reasons, reason)) for item in verdicts
    ]
    return blocked, change

"""Finds room for a clone: a node for each volume, with the memory and CPU that its services reserve."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.features.clones.plan.copies import Copy
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import holds_resources
from swarmpy.model.objects import Node, Service, VolumeRestore
from swarmpy.model.streams.disks import DiskUsage
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.nodes.status import is_active, is_reachable
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.state.cluster_state import ClusterState

KEPT_FREE = 0.05
"""The share of a disk that a clone leaves to the other stacks on it."""

Wanted = tuple[Copy, VolumeRestore]


@dataclass(slots=True)
class _Group:
    """Services that must run on one node because they share volumes, and those volumes."""

    services: set[str]
    volumes: list[Wanted] = field(default_factory=list)


class _Room:
    """What a node has left. One that did not report its disk in time checks that before it reads a volume."""

    def __init__(self, state: ClusterState, node: Node, disk: DiskUsage | None) -> None:
        self.node = node
        tasks = (one for one in state.tasks_on(node.id) if holds_resources(one.status.state))
        reserved = [task.view.resources.reservations for task in tasks]
        self._memory = node.description.memory_bytes - sum(one.memory_bytes for one in reserved)
        self._cpus = node.description.nano_cpus - sum(one.nano_cpus for one in reserved)
        self._bytes = None
        if disk is not None:
            self._bytes = max(0, disk.free_bytes - int(KEPT_FREE * (disk.used_bytes + disk.free_bytes)))

    def take(self, services: Sequence[Service], size: int) -> str:
        """Set room aside for the services and `size` bytes, or return why there is none."""
        reserved = [one.view.task_template.resources.reservations for one in services if one.view.replicas]
        memory = sum(one.memory_bytes for one in reserved)
        cpus = sum(one.nano_cpus for one in reserved)
        if not is_reachable(self.node) or not is_active(self.node):
            return "is down or not active"
        if not all(is_eligible(one, self.node) for one in services):
            return "does not meet the constraints"
        if (memory and memory > self._memory) or (cpus and cpus > self._cpus):
            return "lacks the reserved memory or CPU"
        if self._bytes is not None and size > self._bytes:
            return f"has {self._bytes >> 20:,} MiB to spare, of {-(-size >> 20):,} MiB"
        self._memory -= memory
        self._cpus -= cpus
        if self._bytes is not None:
            self._bytes -= size
        return ""


def place(
    state: ClusterState, services: Iterable[Service], wanted: Sequence[Wanted], disks: Mapping[str, DiskUsage]
) -> list[VolumeRestore]:
    """Return the restores with their targets. Raises FailedPrecondition if there is no room.

    A volume stays where the clone has it, and otherwise goes beside the source's, if it fits there.
    """
    by_name = {service.name: service for service in services}
    rooms = {node.id: _Room(state, node, disks.get(node.id)) for node in state.nodes}
    restores: list[VolumeRestore] = []
    for group in _groups(by_name, wanted):
        names = sorted(group.services & by_name.keys())
        new = [by_name[name] for name in names if state.service_named(name) is None]
        if not new and not group.volumes:
            continue
        size = sum(max(restore.total, copy.space) for copy, restore in group.volumes)
        reasons = []
        for room in _candidates(state, group, rooms):
            if not (reason := room.take(new, size)):
                restores += (replace(one, name=copy.name, target=room.node.id) for copy, one in group.volumes)
                break
            reasons.append(f"node {room.node.hostname} {reason}")
        else:
            raise FailedPrecondition(
                f"there is no room for {', '.join(sorted(group.services))}: {'; '.join(reasons[:5])}. "
                "Nothing was changed: make room, or add a node"
            )
    return restores


def _groups(services: Iterable[str], wanted: Sequence[Wanted]) -> list[_Group]:
    groups = [_Group({name}) for name in services]
    for copy, restore in wanted:
        merged = _Group(set(copy.services), [(copy, restore)])
        for group in [one for one in groups if one.services & copy.services]:
            groups.remove(group)
            merged.services |= group.services
            merged.volumes += group.volumes
        groups.append(merged)
    return sorted(groups, key=lambda group: (not group.volumes, min(group.services)))


def _candidates(state: ClusterState, group: _Group, rooms: Mapping[str, _Room]) -> list[_Room]:
    copies = [copy for copy, _ in group.volumes]
    fixed = [one.node_id for copy in copies for one in current_copies(state, copy.name)]
    fixed += (copy.node_id for copy in copies if copy.is_bound_to_node)
    if held := [rooms[key] for key in fixed if key in rooms]:
        return held[:1]
    homes = {copy.node_id for copy in copies}
    return sorted(rooms.values(), key=lambda room: (room.node.id not in homes, room.node.hostname))

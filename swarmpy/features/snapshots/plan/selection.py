"""Which volumes a snapshot holds, and which of them it must read at one instant."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

from swarmpy.features.snapshots.plan.exclusion import excluded_names, is_anonymous
from swarmpy.model.labels.snapshots import COMMAND_LABEL, is_excluded
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import SnapshotSettings, Volume, VolumeSnapshot
from swarmpy.model.snapshots import is_volume_directory, volume_directory
from swarmpy.model.streams.snapshots import EXCLUDED
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import NamedVolume, is_local, task_volumes
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.plan.volumes.saved import Key, volume_entries
from swarmpy.state.cluster_state import ClusterState

NOT_IN_ENGINE = (
    "it is bound to a device or a host directory, which snapshots cannot restore: back that up by other "
    "means, and leave the volume out with 'swarmpy snapshot configure --exclude'"
)

Group = dict[str, tuple[str, ...]]
"""The names of volumes that are read at one instant, by node ID."""


@dataclass(slots=True)
class Selection:
    """What a snapshot does about each volume."""

    volumes: dict[Key, LocalVolume] = field(default_factory=dict)
    """The volumes that the snapshot reads."""
    errors: dict[Key, str] = field(default_factory=dict)
    """The volumes that the snapshot should read but cannot, each with the reason."""
    excluded: set[Key] = field(default_factory=set)
    groups: list[Group] = field(default_factory=list)


def commands(state: ClusterState) -> dict[str, str]:
    """Return the snapshot commands by service ID."""
    labelled = ((service.id, service.view.labels.get(COMMAND_LABEL, "")) for service in state.services)
    return {key: command for key, command in labelled if command.strip()}


def needing_command(state: ClusterState, node_id: str) -> set[str]:
    """Return the node's volumes that a task with a snapshot command writes to, or is about to."""
    services = commands(state)
    tasks = (one for one in state.tasks_on(node_id) if one.service_id in services and not one.job)
    wanted = (task for task in tasks if task.desired <= TaskState.RUNNING and not task.only_pulls)
    return {
        name for task in wanted for name, one in task_volumes(state, task, node_id).items() if one.writable
    }


def select(
    state: ClusterState, settings: SnapshotSettings, listings: Mapping[str, Sequence[LocalVolume] | str]
) -> Selection:
    """Decide on every volume, given each node's volumes or why it did not list them."""
    selection = Selection()
    entries = volume_entries(state)
    for node_id, listing in sorted(listings.items()):
        if isinstance(listing, str):
            known = {key: entry for key, entry in entries.items() if key[1] == node_id}
            selection.errors |= dict.fromkeys(_expected_on(state, node_id, known), listing)
            selection.excluded.update(key for key, entry in known.items() if entry.method == EXCLUDED)
            continue
        for volume in listing:
            key = volume.name, node_id
            if not _holds_data(volume, state.volume_on(*key)) or replicas.is_dormant(state, *key):
                continue
            if is_excluded(volume.labels):
                selection.excluded.add(key)
            elif not is_volume_directory(volume_directory("cluster", node_id, volume.name)):
                selection.errors[key] = "its name is not one that the Engine's local driver allows"
            elif volume.on_disk and "device" not in volume.options:  # a restore would apply these options
                selection.volumes[key] = volume
            else:
                selection.errors[key] = NOT_IN_ENGINE
    for record in filter(is_restoring, state.restoring_volumes()):
        selection.errors[record.name, record.node_id] = "it is being restored"
    found = (*selection.volumes, *selection.errors)
    names = excluded_names(state, {name for name, _ in found}, settings.exclude)
    selection.excluded.update(key for key in found if key[0] in names)
    selection.errors = {key: one for key, one in selection.errors.items() if key not in selection.excluded}
    left_out = selection.excluded | selection.errors.keys()
    selection.volumes = {key: one for key, one in selection.volumes.items() if key not in left_out}
    selection.groups = _groups(state, selection.volumes)
    return selection


def _holds_data(volume: LocalVolume, record: Volume | None) -> bool:
    if is_anonymous(volume.name) or not is_local(NamedVolume(volume.name, volume.driver, volume.options)):
        return False
    return record is None or not record.moved_to


def _expected_on(state: ClusterState, node_id: str, entries: Mapping[Key, VolumeSnapshot]) -> list[Key]:
    """Return the volumes with current data that a node that does not answer is known to have."""
    known = {key for key, entry in entries.items() if not entry.retired}
    for record in state.volumes_on(node_id):
        if record.moved_to or (record.left_by and not record.users) or not is_local(record):
            known.discard((record.name, node_id))
        elif record.users or record.unclaimed:
            known.add((record.name, node_id))
    return sorted(key for key in known if not replicas.is_dormant(state, *key))


def _groups(state: ClusterState, volumes: Mapping[Key, LocalVolume]) -> list[Group]:
    """Join the volumes that one service writes to on any node, or that one standalone container mounts."""
    owners = {
        key: {item.id for item in volume.containers if item.running and not item.task_id}
        for key, volume in volumes.items()
    }
    for task in state.tasks:
        if task.node_id and holds_resources(task.status.state):
            for name, mount in task_volumes(state, task, task.node_id).items():
                if mount.writable and (name, task.node_id) in owners:
                    owners[name, task.node_id].add(task.service_id)
    joined: list[tuple[set[str], list[Key]]] = []
    for key, own in sorted(owners.items()):
        related = [item for item in joined if item[0] & own]
        joined = [item for item in joined if not item[0] & own]
        joined.append(
            (own.union(*(one for one, _ in related)), [key, *(k for _, keys in related for k in keys)])
        )
    return [_by_node(sorted(keys)) for _, keys in joined]


def _by_node(keys: list[Key]) -> Group:
    nodes = sorted({node_id for _, node_id in keys})
    return {node_id: tuple(name for name, where in keys if where == node_id) for node_id in nodes}

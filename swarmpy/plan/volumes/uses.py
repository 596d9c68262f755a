"""Finds what tasks have mounted on their nodes, including data that the volume records lack.

The records lack the folders of jobs and global services, and all mounts of a task that was never healthy,
because those tie no task to a node. Snapshots need them too.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from swarmpy.model.choices import SCRATCH
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.lookup.choices import is_chosen
from swarmpy.plan.volumes.data import Storage, classify
from swarmpy.plan.volumes.mounts import has_started
from swarmpy.plan.volumes.scratch import is_scratch_path
from swarmpy.state.cluster_state import ClusterState

Key = tuple[str, str]
"""A volume's name or a bind source's path, and its node's ID."""


class Use(NamedTuple):
    """One mount of a task."""

    task: Task
    mount: Storage


def of_services(state: ClusterState, services: Iterable[Service]) -> dict[Key, list[Use]]:
    """Return the mounts of each slot's last container.

    A mount without a lasting name is listed as SERVICE:PATH.
    """
    found = defaultdict[Key, list[Use]](list)
    for service in services:
        for task in _last_started(state, service):
            for mount in _mounts(state, service, task):
                found[mount.source or f"{service.name}:{mount.target}", task.node_id].append(Use(task, mount))
    return dict(found)


def _mounts(state: ClusterState, service: Service, task: Task) -> Iterator[Storage]:
    for mount in classify(state, task, service):
        # No task waits for a bind source with a template, but it may hold data.
        if mount.kind == "bind" and "{{" in mount.source:
            yield replace(mount, source="", is_scratch=is_chosen(state, SCRATCH, service.name, mount.target))
        else:
            yield mount


def _last_started(state: ClusterState, service: Service) -> Iterable[Task]:
    started = [
        task
        for task in state.tasks_of(service.id)
        if has_started(task) and task.node_id in state.nodes and task.desired < TaskState.REMOVE
        if not (task.is_canary and task.desired > TaskState.RUNNING)
    ]
    started.sort(key=lambda task: (task.created_at, task.id))
    return {task.slot_key: task for task in started}.values()


def scratch_names(uses: Mapping[Key, list[Use]]) -> set[str]:
    """Return the sources that tasks write to, but that hold data for none of them."""
    mounts = [(name, use.mount) for (name, _), found in uses.items() for use in found]
    written = {name for name, mount in mounts if mount.is_written and mount.source}
    return written - {name for name, mount in mounts if mount.holds_data}


def unwritten(state: ClusterState, uses: Mapping[Key, list[Use]]) -> dict[str, str]:
    """Return the kept volumes of images that are scratch only until a task writes, each with its service."""
    return {
        mount.source: task.service_name
        for own in uses.values()
        for task, mount in own
        if mount.kind == "image" and mount.source and mount.is_scratch
        if not is_scratch_path(state, task.service_name, mount.target)
    }


def unrecorded(state: ClusterState, uses: Mapping[Key, list[Use]]) -> dict[Key, set[str]]:
    """Return the data on the nodes' disks that the records may not show, with the services that write it."""
    found = defaultdict[Key, set[str]](set)
    for key, own in uses.items():
        record = state.volume_on(*key)
        if record is not None and (record.moved_to or record.left_by) and not record.users:
            continue
        for task, mount in own:
            is_unknown = (mount.kind == "bind" and mount.is_path) or (
                mount.is_local_volume and not task.volumes_recorded
            )
            if mount.holds_data and is_unknown:
                found[key].add(task.service_name)
    return dict(found)

"""Keeps the volumes that only an image declares (`VOLUME`) for a service with one replica.

The Engine makes such a volume up for the first task. Once the node has reported its name, that task and its
successors have a mount of it in their copy of the template, so everything else treats it as a named volume.
The same goes for the anonymous volumes of a task that started before its affinity gave them names.
"""

import json
import posixpath
from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from operator import attrgetter

from msgspec.structs import replace

from swarmpy.model.labels import autoscale, canary
from swarmpy.model.labels.volumes import IMAGE_PATH_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import ImageVolume, Service, Task, Volume, VolumeUser
from swarmpy.model.specs import compact_json, template_view
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import anonymous
from swarmpy.plan.volumes.affinity import is_automatic, protects_data
from swarmpy.plan.volumes.data import needs_name
from swarmpy.plan.volumes.lineage import as_old_copy
from swarmpy.plan.volumes.mounts import new_volume, user_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table, TableChange


def runs_one_task(service: Service) -> bool:
    """Return whether the service never asks for two tasks at a time."""
    spec = service.view
    if spec.mode.api_name != "replicated" or spec.replicas > 1:
        return False
    overlaps = spec.update_config is not None and spec.update_config.order == "start-first"
    return not (overlaps or autoscale.LABEL in spec.labels or canary.LABEL in spec.labels)


def applies_to(state: ClusterState, service: Service) -> bool:
    """Return whether the service's image volumes are kept."""
    return runs_one_task(service) and protects_data(state, service)


def with_kept_volumes(state: ClusterState, service: Service, slot: int | str, template: str) -> str:
    """Return a new task's template (JSON) with names for its anonymous volumes, and mounts of its image's.
    The first slot takes over those of a higher one that was the last to remain.
    """
    names = {}
    for volume in kept_by_service(state).get(service.name, ()):
        is_own = isinstance(slot, int) and VolumeUser(service.name, slot) in volume.users
        if volume.kept_for and (is_own or (slot == 1 and applies_to(state, service))):
            names[volume.kept_for.path] = volume.name
    return _with_volumes(state, service, template, names)


def _with_volumes(state: ClusterState, service: Service, template: str, names: Mapping[str, str]) -> str:
    if '"Mounts"' in template and _names_anonymous(state, service):
        template = anonymous.with_names(template, service.name, tuple(sorted(names.items())))
    return with_mounts(template, names) if names and applies_to(state, service) else template


def _names_anonymous(state: ClusterState, service: Service) -> bool:
    return not service.view.is_job and is_automatic(state, service)


def with_mounts(template: str, names: Mapping[str, str]) -> str:
    """Return the template (JSON) with mounts of the volumes `names`, by path, where it has none yet."""
    paths = sorted(names.keys() - mounted_paths(template))
    if not paths:
        return template
    raw = json.loads(template)
    mounts = raw["ContainerSpec"]["Mounts"] = raw["ContainerSpec"].get("Mounts") or []
    for path in paths:
        options = {"Labels": {IMAGE_PATH_LABEL: path}}
        mounts.append({"Type": "volume", "Source": names[path], "Target": path, "VolumeOptions": options})
    return compact_json(raw)


@lru_cache(maxsize=20_000)
def mounted_paths(template: str) -> frozenset[str]:
    """Return the targets of a task template's (JSON) mounts."""
    return frozenset(posixpath.normpath(mount.target) for mount in template_view(template).container.mounts)


def unmounted_volumes(task: Task) -> dict[str, str]:
    """Return the names of the volumes that a running task could keep but has no mount of, by path."""
    if not task.status.reusable_volumes or not task.desired is task.status.state is TaskState.RUNNING:
        return {}
    named = mounted_paths(task.template) - _anonymous_paths(task)
    return {path: name for path, name in task.status.reusable_volumes if path not in named}


def _anonymous_paths(task: Task) -> set[str]:
    return {posixpath.normpath(mount.target) for mount in task.view.container.mounts if needs_name(mount)}


def plan(_now: int, state: ClusterState, unrecorded: Mapping[str, Task], _limit: int) -> Plan:
    """Give running tasks mounts of the volumes that they are to keep, and have those recorded."""
    changes: list[Change] = []
    for _, task in sorted(unrecorded.items()):
        service = state.services.get(task.service_id)
        if service is not None and (names := _due_volumes(state, service, task)):
            changes += _keep(state, service, task, names)
    return Plan(tuple(changes))


def _due_volumes(state: ClusterState, service: Service, task: Task) -> dict[str, str]:
    """Return the reported volumes that should now be kept for the task's slot, by path.

    None is if another node or slot has one of the names, since the report is not trusted. Nor is any if the
    task has a successor, which has its own volumes.
    """
    reported = unmounted_volumes(task)
    declared = _anonymous_paths(task)
    if not reported or task.is_canary or not task.slot:
        return {}
    paths = reported.keys() - declared if applies_to(state, service) else set()
    if _names_anonymous(state, service):
        if not declared <= reported.keys():
            return {}
        paths |= declared
    copies = (item for path in paths for item in state.volumes_named(reported[path]))
    if not paths or any(item.node_id != task.node_id or set(item.users) - {user_of(task)} for item in copies):
        return {}
    live = (item for item in state.tasks_of(service.id) if item.desired <= TaskState.RUNNING)
    rivals = (
        item for item in live if not item.only_pulls and (item.slot == task.slot or runs_one_task(service))
    )
    is_newest = max(rivals, key=attrgetter("created_at", "id")) is task
    return {path: reported[path] for path in sorted(paths)} if is_newest else {}


def _keep(state: ClusterState, service: Service, task: Task, names: Mapping[str, str]) -> Iterator[Change]:
    cause = f"task {task.name} keeps its unnamed volumes"
    for old in kept_by_service(state).get(task.service_name, ()):
        is_own = user_of(task) in old.users or runs_one_task(service)
        if is_own and old.kept_for and names.get(old.kept_for.path, old.name) != old.name:  # as after scaling
            yield Put(as_old_copy(state, replace(old, users=(), left_by=old.users)), cause)
    for path, name in names.items():
        volume = state.volume_on(name, task.node_id) or new_volume(state, name, task.node_id)
        purpose = ImageVolume(task.service_name, path)
        yield Put(replace(volume, kept_for=purpose, users=(user_of(task),), provisional=False), cause)
    template = _with_volumes(state, service, task.template, names)
    yield Put(replace(task, template=template, volumes_recorded=False), cause)


def kept_volumes(state: ClusterState) -> list[Volume]:
    """Return all copies of such volumes."""
    return _kept_volumes(_Key(state.volumes.history[-1], state.volumes))


def kept_by_service(state: ClusterState) -> Mapping[str, list[Volume]]:
    """Return the current copies by service name, oldest first."""
    return _current_copies(_Key(state.volumes.history[-1], state.volumes))


@dataclass(frozen=True, slots=True)
class _Key:
    """A table as a cache key. Its last change identifies it."""

    change: TableChange
    volumes: Table[Volume] = field(compare=False)


@lru_cache(maxsize=2)
def _kept_volumes(key: _Key) -> list[Volume]:
    names = {volume.name for volume in key.volumes if volume.kept_for}
    return [volume for volume in key.volumes if volume.name in names]


@lru_cache(maxsize=2)
def _current_copies(key: _Key) -> Mapping[str, list[Volume]]:
    """Return the kept image volumes that are in use, by service name.

    A copy that was imported or chosen does not say what it is kept for until a task has run on it.
    """
    copies = sorted(_kept_volumes(key), key=attrgetter("created_at", "id"))
    purposes = {volume.name: volume.kept_for for volume in copies if volume.kept_for}
    found = defaultdict[str, list[Volume]](list)
    for volume in copies:
        purpose = purposes[volume.name]
        if any(user.service == purpose.service for user in volume.users):
            found[purpose.service].append(replace(volume, kept_for=purpose))
    return dict(found)

"""Keeps the volumes that only an image declares (`VOLUME`), each for its slot.

The Engine creates an anonymous volume for the first task. Once the node has reported its name, that task and
its successors have a mount of it in their copy of the template, so everything else treats it as a named
volume. The same goes for the anonymous volumes of a task that started before its affinity gave them names.

Where tasks run side by side, a volume is kept only once it has data, so that an unused one ties nothing down.
"""

import json
import posixpath
from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping
from functools import lru_cache
from operator import attrgetter

from msgspec.structs import replace

from swarmpy.model.choices import KEEP
from swarmpy.model.labels import canary
from swarmpy.model.labels.volumes import IMAGE_PATH_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import ImageVolume, Service, Task, Volume
from swarmpy.model.specs import compact_json, template_view
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.choices import values
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import anonymous
from swarmpy.plan.volumes.affinity import is_automatic, protects_data, stays_at_one
from swarmpy.plan.volumes.data import needs_name
from swarmpy.plan.volumes.lineage import as_old_copy
from swarmpy.plan.volumes.mounts import NamedVolume, is_from_image, new_volume, user_of, volume_mounts
from swarmpy.plan.volumes.scratch import is_scratch_volume
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table, cached_by_table


def runs_one_task(service: Service) -> bool:
    """Return whether the service never asks for two tasks at a time."""
    overlaps = _asks_for_start_first(service) or canary.LABEL in service.view.labels
    return stays_at_one(service) and not (overlaps or service.view.is_job)


def _asks_for_start_first(service: Service) -> bool:
    """Return whether the spec itself sets the order start-first.

    The order that a route gives by default does not count.
    """
    config = service.view.update_config
    return config is not None and config.order == "start-first"


def may_keep(state: ClusterState, service: Service) -> bool:
    """Return whether the service's slots may keep their image's volumes from one task to the next."""
    return not service.view.is_job and protects_data(state, service)


def applies_to(state: ClusterState, service: Service) -> bool:
    """Return whether the service's image volumes are kept from the start, with or without data."""
    return runs_one_task(service) and protects_data(state, service)


def is_optional(state: ClusterState, service: Service | None, volume: NamedVolume) -> bool:
    """Return whether this is an image's volume of one replica among several.

    Such a replica does not wait for the volume.
    """
    is_replica = bool(volume.image_path) and service is not None and not stays_at_one(service)
    return is_replica and is_automatic(state, service)


def for_overlap(state: ClusterState, service: Service, old: Task, new: Task) -> Task:
    """Return `new` without the image's volumes that it gives up in order to start while `old` runs."""
    if runs_one_task(service) or old.status.state is not TaskState.RUNNING:
        return new
    paths = image_mounts(new.template).keys() - set(values(state, KEEP, service.name))
    if stays_at_one(service) or not _asks_for_start_first(service):
        paths = {path for path in paths if is_scratch_volume(state, old, path)}
    return _without_mounts(new, paths)


def for_one_off(state: ClusterState, service: Service, task: Task) -> Task:
    """Return a one-off task without the image's volumes that it must not mount.

    Those are the volumes of a service with several replicas, and volumes that no task has used yet.
    """
    mounts = image_mounts(task.template).items()
    paths = {path for path, name in mounts if not (stays_at_one(service) and state.volumes_named(name))}
    return _without_mounts(task, paths)


def with_kept_volumes(state: ClusterState, service: Service, slot: int | str, template: str) -> str:
    """Return a new task's template (JSON) with names for its anonymous volumes, and mounts of its image's
    kept volumes.

    A single replica that has no kept volumes takes over those of a higher slot, because that slot may have
    been the last to remain.
    """
    own, others = {}, {}
    for volume in kept_by_service(state).get(service.name, ()):
        assert volume.kept_for is not None
        if _owner(volume, service.name) == slot:
            own[volume.kept_for.path] = volume.name
        elif slot == 1 and applies_to(state, service):
            others[volume.kept_for.path] = volume.name
    return _with_volumes(state, service, template, others | own)


def _owner(volume: Volume, service_name: str) -> int | str:
    """Return the key of the slot that owns the volume.

    A volume that the first slot has taken over stays with that slot.
    """
    return min(user.slot for user in volume.users if user.service == service_name) or volume.node_id


def _with_volumes(state: ClusterState, service: Service, template: str, names: Mapping[str, str]) -> str:
    if '"Mounts"' in template and _names_anonymous(state, service):
        template = anonymous.with_names(template, service.name, tuple(sorted(names.items())))
    return with_mounts(template, names) if names and may_keep(state, service) else template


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


def _without_mounts(task: Task, paths: Collection[str]) -> Task:
    if not paths:
        return task
    raw = json.loads(task.template)
    container = raw["ContainerSpec"]
    container["Mounts"] = [mount for mount in container["Mounts"] if mount.get("Target") not in paths]
    return replace(task, template=compact_json(raw))


def image_mounts(template: str) -> dict[str, str]:
    """Return the names of the volumes that `with_mounts` has added to a template (JSON), by path."""
    return {mount.target: mount.source for mount in volume_mounts(template) if is_from_image(mount)}


@lru_cache(maxsize=20_000)
def mounted_paths(template: str) -> frozenset[str]:
    """Return the targets of a task template's (JSON) mounts."""
    return frozenset(posixpath.normpath(mount.target) for mount in template_view(template).container.mounts)


def unmounted_volumes(task: Task) -> dict[str, str]:
    """Return the names of the volumes that a running task could keep but has no mount of, by path."""
    if not task.status.reusable_volumes or not task.desired is task.status.state is TaskState.RUNNING:
        return {}
    named = mounted_paths(task.template) - anonymous_paths(task.template)
    return {path: name for path, name in task.status.reusable_volumes if path not in named}


def anonymous_paths(template: str) -> set[str]:
    """Return the targets of a task template's (JSON) anonymous volumes that have no name yet."""
    mounts = template_view(template).container.mounts
    return {posixpath.normpath(mount.target) for mount in mounts if needs_name(mount)}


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

    Nothing is kept if another node or slot already has one of the names, since the node's report is not
    trusted. Nothing is kept either while the slot has a second task, because either task may be the one that
    stays.
    """
    reported = unmounted_volumes(task)
    declared = anonymous_paths(task.template)
    if not reported or task.is_canary or not may_keep(state, service):
        return {}
    paths = reported.keys() - declared
    if not runs_one_task(service):
        paths = {path for path in paths if gate_is_open(state) and not is_scratch_volume(state, task, path)}
    if _names_anonymous(state, service):
        if not declared <= reported.keys():
            return {}
        paths |= declared
    copies = (item for path in paths for item in state.volumes_named(reported[path]))
    if not paths or any(item.node_id != task.node_id or set(item.users) - {user_of(task)} for item in copies):
        return {}
    live = (item for item in state.tasks_of(service.id) if item.desired <= TaskState.RUNNING)
    others = (item for item in live if item is not task and not item.only_pulls)
    if any(item.slot_key == task.slot_key for item in others):
        return {}
    return {path: reported[path] for path in sorted(paths)}


def _keep(state: ClusterState, service: Service, task: Task, names: Mapping[str, str]) -> Iterator[Change]:
    cause = f"task {task.name} keeps its unnamed volumes"
    for old in kept_by_service(state).get(task.service_name, ()):
        is_own = _owner(old, task.service_name) == task.slot_key
        # a start-first update has given the slot another volume
        if is_own and old.kept_for and names.get(old.kept_for.path, old.name) != old.name:
            yield Put(as_old_copy(state, replace(old, users=(), left_by=old.users, dismissed=True)), cause)
    for path, name in names.items():
        volume = state.volume_on(name, task.node_id) or new_volume(state, name, task.node_id)
        purpose = ImageVolume(task.service_name, path)
        yield Put(replace(volume, kept_for=purpose, users=(user_of(task),), provisional=False), cause)
    template = _with_volumes(state, service, task.template, names)
    yield Put(replace(task, template=template, volumes_recorded=False), cause)


def in_place_of(state: ClusterState, name: str, node_id: str) -> tuple[str, str]:
    """Return the name and node ID of the volume that replaced this one for its slot.

    A slot may leave a kept volume behind in a failover or a start-first update. For any other volume, return
    `name` and `node_id` unchanged.
    """
    old = state.volume_on(name, node_id)
    if old is not None and old.kept_for and not old.users:
        for new in kept_by_service(state).get(old.kept_for.service, ()):
            slots = (user for user in old.left_by if user.slot or new.node_id == node_id)
            if new.kept_for == old.kept_for and any(user in new.users for user in slots):
                return new.name, new.node_id
    return name, node_id


def kept_by_service(state: ClusterState) -> Mapping[str, list[Volume]]:
    """Return the kept image volumes that are in use, by service name, oldest first."""
    return _current_copies(state.volumes)


@cached_by_table
def kept_volumes(volumes: Table[Volume]) -> list[Volume]:
    """Return all copies of the kept image volumes."""
    names = {volume.name for volume in volumes if volume.kept_for}
    return [volume for volume in volumes if volume.name in names]


@cached_by_table
def _current_copies(volumes: Table[Volume]) -> Mapping[str, list[Volume]]:
    """Return the kept image volumes that are in use, by service name.

    A copy that was imported or chosen does not say what it is kept for until a task has run on it.
    """
    copies = sorted(kept_volumes(volumes), key=attrgetter("created_at", "id"))
    purposes = {volume.name: volume.kept_for for volume in copies if volume.kept_for}
    found = defaultdict[str, list[Volume]](list)
    for volume in copies:
        purpose = purposes[volume.name]
        if any(user.service == purpose.service for user in volume.users):
            found[purpose.service].append(replace(volume, kept_for=purpose))
    return dict(found)

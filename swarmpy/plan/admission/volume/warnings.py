"""Warnings for services whose named volumes may not hold the data that the user expects.

Driver options can contain passwords, so no warning shows their values.
"""

from collections.abc import Iterator
from itertools import chain, count, islice

from swarmpy.model import project_mounts
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import is_dirty, new_task, spec_parts
from swarmpy.plan.scheduler.volumes import NO_ROOM, obstacle_at_home
from swarmpy.plan.volume_lifecycle.notes import obstacle_to_moving
from swarmpy.plan.volumes import affinity, binds, data, definitions, kept
from swarmpy.plan.volumes.copies import start_elsewhere
from swarmpy.plan.volumes.homes import find_home, is_pinned
from swarmpy.plan.volumes.mounts import (
    NamedVolume,
    is_local,
    node_name,
    requested_volume,
    task_volumes,
    user_of,
    volume_mounts,
)
from swarmpy.plan.volumes.waits import MAX_LISTED, for_reunion, listed, located
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_SLOTS = 100
"""Slots whose volumes are checked."""


def volume_warnings(state: ClusterState, old: Service | None, new: Service) -> list[str]:
    """Return the warnings about a service's named volumes."""
    if not any(service and service.view.task_template.container.mounts for service in (old, new)):
        return []
    return [
        *islice(_parted_from_data(state, new), MAX_LISTED),
        *_shared_in_update(state, old, new),
        *_conflicts(state, old, new),
    ]


def definition_conflicts(state: ClusterState, service: Service) -> list[str]:
    """Return the warnings about volumes that differ from a stored service's definition of them."""
    return list(_conflicts(state, service, service)) if _requested(service) else []


def _requested(service: Service | None) -> list[NamedVolume]:
    mounts = volume_mounts(spec_parts(service.spec)[0]) if service is not None else ()
    return [requested_volume(mount) for mount in mounts]


def _parted_from_data(state: ClusterState, new: Service) -> Iterator[str]:
    """Warn about each slot whose new task cannot run on the node that has the slot's data."""
    mode = mode_of(new)
    strength = affinity.affinity_of(state, new)
    if mode.per_node or strength == NONE:
        return
    wanted = (mode.replicas(new) or 0) if mode.rolling else 1
    own = state.tasks_of(new.id) if mode.rolling and wanted else []
    live = {task.slot: task for task in own if task.desired <= TaskState.RUNNING}
    replaced = [slot for slot, task in live.items() if is_dirty(new, task, state.nodes.get(task.node_id))]
    added = islice((slot for slot in count(1) if slot not in live), max(0, wanted - len(live)))
    for slot in islice(chain(sorted(replaced), added), MAX_SLOTS):
        task = _sample(state, new, slot)
        home = find_home(state, task, new)
        pinned = is_pinned(state, new, task)
        if home is not None and home.elsewhere and pinned:
            where = located(state, (item.name for item in home.volumes), home.node_id)
            other = home.elsewhere[0]
            wait = for_reunion(state, task, where, home.node_id, other.name, other.node_id)
            yield f"{user_of(task).name} will be {wait.reason}"
        if home is None or not (obstacle := obstacle_at_home(state, task, home.node_id)):
            continue
        names = sorted(volume.name for volume in home.volumes)
        planned = state.with_changes([Put(new)])
        node = state.nodes.get(home.node_id)
        hindrance = obstacle_to_moving(planned, names[0], node) if node else None
        moves = f"volume {listed(names)} moves with {user_of(task).name}"
        if hindrance == "":
            yield f"{moves}: node {node_name(state, home.node_id)} {obstacle}"
            continue
        if (
            hindrance and (sites := binds.sites(planned, new, task)) and sites.last
        ):  # the nodes have not been asked for the bind sources yet
            yield f"{moves} once a node that fits has {listed(sites.paths)}; until then, the task waits"
            continue
        beside_old = obstacle == NO_ROOM and slot in live and new.update_order == "start-first"
        outcome = (
            "waits until it can run there"
            if pinned or beside_old
            else start_elsewhere(state, user_of(task), names, home.node_id)
        )
        yield (
            f"volume {', '.join(names)} stays on node "
            f"{node_name(state, home.node_id)}, which {obstacle}: {user_of(task).name} {outcome}"
        )


def _overlaps(service: Service | None) -> bool:
    configs = (service.view.update_config, service.view.rollback_config) if service is not None else ()
    return any(config is not None and config.order == "start-first" for config in configs)


def _shared_in_update(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    writable = (mount for mount in volume_mounts(spec_parts(new.spec)[0]) if not mount.read_only)
    names = sorted(
        {mount.source for mount in writable if is_local(requested_volume(mount))} - new.shared_names
    )
    unchanged = old is not None and _overlaps(old) and old.spec_version == new.spec_version
    same_node = mode_of(new).per_node or affinity.affinity_of(state, new) != NONE
    if not _overlaps(new) or unchanged:
        return
    sample = _sample(state, new, "any" if mode_of(new).per_node else 1)
    running = (task for task in state.tasks_of(new.id) if task.status.state is TaskState.RUNNING)
    if own := next((task for task in running if task.slot_key == sample.slot_key), None):
        sample = kept.for_overlap(state, new, own, sample)
    guarded = (item.source for item in data.guarded(state, new, sample))
    if exclusive := affinity.exclusive_volumes(state, new, sample).union(guarded):
        yield (
            f"the old task stops before the new one starts, despite start-first, because only one may write "
            f"to volume {listed(exclusive)}: if the application can share its files, set --volume-affinity "
            "shared"
        )
    elif names and same_node:
        yield (
            f"with start-first, the old and the new task use volume {', '.join(names)} at the same time: use "
            "stop-first unless the application can share its files"
        )


def _difference(one: NamedVolume, other: NamedVolume | Volume) -> str:
    if one.driver != other.driver:
        return f"driver {other.driver}"
    keys = one.options.keys() | other.options.keys()
    changed = sorted(key for key in keys if one.options.get(key) != other.options.get(key))
    return f"other driver options ({', '.join(changed)})" if changed else ""


def _conflicts(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn where one name stands for different storage. The Engine keeps an existing volume as it is."""
    wanted: dict[str, NamedVolume] = {}
    for volume in _requested(new):
        if difference := _difference(wanted.setdefault(volume.name, volume), volume):
            yield f"volume {volume.name} is mounted again with {difference}, which is ignored: use two names"
    for (name, difference), node_ids in sorted(_conflicts_on_nodes(state, old, new).items()):
        yield (
            f"volume {name} already exists with {difference} on node "
            f"{listed(node_name(state, key) for key in node_ids)}, and stays as it is there, while "
            "other nodes use the new definition: use the definition that it has there, or a new name"
        )


def _conflicts_on_nodes(
    state: ClusterState, old: Service | None, new: Service
) -> dict[tuple[str, str], set[str]]:
    """Return the IDs of the nodes that have a volume with another definition, by name and difference."""
    existing: dict[str, dict[str, NamedVolume | Volume]] = {}
    tasks = state.tasks_of(old.id) if old is not None else []
    # Failed tasks count too, because a task that could not mount a volume has still created it.
    for task in sorted(tasks, key=lambda item: -item.created_at):
        if task.status.state > TaskState.ASSIGNED and task.node_id in state.nodes:
            existing.setdefault(task.node_id, {}).update(task_volumes(state, task, task.node_id))
    for volume in state.volumes.rows.values():
        if not volume.provisional and volume.node_id in state.nodes:
            existing.setdefault(volume.node_id, {})[volume.name] = volume
    templated = any("{{" in volume.name for volume in _requested(new))
    slots = range(1, min(mode_of(new).replicas(new) or 1, MAX_SLOTS if templated else 1) + 1)
    found: dict[tuple[str, str], set[str]] = {}
    # Skip the volumes of a project's folders: a stack file cannot define them, and a take-over binds them to
    # the old folders.
    folders = project_mounts.from_labels(new.view.task_template.container.labels).folders
    for node_id, volumes in existing.items():
        slot_keys = (node_id,) if mode_of(new).per_node else slots
        for slot in slot_keys:
            for name, wanted in task_volumes(state, _sample(state, new, slot), node_id, new).items():
                difference = (
                    _difference(wanted, volumes[name]) if name in volumes and name not in folders else ""
                )
                if difference and not definitions.is_due(state, node_id, volumes[name], wanted):
                    found.setdefault((name, difference), set()).add(node_id)
    return found


def _sample(state: ClusterState, service: Service, slot: int | str) -> Task:
    return new_task(state.at, state, service, slot, origin="volume")

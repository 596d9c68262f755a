"""Which volumes snapshots leave out, as far as the cluster state tells."""

from collections.abc import Collection, Mapping, Set

from msgspec.structs import replace

from swarmpy.model.labels.snapshots import is_excluded, matches
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Volume
from swarmpy.model.storage import is_anonymous
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes import uses
from swarmpy.plan.volumes.binds import pinned_sources
from swarmpy.plan.volumes.kept import kept_by_service, may_keep
from swarmpy.plan.volumes.mounts import ANONYMOUS_LABEL, is_local, new_volume, requested_volume, task_volumes
from swarmpy.plan.volumes.saved import unstored_scratch
from swarmpy.plan.volumes.uses import Key
from swarmpy.state.cluster_state import ClusterState

_UNNAMED = "it has no lasting name: mount a named volume, or run 'swarmpy set SERVICE scratch=PATH'"
_NOT_KEPT = "no slot keeps it yet: take another snapshot once its task is healthy, and any canary has ended"


def made_up_names(state: ClusterState, names: Set[str]) -> set[str]:
    """Return those of `names` that the Engine made up, and that no later task mounts or only a preview's.

    Those of a take-over are data also after a return to Compose, which prints commands that replace them.
    """
    found = set(filter(is_anonymous, names)) - {name for one in state.takeovers for name in one.data}
    if found:
        for service, volumes in kept_by_service(state).items():
            if not _is_preview(state, state.service_named(service)):
                found -= {volume.name for volume in volumes}
    return found


def excluded_names(
    state: ClusterState, names: Set[str], patterns: Collection[str] = (), *, is_replaced: bool = False
) -> set[str]:
    """Return those of the volumes `names` that are in no snapshot. `patterns` is the setting `exclude`.

    Even scratch is kept before it `is_replaced` by a command.
    """
    excluded = made_up_names(state, names) | {name for name in names if matches(name, patterns)}
    if others := names - excluded:  # only then are all tasks read
        excluded.update(others & _excluded_by_mounts(state))
        if not is_replaced:
            excluded.update(others & unstored_scratch(state, uses.of_services(state, state.services)))
    return excluded


def _is_preview(state: ClusterState, service: Service | None) -> bool:
    follow = state.follows.get(stack_of(service)) if service else None
    return follow is not None and bool(follow.parent)


def _excluded_by_mounts(state: ClusterState) -> set[str]:
    """Return the unnamed volumes of previews, and the volumes whose mount has the label, because the Engine
    keeps only those of a volume's creation.
    """
    specs = (service.view.task_template.container for service in state.services)
    mounts = [requested_volume(mount) for spec in specs for mount in spec.mounts]
    found = set[str]()
    for task in state.tasks:  # for the names that are templates
        if task.desired <= TaskState.RUNNING and (own := task_volumes(state, task, task.node_id).values()):
            mounts += own
            if _is_preview(state, state.services.get(task.service_id)):
                found.update(volume.name for volume in own if ANONYMOUS_LABEL in volume.labels)
    return {mount.name for mount in mounts if is_excluded(mount.labels)} | found


def unnamed_data(state: ClusterState, mounted: Mapping[Key, list[uses.Use]]) -> dict[Key, str]:
    """Return the mounts in which a task has data, and that have no lasting name, each with its error."""
    found = {}
    for key, own in mounted.items():
        for task, mount in (use for use in own if _is_unnamed_data(state, use)):
            is_pending = mount.kind == "image" and may_keep(state, state.services[task.service_id])
            found[key] = _NOT_KEPT if is_pending else _UNNAMED
    return found


def _is_unnamed_data(state: ClusterState, use: uses.Use) -> bool:
    """A folder outlasts its task. A volume that no later task gets counts only while its container runs."""
    task, mount = use
    if mount.source or not mount.holds_data or _is_preview(state, state.services[task.service_id]):
        return False
    is_alive = task.status.state in (TaskState.STARTING, TaskState.RUNNING)
    return mount.kind == "bind" or (is_alive and not task.job)


def recorded_data(state: ClusterState) -> list[Volume]:
    """Return the volumes and bind sources with current data on a node of the cluster, each as a record."""
    found = {(one.name, one.node_id): one for one in state.volumes if one.users and is_local(one)}
    mounted = uses.of_services(state, state.services)
    times = {
        key: state.services[mounted[key][0].task.service_id].created_at
        for key in uses.unrecorded(state, mounted).keys() - found.keys()
    }
    times |= {(one.path, one.node_id): one.created_at for one in pinned_sources(state)}
    found |= {key: replace(new_volume(state, *key), created_at=time) for key, time in times.items()}
    return [item for _, item in sorted(found.items()) if item.node_id in state.nodes]

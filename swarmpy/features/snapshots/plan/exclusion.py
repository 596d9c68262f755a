"""Decides from the cluster state which volumes snapshots leave out."""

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
    """Return the anonymous volumes among `names` whose data is disposable.

    An anonymous volume has a name that the Engine generated. It is not disposable if a service keeps it for
    later tasks, unless that service is in a preview. Nor is it disposable if it came from a take-over, even
    after a return to Compose, because that return prints commands that replace the volume.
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
    """Return the volumes among `names` that snapshots leave out. `patterns` is the setting `exclude`.

    With `is_replaced`, a command is about to replace the data, and even scratch volumes are then stored.
    """
    excluded = made_up_names(state, names) | {name for name in names if matches(name, patterns)}
    if others := names - excluded:  # Read all tasks only if some names are still undecided.
        excluded.update(others & _excluded_by_mounts(state))
        if not is_replaced:
            excluded.update(others & unstored_scratch(state, uses.of_services(state, state.services)))
    return excluded


def _is_preview(state: ClusterState, service: Service | None) -> bool:
    follow = state.follows.get(stack_of(service)) if service else None
    return follow is not None and bool(follow.parent)


def _excluded_by_mounts(state: ClusterState) -> set[str]:
    """Return the anonymous volumes of previews, and the volumes whose mount has the label that excludes them.

    The mounts are checked because the Engine keeps only the labels that a volume was created with.
    """
    specs = (service.view.task_template.container for service in state.services)
    mounts = [requested_volume(mount) for spec in specs for mount in spec.mounts]
    found = set[str]()
    for task in state.tasks:  # only tasks have the expanded form of templated names
        if task.desired <= TaskState.RUNNING and (own := task_volumes(state, task, task.node_id).values()):
            mounts += own
            if _is_preview(state, state.services.get(task.service_id)):
                found.update(volume.name for volume in own if ANONYMOUS_LABEL in volume.labels)
    return {mount.name for mount in mounts if is_excluded(mount.labels)} | found


def unnamed_data(state: ClusterState, mounted: Mapping[Key, list[uses.Use]]) -> dict[Key, str]:
    """Return the mounts that hold a task's data but have no lasting name, each with the error to report."""
    found = {}
    for key, own in mounted.items():
        for task, mount in (use for use in own if _is_unnamed_data(state, use)):
            is_pending = mount.kind == "image" and may_keep(state, state.services[task.service_id])
            found[key] = _NOT_KEPT if is_pending else _UNNAMED
    return found


def _is_unnamed_data(state: ClusterState, use: uses.Use) -> bool:
    """Return whether a mount holds data under a name that does not last.

    A bind-mounted folder always counts, because it outlasts its task. A volume that no later task will mount
    counts only while its container runs, and never for a job.
    """
    task, mount = use
    if mount.source or not mount.holds_data or _is_preview(state, state.services[task.service_id]):
        return False
    is_alive = task.status.state in (TaskState.STARTING, TaskState.RUNNING)
    return mount.kind == "bind" or (is_alive and not task.job)


def recorded_data(state: ClusterState) -> list[Volume]:
    """Return a record for each volume and bind source with current data on a node of the cluster."""
    found = {(one.name, one.node_id): one for one in state.volumes if one.users and is_local(one)}
    mounted = uses.of_services(state, state.services)
    times = {
        key: state.services[mounted[key][0].task.service_id].created_at
        for key in uses.unrecorded(state, mounted).keys() - found.keys()
    }
    times |= {(one.path, one.node_id): one.created_at for one in pinned_sources(state)}
    found |= {key: replace(new_volume(state, *key), created_at=time) for key, time in times.items()}
    return [item for _, item in sorted(found.items()) if item.node_id in state.nodes]

"""Which volumes snapshots leave out, as far as the cluster state tells."""

from collections.abc import Collection, Set

from msgspec.structs import replace

from swarmpy.model.labels.snapshots import is_excluded, matches
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Volume
from swarmpy.model.snapshots import is_path
from swarmpy.model.storage import is_anonymous
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes.binds import pinned_sources
from swarmpy.plan.volumes.kept import kept_by_service
from swarmpy.plan.volumes.mounts import ANONYMOUS_LABEL, is_local, new_volume, requested_volume, task_volumes
from swarmpy.plan.volumes.scratch import is_dispensable
from swarmpy.state.cluster_state import ClusterState


def made_up_names(state: ClusterState, names: Set[str]) -> set[str]:
    """Return those of `names` that the Engine made up, and that no later task mounts or only a preview's."""
    found = set(filter(is_anonymous, names))
    if found:
        for service, volumes in kept_by_service(state).items():
            if not _is_preview(state, state.service_named(service)):
                found -= {volume.name for volume in volumes}
    return found


def excluded_names(state: ClusterState, names: Set[str], patterns: Collection[str] = ()) -> set[str]:
    """Return those of the volumes `names` that are in no snapshot. `patterns` is the setting `exclude`."""
    excluded = made_up_names(state, names) | {name for name in names if matches(name, patterns)}
    if others := names - excluded:  # only then are all tasks read
        excluded.update(others & _excluded_by_mounts(state))
    return excluded


def _is_preview(state: ClusterState, service: Service | None) -> bool:
    follow = state.follows.get(stack_of(service)) if service else None
    return follow is not None and bool(follow.parent)


def _excluded_by_mounts(state: ClusterState) -> set[str]:
    """Return the volumes whose mount has the label, because the Engine keeps only those of a volume's
    creation, those of images that hold no data, and the anonymous ones of previews.
    """
    specs = (service.view.task_template.container for service in state.services)
    mounts = [requested_volume(mount) for spec in specs for mount in spec.mounts]
    scratch = set[str]()
    for task in state.tasks:  # for the names that are templates
        if task.desired <= TaskState.RUNNING and (own := task_volumes(state, task, task.node_id).values()):
            mounts += own
            scratch.update(volume.name for volume in own if is_dispensable(state, task, volume))
            if _is_preview(state, state.services.get(task.service_id)):
                scratch.update(volume.name for volume in own if ANONYMOUS_LABEL in volume.labels)
    return {mount.name for mount in mounts if is_excluded(mount.labels)} | scratch


def recorded_data(state: ClusterState) -> list[Volume]:
    """Return the volumes and pinned bind sources that hold a slot's current data on a node of the cluster."""
    volumes = [item for item in state.volumes if item.users and is_local(item) and not is_path(item.name)]
    for source in pinned_sources(state):
        record = new_volume(state, source.path, source.node_id)
        volumes.append(replace(record, created_at=source.created_at))
    return [item for item in volumes if item.node_id in state.nodes]

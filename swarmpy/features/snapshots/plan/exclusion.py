"""Which volumes snapshots leave out, as far as the cluster state tells."""

from __future__ import annotations

import re
from collections.abc import Collection, Set
from fnmatch import fnmatchcase

from swarmpy.model.labels.snapshots import is_excluded
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.volumes.kept import kept_volumes
from swarmpy.plan.volumes.mounts import requested_volume, task_volumes
from swarmpy.state.cluster_state import ClusterState

_ANONYMOUS = re.compile(r"[0-9a-f]{64}")


def is_anonymous(name: str) -> bool:
    """Return whether the Engine made this volume name up."""
    return _ANONYMOUS.fullmatch(name) is not None


def excluded_names(state: ClusterState, names: Set[str], patterns: Collection[str] = ()) -> set[str]:
    """Return those of the volumes `names` that are in no snapshot. `patterns` is the setting `exclude`."""
    excluded = {
        name for name in names if is_anonymous(name) or any(fnmatchcase(name, item) for item in patterns)
    }
    if others := names - excluded:  # only then are all tasks read
        excluded.update(others & _excluded_by_mounts(state))
    return excluded


def _excluded_by_mounts(state: ClusterState) -> set[str]:
    """Return the volumes whose mount has the label, because the Engine keeps only those of a volume's
    creation, and those that only an image declares.
    """
    from_images = {volume.name for volume in kept_volumes(state)}
    specs = (service.view.task_template.container for service in state.services)
    mounts = [requested_volume(mount) for spec in specs for mount in spec.mounts]
    for task in state.tasks:  # for the names that are templates
        if task.desired <= TaskState.RUNNING:
            mounts += task_volumes(state, task, task.node_id).values()
    return {mount.name for mount in mounts if is_excluded(mount.labels)} | from_images

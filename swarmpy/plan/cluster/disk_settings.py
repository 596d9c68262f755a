"""The cluster's disk threshold, log rotation and default log driver, and their admission.

The first two are set with labels of the cluster spec. Admission copies them into the cluster object, because
some clients send a spec without its labels, which must not turn anything on or off.
"""

from __future__ import annotations

from contextlib import suppress

from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import disks as label
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Cluster
from swarmpy.model.specs import LogDriver
from swarmpy.plan import levels
from swarmpy.plan.scheduler.filters import lacks_log_driver
from swarmpy.state.cluster_state import ClusterState


def threshold(state: ClusterState) -> int:
    """Return the percentage of a disk past which nodes remove images, or 0 if they never do."""
    if state.cluster is None:
        return 0
    with suppress(KeyError, ValueError):  # an older leader stores any label, and does not copy it
        return label.parse_threshold(state.cluster.view.labels[label.THRESHOLD_LABEL])
    return state.cluster.disk_threshold


def rotates_logs(state: ClusterState) -> bool:
    """Return whether logs without options of their own are rotated."""
    if state.cluster is None:
        return False
    with suppress(KeyError, ValueError):
        return label.parse_rotation(state.cluster.view.labels[label.ROTATION_LABEL])
    return state.cluster.log_rotation


def default_log_driver(state: ClusterState) -> LogDriver | None:
    """Return the log driver of tasks whose service sets none."""
    driver = state.cluster.view.task_defaults.log_driver if state.cluster else None
    return driver if driver and driver.name else None


def admit(state: ClusterState, cluster: Cluster) -> Cluster:
    """Return the new cluster object with the settings of its spec in effect. Raises ClusterError."""
    labels = cluster.view.labels
    driver = cluster.view.task_defaults.log_driver
    updated = cluster
    try:
        if label.THRESHOLD_LABEL in labels:
            updated = replace(updated, disk_threshold=label.parse_threshold(labels[label.THRESHOLD_LABEL]))
        if label.ROTATION_LABEL in labels:
            updated = replace(updated, log_rotation=label.parse_rotation(labels[label.ROTATION_LABEL]))
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if driver and driver != (state.cluster.view.task_defaults.log_driver if state.cluster else None):
        _check_new_driver(state, driver)
    uses_feature = updated.disk_threshold or updated.log_rotation or (driver and driver.name)
    if uses_feature and levels.require(state, [levels.DISKS]):
        updated = replace(updated, feature_level=levels.DISKS.level)
    return updated


def _check_new_driver(state: ClusterState, driver: LogDriver) -> None:
    if driver.options and not driver.name:
        raise InvalidArgument("TaskDefaults.LogDriver has options but no name: name the driver")
    level = levels.DISKS.level
    outdated = sorted(node.hostname for node in state.nodes if levels.node_level(node.description) < level)
    if driver.name and outdated:
        raise FailedPrecondition(
            f"a default log driver needs swarmpy {levels.VERSIONS[level]} or later on every node: upgrade "
            f"or remove {', '.join(outdated)}"
        )
    lacking = sorted(
        node.hostname
        for node in state.nodes
        if node.status.state is not NodeState.DOWN and lacks_log_driver(node.description, driver.name)
    )
    if lacking:
        raise FailedPrecondition(
            f"the log driver {driver.name[:64]!r} is not installed on {', '.join(lacking)}, so new tasks "
            "would fail there: install its plugin, or see the names in 'swarmpy node inspect --pretty'"
        )

"""The cluster's disk threshold, log rotation and default log driver."""

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Cluster
from swarmpy.model.specs import LogDriver
from swarmpy.plan.scheduler.filters import lacks_log_driver
from swarmpy.state.cluster_state import ClusterState


def threshold(state: ClusterState) -> int:
    """Return the percentage of a disk past which nodes remove images, or 0 if they never do."""
    return state.cluster.disk_threshold if state.cluster else 0


def rotates_logs(state: ClusterState) -> bool:
    """Return whether logs without options of their own are rotated."""
    return bool(state.cluster and state.cluster.log_rotation)


def default_log_driver(state: ClusterState) -> LogDriver | None:
    """Return the log driver of tasks whose service sets none."""
    driver = state.cluster.view.task_defaults.log_driver if state.cluster else None
    return driver if driver and driver.name else None


def check_log_driver(state: ClusterState, cluster: Cluster) -> None:
    """Raise ClusterError if the cluster gets a default log driver with which tasks would fail."""
    driver = cluster.view.task_defaults.log_driver
    if not driver or (state.cluster and driver == state.cluster.view.task_defaults.log_driver):
        return
    if driver.options and not driver.name:
        raise InvalidArgument("TaskDefaults.LogDriver has options but no name: name the driver")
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

"""What `swarmpy explain` says about a service's snapshot command."""

from collections.abc import Iterator

from swarmpy.model.labels.snapshots import COMMAND_LABEL
from swarmpy.model.objects import Service
from swarmpy.state.cluster_state import ClusterState


def snapshot_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield when the service's snapshot command runs, if it has one."""
    if COMMAND_LABEL not in service.view.labels:
        return
    if state.cluster is None or state.cluster.snapshots is None:
        yield "its snapshot command never runs, because snapshots are turned off"
    else:
        yield "a snapshot runs its command in each task that writes to a volume, and does not freeze it"

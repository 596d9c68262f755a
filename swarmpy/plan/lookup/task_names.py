"""Names of tasks for messages."""

from swarmpy.model.objects import Task
from swarmpy.state.cluster_state import ClusterState


def replica_on_node(state: ClusterState, task: Task) -> str:
    """Return, for example, "web.2 on node w1". A global or canary task has no number that users know."""
    node = state.nodes.get(task.node_id)
    suffix = task.slot if task.slot and not task.is_canary else task.id[:12]
    return f"{task.service_name}.{suffix} on node {node.hostname if node else task.node_id}"

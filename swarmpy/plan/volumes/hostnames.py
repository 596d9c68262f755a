"""Which tasks keep their hostname, and in which of their mounts the node stores it.

Some programs name their data after the host, as RabbitMQ does, and would start empty under a new name. The
node's part is in plan/agent/tasks/hostnames.py.
"""

from operator import attrgetter

from swarmpy.model.ids import derive_hostname
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.messages import KeptHostname
from swarmpy.model.objects import Service, Task
from swarmpy.plan import api_socket
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.affinity import has_one_replica
from swarmpy.state.cluster_state import ClusterState


def kept_hostname(state: ClusterState, service: Service | None, task: Task) -> KeptHostname | None:
    """Return how the task keeps its hostname, or None if it has no data that belongs to its slot alone."""
    if service is None or not task.view.container.mounts or not _may_keep(task):
        return None
    with_data = (item for item in data.classify(state, task, service) if item.holds_data and item.source)
    own = [item for item in with_data if item.is_only_writer or has_one_replica(service)]
    if not own:
        return None
    local = sorted((item for item in own if item.kind != "remote"), key=attrgetter("is_path"))
    default = _last_hostname(state, task) if task.status.state < TaskState.STARTING else ""
    default = default or derive_hostname(task.service_name, task.slot_key)
    return KeptHostname(tuple(item.source for item in local), default)


def _may_keep(task: Task) -> bool:
    """Return whether the task is of a kind that may keep a stored hostname.

    A task that uses the Docker API is not, because such tools take their hostname for the ID of their
    container.
    """
    container = task.view.container
    if container.hostname or task.job or task.one_off or task.is_canary or task.status.state in TERMINAL:
        return False
    has_proxy = any(entry.startswith("DOCKER_HOST=") for entry in container.env)
    return not (has_proxy or any(map(api_socket.is_docker_socket, container.mounts)))


def _last_hostname(state: ClusterState, task: Task) -> str:
    """Return the hostname with which the slot last ran, or ""."""
    slot = (item for item in state.tasks_of(task.service_id) if item.slot_key == task.slot_key)
    ran = (item for item in slot if item.ran_for or item.status.state is TaskState.RUNNING)
    last = max(ran, key=attrgetter("created_at", "id"), default=None)
    return last.default_hostname if last else ""

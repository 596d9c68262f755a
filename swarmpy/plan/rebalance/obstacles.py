"""Why a rebalance leaves a service or a task where it is. Each function returns the reason, or ""."""

from swarmpy.model.labels.devices import Request, request_of
from swarmpy.model.labels.rebalance import SKIP_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.lookup.namespaces import partners
from swarmpy.plan.nodes.status import availability, is_active
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.slots import is_dirty, new_task
from swarmpy.plan.orchestrator.update import PAUSED_STATES
from swarmpy.plan.orchestrator.update_failures import is_updating
from swarmpy.plan.scheduler.filters import is_ready
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.mounts import task_volumes, volume_mounts
from swarmpy.state.cluster_state import ClusterState


def wrong_mode(service: Service) -> str:
    """Return why the service's mode has nothing to even out."""
    if service.view.is_job:
        return "it is a job, and moving a task would start its work again"
    return "it is global, with one task on each node" if service.view.mode.api_name == "global" else ""


def busy(state: ClusterState, service: Service) -> str:
    """Return which operation with a higher priority is replacing the service's tasks."""
    if service.active_canary:
        return "a canary is running"
    if service.update is not None and service.update.state in PAUSED_STATES:
        return "its update is paused"
    live = [task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING]
    outdated = (task.is_canary or is_dirty(service, task, state.nodes.get(task.node_id)) for task in live)
    if is_updating(service) or any(outdated):
        return "it is being updated"
    for task in live:
        if moves.is_displaced(state, task):
            return f"its tasks are being moved off node {state.nodes[task.node_id].hostname}"
    return ""


def opted_out(service: Service) -> str:
    """Return the reason if the service has the label that excludes it."""
    return f"it has the label {SKIP_LABEL}=true" if service.view.labels.get(SKIP_LABEL) == "true" else ""


def tied_to_nodes(state: ClusterState, service: Service) -> str:
    """Return which of the service's settings would make a move lose data, requests or work."""
    if others := partners(state, service):
        return f"it shares namespaces with service {others[0].name}, which a move would restart"
    task = new_task(state.at, state, service, 1, origin="rebalance")
    if mounts := volume_mounts(task.template):
        here, there = (task_volumes(state, task, node_id) for node_id in "ab")
        if here != there or len(here) < len({mount.source for mount in mounts}):
            return "a replacement would get another volume, because a template names the task or the node"
    for mount in data.classify(state, task):
        if reason := _mount_obstacle(service, mount):
            return reason
    if reason := _device_obstacle(request_of(task.view.container.labels)):
        return reason
    host_network = any(network.target == "host" for network in task.view.networks)
    if host_network or any(port.publish_mode == "host" for port in service.view.ports):
        return "clients reach its tasks at their nodes' addresses (host-mode port or host network)"
    if task.view.has_fixed_address:
        return "only one task at a time can have its fixed address"
    if task.view.restart_policy.condition == "none":
        return "its restart condition is none, and a move would run a task again"
    return ""


def _device_obstacle(request: Request) -> str:
    """Return why a service's devices tie its tasks to their nodes, or "".

    The same path on another node is another disk or adapter. CDI devices count as interchangeable.
    """
    if paths := [device.source for device in request.devices if not device.is_cdi]:
        return f"its tasks use the device {paths[0]} of their nodes"
    return "its tasks have privileged access to their nodes' devices" if request.needs_privilege else ""


def _mount_obstacle(service: Service, mount: data.Storage) -> str:
    if mount.is_path:
        return (
            f"its tasks can write to {mount.source} on their nodes (bind mount)" if mount.is_written else ""
        )
    if mount.is_local_volume:
        return f"volume {mount.source} is local to each node (see 'swarmpy volume move')"
    if not mount.source and not mount.is_scratch:
        return f"each task has an anonymous volume at {mount.target}"
    if mount.is_reused and (mount.is_only_writer or service.update_order != "start-first"):
        flags = "--update-order start-first"
        if mount.is_only_writer:
            flags += " --volume-affinity shared"
        advice = f"if that is safe, set {flags}"
        return f"the old and the new task would both write to volume {mount.source} ({advice})"
    return ""


def immovable(state: ClusterState, task: Task) -> str:
    """Return why a live task of a service without obstacles stays."""
    if task.status.state != TaskState.RUNNING:
        return f"it is {task.status.state.api_name}, not running"
    if paths := sorted(item.target for item in data.classify(state, task) if item.kind == "image"):
        return f"its image declares a volume at {', '.join(paths)}, and the data would stay behind"
    node = state.nodes.get(task.node_id)
    if node is None:
        return "its node was removed"
    if not is_active(node):
        return f"node {node.hostname} is set to {availability(node).api_name}"
    return "" if is_ready(node) else f"node {node.hostname} is not ready"

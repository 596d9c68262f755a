"""The node's decisions about volumes that must be created again (see plan/volumes/definitions.py).

The Engine removes no volume that a container refers to. So the new task waits for those of running tasks, and
those of ended tasks are removed early.
"""

from swarmpy.gotemplate.errors import TemplateError
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.specs import ContainerSpec
from swarmpy.plan.agent.tasks.container import template_context
from swarmpy.plan.agent.tasks.model import LocalTask, WorkerState
from swarmpy.plan.template import expand_container
from swarmpy.plan.volumes.definitions import is_outside
from swarmpy.plan.volumes.mounts import NamedVolume, requested_volume, volume_mounts


def to_check(node_state: WorkerState, local: LocalTask) -> tuple[NamedVolume, ...]:
    """Return the task's volumes whose definition on this node may be out of date.

    One that a container has asked for in the same way is left as it is. It is either right, or has been in
    use since a version that ignored the change, and then has the data.
    """
    wanted = _with_device(node_state, local)
    if not wanted:
        return ()
    others = filter(None, (node_state.tasks.get(container.task_id) for container in node_state.containers))
    in_use = [volume for other in others for volume in _with_device(node_state, other)]
    known = [(volume.name, volume.options) for volume in in_use]
    return tuple(volume for volume in wanted if (volume.name, volume.options) not in known)


def _with_device(node_state: WorkerState, local: LocalTask) -> list[NamedVolume]:
    mounts = volume_mounts(local.assigned.template)
    if not any(is_outside(requested_volume(mount)) for mount in mounts):
        return []
    try:
        spec = expand_container(
            ContainerSpec(mounts=mounts), template_context(local.assigned, node_state.node)
        )
    except TemplateError:
        return []
    first = {mount.source: requested_volume(mount) for mount in reversed(spec.mounts)}
    return list(filter(is_outside, first.values()))


def wait_note(node_state: WorkerState, local: LocalTask) -> str:
    """Say what must go before the task's volumes can be created again, or return "" if nothing."""
    for container in node_state.containers:
        if container.id in local.blockers:
            other = node_state.tasks.get(container.task_id)
            name = other.assigned.name if other else container.id
            return f"waiting for task {name} to stop, which mounts a volume with its earlier options"
    return ""


def blockers(node_state: WorkerState) -> set[str]:
    """Return the IDs of the containers that tasks wait for."""
    waiting = [local for local in node_state.tasks.values() if local.status.state not in TERMINAL]
    return {key for local in waiting for key in local.blockers}

"""Copies of a registry's image between nodes, for a task whose node cannot pull it: who may ask, and whom.

A manifest's digest does not vouch for what an Engine exports, so a copy is only as trustworthy as its source.
It therefore comes from a node that has run the same service, and serves no other service.
"""

from collections.abc import Iterator

from swarmpy.features.images.plan.standby import SETTLE_TIME, standbys
from swarmpy.model.errors import FailedPrecondition, NotFound, PermissionDenied
from swarmpy.model.images import pinned_id, pushed_id
from swarmpy.model.labels.devices import NOTHING, request_of
from swarmpy.model.lifecycle import TERMINAL, NodeState, Role, TaskState
from swarmpy.model.objects import ADOPTED_LABEL, Node, Service, Task
from swarmpy.model.specs import Mount, TaskTemplate
from swarmpy.model.specs.container import Privileges
from swarmpy.model.streams.images import image_copy_key
from swarmpy.plan.images import arriving_tasks
from swarmpy.plan.nodes import sickness
from swarmpy.plan.orchestrator.slots import is_template_dirty
from swarmpy.state.cluster_state import ClusterState

MAX_SOURCES = 3
"""The number of nodes that are asked for one copy."""


def sources(state: ClusterState, node: Node, key: str) -> list[tuple[Node, Task]]:
    """Return whom to ask for the image that `node` knows by `key`: nodes, each with a task that has a
    container of it. The node itself and managers come first, and sick nodes last. Raises ClusterError if
    there is nobody.
    """
    wanted = next((task for task in _needing(state, node, key) if _key(task) == key), None)
    if wanted is None or (service := state.services.get(wanted.service_id)) is None:
        raise PermissionDenied("this node has no task that runs the image")
    newest = {task.node_id: task for task in _with_same_image(state, service, wanted)}
    found = [
        (other, task)
        for task in reversed(newest.values())
        if (other := state.nodes.get(task.node_id)) is not None and _can_send(other, node)
    ]
    if not found:
        raise NotFound("no other node has the image")
    found.sort(
        key=lambda item: (sickness.is_sick(item[0]), item[0].id != node.id, item[0].role is not Role.MANAGER)
    )
    if reaches_host(wanted.view) or reaches_host(service.view.task_template):
        found = [item for item in found if item[0].id == node.id or item[0].role is Role.MANAGER]
    if not found:
        raise FailedPrecondition("a service with access to its host takes no image from a worker")
    return found[:MAX_SOURCES]


def reaches_host(template: TaskTemplate) -> bool:
    """Return whether the task is less isolated from its host than a container is by default."""
    container = template.container
    confined = Privileges(no_new_privileges=container.privileges.no_new_privileges)
    return bool(
        any(map(_is_host_path, container.mounts))
        or container.capability_add
        or container.privileges != confined
        or request_of(container.labels) != NOTHING
        or any(network.target == "host" for network in template.networks)
    )


def _is_host_path(mount: Mount) -> bool:
    driver = mount.volume_options.driver_config if mount.volume_options else None
    return mount.type == "bind" or (driver is not None and driver.options.get("device", "").startswith("/"))


def _key(task: Task) -> str:
    return image_copy_key(task.service_id, task.template)


def _needing(state: ClusterState, node: Node, key: str) -> Iterator[Task]:
    """Yield the tasks for which the node may get an image. An adopted one's spec is only the node's word."""
    for task in (*state.tasks_on(node.id), *arriving_tasks(state, node.id)):
        if task.status.state not in TERMINAL and ADOPTED_LABEL not in task.labels:
            yield task
    if service := state.services.get(key.partition("/")[0]):
        settled_at = state.at + SETTLE_TIME  # the state's time stands still in an idle cluster
        yield from (one.task for one in standbys(settled_at, state, [service]) if one.node.id == node.id)


def _with_same_image(state: ClusterState, service: Service, wanted: Task) -> list[Task]:
    """Return the service's tasks that have a container of the image, oldest first and running ones last.

    Without a digest, a name may have stood for another image under an earlier spec.
    """
    image = wanted.view.container.image

    def is_same(task: Task) -> bool:
        if task.view.container.image != image or pushed_id(task.view.container):
            return False
        if pinned_id(image) or task.spec_version == wanted.spec_version:
            return True
        is_current = wanted.spec_version == service.spec_version
        return is_current and not is_template_dirty(service, task.template, task.endpoint)

    tasks = (
        task
        for task in state.tasks_of(service.id)
        if task.status.container_id and ADOPTED_LABEL not in task.labels and is_same(task)
    )
    return sorted(tasks, key=lambda task: (task.status.state is TaskState.RUNNING, task.created_at, task.id))


def _can_send(source: Node, target: Node) -> bool:
    return (
        source.status.state is NodeState.READY
        and source.description.architecture == target.description.architecture
    )

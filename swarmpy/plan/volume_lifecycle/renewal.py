"""Renewal of a service's unnamed volumes, after which its image fills them again.

An entrypoint that copies its program into an empty `VOLUME` leaves it there under every later image. The node
cannot update such files, since a task wrote them.
"""

from collections.abc import Iterator

from swarmpy.model import storage
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import repository_of
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.kept import image_mounts, kept_by_service, mounted_paths
from swarmpy.plan.volumes.mounts import lender_of, user_of
from swarmpy.state.cluster_state import ClusterState

_WORDPRESS_ROOT = "/var/www/html"
_WORDPRESS_CONTENT = f"{_WORDPRESS_ROOT}/wp-content"


def volumes_to_renew(state: ClusterState, service: Service) -> list[tuple[Volume, data.Storage]]:
    """Return the service's image volumes and anonymous ones. Raises FailedPrecondition."""
    replicas = mode_of(service).replicas(service) or 1
    tasks = [new_task(state.at, state, service, slot + 1, origin="volume") for slot in range(replicas)]
    if _is_store(tasks[0]):
        raise FailedPrecondition(
            f"service {service.name} is a database or store, whose volumes hold its data and not its "
            "program: to go back to earlier data, use 'swarmpy snapshot restore'"
        )
    found = [item for task in tasks for item in _unnamed_volumes(state, task)]
    if not found:
        raise FailedPrecondition(
            f"service {service.name} keeps no anonymous volume, and none that only its image declares: see "
            "'swarmpy volume ls'"
        )
    return found


def _is_store(task: Task) -> bool:
    return storage.needs_own_copies(repository_of(task.view.container.image), mounted_paths(task.template))


def _unnamed_volumes(state: ClusterState, task: Task) -> Iterator[tuple[Volume, data.Storage]]:
    borrowed = {mount.target for mount in task.view.container.mounts if lender_of(mount)}
    for item in data.classify(state, task):
        if item.kind in ("image", "anonymous") and item.target not in borrowed:
            copies = state.volumes_named(item.source)
            yield from ((copy, item) for copy in copies if user_of(task) in copy.users)


def renewal_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Say how a new image of WordPress takes effect. Renewing is advised only if uploads lie elsewhere."""
    container = new.view.task_template.container
    is_same = old is not None and old.view.task_template.container.image == container.image
    if is_same or new.name not in kept_by_service(state):
        return
    is_named = repository_of(container.image).rpartition("/")[2] == "wordpress"
    if not (is_named or any(entry.startswith("WORDPRESS_DB_") for entry in container.env)):
        return
    task = new_task(state.at, state, new, 1, origin="volume")
    if _WORDPRESS_ROOT not in image_mounts(task.template) or _is_store(task):
        return
    problem = f"WordPress in {_WORDPRESS_ROOT} stays as it is, because its image fills only an empty volume"
    if any(
        storage.overlaps(path, [_WORDPRESS_CONTENT])
        for path in mounted_paths(task.template) - {_WORDPRESS_ROOT}
    ):
        yield (
            f"{problem}. To replace all that is not mounted there with the new image's files, after a "
            f"snapshot: swarmpy service restart --renew-anon-volumes {new.name}"
        )
    else:
        yield f"{problem}, and uploads lie beside it: update it in its dashboard"

"""Services that share node-local volumes, and so belong on one node before any has data there."""

from collections.abc import Iterator

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.objects import Service, Task
from swarmpy.plan.volumes.affinity import owners, shared_by, sharers
from swarmpy.plan.volumes.shared import follows, is_database
from swarmpy.state.cluster_state import ClusterState


def partners(state: ClusterState, service: Service) -> Iterator[tuple[str, Service]]:
    """Yield (volume name, other service) for each single-writer or shared volume that the two mount."""
    for name in sorted({mount.source for mount in service.view.task_template.container.mounts}):
        mounts = sharers(state.services).get(name, [])
        if name in shared_by(state.services):
            others = (other for other, _ in mounts if other.id != service.id and follows(state, other))
            yield from ((name, other) for other in others if follows(state, service))
            continue
        for own in (volume for item, volume in mounts if item.id == service.id):
            writers = {owner.id for owner in owners(state, service, own)}
            for other, volume in mounts:
                if other.id in writers or any(item.id == service.id for item in owners(state, other, volume)):
                    yield name, other


def sharing_group(state: ClusterState, service: Service) -> list[Service]:
    """Return the service, then its partners, then theirs, and so on."""
    group = [service]
    seen = {service.id}
    for member in group:
        for _, other in partners(state, member):
            if other.id not in seen:
                seen.add(other.id)
                group.append(other)
    return group


def are_rivals(state: ClusterState, one: Task, other: Task) -> bool:
    """Return whether two services' tasks run the same program on the same mounts, and so must not overlap.

    Such a pair appears when Docker's CLI renames a service. If one Compose file has both services, both are
    meant to run, unless they are databases.
    """
    first, second = (state.services.get(task.service_id) for task in (one, other))
    if first and second and all(is_from_compose(item.view.labels) for item in (first, second)):
        stacks = {item.view.labels.get(NAMESPACE_LABEL) for item in (first, second)}
        if len(stacks) == 1 and not is_database(state, first):
            return False

    def identity(task: Task) -> object:
        spec = task.view.container
        repository, _, tag = spec.image.partition("@")[0].rpartition(":")
        image = repository if repository and "/" not in tag else spec.image.partition("@")[0]
        mounts = {(mount.source, mount.target) for mount in spec.mounts if not mount.read_only}
        return image, spec.command, spec.args, sorted(spec.env), mounts

    return identity(one) == identity(other)

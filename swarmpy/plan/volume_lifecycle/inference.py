"""Decides which volumes each service shares: by its label, or inferred under the affinity `auto`.

The result is stored in `Service.shared_volumes`, not in the spec, so that it outlives rollbacks and clients
that send a whole spec. Admission infers what depends on a service being new. The planner keeps the rest
current, because it also depends on other services and on where the data is.
"""

from collections.abc import Collection, Iterable, Iterator

from msgspec.structs import replace

from swarmpy.model import storage
from swarmpy.model.images import repository_of
from swarmpy.model.labels.volumes import AUTO, LABEL, PREFERRED, SHARED
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, SharedVolume, SharingReason, Task
from swarmpy.plan import constraints
from swarmpy.plan.lookup.needs import declared_behind
from swarmpy.plan.orchestrator.autoscale_policy import policy_of
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes.affinity import (
    affinity_of,
    has_one_replica,
    owners,
    possible_sharers,
    shared_by,
    sharers,
    spreads_on_purpose,
    stays_local,
)
from swarmpy.plan.volumes.homes import allows
from swarmpy.plan.volumes.mounts import NamedVolume, node_name, task_volumes, user_of
from swarmpy.plan.volumes.shared import current_copies, follows, node_of
from swarmpy.plan.volumes.sharing import is_same_program
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_SLOTS = 100
"""Slots whose other volumes are checked."""


def plan(_now: int, state: ClusterState) -> Plan:
    """Bring every service's shared volumes up to date."""
    return Plan(tuple(Put(service, "its shared volumes changed") for service in outdated(state)))


def outdated(state: ClusterState) -> list[Service]:
    """Return the services whose shared volumes must change, each with the new ones."""
    changed: dict[str, Service] = {}
    while True:  # one service's sharing can lead to another's
        step = [
            replace(service, shared_volumes=volumes)
            for service in _candidates(state)
            if (volumes := shared_volumes(state, service)) != service.shared_volumes
        ]
        if not step:
            break
        changed |= {service.id: service for service in step}
        state = state.with_changes([Put(service) for service in step])
    return list(changed.values())


def _candidates(state: ClusterState) -> Iterable[Service]:
    """Return the services whose shared volumes can change without a command that names them."""
    found = {service.id: service for service in possible_sharers(state.services)}
    for name, mounts in sharers(state.services).items():
        for service, _ in mounts:
            if not stays_at_one(service) and _is_yet_to_write(state, service, name):
                found[service.id] = service
    return found.values()


def shared_volumes(
    state: ClusterState, service: Service, new_names: Collection[str] = ()
) -> tuple[SharedVolume, ...]:
    """Return what the service shares. `new_names` are the volumes that its replicas have not written to."""
    latest = service.requested
    versions = [service] if latest is service else [service, latest]
    mounted = {name: volume for item in versions for name, volume in common_volumes(state, item).items()}
    if any(affinity_of(state, item) == SHARED for item in versions):
        return tuple(SharedVolume(name, "label") for name in sorted(mounted))
    if affinity_of(state, latest) != AUTO or latest.view.mode.api_name != "replicated":
        return ()
    known = {item.name: item.reason for item in service.shared_volumes}
    has_several = not all(map(stays_at_one, versions))
    reasons: dict[str, SharingReason] = {}
    for name, volume in mounted.items():
        if known.get(name) == "replicas" or (name in known and has_several):
            reasons[name] = "replicas"
        elif volume.writable and _is_inferred(state, latest, volume, is_new=name in new_names):
            reasons[name] = "replicas" if has_several else "writer"
    if (dropped := known.keys() - mounted.keys()) and service.previous_spec:  # a rollback mounts them again
        before = replace(service, spec=service.previous_spec)
        if not stays_at_one(before):
            reasons |= dict.fromkeys(dropped & common_volumes(state, before).keys(), "replicas")
    return tuple(SharedVolume(name, reason) for name, reason in sorted(reasons.items()))


def common_volumes(state: ClusterState, service: Service) -> dict[str, NamedVolume]:
    """Return the volumes that all tasks of the service mount under one name, on any node."""
    first = task_volumes(state, _sample(state, service, 1), "a", service)
    second = task_volumes(state, _sample(state, service, 2), "b", service)
    return {name: volume for name, volume in first.items() if name in second and not volume.image_path}


def written_volumes(state: ClusterState, service: Service) -> set[str]:
    """Return the names of the common volumes that are node-local and mounted read-write."""
    volumes = common_volumes(state, service).items()
    return {name for name, volume in volumes if volume.writable and stays_local(state, volume)}


def separate_volumes(state: ClusterState, service: Service) -> set[str]:
    """Return the volumes of which each node gets its own copy, although no setting asks for that."""
    spec = service.view
    strength = affinity_of(state, service)
    is_default = strength == AUTO or (strength == PREFERRED and spec.routes and LABEL not in spec.labels)
    if not is_default or spec.mode.api_name != "replicated" or stays_at_one(service):
        return set()
    if spreads_on_purpose(service) and not spec.routes:
        return set()
    mounted = common_volumes(state, service)
    alone = written_volumes(state, service) - service.shared_names - shared_by(state.services).keys()
    return {name for name in alone if not owners(state, service, mounted[name])}


def stays_at_one(service: Service) -> bool:
    """Return whether the service has at most one replica, and no autoscaling that could add one."""
    policy = policy_of(service.view)
    return has_one_replica(service) and (policy is None or policy.max == 1)


def other_writers(state: ClusterState, service: Service, name: str) -> Iterator[Service]:
    """Yield the services whose writing shows that the volume's files can be shared. A job's does not, since
    it may back up or migrate a database. Neither does the same program's, as after a rename.
    """
    for other, volume in sharers(state.services).get(name, ()):
        if other.id == service.id or not volume.writable or other.view.is_job or not follows(state, other):
            continue
        if other.view.is_temporary:
            continue
        is_twin = is_same_program(_sample(state, service, 1), _sample(state, other, 1))
        if not is_twin and not spreads_on_purpose(other) and can_meet(state, service, other):
            yield other


def describe_reason(state: ClusterState, service: Service, item: SharedVolume) -> str:
    """Return why the service shares the volume, as a clause."""
    if item.reason == "writer":
        names = {other.name for other in other_writers(state, service, item.name)}
        return f"service {listed(names)} writes to it too"
    return "its replicas write to it" if item.reason == "replicas" else "its affinity says so"


def sharing_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the lines of `explain` about the service's shared volumes."""
    for item in service.shared_volumes:
        node_id = node_of(state, item.name)
        where = f"node {node_name(state, node_id)}" if node_id else "its node"
        reason = describe_reason(state, service, item)
        yield f"volume {item.name} is shared, because {reason}: the tasks that mount it run on {where}"


def _is_inferred(state: ClusterState, service: Service, volume: NamedVolume, *, is_new: bool) -> bool:
    if spreads_on_purpose(service) or not stays_local(state, volume):
        return False
    writers = list(other_writers(state, service, volume.name))
    is_routed = bool(service.view.routes)
    if stays_at_one(service):
        is_wanted = is_routed and bool(writers)
    else:
        joins = any(other in writers for other in shared_by(state.services).get(volume.name, ()))
        is_wanted = joins or (is_routed and (is_new or bool(writers)))
        if is_new and service.view.ports and not _needs_own_copies(service):
            is_wanted = True
        if not is_wanted and (is_new or _is_yet_to_write(state, service, volume.name)):
            is_wanted = is_application_behind_route(state, service)
    return is_wanted and not _is_split(state, service, volume.name)


def is_application_behind_route(state: ClusterState, service: Service) -> bool:
    """Return whether the service is behind a route, such as that of the project's nginx, and is no database.

    A held update of the routed service counts, because it may be waiting for this service's first tasks.
    """
    if _needs_own_copies(service):
        return False
    behind = (other for front in state.services for other in declared_behind(state, front.requested))
    return any(other.id == service.id for other in behind)


def _needs_own_copies(service: Service) -> bool:
    container = service.view.task_template.container
    return storage.needs_own_copies(repository_of(container.image), (one.target for one in container.mounts))


def _is_yet_to_write(state: ClusterState, service: Service, name: str) -> bool:
    """Return whether the service is new, or the volume is, and none of its tasks has started with the volume.

    A deployment can store a service before the one that puts it behind a route. Until a task starts, the
    planner can still share the volume without stopping anything.
    """
    if service.previous_spec and current_copies(state, name):
        return False
    started = (task for task in state.tasks_of(service.id) if task.status.state >= TaskState.STARTING)
    return not any(name in task_volumes(state, task, task.node_id) for task in started)


def can_meet(state: ClusterState, service: Service, other: Service) -> bool:
    """Return whether a node meets the constraints of both. Otherwise they ask for separate volumes."""
    expressions = (
        *service.view.task_template.placement.constraints,
        *other.view.task_template.placement.constraints,
    )
    return any(constraints.node_matches(expressions, node) for node in state.nodes)


def _is_split(state: ClusterState, service: Service, name: str) -> bool:
    """Return whether the volume and the slots' other data are on several nodes, or belong to another service
    on a node that this one may not use.
    """
    copies = current_copies(state, name)
    nodes = {item.node_id for item in copies}
    if len(nodes) <= 1:
        for slot in range(1, min(service.view.replicas, MAX_SLOTS) + 1):
            task = _sample(state, service, slot)
            user = user_of(task)
            others = task_volumes(state, task, "", service).keys() - {name}
            nodes.update(
                item.node_id for item in state.volumes_of(user) if item.name in others and user in item.users
            )
    is_foreign = any(
        all(user.service != service.name for user in item.users)
        and any(state.service_named(user.service) for user in item.users)
        and not allows(state, _sample(state, service, 1), item.node_id)
        for item in copies
    )
    return len(nodes) > 1 or is_foreign


def _sample(state: ClusterState, service: Service, slot: int) -> Task:
    return new_task(state.at, state, service, slot, origin="volume")

"""Decides which volumes each service shares: by its label, or under the affinity `auto`.

A service from a Compose file shares every volume that several tasks mount. Any other gets a copy on each
node, as in Swarm, unless clients would see the difference.

The result is stored in `Service.shared_volumes`, not in the spec, so that it outlives rollbacks and clients
that send a whole spec. The planner keeps it current, because it also depends on other services and on where
the data is.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.labels.volumes import AUTO, REQUIRED, SHARED
from swarmpy.model.objects import Service, SharedVolume, SharingReason, Task
from swarmpy.plan.lookup.needs import affects_routes
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import scratch
from swarmpy.plan.volumes.affinity import (
    affinity_of,
    possible_sharers,
    shared_by,
    sharers,
    spreads_on_purpose,
    stays_at_one,
    stays_local,
)
from swarmpy.plan.volumes.homes import allows
from swarmpy.plan.volumes.mounts import NamedVolume, node_name, task_volumes, user_of
from swarmpy.plan.volumes.shared import can_meet, current_copies, follows, is_database, node_of
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MAX_SLOTS = 100
"""Slots whose other volumes are checked."""
_CLAUSES: dict[SharingReason, str] = {
    "label": "its affinity says so",
    "replicas": "its replicas write to it",
    "writer": "another service writes to it too",
    "mount": "another service mounts it too",
}


def plan(_now: int, state: ClusterState) -> Plan:
    """Bring every service's shared volumes up to date."""
    changed: dict[str, Put] = {}
    while True:  # one service's sharing can lead to another's
        before = state
        for service in possible_sharers(state.services):
            if (volumes := shared_volumes(state, service)) != service.shared_volumes:
                changed[service.id] = Put(
                    replace(service, shared_volumes=volumes), "its shared volumes changed"
                )
                state = state.with_changes([changed[service.id]])
        if state is before:
            return Plan(tuple(changed.values()))


def shared_volumes(state: ClusterState, service: Service) -> tuple[SharedVolume, ...]:
    """Return the volumes that the service shares.

    A volume that its replicas have shared stays shared when the service is scaled down.
    """
    latest = service.requested
    versions = [service] if latest is service else [service, latest]
    mounted = {name: volume for item in versions for name, volume in common_volumes(state, item).items()}
    if any(affinity_of(state, item) == SHARED for item in versions):
        return tuple(SharedVolume(name, "label") for name in sorted(mounted))
    if affinity_of(state, latest) != AUTO or latest.view.mode.api_name.startswith("global"):
        return ()
    known = {item.name: item.reason for item in service.shared_volumes}
    has_several = not all(map(stays_at_one, versions))
    reasons: dict[str, SharingReason] = {}
    dispensable = (
        scratch.sources(state, _sample(state, latest, 1)) if is_from_compose(latest.view.labels) else ()
    )
    for name, volume in mounted.items():
        if name in dispensable:  # no task waits for it
            continue
        if known.get(name) == "replicas" or (name in known and has_several):
            reasons[name] = "replicas"
        elif reason := _reason_to_share(state, latest, volume):
            reasons[name] = "replicas" if has_several else reason
    if (dropped := known.keys() - mounted.keys()) and service.previous_spec:  # a rollback mounts them again
        before = replace(service, spec=service.previous_spec)
        if not stays_at_one(before):
            reasons |= dict.fromkeys(dropped & common_volumes(state, before).keys(), "replicas")
    return tuple(SharedVolume(name, reason) for name, reason in sorted(reasons.items()))


def _reason_to_share(state: ClusterState, service: Service, volume: NamedVolume) -> SharingReason | None:
    if not volume.writable or not stays_local(state, volume) or spreads_on_purpose(service.view):
        return None
    name = volume.name
    spec = service.view
    sharing = [other for other in shared_by(state.services).get(name, ()) if other.id != service.id]
    if spec.is_temporary or (sharing and not any(can_meet(state, service, other) for other in sharing)):
        return None
    others = list(_other_mounts(state, service, name))
    if any(mount.writable and _asks_for_copies(state, other) for other, mount in others):
        return None
    writers = {other.id for other, mount in others if mount.writable and not other.view.is_job}
    is_compose = is_from_compose(spec.labels)
    reason: SharingReason | None = None
    if not stays_at_one(service):
        joins = any(other.id in writers for other in sharing)
        is_wanted = is_compose or spec.ports or affects_routes(state, service)
        if spec.routes or joins or (is_wanted and not is_database(state, service)):
            reason = "replicas"
    elif spec.routes and writers:
        reason = "writer"
    elif is_compose and others:
        reason = "mount"
    return None if reason is None or _is_split(state, service, name) else reason


def _other_mounts(state: ClusterState, service: Service, name: str) -> Iterator[tuple[Service, NamedVolume]]:
    """Yield the other services that mount the volume and could follow it to a node of this one."""
    for other, mount in sharers(state.services).get(name, ()):
        is_other = other.id != service.id and not other.view.is_temporary
        if is_other and follows(state, other) and can_meet(state, service, other):
            yield other, mount


def _asks_for_copies(state: ClusterState, service: Service) -> bool:
    is_asked = spreads_on_purpose(service.view) or affinity_of(state, service) == REQUIRED
    return is_asked and not stays_at_one(service)


def _is_split(state: ClusterState, service: Service, name: str) -> bool:
    """Return whether sharing the volume would take a task away from the copy that it has.

    That is so if the volume and the slots' other data are on several nodes, or if a reader's constraints keep
    it on a copy of its own. Outside Compose, constraints that exclude the node of another service's copy are
    taken to ask for a separate copy.
    """
    copies = current_copies(state, name, [service])
    nodes = {item.node_id for item in copies}
    if len(nodes) > 1:
        return True
    readers = _readers_of_other_copies(state, service, name)
    for item in copies:
        users = [state.service_named(user.service) for user in item.users if user.service != service.name]
        is_foreign = any(users) and len(users) == len(item.users) and not is_from_compose(service.view.labels)
        if is_foreign and not allows(state, _sample(state, service, 1), item.node_id):
            return True
        if not all(allows(state, task, item.node_id) for task in readers):
            return True
    for slot in range(1, min(service.view.replicas, MAX_SLOTS) + 1):
        task = _sample(state, service, slot)
        user = user_of(task)
        others = task_volumes(state, task, "", service).keys() - {name}
        nodes.update(
            item.node_id for item in state.volumes_of(user) if item.name in others and user in item.users
        )
    return len(nodes) > 1


def _readers_of_other_copies(state: ClusterState, service: Service, name: str) -> list[Task]:
    names = {user.service for item in state.volumes_named(name) if item.unwritten for user in item.users}
    others = _other_mounts(state, service, name)
    return [_sample(state, other, 1) for other, _ in others if other.name in names]


def common_volumes(state: ClusterState, service: Service) -> dict[str, NamedVolume]:
    """Return the volumes that all tasks of the service mount under one name, on any node."""
    first = task_volumes(state, _sample(state, service, 1), "a", service)
    second = task_volumes(state, _sample(state, service, 2), "b", service)
    return {name: volume for name, volume in first.items() if name in second and not volume.image_path}


def sharing_notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the lines of `explain` about the service's shared volumes."""
    for item in service.shared_volumes:
        node_id = node_of(state, item.name)
        where = f"node {node_name(state, node_id)}" if node_id else "its node"
        reason = _CLAUSES[item.reason]
        yield f"volume {item.name} is shared, because {reason}: the tasks that mount it run on {where}"


def _sample(state: ClusterState, service: Service, slot: int) -> Task:
    return new_task(state.at, state, service, slot, origin="volume")

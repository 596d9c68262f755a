"""Volume affinity: how strongly a slot is tied to its data, and which volumes only one task may write to.

A volume is single-writer if it is node-local, mounted read-write, belongs to one replica, and is not among
that service's `shared_names`. Other services may mount it too.
"""

from collections.abc import Mapping

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.volumes import (
    AFFINITIES,
    AUTO,
    BORROWED_LABEL,
    DEFAULTS,
    LABEL,
    PREFERRED,
    REQUIRED,
    SHARED,
)
from swarmpy.model.objects import Service, Task, VolumeUser
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.model.text_cache import text_cache
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.plan.volumes.mounts import (
    NamedVolume,
    is_local,
    requested_volume,
    task_volumes,
    user_of,
    volume_mounts,
)
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table, cached_by_table

Sharer = tuple[Service, NamedVolume]
"""A service, and how it mounts a volume."""


def check_label(labels: Mapping[str, str]) -> None:
    """Reject an invalid affinity. Raises InvalidArgument."""
    value = labels.get(LABEL, PREFERRED)
    if value not in AFFINITIES:
        raise InvalidArgument(
            f"invalid label {LABEL}={value}: must be auto, shared, required, preferred or none"
        )


def affinity_of(state: ClusterState, service: Service | None) -> str:
    """Return the service's affinity, or else the cluster's. An invalid label counts as absent."""
    for item, valid in ((service, AFFINITIES), (state.cluster, DEFAULTS)):
        if item is not None and (value := item.view.labels.get(LABEL, "")) in valid:
            return value
    return (state.cluster.volume_affinity if state.cluster else "") or PREFERRED


def protects_data(state: ClusterState, service: Service | None) -> bool:
    """Return whether the service's affinity is one that puts its data before its availability."""
    return affinity_of(state, service) in (AUTO, REQUIRED, SHARED)


def is_automatic(state: ClusterState, service: Service | None) -> bool:
    """Return whether the affinity is `auto`, or `shared`, which treats per-slot volumes in the same way."""
    return affinity_of(state, service) in (AUTO, SHARED)


def has_one_replica(service: Service) -> bool:
    """Return whether the service has at most one slot."""
    spec = service.view
    if spec.mode.api_name == "replicated-job":
        return spec.mode.job_counts[1] <= 1
    return spec.mode.api_name == "replicated" and spec.replicas <= 1


def stays_at_one(service: Service) -> bool:
    """Return whether the service has at most one replica, and no autoscaling that could add one."""
    policy = policy_of(service.view)
    return has_one_replica(service) and (policy is None or policy.max == 1)


def spreads_on_purpose(spec: ServiceSpec) -> bool:
    """Return whether the spec asks for its replicas to run on different nodes."""
    placement = spec.task_template.placement
    takes_host_port = any(port.publish_mode == "host" and port.published_port for port in spec.ports)
    return bool(placement.max_replicas or placement.preferences or takes_host_port)


def exclusive_volumes(state: ClusterState, service: Service | None, task: Task) -> set[str]:
    """Return the names of the task's single-writer volumes, if its affinity protects them.

    A global service's task counts as a single writer, because it is the only replica on its node.
    """
    if service is None or not volume_mounts(task.template) or not protects_data(state, service):
        return set()
    mounted = task_volumes(state, task, task.node_id, service)
    names = {name for name, volume in mounted.items() if volume.writable and stays_local(state, volume)}
    return unshared_names(state, service, task, names)


def unshared_names(state: ClusterState, service: Service, task: Task, names: set[str]) -> set[str]:
    """Return those of the task's volumes `names` that no other replica mounts and that are not shared."""
    names = names - service.shared_names
    if isinstance(task.slot_key, str) or has_one_replica(service):
        return names
    shared = task_volumes(state, replace(task, slot=task.slot + 1), task.node_id, service)
    shared = {name: volume for name, volume in shared.items() if not volume.image_path}
    return {name for name in names if name not in shared or was_single_writer(state, user_of(task), name)}


def was_single_writer(state: ClusterState, user: VolumeUser, name: str) -> bool:
    """Return whether the slot had the volume to itself before its service was scaled up."""
    return any(user in item.single_writers and user in item.users for item in state.volumes_named(name))


def contested_volumes(state: ClusterState, service: Service | None, old: Task, new: Task) -> set[str]:
    """Return the single-writer volumes of `new` that `old` writes to."""
    names = exclusive_volumes(state, service, replace(new, node_id=old.node_id))
    written = task_volumes(state, old, old.node_id) if names else {}
    return {name for name in names if name in written and written[name].writable}


def stays_local(state: ClusterState, volume: NamedVolume) -> bool:
    """Return whether a mount gets node-local storage.

    The volume's existing copies count too, because the Engine ignores the mount's definition if the volume
    already exists, for example as an NFS share.
    """
    copies = state.volumes_named(volume.name)
    return is_local(volume) and (not copies or any(map(is_local, copies)))


def owners(state: ClusterState, service: Service | None, volume: NamedVolume) -> list[Service]:
    """Return the other services whose single-writer volume this is, and whose node `service` must share.

    A job attracts only readers to its node, because a backup job must not gather a service's replicas there.
    """
    if service is None or not protects_data(state, service) or not stays_local(state, volume):
        return []
    if lender := state.service_named(volume.labels.get(BORROWED_LABEL, "")):
        return [lender]
    return [
        other
        for other, mounted in sharers(state.services).get(volume.name, ())
        if other.id != service.id
        and mounted.writable
        and has_one_replica(other)
        and protects_data(state, other)
        and not (other.view.is_job and volume.writable)
        and not other.view.is_temporary
    ]


@cached_by_table
def sharers(services: Table[Service]) -> Mapping[str, list[Sharer]]:
    """Return the replicated services that mount each local volume, by name. Templates are left out."""
    found: dict[str, list[Sharer]] = {}
    for service in services:
        for volume in _shareable_volumes(service.spec):
            found.setdefault(volume.name, []).append((service, volume))
    return found


@text_cache  # a deployment asks for the sharers of many drafts
def _shareable_volumes(text: str) -> tuple[NamedVolume, ...]:
    spec = service_view(text)
    if spec.mode.api_name.startswith("global"):
        return ()
    mounts = (one for one in spec.task_template.container.mounts if one.type in ("", "volume"))
    volumes = (requested_volume(one) for one in mounts if one.source and "{{" not in one.source)
    return tuple(filter(is_local, volumes))


@cached_by_table
def shared_by(services: Table[Service]) -> Mapping[str, list[Service]]:
    """Return the replicated services that share each volume, by name."""
    found: dict[str, list[Service]] = {}
    for service in services:
        for item in service.shared_volumes:
            if not service.view.mode.api_name.startswith("global"):
                found.setdefault(item.name, []).append(service)
    return found


@cached_by_table
def possible_sharers(services: Table[Service]) -> list[Service]:
    """Return the services that share a volume, ask to, or write to one that other tasks may mount."""
    common = {
        service.id
        for mounts in sharers(services).values()
        for service, volume in mounts
        if volume.writable and (len(mounts) > 1 or service.held or not stays_at_one(service))
    }
    return [
        service
        for service in services
        if service.id in common or service.shared_volumes or service.view.labels.get(LABEL) == SHARED
    ]

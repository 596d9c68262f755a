"""Which volumes of a service get a checkpoint, and the record with which one begins."""

from operator import attrgetter

from swarmpy.features.stacks.plan.releases import coverage
from swarmpy.model import ids
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.checkpoints import LABEL
from swarmpy.model.objects import Checkpoint, Service, Volume
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.affinity import exclusive_volumes, has_one_replica
from swarmpy.plan.volumes.checkpoints import changes_major_version, image_of
from swarmpy.plan.volumes.mounts import is_plain
from swarmpy.state.cluster_state import ClusterState


def is_turned_off(service: Service) -> bool:
    """Return whether the service's label asks for no checkpoints."""
    return service.requested.view.labels.get(LABEL) == "false"


def own_volumes(state: ClusterState, service: Service) -> list[Volume]:
    """Return the volumes with data that only the service's single task uses, if all are on one node."""
    if not has_one_replica(service):
        return []
    slots = [task.slot for task in state.tasks_of(service.id) if not task.is_canary]
    task = new_task(state.at, state, service, min(slots, default=1), origin="checkpoint")
    if service.update_order != "stop-first" and not exclusive_volumes(state, service, task):
        return []
    found: list[Volume] = []
    for mount in sorted(data.classify(state, task, service), key=attrgetter("source")):
        if mount.is_local_volume and mount.is_only_writer and not data.other_users(state, task, mount):
            found += [item for item in state.volumes_named(mount.source) if _has_data_of(item, service)]
    unique = {item.id: item for item in found}  # a volume may be mounted twice
    return list(unique.values()) if len({item.node_id for item in found}) == 1 else []


def _has_data_of(volume: Volume, service: Service) -> bool:
    return is_plain(volume) and any(user.service == service.name for user in volume.users)


def begin(now: int, state: ClusterState, service: Service, spec: str) -> Checkpoint | None:
    """Return a new checkpoint of data that belongs to `spec`, or None if the service needs none."""
    wanted = service.requested
    if is_turned_off(service) or image_of(wanted.spec) == image_of(spec):
        return None
    if not (wanted.view.routes or changes_major_version(spec, wanted.spec)):
        return None
    volumes = own_volumes(state, wanted)
    keys = {(item.name, item.node_id) for item in volumes}
    if not volumes or not keys.issuperset(coverage.of_service(state, wanted)):
        return None  # a restore must cover all of the service's data, or none of it
    number = max([now, *(item.number + 1 for item in state.checkpoints)])
    return Checkpoint(
        id=ids.derive_id("checkpoint", service.id, number),
        service=service.name,
        stack=wanted.view.labels.get(NAMESPACE_LABEL, ""),
        node_id=volumes[0].node_id,
        volumes=tuple(item.name for item in volumes),
        number=number,
        spec=spec,
        image=image_of(spec),
        since=now,
    )

"""Which node has a slot's data: its own volumes, those it shares, or those it takes over."""

from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.labels.volumes import FROM_LABEL, NONE, REQUIRED
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan import constraints
from swarmpy.plan.nodes.status import is_reachable, is_rebooting
from swarmpy.plan.volumes import binds, kept, replicas, scratch
from swarmpy.plan.volumes.affinity import (
    affinity_of,
    exclusive_volumes,
    has_one_replica,
    is_automatic,
    owners,
    protects_data,
    stays_local,
)
from swarmpy.plan.volumes.mounts import NamedVolume, has_data, is_local, task_volumes, user_of, volume_mounts
from swarmpy.plan.volumes.shared import copies_for, followed_volumes
from swarmpy.state.cluster_state import ClusterState


@dataclass(frozen=True, slots=True)
class Home:
    """The node that has a slot's data, and the slot's volumes there."""

    node_id: str
    volumes: tuple[Volume, ...]
    elsewhere: tuple[Volume, ...] = ()
    """The slot's volumes that only other nodes have."""
    rivals: tuple[Volume, ...] = ()
    """The copies of one of its volumes, if nothing tells which is the current one."""


def find_home(state: ClusterState, task: Task, service: Service | None = None) -> Home | None:
    """Return where the data of a replicated task's slot is, or None if it has none on any node.

    If the volumes are spread over nodes, as after an import, the node with the most volumes wins, and then
    the node with the newest. A node with a restored volume outranks both, since the other volumes may be
    lost. `service` is for a spec that is not stored yet.
    """
    service = service or state.services.get(task.service_id)
    user = user_of(task)
    sources: dict[str, list[Volume]] = {}
    for volume in state.volumes_of(user):
        if user in volume.users and keeps_data_of(state, task, volume):
            sources.setdefault(volume.name, []).append(volume)
    followed = {name: copies_for(state, task, name) for name in followed_volumes(state, service, task)}
    sources = {name: copies for name, copies in (sources | followed).items() if copies}
    for name, requested in task_volumes(state, task, "", service).items():
        if name in followed or (name in sources and requested.writable):
            continue
        shared = _owners_copies(state, service, task, requested)
        only = _only_data(state, service, requested)
        if not shared and only and only.single_writers and allows(state, task, only.node_id):
            shared = [only]  # its writer was removed
        if copies := shared or sources.get(name) or _inherited(state, service, task, name):
            sources[name] = copies
    left = {name: sources.pop(name) for name in sorted(sources.keys() & scratch.sources(state, task))}
    optional = _take_scratch_volumes(state, task, service, sources)
    if not sources:
        sources = optional
        optional = {}
    optional |= left
    by_node: dict[str, list[Volume]] = {}
    for volume in (item for copies in sources.values() for item in copies):
        by_node.setdefault(volume.node_id, []).append(volume)

    def rank(node_id: str) -> tuple[bool, int, int, int, str]:
        volumes = by_node[node_id]
        own = sum(user in item.users for item in volumes)
        restored = any(item.restored_by and user in item.users for item in volumes)
        return restored, own, len(volumes), max(item.created_at for item in volumes), node_id

    if not by_node:
        return None
    best = max(by_node, key=rank)
    absent = (copies[0] for copies in sources.values() if all(item.node_id != best for item in copies))
    undecided = (
        copies
        for name, copies in sources.items()
        if len(copies) > 1 and (name in followed or not _in_use(state, copies))
    )
    beside = (item for copies in optional.values() for item in copies if item.node_id == best)
    return Home(best, (*by_node[best], *beside), tuple(absent), tuple(next(undecided, ())))


def _take_scratch_volumes(
    state: ClusterState, task: Task, service: Service | None, sources: dict[str, list[Volume]]
) -> dict[str, list[Volume]]:
    """Remove from `sources` the unnamed volumes that hold no data, and return those whose node is not lost.
    They never outweigh other volumes, and no task waits for a lost one.
    """
    taken = {}
    for name, requested in task_volumes(state, task, "", service).items():
        is_optional = kept.is_optional(state, service, requested)
        is_optional = is_optional or scratch.is_dispensable(state, task, requested)
        copies = sources.pop(name, []) if is_optional else []
        nodes = ((item, state.nodes.get(item.node_id)) for item in copies)
        if reachable := [item for item, node in nodes if is_reachable(node) or is_rebooting(node)]:
            taken[name] = reachable
    return taken


def home_node_id(state: ClusterState, service: Service, task: Task) -> str:
    """Return the ID of the node that a replicated task's data ties it to, or ""."""
    if (sites := binds.sites(state, service, task)) and sites.last in sites.node_ids:
        return sites.last
    if not volume_mounts(task.template) or affinity_of(state, service) == NONE:
        return ""
    home = find_home(state, task)
    return "" if home is None else home.node_id


def is_pinned(state: ClusterState, service: Service | None, task: Task) -> bool:
    """Return whether the task waits for the node with its data, and does not start elsewhere."""
    if affinity_of(state, service) == REQUIRED or followed_volumes(state, service, task):
        return True
    if replicas.mounted_by(state, task):
        return True
    mounted = task_volumes(state, task, "", service).values()
    optional = {volume.name for volume in mounted if kept.is_optional(state, service, volume)}
    exclusive = exclusive_volumes(state, service, task) - optional
    if exclusive or any(owners(state, service, volume) for volume in mounted):
        return True
    copies = [copy for volume in mounted if (copy := _only_data(state, service, volume))]
    home = find_home(state, task, service) if copies else None
    return home is not None and any(copy in copies for copy in (*home.volumes, *home.elsewhere))


def _only_data(state: ClusterState, service: Service | None, requested: NamedVolume) -> Volume | None:
    """Return the only copy with data of a volume that the task just reads, or None.

    On any other node, the task would get an empty volume.
    """
    if requested.writable or not protects_data(state, service) or not stays_local(state, requested):
        return None
    copies = [item for item in state.volumes_named(requested.name) if has_data(item)]
    return copies[0] if len(copies) == 1 else None


def keeps_data_of(state: ClusterState, task: Task, volume: Volume) -> bool:
    """Return whether the task mounts the volume as node-local storage."""
    requested = task_volumes(state, task, volume.node_id).get(volume.name)
    return requested is not None and is_local(requested) and is_local(volume)


def allows(state: ClusterState, task: Task, node_id: str) -> bool:
    """Return whether the task's constraints allow the node. They allow one that was removed."""
    node = state.nodes.get(node_id)
    return node is None or constraints.node_matches(task.view.placement.constraints, node)


def _in_use(state: ClusterState, copies: list[Volume]) -> bool:
    return any(state.service_named(user.service) for item in copies for user in item.users)


def _owners_copies(
    state: ClusterState, service: Service | None, task: Task, requested: NamedVolume
) -> list[Volume]:
    """Return the copies of the volume that its single writers use.

    A copy is left out if the task's constraints exclude its node, because they then ask for a separate
    volume. That does not apply to a task with `volumes_from`.
    """
    names = {owner.name for owner in owners(state, service, requested)}
    copies = [
        item
        for item in state.volumes_named(requested.name)
        if any(user.service in names for user in item.users)
        and (FROM_LABEL in task.view.container.labels or allows(state, task, item.node_id))
    ]
    return _first_slots(copies)


def _inherited(state: ClusterState, service: Service | None, task: Task, name: str) -> list[Volume]:
    """Return the existing copies that a slot inherits if it has never used the volume.

    In order of preference, these are imports, copies that other services wrote to, copies that a survey
    found, and copies of readers. If all slots use the same volume name, only the first slot inherits, so that
    the others still spread over the nodes.
    """
    if task.slot_key != 1 and name in task_volumes(state, replace(task, slot=task.slot + 1), "", service):
        return []
    alone = service is not None and has_one_replica(service)
    copies = [item for item in state.volumes_named(name) if keeps_data_of(state, task, item)]
    used = [item for item in copies if item.users]
    if not alone and any(user.service == task.service_name for item in used for user in item.users):
        used = []
    if is_automatic(state, service):
        used = [item for item in used if allows(state, task, item.node_id) or not _in_use(state, [item])]
    elif len(used) > 1:
        used = []
    found = [item for item in copies if item.found]
    written = [item for item in used if not item.unwritten]
    choice = (
        [item for item in copies if item.unclaimed] or _first_slots(written) or found or _first_slots(used)
    )
    return [item for item in choice if allows(state, task, item.node_id)] or choice


def _first_slots(copies: list[Volume]) -> list[Volume]:
    """Prefer the copies of first slots, because the others may have been scaled away."""
    return [item for item in copies if any(user.slot == 1 for user in item.users)] or copies

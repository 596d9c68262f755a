"""Checks of the label with which a service asks for replicated volumes."""

from collections.abc import Iterable, Iterator

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels.replication import LABEL, declared_sizes, format_size
from swarmpy.model.objects import Service
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler.capacity import static_misfit
from swarmpy.plan.volumes import conversions, durability, replicas
from swarmpy.plan.volumes.mounts import is_local, is_plain, task_volumes
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

MAX_REASONS = 3


def check(state: ClusterState, old: Service | None, new: Service) -> None:
    """Reject a volume that the service asks for and that cannot have two copies. Raises ClusterError."""
    if not (sizes := declared_sizes(new.view.labels)):
        return
    task = new_task(state.at, state, new, 1, origin="volume")
    mounted = task_volumes(state, task, "", new)
    for name in sizes:
        if name not in mounted:
            raise InvalidArgument(
                f"the label {LABEL} names volume {name}, which the service does not mount: remove it"
            )
        if not (is_plain(mounted[name]) and all(map(is_plain, state.volumes_named(name)))):
            raise InvalidArgument(
                f"volume {name} has a driver or options, so it cannot be replicated: remove those"
            )
    earlier = declared_sizes(old.view.labels) if old else {}
    changed = [name for name in sizes if sizes[name] != earlier.get(name)]
    for volume in filter(None, (replicas.active(state, name) for name in changed)):
        replicas.check_growth(state, volume, sizes[volume.name])
    if not (added := [name for name in changed if not _has_served(state, name)]):
        return
    # What a conversion has reserved is no longer free, and its own planner finds the room.
    needed = sum(sizes[name] for name in added if not _has_copies(state, name))
    reasons = {
        node.hostname: replicas.lacks_support(node)
        or static_misfit(state, [task], node)
        or durability.refusal(node)
        or replicas.lacks_room(node, needed)
        for node in state.nodes
    }
    if (count := sum(not reason for reason in reasons.values())) < 2:
        found = [f"{name}: {reason}" for name, reason in sorted(reasons.items()) if reason][:MAX_REASONS]
        raise FailedPrecondition(
            f"volume {added[0]} cannot be replicated, because that takes two nodes and {count} can hold a "
            f"copy ({'; '.join(found) or 'add a node'})"
        )
    _check_present_node(state, added[0], mounted)


def _check_present_node(state: ClusterState, name: str, mounted: Iterable[str]) -> None:
    """Raise FailedPrecondition if the node with the task's volumes cannot hold a replicated copy.

    The first copy is made on the node that has the task's data, so other nodes cannot stand in for it.
    """
    for other in mounted:
        copies = current_copies(state, other)
        if len(copies) != 1:
            continue
        if reason := durability.refusal(state.nodes.get(copies[0].node_id)):
            means = "by draining this one" if replicas.active(state, other) else "with 'swarmpy volume move'"
            raise FailedPrecondition(
                f"volume {name} cannot be replicated on node {copies[0].node_name} ({reason}): first move "
                f"volume {other} to another node {means}"
            )


def _has_served(state: ClusterState, name: str) -> bool:
    volume = state.replicated_named(name)
    return volume is not None and volume.has_served


def _has_copies(state: ClusterState, name: str) -> bool:
    volume = state.replicated_named(name)
    return volume is not None and bool(volume.copies)


def replication_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn where the label stops tasks, or does less than it seems to."""
    sizes = declared_sizes(new.view.labels)
    if old:
        for name in sorted(declared_sizes(old.view.labels).keys() - sizes.keys()):
            if replicas.active(state, name):
                yield f"volume {name} stays replicated until you run 'swarmpy volume replicate --off {name}'"
    for name, size in sizes.items():
        if state.replicated_named(name) is None:
            yield from conversions.stop_warnings(state, name)
        if (volume := replicas.active(state, name)) is not None and size < volume.capacity:
            yield f"volume {name} keeps its size of {format_size(volume.capacity)}, because it cannot shrink"
    mounted = (
        task_volumes(state, new_task(state.at, state, new, 1, origin="volume"), "", new) if sizes else {}
    )
    local = (name for name, volume in mounted.items() if is_local(volume) and not volume.image_path)
    if plain := [name for name in local if name not in sizes and not state.replicated_named(name)]:
        yield (
            f"service {new.name} would still wait for a node that is lost, because its volume "
            f"{listed(plain)} is not replicated"
        )

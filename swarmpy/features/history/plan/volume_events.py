"""The timeline's events for moves of volumes. Each belongs to the services that use the volume."""

from collections.abc import Iterator

from swarmpy.features.history.plan import subjects
from swarmpy.model.objects import Volume, VolumeMove
from swarmpy.model.streams.records import Event
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

MOVE = "volume-move"


def volume_moves(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the moves that begin or end."""
    for key in sorted(changed_ids(old.volumes, new.volumes)):
        before, after = old.volumes.get(key), new.volumes.get(key)
        earlier, present = _under_way(before), _under_way(after)
        if before and earlier and (present is None or present.id != earlier.id):
            yield from _events(new, before, earlier, _outcome(after, earlier))
        if after and present and (earlier is None or present.id != earlier.id):
            yield from _events(new, after, present, "began to move")


def _under_way(volume: Volume | None) -> VolumeMove | None:
    return volume.move if volume and volume.move and volume.move.phase != "failed" else None


def _outcome(volume: Volume | None, move: VolumeMove) -> str:
    if volume is not None and volume.moved_to == move.target:
        return "moved"
    return "did not move"


def _events(state: ClusterState, volume: Volume, move: VolumeMove, verb: str) -> Iterator[Event]:
    nodes = node_name(state, volume.node_id), node_name(state, move.target)
    text = f"volume {volume.name} {verb} from {nodes[0]} to {nodes[1]}"
    for name in sorted({user.service for user in volume.users}):
        if service := state.service_named(name):
            subject = subjects.of_service(service)
            yield Event(
                kind=MOVE, subject=subject, variant=text, at=state.at, end=state.at, text=text, nodes=nodes
            )

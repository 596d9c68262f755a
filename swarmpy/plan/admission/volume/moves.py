"""Admission of the commands that request, cancel and report on the leader's volume moves."""

from msgspec.structs import replace

from swarmpy.model.commands import CancelMove, MoveVolume, ReportMove, Result
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.objects import VolumeMove
from swarmpy.plan.admission.cluster import require_node
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.volume_lifecycle.moves import check_move, volumes_moving_with
from swarmpy.plan.volumes.mounts import is_moving, new_volume, node_name
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_TEXT = 1000
"""Characters that are stored of a message from a node."""


def _request(now: int, state: ClusterState, command: MoveVolume) -> Admitted:
    """Start a user's move of a volume and of those that must move with it.

    A request replaces a planner's move, because the user has chosen a target.
    """
    require_node(state, command.node_id)
    check_move(state, command.name, command.node_id, command.target)
    volumes = [
        state.volume_on(name, command.node_id) or new_volume(state, name, command.node_id)
        for name in volumes_moving_with(state, command.name, command.node_id)
    ]
    for volume in filter(is_moving, volumes):
        assert volume.move is not None
        if volume.move.requested and volume.move.target == command.target:
            return [], Result(id=volume.move.id)
        if volume.move.requested:
            raise FailedPrecondition(
                f"volume {volume.name} is being moved to node {node_name(state, volume.move.target)}: wait "
                f"for that, or run 'swarmpy volume move --cancel {volume.name}'"
            )
    move = VolumeMove(
        id=command.id,
        target=command.target,
        requested=True,
        overwrite=command.overwrite,
        skips_snapshot=command.skips_snapshot,
        since=now,
    )
    moving = (replace(volume, move=move, provisional=False) for volume in volumes)
    return [Put(volume, "volume move") for volume in moving], Result(id=move.id)


def _cancel(_now: int, state: ClusterState, command: CancelMove) -> Admitted:
    copies = (item for item in state.volumes_named(command.name) if command.node_id in ("", item.node_id))
    moves = {item.move.id: item.move for item in copies if item.move is not None and is_moving(item)}
    if not moves:
        raise NotFound(f"volume {command.name} is not being moved")
    if not all(move.requested for move in moves.values()):
        raise FailedPrecondition(
            f"volume {command.name} is being moved because its task cannot stay on that node: to keep it "
            "there, undo the drain or the constraint"
        )
    volumes = (item for item in state.moving_volumes() if item.move is not None and item.move.id in moves)
    return [Put(replace(volume, move=None), "volume move cancelled") for volume in volumes], Result()


def _report(now: int, state: ClusterState, command: ReportMove) -> Admitted:
    """Record the progress of a volume move.

    Before its data is replaced, the target is recorded as an old copy: if the move then fails, the tasks go
    on writing to the source.
    """
    move = command.move
    changes: list[Change] = []
    for volume in state.moving_volumes():
        if volume.move is None or volume.move.id != move.id:
            continue
        since = volume.move.since if volume.move.phase == move.phase else now
        reported = replace(move, since=since, error=move.error[:MAX_TEXT], fallback=move.fallback[:MAX_TEXT])
        changes.append(Put(replace(volume, move=reported), f"its move is {move.phase}"))
        if move.phase == "committing":
            check_move(state, volume.name, volume.node_id, move.target)
            old = state.volume_on(volume.name, move.target) or new_volume(state, volume.name, move.target)
            stale = replace(
                old,
                moved_to=volume.node_id,
                users=(),
                left_by=(),
                unclaimed=False,
                found=False,
                provisional=False,
            )
            changes.append(Put(stale, "a move replaces its data"))
    if not changes:
        raise FailedPrecondition("the move was cancelled")
    return changes, Result()


COMMANDS = (
    Declaration(MoveVolume, _request, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(CancelMove, _cancel, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(ReportMove, _report, audit=ROUTINE),
)

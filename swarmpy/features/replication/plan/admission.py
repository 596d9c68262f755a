"""Admission of the commands on replicated volumes."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.replication.plan import adoption, conversion, holds, placement, planner
from swarmpy.features.replication.plan.situation import Decision, Situation
from swarmpy.model import ids
from swarmpy.model.commands import AdvanceReplicas, RemoveReplicas, ReplicateVolume, Result, UseReplica
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.labels.replication import LABEL, check_size, format_size
from swarmpy.model.objects import Replica, ReplicatedVolume
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes import conversions, replicas
from swarmpy.plan.volumes.mounts import in_use_advice, new_volume, node_name, tasks_using
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def _advance(now: int, state: ClusterState, command: AdvanceReplicas) -> Admitted:
    return list(planner.plan(now, state, command.reports, command.seed)), Result()


def _replicate(now: int, state: ClusterState, command: ReplicateVolume) -> Admitted:
    volume = state.replicated_named(command.name)
    if volume is not None and volume.unconfirmed:
        raise FailedPrecondition(
            f"the nodes have not confirmed the copies of volume {volume.name} since the restore: see "
            "'swarmpy volume ls'"
        )
    if not command.size:
        changes = _revert(now, state, command.name, volume)
        warnings = conversions.stop_warnings(state, command.name) if volume and volume.is_active else ()
        return changes, Result(id=volume.id if volume else "", warnings=warnings)
    try:
        size = check_size(command.size)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    if volume is None:
        return _convert(state, command, size)
    if volume.is_active and size < (smallest := planner.smallest_size(volume)):
        raise FailedPrecondition(
            f"volume {volume.name} has {format_size(smallest)} and cannot shrink: make it a plain volume "
            "with --off, and replicate it again"
        )
    if volume.is_active:
        replicas.check_growth(state, volume, size)
    changed = replace(planner.resized(volume, size), failed_at=0)
    if volume.phase == "reverting":
        changed = replace(changed, phase="replicated", step="", since=now, error="")
    decision = Decision(changed, f"its size is {format_size(size)}")
    return planner.commit(now, state, volume, decision), Result(id=volume.id)


def _convert(state: ClusterState, command: ReplicateVolume, size: int) -> Admitted:
    name = command.name
    labels = command.labels or planner.mount_labels(state, name)
    volume = ReplicatedVolume(id=command.id, name=name, size=size, labels=labels)
    changes: list[Change] = []
    try:
        if not (source := conversion.source_of(state, name)):
            source = command.node_id
            record = state.volume_on(name, source) or new_volume(state, name, source)
            changes.append(Put(replace(record, found=True, provisional=False), "volume replicate"))
        if source != command.node_id:
            raise FailedPrecondition(f"its current data is on node {node_name(state, source)}")
        conversion.choose_pair(state.with_changes(changes), volume, source)
    except FailedPrecondition as error:
        raise FailedPrecondition(f"volume {name} cannot be replicated: {error.message}") from None
    return [*changes, Put(volume, "volume replicate")], Result(
        id=volume.id, warnings=tuple(_warnings(state, name))
    )


def _warnings(state: ClusterState, name: str) -> Iterator[str]:
    yield from conversions.stop_warnings(state, name)
    if plain := [other for other in placement.companions(state, name) if not state.replicated_named(other)]:
        yield (
            f"the tasks of volume {name} also need volume {listed(plain)}, which is not replicated: until it "
            "is, they wait for a node that is lost"
        )


def _revert(now: int, state: ClusterState, name: str, volume: ReplicatedVolume | None) -> list[Change]:
    if name in planner.declarations(state):
        raise FailedPrecondition(
            f"a service asks for volume {name} to be replicated: first remove x-replicated from its stack "
            f"file and deploy that, or remove the volume from its label {LABEL}"
        )
    if volume is None:
        raise NotFound(f"volume {name} is not replicated")
    if volume.phase == "converting":
        changed = replace(conversion.without_copies(volume), phase="removed")
    elif volume.phase == "reverting":
        changed = replace(volume, failed_at=0)
    elif volume.step or not volume.serving or not is_reachable(state.nodes.get(volume.node_id)):
        raise FailedPrecondition(f"volume {name} has no primary copy in service: see 'swarmpy volume ls'")
    else:
        changed = replace(volume, phase="reverting", error="", failed_at=0)
    return planner.commit(now, state, volume, Decision(changed, "it is to be a plain volume"))


def _use(now: int, state: ClusterState, command: UseReplica) -> Admitted:
    if (volume := replicas.active(state, command.name)) is None:
        return _revive(now, state, command), Result()
    it = Situation(now, state, volume, {}, command.secret)
    chosen = next((copy for copy in volume.copies if copy.node_id == command.node_id), None)
    if chosen is None or it.node(chosen) is None:
        nodes = listed(copy.node_name for copy in volume.copies)
        raise FailedPrecondition(f"volume {volume.name} has its copies on {nodes}: choose one that is up")
    is_stuck = (
        volume.unconfirmed or it.node(it.primary) is None or it.primary.state in ("failed", "unverified")
    )
    if not is_stuck and chosen is it.primary:
        return [], Result(id=volume.id)
    if not volume.unconfirmed and (other := replicas.successor(state, volume)) is not None:
        if is_stuck:
            raise FailedPrecondition(
                f"the current copy on node {other.node_name} is taking over: wait for that"
            )
        decision = _switch(it, chosen)
    elif is_stuck:
        decision = _force(it, chosen)
    else:
        raise FailedPrecondition(
            f"the copy on node {chosen.node_name} is not current, and that on {it.primary.node_name} is in "
            "service: wait until 'swarmpy volume ls' shows both as current"
        )
    return planner.commit(now, state, volume, decision), Result(id=volume.id)


def _revive(now: int, state: ClusterState, command: UseReplica) -> list[Change]:
    """Put a copy that was left behind back in service, if no other data has the name."""
    name = command.name
    found = [pair for pair in replicas.retired_copies(state, name) if pair[1].node_id == command.node_id]
    if not found:
        raise NotFound(f"volume {name} is not replicated")
    [(old, copy), *_] = found
    if used := current_copies(state, name):
        raise FailedPrecondition(
            f"volume {name} has newer data on node {used[0].node_name}: export and remove that first"
        )
    rest = tuple(other for other in old.copies if other is not copy)
    changes: list[Change] = [Put(replace(old, copies=rest), "volume use")]
    if (waiting := state.replicated_named(name)) is not None:
        cancelled = replace(conversion.without_copies(waiting), phase="removed", epoch=waiting.epoch + 1)
        changes.append(Put(cancelled, "volume use"))
    volume = ReplicatedVolume(
        id=ids.derive_id(copy.id, state.version),
        name=name,
        size=old.size,
        labels=old.labels or planner.mount_labels(state, name),
        phase="replicated",
        epoch=old.epoch,
        copies=(copy,),
        port=conversion.free_port(state),
    )
    decision = _force(Situation(now, state, volume, {}, command.secret), copy)
    return [*changes, *planner.commit(now, state, volume, decision)]


def _switch(it: Situation, chosen: Replica) -> Decision:
    name = it.volume.name
    if it.volume.phase != "replicated" or it.volume.step or not holds.is_free(it):
        raise FailedPrecondition(
            f"volume {name} is being copied or switched: try again when that has finished"
        )
    if not placement.can_take_over(it, chosen):
        raise FailedPrecondition(
            f"the tasks of volume {name} could not run on node {chosen.node_name}: see its availability, "
            "their constraints, and where their other volumes are"
        )
    return Decision(replace(it.at_step("stopping"), error=""), f"it switches to node {chosen.node_name}")


def _force(it: Situation, chosen: Replica) -> Decision:
    """Make the chosen copy the primary, even if it is stale.

    The other copy may have later writes, so it is left behind and not overwritten.
    """
    volume = adoption.confirmed(it.state, it.volume)
    if chosen.incomplete:
        raise FailedPrecondition(
            f"the copy on node {chosen.node_name} is the target of an unfinished resync, and holds no usable "
            "files: bring the other node back, or restore a snapshot"
        )
    changes = list(
        replicas.move_record(it.state, volume.name, replicas.recorded_node(it.state, volume), chosen.node_id)
    )
    for other in (copy for copy in volume.copies if copy.id != chosen.id):
        left = ReplicatedVolume(
            id=other.id, name=volume.name, size=volume.size, epoch=volume.epoch, copies=(other,)
        )
        changes.append(replicas.retire(left))
    alone = replicas.with_primary(it.now, replace(volume, copies=(chosen,)), replace(chosen, state=""))
    forced = replace(alone, forced=True, grant="", secret=it.new_secret())
    return Decision(forced, f"a user chose the copy on node {chosen.node_name}", tuple(changes))


def _remove(now: int, state: ClusterState, command: RemoveReplicas) -> Admitted:
    name, node_id = command.name, command.node_id
    retired = [
        (item, copy) for item, copy in replicas.retired_copies(state, name) if node_id in ("", copy.node_id)
    ]
    volume = replicas.active(state, name)
    if not (retired and (node_id or volume is None)):
        return _remove_volume(now, state, command, volume), Result()
    if not command.force:
        raise FailedPrecondition(
            f"the copy of volume {name} that was left behind on node {retired[0][1].node_name} may hold data "
            "that exists nowhere else: use --force to delete it"
        )
    changed: dict[str, ReplicatedVolume] = {}
    for item, copy in retired:
        old = changed.get(item.id, item)
        rest = tuple(other for other in old.copies if other.id != copy.id)
        changed[item.id] = replace(old, copies=rest, discarded=(*old.discarded, copy), epoch=item.epoch + 1)
    return [Put(item, "volume rm") for item in changed.values()], Result()


def _remove_volume(
    now: int, state: ClusterState, command: RemoveReplicas, volume: ReplicatedVolume | None
) -> list[Change]:
    name = command.name
    if volume is None:
        raise NotFound(f"volume {name} is not replicated")
    is_lost = not is_reachable(state.nodes.get(volume.node_id))
    if command.node_id and not (
        command.node_id == volume.node_id and is_lost and not replicas.successor(state, volume)
    ):
        raise FailedPrecondition(
            f"volume {name} is replicated, and its copies are deleted together: leave out --node, or keep "
            f"only the primary with 'swarmpy volume replicate --off {name}'"
        )
    if not is_lost and (tasks := tasks_using(state, name, volume.node_id)):
        raise FailedPrecondition(
            f"volume {name} is in use by task {tasks[0].name}: {in_use_advice(state, tasks[0])}"
        )
    if not command.force:
        raise FailedPrecondition(
            f"volume {name} holds data that may exist nowhere else: save it with `swarmpy volume export`, or "
            "use --force to delete both copies"
        )
    it = Situation(now, state, volume, {}, "")
    if not is_lost and not holds.is_free(it):
        raise FailedPrecondition(f"volume {name} is being copied: try again when that has finished")
    forgotten = [
        Delete("volume", item.id, "volume rm")
        for item in state.volumes_named(name)
        if item.node_id == volume.node_id
    ]
    volume = adoption.confirmed(state, volume)
    if command.node_id:  # as with a plain volume on a lost node, the data is only forgotten
        return [replicas.retire(volume), *forgotten]
    removed = replace(conversion.without_copies(volume), phase="removed", epoch=volume.epoch + 1)
    return [Put(removed, "volume rm"), *forgotten]


COMMANDS = (
    Declaration(ReplicateVolume, _replicate, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(UseReplica, _use, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(RemoveReplicas, _remove, Permission.OWN_VOLUME, audit=ROUTINE),
    Declaration(AdvanceReplicas, _advance, audit=ROUTINE),
)

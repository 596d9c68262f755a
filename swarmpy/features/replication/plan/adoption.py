"""After a restore from a backup: learning from the nodes what has been decided since.

Each node remembers its copies' last assignments. Any later primary was a current copy of the epoch before it,
so an epoch is the last one if all its current copies know of no later one.
"""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from swarmpy.features.replication.plan.conversion import without_copies
from swarmpy.features.replication.plan.situation import Decision, Situation
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Replica, ReplicatedVolume
from swarmpy.model.streams.replicas import Assignment, Member, NodeReport
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import node_name, tasks_using
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def _remembered(state: ClusterState, reports: Mapping[str, NodeReport]) -> Iterator[tuple[str, Assignment]]:
    """Yield what each node remembers of its copies with data."""
    for node_id, report in sorted(reports.items()):
        for known in (item.remembered for item in report.copies if item.device is not None):
            if known and node_id in state.nodes and not known.converting and known.role != "discarded":
                yield node_id, known


def _as_copy(state: ClusterState, member: Member) -> Replica:
    name = node_name(state, member.node_id)
    return Replica(id=member.id, node_id=member.node_id, node_name=name, current=member.current)


def _as_remembered(state: ClusterState, volume: ReplicatedVolume, known: Assignment) -> ReplicatedVolume:
    return replace(
        volume,
        phase="retired" if known.role == "retired" else "replicated",
        unconfirmed=known.role != "retired",
        epoch=known.epoch,
        size=known.size,
        port=known.port,
        labels=known.labels,
        copies=tuple(_as_copy(state, item) for item in known.members),
    )


def learn(state: ClusterState, reports: Mapping[str, NodeReport]) -> list[Change]:
    """Return the changes for the latest assignment that the cluster state lacks, if there is one."""
    listed = {copy.id for item in state.replicated_volumes for copy in (*item.copies, *item.discarded)}
    for node_id, known in sorted(_remembered(state, reports), key=lambda item: -item[1].epoch):
        volume = state.replicated_volumes.get(known.volume_id)
        blank = ReplicatedVolume(id=known.volume_id, name=known.name, size=known.size)
        cause = f"node {node_name(state, node_id)} has a copy of volume {known.name}"
        rival = state.replicated_named(known.name)
        has_rejoined = all(item.node_id != node_id for item in known.members)
        if volume is not None and volume.unconfirmed and not has_rejoined:
            if known.epoch > volume.epoch:
                return [Put(_as_remembered(state, volume, known), cause)]
        elif known.id in listed:
            continue
        elif volume is None and not has_rejoined and (rival is None or not rival.is_active):
            dropped = [Put(replace(without_copies(rival), phase="removed"), cause)] if rival else []
            return [*dropped, Put(_as_remembered(state, blank, known), cause)]
        else:
            own = _as_copy(state, Member(known.id, node_id, current=False))
            return [
                Put(replace(blank, id=known.id, phase="retired", epoch=known.epoch + 1, copies=(own,)), cause)
            ]
    return []


def confirmed(state: ClusterState, volume: ReplicatedVolume) -> ReplicatedVolume:
    """Return the volume in an epoch that is later than any before the restore, which skipped Raft indexes."""
    return replace(volume, unconfirmed=False, epoch=max(volume.epoch, state.version))


def confirm(it: Situation) -> Decision | None:
    """Put the volume back in service once no later decision can exist."""
    volume, again = it.volume, replace(confirmed(it.state, it.volume), secret=it.new_secret())
    have_answered = all(copy.node_id in it.reports for copy in volume.copies)
    if not volume.is_active:
        has_moved = any(item.node_id != volume.node_id for item in current_copies(it.state, volume.name))
        return Decision(without_copies(again), "it starts over") if have_answered or has_moved else None
    if have_answered and not any(map(it.last_report, volume.copies)):
        removed = replace(without_copies(again), phase="removed")
        return Decision(removed, "its copies no longer exist", tuple(_record_again(it.state, volume)))
    if not (_is_writing(it) or all(_knows_no_more(it, copy) for copy in volume.copies if copy.current)):
        return None
    source = replicas.recorded_node(it.state, volume)
    changes = tuple(replicas.move_record(it.state, volume.name, source, volume.node_id))
    return Decision(again, "the nodes have confirmed its copies", changes)


def _record_again(state: ClusterState, volume: ReplicatedVolume) -> Iterator[Change]:
    """Let the running tasks show where a volume is that has become a plain one since the backup.

    While it counted as replicated, a task on another node than the primary's left no record.
    """
    for node in state.nodes:
        for task in tasks_using(state, volume.name, node.id):
            if task.volumes_recorded and task.desired <= TaskState.RUNNING and node.id != volume.node_id:
                yield Put(replace(task, volumes_recorded=False), f"volume {volume.name} is a plain one")


def _knows_no_more(it: Situation, copy: Replica) -> bool:
    report = it.last_report(copy)
    return report is not None and report.remembered is not None and report.remembered.epoch <= it.volume.epoch


def _is_writing(it: Situation) -> bool:
    """Return whether the recorded primary is mounted, accepts writes and knows of no later epoch.

    A primary that had been replaced would be frozen.
    """
    report = it.last_report(it.primary)
    device = report.device if report else None
    return device is not None and device.mounted and not device.frozen and _knows_no_more(it, it.primary)

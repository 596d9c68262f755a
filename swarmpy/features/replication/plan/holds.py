"""The hold that keeps a volume's tasks stopped during the end of a conversion, and during a switchover."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.replication.plan.situation import Situation
from swarmpy.model.objects import ReplicatedVolume, VolumeHold
from swarmpy.model.specs import SECOND
from swarmpy.plan.volume_lifecycle.holds import end_hold
from swarmpy.plan.volumes.mounts import is_moving, is_quiesced, new_volume
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

TTL = 60 * SECOND
HELD_STEPS = ("stopping", "finishing")


def _holder(volume: ReplicatedVolume) -> str:
    return f"replication/{volume.id}"


def is_free(it: Situation) -> bool:
    """Return whether no other operation is at work on the volume."""
    record = it.state.volume_on(it.volume.name, it.volume.node_id)
    return record is None or not (record.hold or is_moving(record) or is_restoring(record))


def is_held(it: Situation) -> bool:
    """Return whether the hold has lasted, so that no task has started since it was taken."""
    record = it.state.volume_on(it.volume.name, it.volume.node_id)
    hold = record.hold if record is not None else None
    return hold is not None and hold.holder == _holder(it.volume) and hold.until > it.now


def has_stopped(it: Situation) -> bool:
    """Return whether the volume is held, and all its tasks have terminated."""
    return is_held(it) and is_quiesced(it.state, it.volume.name, it.volume.node_id)


def take(now: int, state: ClusterState, volume: ReplicatedVolume) -> Put:
    """Return the change that takes or renews the hold."""
    blank = replace(new_volume(state, volume.name, volume.node_id), provisional=True)
    record = state.volume_on(volume.name, volume.node_id) or blank
    reason = "a switch to its other copy" if volume.phase == "replicated" else "its conversion"
    hold = VolumeHold(_holder(volume), now + TTL, reason)
    return Put(replace(record, hold=hold), f"volume {volume.name} is held")


def maintain(now: int, state: ClusterState, volume: ReplicatedVolume) -> Iterator[Change]:
    """Renew the hold while a step needs it, and end it afterwards. One that has lapsed is not renewed."""
    for record in state.volumes_named(volume.name):
        if record.hold is None or record.hold.holder != _holder(volume):
            continue
        if record.node_id != volume.node_id or volume.step not in (*HELD_STEPS, "fencing"):
            yield end_hold(record, "was released")
        elif now < record.hold.until < now + TTL // 2:
            yield take(now, state, volume)

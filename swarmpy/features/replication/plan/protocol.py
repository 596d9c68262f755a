"""The rules that keep the promise: which copies are current, and which may confirm writes.

A primary that loses its peer freezes. It confirms writes again only after an entry that lists the peer as
stale and names that very isolation. A secondary is promoted only after it has disconnected, which freezes the
old primary, and only by an entry that lists the old primary as stale. The two entries exclude each other,
since each needs a report of the epoch that it ends.

A failed disk freezes nothing, so a copy that is listed as current may lack writes until Raft has heard of
that. One that has rebooted since is `unverified`, and is promoted only once its peer has reported.
"""

from msgspec.structs import replace

from swarmpy.features.replication.plan.situation import Decision, Situation
from swarmpy.model.drbd import DiskState
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.replicas import CopyReport
from swarmpy.plan.volumes.replicas import as_stale, move_record, successor, with_primary

PEER_TIMEOUT = 10
"""Seconds that a primary waits for a secondary whose node is up, but does not report."""


def drop_bad_secondary(it: Situation) -> Decision | None:
    """List the secondary as stale once either node knows that it misses writes. No freeze announces that."""
    other = it.volume.secondary
    if other is None or not (other.current and it.primary.current):
        return None
    own, primary = it.report(other), it.report(it.primary)
    if not ((own is not None and own.unusable) or (primary is not None and _writes_alone(primary))):
        return None
    volume = replace(it.volume, copies=(it.primary, as_stale(it.now, other)))
    return Decision(volume, f"the copy on node {other.node_name} is stale")


def _writes_alone(report: CopyReport) -> bool:
    device = report.device
    if device is None or not device.primary or device.frozen:
        return False
    return device.peer_disk is not DiskState.UP_TO_DATE


def drop_bad_primary(it: Situation) -> Decision | None:
    """List a primary whose disk has failed as stale. It writes to the secondary until it is replaced."""
    other = it.volume.secondary
    if other is None or not (other.current and it.primary.current) or it.volume.forced:
        return None
    own, secondary = it.report(it.primary), it.report(other)
    seen = secondary.device if secondary else None
    is_diskless = seen is not None and seen.peer_primary and seen.peer_disk is DiskState.DISKLESS
    if not (is_diskless or (own is not None and own.unusable)):
        return None
    volume = replace(it.volume, copies=(as_stale(it.now, it.primary), other))
    return Decision(volume, f"the disk of the primary on node {it.primary.node_name} has failed")


def begin_fencing(it: Situation) -> Decision | None:
    """Have the secondary disconnect if the primary cannot go on, or has stopped and knows less than it."""
    if it.volume.step == "fencing" or (other := successor(it.state, it.volume)) is None:
        return None
    secondary = it.report(other)
    if secondary is None or secondary.unusable or not _gives_way(it):
        return None
    fencing = replace(it.at_step("fencing"), error="" if it.primary.current else "its copy failed")
    return Decision(fencing, f"the copy on node {other.node_name} is to take over")


def _gives_way(it: Situation) -> bool:
    if it.node(it.primary) is None:
        return True
    own = it.report(it.primary)
    if own is None or it.volume.forced:
        return False
    is_promoted = own.device is not None and own.device.primary
    if not it.primary.current:
        return bool(own.isolation) or not is_promoted
    if it.primary.state == "unverified":
        return True
    return bool(own.isolation) and not is_promoted and own.waited < PEER_TIMEOUT


def end_fencing(it: Situation) -> Decision | None:
    """Promote the secondary once it is disconnected and its data is whole, or give up on it."""
    volume = it.volume
    if volume.step != "fencing":
        return None
    other = successor(it.state, volume)
    report = it.report(other)
    if other is not None and report is not None and _is_fenced(report):
        promoted = replace(
            with_primary(it.now, volume, other), grant=report.isolation, secret=it.new_secret()
        )
        changes = tuple(move_record(it.state, volume.name, volume.node_id, other.node_id))
        return Decision(promoted, f"the copy on node {other.node_name} is the primary", changes)
    has_alternative = it.node(it.primary) is not None and it.primary.current
    if other is None or (has_alternative and it.now > volume.since + PEER_TIMEOUT * SECOND):
        return Decision(replace(it.at_step(""), error=""), "the secondary did not take over")
    return None


def _is_fenced(report: CopyReport) -> bool:
    return bool(report.isolation) and report.device is not None and report.device.promotable


def grant_isolation(it: Situation) -> Decision | None:
    """Let a disconnected primary go on alone, and list the secondary as stale in the same entry."""
    volume, report = it.volume, it.report(it.primary)
    if report is None or report.device is None or report.isolation in ("", volume.grant):
        return None
    if volume.step == "fencing" or not it.primary.current or _may_stall_too(it, report):
        return None
    if report.device.refusal(alone=True, force=volume.forced):
        return None
    if it.primary.state == "unverified" and not _vouches(it.report(volume.secondary)):
        return None
    other = successor(it.state, volume)
    is_undecided = other is not None and not report.device.primary and it.report(other) is None
    if is_undecided and report.waited < PEER_TIMEOUT:
        return None
    copies = (it.primary, *(as_stale(it.now, item) for item in volume.copies[1:]))
    granted = replace(volume, copies=copies, grant=report.isolation)
    return Decision(granted, f"the primary on node {it.primary.node_name} goes on alone")


def _may_stall_too(it: Situation, primary: CopyReport) -> bool:
    """Return whether the secondary must stay current, because its disk may be the only one to return."""
    return primary.suspect_disk and successor(it.state, it.volume) is not None


def _vouches(secondary: CopyReport | None) -> bool:
    """Return whether the secondary's metadata shows that it never went on without the primary's disk."""
    device = secondary.device if secondary else None
    return device is not None and device.disk is DiskState.CONSISTENT and not device.ahead


def accept_secondary(it: Situation) -> Decision | None:
    """List the secondary as current once both nodes see it in sync. Its loss then freezes the primary."""
    other = it.volume.secondary
    if other is None or other.current or not it.primary.current or not is_in_sync(it):
        return None
    current = replace(other, current=True, current_until=0, incomplete=False)
    volume = replace(it.volume, copies=(it.primary, current), failed_on=())
    return Decision(volume, f"the copy on node {other.node_name} is current")


def is_in_sync(it: Situation) -> bool:
    """Return whether both copies report that the primary's writes reach the secondary's disk."""
    reports = (it.report(it.primary), it.report(it.volume.secondary))
    primary, secondary = (item.device if item else None for item in reports)
    if primary is None or secondary is None or primary.failed or secondary.failed:
        return False
    return primary.primary and not primary.frozen and primary.in_sync and secondary.in_sync

"""A node's planner: from a copy's assignment and its state in the kernel to the steps that are due."""

import enum
from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.model.drbd import Device, DiskState
from swarmpy.model.streams.replicas import Assignment


class Step(enum.Enum):
    """An operation of the port. `JOB` is the assignment's."""

    RESERVE = enum.auto()
    ATTACH = enum.auto()
    CONNECT = enum.auto()
    DISCONNECT = enum.auto()
    INITIALIZE = enum.auto()
    PROMOTE = enum.auto()
    RESUME = enum.auto()
    DEMOTE = enum.auto()
    ABANDON = enum.auto()
    MOUNT = enum.auto()
    GROW = enum.auto()
    REMOVE_PLAIN = enum.auto()
    REMOVE = enum.auto()
    JOB = enum.auto()


URGENT = frozenset({Step.DISCONNECT, Step.RESUME, Step.ABANDON})
"""The steps that run beside another, since that may be waiting for a frozen file system."""


@dataclass(frozen=True, slots=True)
class Circumstances:
    """What the node knows apart from the assignment and the device."""

    online: bool
    """Whether a leader is listening."""
    isolation: str = ""
    done: int = 0
    """As in `CopyReport`."""
    has_namesake: bool = False
    """Whether the node has another copy for the same Engine volume."""


def is_isolated(assignment: Assignment, device: Device | None) -> bool:
    """Return whether the copy is disconnected, and needs Raft's consent to confirm writes."""
    if device is None or device.link is not None or assignment.converting:
        return False
    if assignment.role == "primary" and device.primary:
        return device.frozen
    is_candidate = assignment.role in ("primary", "successor") and not device.primary
    return is_candidate and device.disk is not DiskState.DISKLESS


def is_served(assignment: Assignment, device: Device | None) -> bool:
    """Return whether a task may start on the copy."""
    is_staying = assignment.role == "primary" and assignment.job not in ("release", "finish-out")
    return is_staying and device is not None and device.mounted and not device.frozen


def due_steps(assignment: Assignment, device: Device | None, known: Circumstances) -> Iterator[Step]:
    """Yield the steps that could be taken now, best first. One that keeps failing does not block the rest."""
    if device is None:
        is_new = assignment.converting or (assignment.role == "secondary" and not assignment.current)
        if is_new and not known.has_namesake:
            yield Step.RESERVE
    elif assignment.role == "primary":
        if assignment.converting:
            yield from _converting(assignment, device, known)
        else:
            yield from _primary(assignment, device, known)
    elif device.primary:
        yield Step.ABANDON if device.frozen or device.mounted else Step.DEMOTE
    elif assignment.role == "discarded":
        yield Step.REMOVE
    elif assignment.role == "secondary":
        yield from _secondary(assignment, device)
    elif device.link is not None:
        yield Step.DISCONNECT
    elif assignment.role == "successor" and device.disk is DiskState.DISKLESS and not device.failed:
        yield Step.ATTACH


def _secondary(assignment: Assignment, device: Device) -> Iterator[Step]:
    if device.reserved < assignment.size:
        yield Step.RESERVE
    if device.disk is not DiskState.DISKLESS:
        yield from _link(assignment, device)
    elif not (device.failed and assignment.current):  # Raft must hear of the failure first
        yield Step.ATTACH


def _link(assignment: Assignment, device: Device) -> Iterator[Step]:
    if device.link != assignment.link:
        yield Step.CONNECT if device.link is None else Step.DISCONNECT


def _converting(assignment: Assignment, device: Device, known: Circumstances) -> Iterator[Step]:
    if device.failed or device.frozen:
        return
    if device.disk is DiskState.DISKLESS:
        yield Step.ATTACH
    elif device.link != assignment.link:
        yield from _link(assignment, device)
    elif device.primary:
        yield from _job(assignment, known)
    elif device.in_sync:
        yield Step.PROMOTE
    elif device.disk is device.peer_disk is DiskState.INCONSISTENT:
        yield Step.INITIALIZE


def is_granted(assignment: Assignment, known: Circumstances) -> bool:
    """Return whether Raft has listed the peer as stale during this isolation."""
    return bool(known.isolation) and known.isolation == assignment.grant and not assignment.peer_current


def _primary(assignment: Assignment, device: Device, known: Circumstances) -> Iterator[Step]:
    if device.frozen:
        yield from _frozen(assignment, device, known)
    elif device.primary:
        yield from _promoted(assignment, device, known)
    elif device.link is not None:
        yield Step.DISCONNECT
    elif device.disk is DiskState.DISKLESS:
        if assignment.forced or not device.failed:
            yield Step.ATTACH
    elif is_granted(assignment, known):
        yield Step.PROMOTE


def _frozen(assignment: Assignment, device: Device, known: Circumstances) -> Iterator[Step]:
    """Yield the next step for a primary whose I/O is frozen.

    Without a leader, only the peer's return can end the freeze. With a leader, the primary disconnects and
    waits for its grant, so that the peer's return cannot overtake the leader's decision.
    """
    if device.link is not None:
        if known.online:
            yield Step.DISCONNECT
    elif is_granted(assignment, known):
        yield Step.RESUME
    elif not known.online and assignment.link is not None:
        yield Step.CONNECT


def _promoted(assignment: Assignment, device: Device, known: Circumstances) -> Iterator[Step]:
    if assignment.job == "release":
        yield Step.DEMOTE
        return
    if not device.mounted:
        if assignment.job != "finish-out" or known.done != assignment.job_id:
            yield Step.MOUNT
        return
    if known.online or not assignment.peer_current or device.link is None:
        yield from _link(assignment, device)
    if device.reserved < assignment.size:
        yield Step.RESERVE
    elif device.size < assignment.size and assignment.may_grow and device.in_sync:
        yield Step.GROW
    yield from _job(assignment, known)
    if device.has_plain and assignment.replaces_plain:
        yield Step.REMOVE_PLAIN


def _job(assignment: Assignment, known: Circumstances) -> Iterator[Step]:
    if assignment.job and known.done != assignment.job_id:
        yield Step.JOB

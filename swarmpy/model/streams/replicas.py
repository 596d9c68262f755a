"""The stream on which the leader tells a node about its copies of replicated volumes, and hears back.

The leader keeps `SYNC` open for its term. Both ends send their whole view whenever it changes, and at least
every `KEEPALIVE` seconds: the leader `Assignments`, and the node a `NodeReport`.
"""

from typing import Literal

import msgspec

from swarmpy.model.calls import NodeCall
from swarmpy.model.drbd import Device, DiskState, Link

KEEPALIVE = 3.0
SILENCE_TIMEOUT = 10.0
"""Seconds without a message after which either end closes the stream."""

Role = Literal["primary", "secondary", "successor", "retired", "discarded"]
"""A successor is a secondary that disconnects to be promoted. A retired copy is kept but not used."""
Job = Literal["", "copy-in", "finish-in", "copy-out", "finish-out", "release"]
"""The primary's part in a conversion or a switchover."""


class Member(msgspec.Struct, frozen=True):
    """A copy as Raft lists it."""

    id: str
    node_id: str
    current: bool


class Assignment(msgspec.Struct, frozen=True, kw_only=True):
    """What Raft says about the copy `id` at one epoch of its volume."""

    id: str
    volume_id: str
    name: str
    epoch: int
    role: Role
    members: tuple[Member, ...] = ()
    """The volume's copies, the primary first."""
    size: int = 0
    """The bytes to reserve."""
    may_grow: bool = False
    """Whether both copies have reserved them."""
    port: int = 0
    link: Link | None = None
    labels: dict[str, str] = {}
    converting: bool = False
    """Whether the data is still in the plain volume."""
    replaces_plain: bool = False
    grant: str = ""
    forced: bool = False
    job: Job = ""
    job_id: int = 0

    @property
    def current(self) -> bool:
        """Whether this copy is listed as current."""
        return any(item.current for item in self.members if item.id == self.id)

    @property
    def peer_current(self) -> bool:
        """Whether the other copy is listed as current."""
        return any(item.current for item in self.members if item.id != self.id)


class Assignments(msgspec.Struct, frozen=True):
    """A node's copies. It leaves those that are not listed as they are."""

    copies: tuple[Assignment, ...] = ()


class CopyReport(msgspec.Struct, frozen=True, kw_only=True):
    """A copy as its node saw it after it had received the assignment of `epoch`."""

    id: str
    epoch: int = 0
    device: Device | None = None
    """None if the node has no such copy."""
    isolation: str = ""
    """Set while the copy is disconnected and waits to go on alone. It is random, and new each time."""
    waited: int = 0
    """The seconds for which it has waited."""
    done: int = 0
    """The `job_id` of the last job that it completed."""
    error: str = ""
    job_failed: bool = False
    remembered: Assignment | None = None
    """The copy's last assignment, if the leader has sent none. That happens after a restore from a backup."""
    write_error: str = ""
    write_hangs: bool = False
    """What has become of the test writes on a mounted copy."""
    suspect_disk: bool = False
    """Whether a test write to one of the node's own disks has just failed or is late."""

    @property
    def unusable(self) -> bool:
        """Whether the copy is known to lack confirmed writes."""
        device = self.device
        return device is None or device.failed or device.disk in (DiskState.INCONSISTENT, DiskState.OUTDATED)


class NodeReport(msgspec.Struct, frozen=True):
    """All copies that a node has or was assigned."""

    copies: tuple[CopyReport, ...] = ()


SYNC = NodeCall("replicas.sync", Assignments, NodeReport, timeout=SILENCE_TIMEOUT)

"""What a node knows about its own copy of a replicated volume: the state of one DRBD resource."""

import enum

import msgspec

PORTS = range(11000, 15000)
"""The TCP ports of replicated volumes, one for each."""
SAFE_FILE_SYSTEMS = ("ext4", "xfs")
"""The file systems on which a copy keeps its confirmed writes in a power cut, and its reserved space on a
full disk.

tests/features/replication/test_power_cut.py tests each.
"""
PACKAGES = {"drbdsetup": "drbd-utils", "drbdmeta": "drbd-utils", "mkfs.ext4": "e2fsprogs", "rsync": "rsync"}
"""The programs that a node needs to hold a copy, with their packages."""
MODULE_ADVICE = (
    "'swarmpy doctor' on that node names the packages, such as linux-image-extra-virtual on Ubuntu"
)


class DiskState(enum.StrEnum):
    """The state of a copy's data, by DRBD's names."""

    DISKLESS = "Diskless"
    """Not attached: since the node booted, or because the disk failed."""
    INCONSISTENT = "Inconsistent"
    """New, or the target of an unfinished resync. It holds no usable file system."""
    OUTDATED = "Outdated"
    """Usable, but DRBD knows that the peer went on without it."""
    CONSISTENT = "Consistent"
    """Usable, and attached again without having met the peer since."""
    UP_TO_DATE = "UpToDate"
    UNKNOWN = "DUnknown"
    """The disk state of a peer that is not connected."""


class Connection(enum.StrEnum):
    """The state of the connection to the peer."""

    STANDALONE = "standalone"
    """Not trying to connect: after `disconnect`, a wrong secret or a split brain."""
    CONNECTING = "connecting"
    CONNECTED = "connected"
    SYNC_SOURCE = "sync-source"
    SYNC_TARGET = "sync-target"


class Link(msgspec.Struct, frozen=True, kw_only=True):
    """One end of the connection between two copies. Both ends listen on `port`."""

    local: str
    peer: str
    port: int
    secret: str
    """At most 63 letters and digits."""


class Device(msgspec.Struct, frozen=True, kw_only=True):
    """A copy on this node. The defaults describe one that has not been attached since the node booted."""

    id: str
    volume: str
    """The name of the Engine's volume."""
    reserved: int
    """Bytes of the backing file."""
    disk: DiskState = DiskState.DISKLESS
    failed: bool = False
    """Whether the disk has failed since its last resync. This survives a reboot."""
    ahead: bool = False
    """Whether it is `Consistent`, and DRBD's metadata says that it has taken writes without its peer."""
    primary: bool = False
    frozen: bool = False
    """Whether I/O is suspended, because this primary lost its peer."""
    connection: Connection = Connection.STANDALONE
    link: Link | None = None
    """None exactly if it is standalone."""
    peer_disk: DiskState = DiskState.UNKNOWN
    peer_primary: bool = False
    out_of_sync: int = 0
    """Bytes that a resync has yet to copy."""
    mounted: bool = False
    """Whether the Engine's volume shows the replicated files."""
    size: int = 0
    """While mounted, the `reserved` that the file system has been made or grown for."""
    used: int = 0
    available: int = 0
    """While mounted, the file system's bytes in use and free."""
    damaged: bool = False
    """While mounted, whether the file system has had an error that no check has repaired."""
    has_plain: bool = False
    """Whether `mount` has set files of a plain volume aside, which `remove_plain` deletes."""

    @property
    def connected(self) -> bool:
        """Whether writes reach the peer's node."""
        return self.connection not in (Connection.STANDALONE, Connection.CONNECTING)

    @property
    def in_sync(self) -> bool:
        """Whether both copies have every confirmed write, and losing the peer would freeze a primary."""
        return self.connection is Connection.CONNECTED and self.disk is self.peer_disk is DiskState.UP_TO_DATE

    @property
    def promotable(self) -> bool:
        """Whether nothing on this node says that the copy lacks a confirmed write."""
        return self.disk in (DiskState.UP_TO_DATE, DiskState.CONSISTENT) and not self.failed

    @property
    def unverified(self) -> bool:
        """Whether only the peer can tell if the copy has every write. Its disk may have failed before a
        reboot, with no time or no place to record that, while the peer went on.
        """
        is_silent = self.disk in (DiskState.DISKLESS, DiskState.CONSISTENT)
        return is_silent and not (self.primary or self.failed or self.ahead)

    def refusal(self, *, alone: bool, force: bool) -> str:
        """Return why this secondary must not be promoted with these options, or ""."""
        if self.disk in (DiskState.DISKLESS, DiskState.INCONSISTENT):
            return f"its disk is {self.disk}"
        if not (self.promotable or force):
            return "its disk has failed since the last resync" if self.failed else f"its disk is {self.disk}"
        if self.peer_primary:
            return "the other copy is primary"
        if not (self.in_sync or alone or force):
            return "it is not in sync with the other copy"
        return ""

"""The port for a node's copies of replicated volumes: DRBD resources, their storage and their file systems.

The port decides nothing. Which copy is current, and when a frozen primary may go on, is for Raft to say.
"""

from collections.abc import Mapping
from typing import Protocol

from swarmpy.model.drbd import Device, Link


class ReplicaError(Exception):
    """An operation on a copy failed. The message is user-facing."""


class ReplicaHost(Protocol):
    """A node, whether or not it has ever had a copy. Coroutines raise `ReplicaError`."""

    async def check(self) -> str:
        """Return why this node cannot hold a copy and what to install, or "". Loads no module."""

    async def check_storage(self) -> str:
        """Return why the node's kernel or disk is unsuitable for a new copy, or "". It needs the Engine."""

    async def file_system(self) -> str:
        """Return the type of the file system for new copies, or that of an existing copy if it is unsafe."""

    def note_engine_root(self, directory: str) -> None:
        """Examine this data directory from now on. The Engine may get another while the daemon runs."""

    async def room(self) -> int:
        """Return the bytes that a new copy could reserve."""

    def has_copies(self) -> bool:
        """Return whether the node has any copy."""

    @property
    def replicas(self) -> Replicas:
        """The node's copies. The first use imports their adapter."""


class Replicas(Protocol):
    """A node's copies, by ID. They keep working while the daemon is down. After a reboot they are detached.

    Coroutines raise `ReplicaError`. Each may be repeated, also after an interruption, and does nothing if its
    result already holds. Calls for one copy must not overlap, except that `observe`, `disconnect`, `resume`
    and `abandon` may run at any time: whatever touches the file system waits for as long as it is frozen.
    """

    async def observe(self) -> dict[str, Device]:
        """Return all copies on this node. This is cheap, and does not wait for a frozen file system."""

    async def changed(self) -> None:
        """Return once DRBD has changed a state since the last `observe` began, or spuriously.

        A resync's progress and the file system's usage are no such changes.
        """

    async def create(self, copy_id: str, volume: str, size: int) -> None:
        """Reserve `size` bytes for a copy of the Engine's volume `volume`, or extend its reservation.

        A new copy is zeroed, and `Inconsistent` once attached. `size` is a multiple of 1 MiB.
        It is refused on storage that `check_storage` rejects.
        """

    async def attach(self, copy_id: str) -> None:
        """Give DRBD the copy's storage, if it is `Diskless`. One that `failed` stays so until a resync."""

    async def connect(self, copy_id: str, link: Link, *, discard: bool = False) -> None:
        """Open the port to the peer alone, and keep trying to connect. Another link is disconnected first.

        DRBD resyncs the older copy from the newer. If both have changed, or a secret is wrong, it becomes
        standalone, unless one side is a secondary with `discard`: that side then loses its changes.
        A frozen primary that reaches its peer again continues on its own.
        """

    async def disconnect(self, copy_id: str) -> None:
        """Become standalone without telling the peer. Whichever side is primary freezes, if it was `in_sync`.

        Once this has returned on a secondary, its primary confirms no write until `resume`.
        """

    async def initialize(self, copy_id: str) -> None:
        """Declare two new, connected, `Inconsistent` copies equal, without a resync. Call it on one side."""

    async def promote(self, copy_id: str, *, alone: bool = False, force: bool = False) -> None:
        """Become primary. The copy must be `promotable`, and `in_sync` with a secondary.

        With `alone` it need not be in sync, and confirms writes without the peer, which Raft must already
        list as stale. `force` adds to that a person's choice of a copy that is `Outdated` or has `failed`.
        An `Inconsistent` copy is always refused. One that is not in sync is disconnected first.
        """

    async def resume(self, copy_id: str) -> None:
        """Let a frozen, standalone primary confirm writes alone. Raft must have listed the peer as stale
        since it froze. It freezes again only after it has been `in_sync` again.
        """

    async def demote(self, copy_id: str) -> None:
        """Unmount and become secondary, with everything flushed. It is an error while a container runs on the
        volume, or while it is frozen.
        """

    async def abandon(self, copy_id: str) -> None:
        """Stop being a primary that has been replaced, without confirming any write that is waiting.

        Every process that uses the volume is killed. The copy ends standalone, secondary and `Diskless`.
        """

    async def format(self, copy_id: str) -> None:
        """Make an empty file system on a primary, unless it has one."""

    async def mount(self, copy_id: str, labels: Mapping[str, str]) -> None:
        """Show a primary's files in the Engine's volume, which is created with `labels` if it is missing.

        It is then an ordinary local volume without `lost+found`, but its directory cannot be renamed. Files
        that it had as a plain volume are set aside. From then on it is empty and immutable when not mounted.
        Until `close`, writes without `fsync` are flushed early too.
        """

    async def test_write(self, copy_id: str) -> None:
        """Write durably to a mounted primary, outside the volume's files. It may run beside any other call.

        It raises the file system's OSError, and waits for as long as a program's write would.
        """

    async def grow(self, copy_id: str) -> None:
        """Grow a mounted primary that is `in_sync` to what both copies have reserved, while it is in use."""

    async def copy_in(self, copy_id: str) -> None:
        """Make a formatted primary's files equal to the plain volume's, durably. A missing volume is empty.

        Call it while the volume is in use, and again once it is not. It is an error after any node's `mount`.
        """

    async def copy_out(self, copy_id: str) -> None:
        """Copy a mounted primary's files to the node's own disk, durably, for `make_plain`.

        Call it while the volume is in use, and again once it is not.
        """

    async def make_plain(self, copy_id: str) -> None:
        """Unmount, and make the Engine's volume a plain one with the files of the last `copy_out`."""

    async def remove_plain(self, copy_id: str) -> None:
        """Delete the files that `mount` set aside."""

    async def remove(self, copy_id: str) -> None:
        """Delete a secondary or detached copy and close its port, as after `disconnect`.

        The Engine's volume is removed too if it only stood for this copy and no container refers to it.
        """

    async def close(self) -> None:
        """Stop watching DRBD, and leave all copies as they are."""

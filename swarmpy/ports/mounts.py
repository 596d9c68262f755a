"""The per-task tmpfs directories that hold secrets, configs and API sockets."""

from collections.abc import Iterable, Set
from contextlib import AbstractContextManager
from typing import Protocol

from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources


class TaskMounts(Protocol):
    """The tmpfs directories of one node's tasks. They survive a daemon restart, but not a reboot."""

    daemon_paths: tuple[str, ...]
    """The path of the daemon's API socket, as configured and with its links resolved."""

    async def restore(self) -> None:
        """Adopt the directories left by a previous daemon and serve their API sockets again, including those
        in running containers. Failures are logged.
        """

    async def prepare(self, task_id: str, mounts: Mounts) -> MountSources:
        """Create the task's files and socket before its container is created or started. Raises OSError."""

    async def retain(self, task_ids: Set[str]) -> None:
        """Remove the directories of all other tasks. Cheap if there are none; failures are logged."""

    def placeholders(self, task_id: str, sources: Iterable[str]) -> AbstractContextManager[None]:
        """Put empty files in place of the task's removed files and socket for a block. Raises OSError.

        `sources` are the container's bind sources. Those outside the task's directory are left alone.
        """

    def close(self) -> None:
        """Stop serving the sockets, leaving the directories in place."""

"""The per-task tmpfs folders that hold secrets, configs and API sockets."""

from __future__ import annotations

from collections.abc import Set
from typing import Protocol

from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources


class TaskMounts(Protocol):
    """The folders of one node's tasks. They survive a restart of the daemon, but not a reboot."""

    async def restore(self) -> None:
        """Find the folders of an earlier daemon, and serve their API sockets again, also in containers that
        are running. Failures are logged."""

    async def prepare(self, task_id: str, mounts: Mounts) -> MountSources:
        """Make the task's files and socket, before its container is created or started. Raises OSError."""

    async def retain(self, task_ids: Set[str]) -> None:
        """Remove the folders of all other tasks. Cheap if there are none; failures are logged."""

    def close(self) -> None:
        """Stop serving the sockets. The folders stay."""

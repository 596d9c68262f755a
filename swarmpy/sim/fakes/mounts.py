"""ports.TaskMounts in memory."""

from __future__ import annotations

from collections.abc import Set

from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources


class SimMounts:
    """`tasks` is the content of the tmpfs, by task ID."""

    def __init__(self) -> None:
        self.tasks: dict[str, Mounts] = {}

    async def restore(self) -> None:
        """There are no sockets to serve."""

    async def prepare(self, task_id: str, mounts: Mounts) -> MountSources:
        """Keep the mounts."""
        self.tasks[task_id] = mounts
        files = tuple(f"/run/tasks/{task_id}/{number}" for number in range(len(mounts.files)))
        return MountSources(files, f"/run/tasks/{task_id}/{mounts.api}.sock" if mounts.api else "")

    async def retain(self, task_ids: Set[str]) -> None:
        """Drop those of other tasks."""
        self.tasks = {key: one for key, one in self.tasks.items() if key in task_ids}

    def close(self) -> None:
        """There are no sockets to close."""

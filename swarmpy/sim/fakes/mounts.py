"""In-memory `ports.TaskMounts`."""

from collections.abc import Iterable, Set
from contextlib import AbstractContextManager, nullcontext

from swarmpy.plan.agent.tasks.mounts import Mounts, MountSources


class SimMounts:
    """Simulated task mounts. `tasks` holds the tmpfs content by task ID."""

    daemon_paths: tuple[str, ...] = ("/run/swarmpy/swarmpy.sock",)

    def __init__(self) -> None:
        self.tasks: dict[str, Mounts] = {}

    async def restore(self) -> None:
        """Do nothing: there are no sockets to serve."""

    async def prepare(self, task_id: str, mounts: Mounts) -> MountSources:
        """Record the task's mounts and return their source paths."""
        self.tasks[task_id] = mounts
        files = tuple(f"/run/tasks/{task_id}/{number}" for number in range(len(mounts.files)))
        api = f"/run/tasks/{task_id}/{mounts.api}.sock" if mounts.api else ""
        daemon = f"/run/tasks/{task_id}/daemon.sock" if mounts.daemon_targets else ""
        bundles = tuple(f"/run/tasks/{task_id}/bundle-{number}" for number in range(len(mounts.bundles)))
        return MountSources(files, api, daemon, bundles)

    async def retain(self, task_ids: Set[str]) -> None:
        """Drop the mounts of tasks not in `task_ids`."""
        self.tasks = {key: one for key, one in self.tasks.items() if key in task_ids}

    def placeholders(self, task_id: str, sources: Iterable[str]) -> AbstractContextManager[None]:
        """Do nothing: the simulated Engine copies no files."""
        return nullcontext()

    def close(self) -> None:
        """Do nothing: there are no sockets to close."""

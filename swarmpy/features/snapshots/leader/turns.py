"""How snapshots of some volumes, which run at once and side by side, take turns with the other work."""

import asyncio
from collections.abc import Callable, Collection, Coroutine

from swarmpy.features.snapshots.plan import scopes
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.objects import Repository
from swarmpy.plan.volumes.saved import Key
from swarmpy.state.cluster_state import ClusterState

type Work[T] = Callable[[], Coroutine[None, None, T]]


class Turns:
    """Shared by all runs of one term."""

    def __init__(self, leader: LeaderContext) -> None:
        self._leader = leader
        self.manifest = asyncio.Lock()
        """Held from reading the newest manifest to writing the next."""
        self.writable = asyncio.Event()
        """Set while nothing needs the repository to itself."""
        self.writable.set()
        self._creating = asyncio.Lock()

    async def create(self, restic: Restic, repository: Repository) -> None:
        """Create the built-in main repository at its first use, and after its loss. Raises ResticError."""
        if not repository.is_built_in:
            return
        async with self._creating:
            try:
                await restic.gateway.check(repository)
            except ResticError as error:
                if not error.missing:
                    raise
                await restic.gateway.discard_unfinished(repository)
                await restic.init(repository)

    async def if_alone(self, work: Work[object]) -> None:
        """Do work during which nothing may be stored, unless it would wait or delay a command."""
        if not scopes.running(self._leader.state):
            await self._exclusively(work)

    async def _exclusively[T](self, work: Work[T]) -> asyncio.Task[T]:
        self.writable.clear()
        try:
            return await self.unless(work(), scopes.is_any_awaited)
        finally:
            self.writable.set()

    async def with_repository[T](self, work: Work[T]) -> T:
        """Do work during which nothing may be stored. It begins again if it delays a release or a command."""
        while True:
            await self._leader.wait_until(lambda state: not scopes.running(state))
            task = await self._exclusively(work)
            if not task.cancelled():
                return task.result()

    async def with_volumes(self, keys: Collection[Key], work: Work[None], timeout: float | None) -> bool:
        """Read volumes for a snapshot of the cluster. It begins again after any other snapshot of them.

        Returns False if such a snapshot has lasted for `timeout` seconds.
        """

        def are_taken(state: ClusterState) -> bool:
            return any(not set(run.keys).isdisjoint(keys) for run in scopes.running(state))

        while True:
            try:
                await asyncio.wait_for(self._leader.wait_until(lambda state: not are_taken(state)), timeout)
            except TimeoutError:
                return False
            if not (await self.unless(work(), are_taken)).cancelled():
                return True

    async def unless[T](
        self, work: Coroutine[None, None, T], must_stop: Callable[[ClusterState], bool]
    ) -> asyncio.Task[T]:
        """Run `work` until it ends or must stop, and return its task. Its error is raised."""
        task = asyncio.create_task(work, name="snapshot")
        stop = asyncio.create_task(self._leader.wait_until(must_stop))
        try:
            await asyncio.wait([task, stop], return_when=asyncio.FIRST_COMPLETED)
        finally:
            task.cancel()
            stop.cancel()
            await asyncio.wait([task, stop])
        if not task.cancelled():
            task.result()
        return task

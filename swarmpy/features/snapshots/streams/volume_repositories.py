"""The managers' work on all repositories of a cluster's volumes: listing, retention, checks and passwords.

A node can add anything to the repository of its volume. Nothing that it wrote therefore decides what is kept,
and a failure in one repository does not stop the work on the others.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping
from functools import partial

from msgspec.structs import replace

from swarmpy.features.snapshots.port.gateway import Contents
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.locks import clear_locks
from swarmpy.model.objects import Node, Repository
from swarmpy.model.snapshots import TAG, VOLUME, ResticSnapshot, host_of, within
from swarmpy.model.streams.snapshots import Lock
from swarmpy.streams.calls import OpenStream

MAX_ERRORS = 3


class VolumeRepositories:
    """The repositories as they were when they were listed. Each method returns errors instead of raising."""

    def __init__(
        self, restic: Restic, storage: Repository, cluster_id: str, contents: Mapping[str, Contents]
    ) -> None:
        self._restic = restic
        self._storage = storage
        self._cluster_id = cluster_id
        self._contents = contents
        self.directories = frozenset(contents)

    @classmethod
    async def find(cls, restic: Restic, storage: Repository, cluster_id: str) -> VolumeRepositories:
        """List the repositories. Raises ResticError."""
        return cls(restic, storage, cluster_id, await restic.gateway.repositories(storage, cluster_id))

    def snapshots(self) -> list[ResticSnapshot]:
        """Return the restic snapshots. Their tags follow from where they are, not from what they say."""
        found = []
        for directory, contents in self._contents.items():
            *_, name, node_id = directory.split("/")
            tags = (TAG, VOLUME, f"volume={name}", f"node={node_id}")
            host = host_of(self._cluster_id)
            found += [
                ResticSnapshot(id=key, time=time, host=host, tags=tags, directory=directory)
                for key, time in contents.snapshots.items()
            ]
        return found

    async def clear_locks(self, open_stream: OpenStream, nodes: Collection[Node]) -> list[str]:
        """Remove the locks of ended processes, and old ones. A node may not remove either."""

        async def clear(repository: Repository, _directory: str) -> None:
            await clear_locks(open_stream, self._restic, repository, nodes)
            await self._restic.unlock(repository, Lock())

        return await self._each(clear, (key for key, item in self._contents.items() if item.locked))

    async def repair(self, progress: Callable[[str], None]) -> list[str]:
        """Clear away what interrupted writes have left. `progress` gets each volume's name."""
        if not self._contents:
            return []
        try:
            await self._restic.gateway.repair(
                self._storage, self._contents, lambda directory: progress(directory.split("/")[-2])
            )
        except ResticError as error:
            return [str(error)]
        return []

    async def forget(self, doomed: Collection[str]) -> list[str]:
        """Remove the restic snapshots in `doomed` that these repositories have."""
        own = {key: [one for one in item.snapshots if one in doomed] for key, item in self._contents.items()}
        return await self._each(
            lambda repository, key: self._restic.forget(repository, own[key]), filter(own.get, own)
        )

    async def prune(self, directories: Collection[str], *, repack: bool = True) -> list[str]:
        """Remove the unused data of some of them.

        Of two copies of a blob, restic keeps either without reading it. A node could thus have good data
        replaced with a false copy, so a repository with duplicates must first pass a full check.
        """

        async def prune(repository: Repository, _directory: str) -> None:
            if await self._restic.has_duplicates(repository):
                await self._restic.check(repository)
            await self._restic.prune(repository, repack=repack)

        return await self._each(prune, self.directories.intersection(directories))

    async def check(self, progress: Callable[[str, str], None], part: tuple[int, int]) -> list[str]:
        """Read a part of each back. `progress` gets the volume's name and restic's report."""

        async def check(repository: Repository, directory: str) -> None:
            report = partial(progress, directory.split("/")[-2])
            report("0%")
            await self._restic.check(repository, report, part)

        return await self._each(check, (key for key, item in self._contents.items() if item.snapshots))

    async def change_password(self, old: str) -> list[str]:
        """Give the storage's password to each repository that still has the `old` one."""

        async def change(repository: Repository, _directory: str) -> None:
            try:
                await self._restic.identify(repository)
            except ResticError:
                await self._restic.change_password(replace(repository, password=old), repository.password)

        return await self._each(change, self._contents)

    async def _each(
        self, work: Callable[[Repository, str], Awaitable[None]], directories: Iterable[str]
    ) -> list[str]:
        errors = []
        for directory in sorted(directories):
            try:
                await work(within(self._storage, directory), directory)
            except ResticError as error:
                errors.append(f"{directory}: {error}")
        more = [f"and {len(errors) - MAX_ERRORS} more repositories"] if len(errors) > MAX_ERRORS else []
        return errors[:MAX_ERRORS] + more

"""The gateway: a node's only way to the snapshots' storage, through a manager."""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Protocol

from swarmpy.model.objects import Repository
from swarmpy.ports.streams import Stream
from swarmpy.ports.transport import Channel


@dataclass(frozen=True, slots=True)
class Grant:
    """Lets a node add to the repository in `directory` of `storage`, or else read its snapshot `restore`."""

    storage: Repository
    directory: str
    restore: str = ""
    hidden_indexes: frozenset[str] = frozenset()
    """Damaged index files, which restic must not find. A restore may have no right to move them away."""


@dataclass(slots=True)
class Access:
    """A grant in effect. `repository` is what the node is told, and is worthless once the grant has ended."""

    repository: Repository
    error: str = ""
    """The manager's last failure at the storage, of which the node learns no details."""
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    """Set when the node's stream has ended, for all of its grants."""


@dataclass(slots=True)
class Contents:
    """What the storage holds of one repository, as far as that shows without opening it."""

    snapshots: dict[str, int] = field(default_factory=dict)
    """When each restic snapshot was written (wall-clock ns), by ID."""
    locked: bool = False
    sizes: dict[str, int] = field(default_factory=dict)
    """The bytes on each node that holds it, by node ID. Only the built-in repository has them."""


class Gateway(Protocol):
    """Both ends of the stream kind `RELAY`, and the managers' view of the storage. Raises `ResticError`."""

    async def check(self, storage: Repository) -> None:
        """Test that this node could serve as the gateway to the storage."""

    async def check_writing(self, storage: Repository, cluster_id: str) -> None:
        """Test that a file can be stored where the cluster's volumes are, and in the same way."""

    async def discard_unfinished(self, storage: Repository) -> None:
        """Where restic finds no main repository, undo an interrupted attempt to create one."""

    async def damaged_indexes(self, storage: Repository, directory: str) -> frozenset[str]:
        """Return the names of a repository's damaged index files. It changes nothing."""

    async def repair(
        self, storage: Repository, repositories: Mapping[str, Contents], progress: Callable[[str], None]
    ) -> None:
        """Clear away what interrupted writes have left in volumes' repositories, while no node adds to them.

        `progress` gets each directory. A failure that concerns only one is logged.
        """

    async def repositories(self, storage: Repository, cluster_id: str) -> Mapping[str, Contents]:
        """Return all repositories of a cluster's volumes, by directory."""

    def serve(self, stream: Stream, grants: Sequence[Grant]) -> AbstractAsyncContextManager[list[Access]]:
        """Serve a node for the duration of the block. A repository to add to is created at its first use."""

    def scratch(self, storage: Repository, name: str) -> AbstractAsyncContextManager[Grant]:
        """Provide an empty repository to add to, and remove it after the block."""

    def extract(
        self, storage: Repository, snapshot: str, name: str, size: int
    ) -> AbstractAsyncContextManager[Grant]:
        """Copy a snapshot of `size` bytes from the main repository to one of its own, for the block."""

    async def relay(self, channel: Channel) -> None:
        """On the node, pass restic's requests on to the manager until the channel ends."""

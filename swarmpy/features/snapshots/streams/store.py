"""The files of the built-in repository, as a manager reads and writes them. Everything raises ResticError.

A change is acknowledged once every recorded holder of its directory has made it. A holder that fails to make
it is first removed from the record, unless all holders fail. A listing is the union of the holders' listings,
and a file is checked against the hash in its name, so one holder can neither hide nor change a file.
"""

import asyncio
import hashlib
import logging
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AsyncExitStack, asynccontextmanager

from msgspec.structs import replace

from swarmpy.features.snapshots.plan import placement
from swarmpy.features.snapshots.port.gateway import Contents
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.snapshots.port.store import Control
from swarmpy.features.snapshots.streams.store_link import Links
from swarmpy.model.commands import PlaceSnapshots
from swarmpy.model.errors import ClusterError
from swarmpy.model.objects import Node
from swarmpy.model.snapshots import RESTIC_ID, is_volume_directory
from swarmpy.model.streams.snapshot_store import PATH, SHARE, File, Holding, Request
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.saved import is_restored
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

SURVEY_LIFETIME = 10.0
"""Seconds for which one survey of all nodes serves to place new directories."""
SMALL_FILE_BYTES = 1 << 20
"""A manager's files up to this size may be stored on any disk with room, since pruning must write a lock."""
_COPY_ORDER = ("damaged", "data", "index", "snapshots", "keys", "config")
"""The order of copying, in which no file comes before a file that it refers to. Locks are not copied."""


class NodeStore:
    """The built-in repository, from one manager."""

    def __init__(self, control: Callable[[], Control]) -> None:
        self._control = control
        self._placing = asyncio.Lock()
        self._surveyed: tuple[float, dict[str, Holding]] = (float("-inf"), {})

    @asynccontextmanager
    async def session(self, *, for_nodes: bool = False) -> AsyncIterator[Session]:
        """Keep the streams open for the block. The limits apply to all that is written `for_nodes`."""
        try:
            async with AsyncExitStack() as streams:
                control = self._control()
                yield Session(self, control, Links(control.open_stream, streams), for_nodes=for_nodes)
        except ClusterError as error:
            raise ResticError(error.message) from None

    async def repositories(self) -> dict[str, Contents]:
        """Return the repositories of all volumes.

        Raises an error if a repository is only on nodes that are absent, but may be about to return.
        """
        state = await self._control().read_state()
        ids = {key for item in state.snapshot_placements for key in item.holders}
        async with self.session() as session:
            holdings = await session.survey([node for node in state.nodes if node.id in ids])
            if is_restored(state) or not holdings.keys() >= ids:
                holdings = await session.survey(list(state.nodes))
        found: dict[str, Contents] = {}
        for directory in filter(None, placement.directories(state, holdings)):
            if placement.is_awaited(state, directory, holdings):
                raise ResticError(placement.describe_absence(state, directory))
            for key in placement.sources(state, directory, holdings):
                copy = holdings[key].copies[directory]
                contents = found.setdefault(directory, Contents())
                contents.locked |= copy.locked
                contents.sizes[key] = copy.size
                contents.snapshots |= {
                    one: at for one, at in copy.snapshots.items() if RESTIC_ID.fullmatch(one)
                }
        return found

    async def holders(self, session: Session, directory: str) -> tuple[ClusterState, tuple[str, ...]]:
        """Return the state and the holders to write to. A new or lost directory is placed first."""
        control = self._control()
        async with self._placing:
            state = await control.read_state()
            holders = placement.holders_of(state, directory)
            if any(is_reachable(state.nodes.get(key)) for key in holders):
                return state, holders
            now = asyncio.get_running_loop().time()
            if holders or now - self._surveyed[0] > SURVEY_LIFETIME:
                self._surveyed = now, await session.survey(list(state.nodes))
            holdings = self._surveyed[1]
            if placement.is_stranded(state, directory, holdings):
                raise ResticError(placement.describe_absence(state, directory))
            if not (chosen := placement.sources(state, directory, holdings)):
                chosen = placement.first_holders(state, directory, holdings)
                await session.erase(
                    state, directory, [key for key in chosen if directory in holdings[key].copies]
                )
            if not chosen:
                raise ResticError(placement.NO_ROOM)
            await control.submit(PlaceSnapshots(directory=directory, previous=holders, holders=chosen))
            return await control.read_state(), chosen

    async def strike(self, directory: str, failed: set[str], reasons: Sequence[str]) -> None:
        """Remove the `failed` holders, which lack a change, from the record.

        Raises an error if none would remain.
        """
        control = self._control()
        async with self._placing:
            holders = placement.holders_of(await control.read_state(), directory)
            if not (rest := tuple(key for key in holders if key not in failed)):
                raise ResticError("; ".join(reasons) or placement.NO_ROOM)
            if rest != holders:
                await control.submit(PlaceSnapshots(directory=directory, previous=holders, holders=rest))
                logger.warning(
                    "snapshots lost a holder: directory=%s error=%r", directory, "; ".join(reasons)
                )


class Session:
    """Reads and writes files by their names within a repository. Its methods may also raise ClusterError."""

    def __init__(self, store: NodeStore, control: Control, links: Links, *, for_nodes: bool) -> None:
        self._store = store
        self._control = control
        self._links = links
        self._for_nodes = for_nodes
        self._added = Counter[str]()
        """By directory, the bytes of the upload under way. Several uploads in a row may share a session."""
        self._locks = defaultdict[str, set[str]](set)
        """By directory, the lock files that this session has stored.

        An upload lasts until they are all removed.
        """

    async def survey(self, nodes: Sequence[Node]) -> dict[str, Holding]:
        """Return what each of the nodes has, by ID, leaving out those that do not answer."""
        request = Request(action="survey", threshold=placement.threshold(await self._control.read_state()))
        holdings, _ = await self._links.ask_all(filter(is_reachable, nodes), request, kind=Holding)
        return {
            key: replace(
                holding, copies={d: c for d, c in holding.copies.items() if not d or is_volume_directory(d)}
            )
            for key, holding in holdings.items()
        }

    async def list(self, directory: str, folder: str) -> dict[str, File]:
        """Return the files below a folder."""
        return await self._list(await self._sources(directory), directory, folder)

    async def read(self, directory: str, name: str) -> bytes | None:
        """Return a file, or None if there is none. It is damaged only if every copy is."""
        found = None
        errors = []
        damaged: list[Node] = []
        for node in await self._sources(directory):
            try:
                content = await self._links.ask(node, Request(action="read", directory=directory, name=name))
            except ResticError as error:
                errors.append(str(error))
                continue
            if content is not None and _is_intact(name, content):
                await self._links.ask_all(damaged, Request(action="remove", directory=directory, name=name))
                return content
            if content is not None:
                logger.warning("damaged snapshot file: node=%s file=%s/%s", node.hostname, directory, name)
                damaged.append(node)
            found = found or content or b""
        if found is None and errors:
            raise ResticError("; ".join(errors))
        return found if damaged else None

    async def write(self, directory: str, name: str, content: bytes) -> None:
        """Store a file."""
        if name.startswith("locks/"):
            if not self._locks[directory]:
                self._added[directory] = 0
            self._locks[directory].add(name)
        await self._change(Request(action="write", directory=directory, name=name), content)

    async def remove(self, directory: str, name: str) -> None:
        """Remove a file, if it exists."""
        self._locks[directory].discard(name)
        await self._change(Request(action="remove", directory=directory, name=name), b"")

    async def erase(self, state: ClusterState, directory: str, node_ids: Sequence[str]) -> None:
        """Remove the copies of nodes that are no holders in `state`."""
        for key in node_ids:
            request = Request(action="erase", directory=directory, version=state.version)
            await self._links.ask(state.nodes[key], request)

    async def mirror(self, state: ClusterState, directory: str, target: Node) -> None:
        """Give a node exactly the holders' files, while nothing writes to them."""
        sources = await self._sources(directory)
        extra: list[str] = []
        for kind in _COPY_ORDER:
            wanted = {kind: File(-1, 0)}
            present = dict[str, File]()
            if kind != "config":
                wanted = await self._list(sources, directory, f"{kind}/", everywhere=True)
                present = await self._list([target], directory, f"{kind}/")
            extra += sorted(present.keys() - wanted.keys())
            for name, file in sorted(wanted.items(), key=lambda item: item[1].time):
                if name in present and present[name].size == file.size:
                    continue
                if (content := await self.read(directory, name)) is None:
                    raise ResticError(f"{directory}/{name} has disappeared")
                request = Request(action="write", directory=directory, name=name)
                await self._links.ask(target, self._limited(state, request, content), content)
        for name in reversed(extra):
            await self._links.ask(target, Request(action="remove", directory=directory, name=name))

    async def _list(
        self, nodes: Sequence[Node], directory: str, folder: str, *, everywhere: bool = False
    ) -> dict[str, File]:
        request = Request(action="list", directory=directory, name=folder)
        listings, errors = await self._links.ask_all(nodes, request, kind=dict[str, File])
        if errors and (everywhere or not listings):
            raise ResticError("; ".join(errors))
        files = ((folder + name, file) for listing in listings.values() for name, file in listing.items())
        by_size = sorted(files, key=lambda item: item[1].size)  # a truncated copy does not count
        return {name: file for name, file in by_size if PATH.fullmatch(name)}

    async def _sources(self, directory: str) -> Sequence[Node]:
        """Return the holders that are up, managers first, or else a node that has an earlier copy."""
        state = await self._control.read_state()
        ids = [key for key in placement.holders_of(state, directory) if is_reachable(state.nodes.get(key))]
        if not ids and (placement.holders_of(state, directory) or is_restored(state)):
            holdings = await self.survey(list(state.nodes))
            ids += placement.sources(state, directory, holdings)
            if not ids and placement.is_awaited(state, directory, holdings):
                raise ResticError(placement.describe_absence(state, directory))
        return sorted((state.nodes[key] for key in ids), key=lambda node: not node.manager_address)

    async def _change(self, request: Request, content: bytes) -> None:
        state, holders = await self._store.holders(self, request.directory)
        nodes = [node for key in holders if (node := state.nodes.get(key))]
        done, errors = await self._links.ask_all(nodes, self._limited(state, request, content), content)
        if done:
            self._added[request.directory] += len(content)
        if failed := set(holders) - done.keys():
            await self._store.strike(request.directory, failed, errors)

    def _limited(self, state: ClusterState, request: Request, content: bytes) -> Request:
        """Return the request with the disk limits that its holders must apply.

        An upload may exceed the share, so that no snapshot is erased before its successor is stored.
        """
        request = replace(request, version=state.version, threshold=placement.threshold(state))
        if not self._for_nodes and len(content) <= SMALL_FILE_BYTES:
            return replace(request, share=100, threshold=100)
        # Pruning rewrites packs, and must be able to do that on a disk that is at its threshold.
        if not self._for_nodes and request.directory:
            return replace(request, share=100, threshold=(request.threshold + 100) // 2)
        return replace(request, share=2 * SHARE, added=self._added[request.directory] + len(content))


def _is_intact(name: str, content: bytes) -> bool:
    key = name.rpartition("/")[2]
    return not RESTIC_ID.fullmatch(key) or hashlib.sha256(content).hexdigest() == key


async def measure(control: Control) -> placement.Layout:
    """Return the layout for the nodes' disks as they are now."""
    state = await control.read_state()
    async with NodeStore(lambda: control).session() as session:
        return placement.plan(state, await session.survey(list(state.nodes)))

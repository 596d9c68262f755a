"""Replaces the data of volumes. Restores, imports, rollbacks with data and clones all use this.

1. Each node reads the new data into staging space, while the tasks run.
2. The volumes are held, which stops their tasks.
3. A snapshot keeps the present data.
4. Each volume is marked as written, and its node then puts the staged data in place.

Nothing changes before the last step, so an attempt that ends earlier needs no undoing. If a new leader must
be able to finish the replacement, a subclass stores its progress. See docs/design/data-rollback.md.
"""

from collections.abc import Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AsyncExitStack
from dataclasses import dataclass

from swarmpy.model.commands import RecordVolume
from swarmpy.model.errors import AlreadyExists, ClusterError, FailedPrecondition
from swarmpy.model.objects import Node
from swarmpy.model.snapshots import is_path
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.saved import Key
from swarmpy.ports import Stream
from swarmpy.streams import old_copies
from swarmpy.streams.calls import OpenStream
from swarmpy.streams.kept_data import Control, Kept
from swarmpy.streams.volume_copy import commit
from swarmpy.streams.volume_lease import Lease


@dataclass(frozen=True, slots=True)
class Part:
    """A node's volume or bind source, and its new data."""

    name: str
    node: Node
    staging: AbstractAsyncContextManager[Stream]
    """A context manager that has the node stage the data, and yields the stream that awaits the commit."""
    is_old_copy: bool = False

    @property
    def key(self) -> Key:
        """The name and the node's ID."""
        return self.name, self.node.id


class Replacement:
    """Replaces the data of a set of volumes, in one or more attempts.

    All attempts use the same `holder`, so that an attempt need not wait for the previous attempt's holds to
    expire. `reason` names the operation to users. With `keeps`, nothing is replaced unless the present data
    has been saved.
    """

    def __init__(
        self, control: Control, open_stream: OpenStream, holder: str, reason: str, *, keeps: bool
    ) -> None:
        self._control = control
        self._open_stream = open_stream
        self._holder = holder
        self._reason = reason
        self._keeps = keeps
        self.kept = Kept()
        self.written: set[Key] = set()
        """The volumes whose data this attempt or an earlier one has replaced, or may have."""

    async def replace(self, parts: Sequence[Part]) -> None:
        """Make one attempt. Raises ClusterError, after which only the volumes in `written` may differ."""
        async with AsyncExitStack() as stack:
            streams = [await stack.enter_async_context(part.staging) for part in parts]
            await self._before_holds()
            leases: dict[str, Lease] = {}
            for node_id, node in sorted({part.node.id: part.node for part in parts}.items()):
                names = tuple(part.name for part in parts if part.node.id == node_id)
                leases[node_id] = Lease(self._control, self._holder, names, [node], self._reason)
                await stack.enter_async_context(leases[node_id].held())
            if self._keeps and not self.written:  # otherwise the snapshot could have the new data
                await self._keep(parts, leases)
            for part, stream in zip(parts, streams, strict=True):
                await self._commit(part, stream, leases[part.node.id])
                await self._record(part)
            await self._finish()

    async def _commit(self, part: Part, stream: Stream, lease: Lease) -> None:
        before = set(self.written)
        self.written.add(part.key)
        try:
            await self._store_written()
            await lease.confirm()
            is_replicated = replicas.active(await self._control.read_state(), part.name) is not None
        except ClusterError:
            self.written = before
            raise
        try:
            await commit(stream)
        except AlreadyExists, FailedPrecondition:
            # A node refuses a commit before it writes, so the volume is unchanged. But the commit of a
            # replicated volume can fail after its rename.
            if not is_replicated:
                self.written = before
            raise

    # ------------------------------------------------------------ steps that subclasses adapt

    async def _before_holds(self) -> None:
        """Act once all data is staged, before any task is stopped."""

    async def _keep(self, parts: Sequence[Part], leases: Mapping[str, Lease]) -> None:
        """Take the snapshot of the present data. This default implementation handles exactly one volume."""
        (part,) = parts
        if part.is_old_copy:
            self.kept = await old_copies.store(self._control, self._open_stream, part.node, [part.name])
            await leases[part.node.id].confirm()
            await old_copies.rename_unstored(self._control, self._open_stream, part.node, self.kept)
        else:
            self.kept = await leases[part.node.id].keep_replaced(self._open_stream, part.node)

    async def _store_written(self) -> None:
        """Store `written` for a later attempt, before a node is told to write."""

    async def _record(self, part: Part) -> None:
        """Make the volume's record say that it has the current data."""
        if not is_path(part.name):
            await self._control.submit(RecordVolume(name=part.name, node_id=part.node.id))

    async def _finish(self) -> None:
        """Act once all data is in place, before the holds end."""

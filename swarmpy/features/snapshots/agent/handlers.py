"""The handlers of the snapshot streams, which import their implementation at the first request."""

from collections.abc import Callable

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.agent.volumes import with_cluster_errors
from swarmpy.model.calls import Empty
from swarmpy.model.streams import snapshots as ss
from swarmpy.model.streams import volumes as vs
from swarmpy.model.streams.snapshot_store import STORE
from swarmpy.ports import Channel
from swarmpy.streams.calls import Handler, handle
lazy from swarmpy.features.snapshots.agent.holder import Holder
lazy from swarmpy.features.snapshots.agent.restore import restore_volume, write_back
lazy from swarmpy.features.snapshots.agent.streams import SnapshotStreams
lazy from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
lazy from swarmpy.features.snapshots.port.restic import Restic
lazy from swarmpy.features.snapshots.port.store import StoredFiles


class SnapshotHandlers(AgentPart):
    """Serves the calls that save and restore this node's volumes."""

    def __init__(
        self,
        agent: AgentContext,
        live_volumes: Callable[[], LiveVolumes],
        restic: Callable[[], Restic],
        files: Callable[[], StoredFiles],
    ) -> None:
        self._volumes = agent.volumes
        self._agent = agent
        self._files = files
        self._holder: Holder | None = None
        self._live_volumes = live_volumes
        self._restic = restic
        self._loaded: SnapshotStreams | None = None

    def handlers(self) -> list[Handler]:
        """Return the handlers of the snapshot calls."""
        return [
            handle(ss.RELAY, lambda channel, _request: self._restic().gateway.relay(channel)),
            handle(STORE, self._store),
            handle(ss.PROBE, lambda channel, params: self._streams().probe(channel, params)),
            handle(ss.SAVE, lambda channel, params: self._streams().save(channel, params)),
            handle(ss.BINDS, lambda channel, params: self._streams().binds(channel, params)),
            handle(ss.CLEAN, lambda channel, params: self._streams().clean(channel, params)),
            handle(ss.RELEASE, lambda channel, params: self._streams().release(channel, params)),
            handle(ss.KEEP, lambda channel, params: self._streams().keep(channel, params)),
            handle(ss.LOCKS, lambda channel, params: self._streams().locks(channel, params)),
            with_cluster_errors(handle(vs.RESTORE, self._restore_volume)),
            with_cluster_errors(handle(vs.WRITE_BACK, self._write_back)),
        ]

    def _streams(self) -> SnapshotStreams:
        if self._loaded is None:
            self._loaded = SnapshotStreams(self._volumes, self._live_volumes(), self._restic())
        return self._loaded

    async def _store(self, channel: Channel, _request: Empty) -> None:
        if self._holder is None:
            self._holder = Holder(self._files(), self._agent.cluster_id, self._agent.clock)
        await self._holder.serve(channel)

    async def _restore_volume(self, channel: Channel, params: vs.RestoreParams) -> None:
        await restore_volume(self._volumes, self._live_volumes(), self._restic(), channel, params)

    async def _write_back(self, channel: Channel, params: vs.WriteBackParams) -> None:
        await write_back(self._volumes, self._live_volumes(), channel, params)

"""The handlers of the snapshot streams, which import their implementation at the first request."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, partial
from typing import TYPE_CHECKING

from swarmpy.model.errors import Unimplemented
from swarmpy.model.streams.snapshots import KINDS, RELAY
from swarmpy.ports import Body, Channel, StreamHandler, Volumes
from swarmpy.ports.live_volumes import LiveVolumes
from swarmpy.ports.restic import Restic

if TYPE_CHECKING:
    from swarmpy.agent.snapshots.streams import SnapshotStreams


def snapshot_handlers(
    volumes: Volumes, live_volumes: Callable[[], LiveVolumes | None], restic: Callable[[], Restic | None]
) -> dict[str, StreamHandler]:
    """Return the handlers by stream kind."""

    @cache
    def streams() -> SnapshotStreams:
        from swarmpy.agent.snapshots.streams import SnapshotStreams

        if (live := live_volumes()) is None or (program := restic()) is None:
            raise Unimplemented("this node cannot take snapshots")
        return SnapshotStreams(volumes, live, program)

    async def serve(kind: str, channel: Channel, body: Body) -> None:
        await streams().serve(kind, channel, body)

    async def relay(channel: Channel, _body: Body) -> None:
        if (program := restic()) is None:
            raise Unimplemented("this node cannot run restic")
        await program.gateway.relay(channel)

    return {RELAY: relay, **{kind: partial(serve, kind) for kind in KINDS}}

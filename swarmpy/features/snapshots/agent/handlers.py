"""The handlers of the snapshot streams, which import their implementation at the first request."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import TYPE_CHECKING

from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
from swarmpy.features.snapshots.port.restic import Restic
from swarmpy.model.calls import Empty
from swarmpy.model.errors import Unimplemented
from swarmpy.model.streams import snapshots as ss
from swarmpy.ports import Channel, Volumes
from swarmpy.streams.calls import Handler, handle

if TYPE_CHECKING:
    from swarmpy.features.snapshots.agent.streams import SnapshotStreams


def snapshot_handlers(
    volumes: Volumes, live_volumes: Callable[[], LiveVolumes | None], restic: Callable[[], Restic | None]
) -> list[Handler]:
    """Return the handlers of the snapshot calls."""

    @cache
    def streams() -> SnapshotStreams:
        from swarmpy.features.snapshots.agent.streams import SnapshotStreams

        if (live := live_volumes()) is None or (program := restic()) is None:
            raise Unimplemented("this node cannot take snapshots")
        return SnapshotStreams(volumes, live, program)

    async def relay(channel: Channel, _request: Empty) -> None:
        if (program := restic()) is None:
            raise Unimplemented("this node cannot run restic")
        await program.gateway.relay(channel)

    return [
        handle(ss.RELAY, relay),
        handle(ss.PROBE, lambda channel, params: streams().probe(channel, params)),
        handle(ss.SAVE, lambda channel, params: streams().save(channel, params)),
        handle(ss.CLEAN, lambda channel, params: streams().clean(channel, params)),
        handle(ss.LOCKS, lambda channel, params: streams().locks(channel, params)),
    ]

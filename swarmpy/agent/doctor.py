"""The stream handler for `doctor --cluster` (model/streams/doctor.py)."""

from __future__ import annotations

import msgspec

from swarmpy.model.streams.doctor import KIND, Time
from swarmpy.ports import Body, Channel, Clock, StreamHandler
from swarmpy.ports.doctor import HostDoctor


def doctor_handlers(doctor: HostDoctor | None, clock: Clock) -> dict[str, StreamHandler]:
    """Return the handlers by stream kind."""

    async def serve(channel: Channel, _params: Body) -> None:
        assert doctor is not None
        await channel.recv()
        await channel.send(msgspec.to_builtins(Time(clock.now())))
        await channel.send(msgspec.to_builtins(await doctor.examine()))

    return {KIND: serve} if doctor else {}

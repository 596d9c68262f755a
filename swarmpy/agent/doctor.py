"""The stream handler for `doctor --cluster` (model/streams/doctor.py)."""

import msgspec

from swarmpy.model.calls import Empty
from swarmpy.model.streams.doctor import EXAMINE, Time
from swarmpy.ports import Channel, Clock
from swarmpy.ports.doctor import HostDoctor
from swarmpy.streams.calls import Handler, handle


def doctor_handlers(doctor: HostDoctor | None, clock: Clock) -> list[Handler]:
    """Return the handler, if the node can examine its host."""

    async def serve(channel: Channel, _request: Empty) -> None:
        assert doctor is not None
        await channel.recv()
        await channel.send(msgspec.to_builtins(Time(clock.now())))
        await channel.send(EXAMINE.encode_reply(await doctor.examine()))

    return [handle(EXAMINE, serve)] if doctor else []

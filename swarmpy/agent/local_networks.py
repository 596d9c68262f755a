"""Tells a manager which network names are taken by this node's own Engine networks.

A new cluster network cannot have such a name.
"""

from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.local_networks import FIND, Names
from swarmpy.ports import Engine, EngineError
from swarmpy.streams.calls import Handler, answer


def handler(engine: Engine) -> Handler:
    """Return the stream handler for the `FIND` call."""

    async def find(request: Names) -> Names:
        try:
            present = await engine.foreign_networks()
        except EngineError as error:
            raise Unavailable(str(error)) from None
        return Names(names=tuple(name for name in request.names if name in present))

    return answer(FIND, find)

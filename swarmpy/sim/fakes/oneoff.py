"""The `Consoles` port on a simulated Engine, whose one-off commands read and print nothing."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

from swarmpy.features.oneoff.port import Relay
from swarmpy.ports import Stream
from swarmpy.sim.fakes.dockerd import Dockerd

POLL_INTERVAL = 0.1


class SimConsoles:
    """Implements `Consoles`."""

    def __init__(self, dockerd: Dockerd) -> None:
        self._dockerd = dockerd

    @asynccontextmanager
    async def attach(self, container_id: str) -> AsyncIterator[Relay]:
        """Yield a relay that ends with the container."""
        container = self._dockerd.find(container_id)

        async def relay(stream: Stream) -> None:
            while True:
                await asyncio.sleep(POLL_INTERVAL)
                if container.state not in ("created", "running"):
                    return await stream.send({"eof": True})

        yield relay

    async def signal(self, container_id: str, _name: str, /) -> None:
        """End the command, as one that handles the signal would."""
        self._dockerd.exit_container(self._dockerd.find(container_id), 0)

    async def resize(self, container_id: str, _rows: int, _columns: int, /) -> None:
        """Check that the container exists. It has no terminal."""
        self._dockerd.find(container_id)

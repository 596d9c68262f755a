"""ports.HostDoctor as a run of the command itself, so that both always agree."""

import asyncio
from pathlib import Path

import msgspec

from swarmpy.adapters.python_child import run_module
from swarmpy.model import decoding
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.doctor import Report

TIMEOUT = 15.0


class DoctorCommand:
    """Implements `HostDoctor` for the daemon that listens on `socket`. One process runs at a time."""

    def __init__(self, socket: Path) -> None:
        self._host = f"unix://{socket.absolute()}"
        self._lock = asyncio.Lock()

    async def examine(self) -> Report:
        """Return the findings."""
        args = ("--host", self._host, "doctor", "--format", "json")
        try:
            async with self._lock:
                return decoding.from_json(await run_module("swarmpy", *args, timeout=TIMEOUT), Report)
        except (OSError, msgspec.DecodeError) as error:
            reason = "did not finish in time" if isinstance(error, TimeoutError) else f"failed: {error}"
            raise Unavailable(f"'swarmpy doctor' {reason}") from None

"""A manager's file of the last log lines of failed releases. Logs may hold anything, so Raft has none."""

from functools import partial

import msgspec

from swarmpy.agent.parts import AgentPart
from swarmpy.model import decoding
from swarmpy.model.calls import DONE, Done
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.failure_logs import KEEP, READ, FailureLogs, Request
from swarmpy.ports import Disk
from swarmpy.streams.calls import Handler, answer

PATH = "failure-logs.json"
MAX_RELEASES = 100


class FailureLogStore(AgentPart):
    """Keeps the logs of the latest `MAX_RELEASES` failed releases."""

    def __init__(self, disk: Disk) -> None:
        self._disk = disk

    def handlers(self) -> list[Handler]:
        """Return the handlers that store and read logs."""
        return [answer(KEEP, self.keep), answer(READ, self.read)]

    async def keep(self, logs: FailureLogs) -> Done:
        """Store a release's logs. Raises Unavailable."""
        try:
            await self._disk.run_blocking(partial(self._append, logs))
        except OSError as error:
            raise Unavailable(f"cannot write {PATH}: {error.strerror}") from None
        return DONE

    async def read(self, request: Request) -> FailureLogs:
        """Return a release's logs, which have no tasks if none are stored."""
        for logs in await self._disk.run_blocking(self._load):
            if logs.release == request.release:
                return logs
        return FailureLogs(release=request.release)

    async def wipe(self) -> None:
        """Delete the file."""
        await self._disk.run_blocking(partial(self._disk.unlink, PATH))

    def _append(self, logs: FailureLogs) -> None:
        others = [item for item in self._load() if item.release != logs.release]
        self._disk.replace(PATH, msgspec.json.encode([*others, logs][-MAX_RELEASES:]))

    def _load(self) -> list[FailureLogs]:
        try:
            return decoding.from_json(self._disk.read(PATH), list[FailureLogs])
        except OSError, ValueError, msgspec.MsgspecError:  # the other managers have copies
            return []

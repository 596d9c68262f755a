"""The stream handlers for the sources of bind mounts (model/streams/bind_sources.py)."""

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.streams.bind_sources import CREATE, INSPECT, Reply, Request, Source
from swarmpy.ports.bind_sources import BindSources
from swarmpy.streams.calls import Handler, answer


class BindSourceStreams:
    """Serves the bind source streams of one node."""

    def __init__(self, sources: BindSources) -> None:
        self._sources = sources

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [answer(INSPECT, self._inspect), answer(CREATE, self._create)]

    async def _inspect(self, request: Request) -> Reply:
        found: dict[str, Source] = {}
        problem = ""
        for path, details in request.paths.items():
            try:
                found[path] = await self._sources.inspect(path, details=details)
            except OSError as error:
                problem = problem or f"cannot read {path}: {error.strerror}"
        return Reply(sources=found, problem=problem)

    async def _create(self, request: Request) -> Reply:
        for path in request.paths:
            try:
                await self._sources.create(path)
            except OSError as error:
                raise FailedPrecondition(f"cannot create it: {error.strerror}; use another path") from None
        return Reply()

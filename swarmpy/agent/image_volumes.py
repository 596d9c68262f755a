"""The stream handler for the volumes that tasks got from their images (model/streams/image_volumes.py)."""

from collections.abc import Callable

from swarmpy.model.streams.image_volumes import LIST, Reply, Request
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.ports import Engine, EngineError
from swarmpy.streams.calls import Handler, answer


class ImageVolumeStreams:
    """Serves the image volume streams of one node. `container_of` finds a task's container."""

    def __init__(self, engine: Engine, container_of: Callable[[str], Container | None]) -> None:
        self._engine = engine
        self._container_of = container_of

    def handlers(self) -> list[Handler]:
        """Return the handlers of the calls that it serves."""
        return [answer(LIST, self._list)]

    async def _list(self, request: Request) -> Reply:
        found: dict[str, tuple[str, ...]] = {}
        problem = ""
        for task in request.tasks:
            if (container := self._container_of(task)) is None:
                continue
            try:
                found[task] = (await self._engine.inspect(container.id)).image_volumes
            except EngineError as error:
                problem = problem or str(error)
        return Reply(tasks=found, problem=problem)

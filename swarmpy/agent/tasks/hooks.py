"""Where features take part in running a task."""

from collections.abc import Callable, Mapping
from contextlib import AbstractAsyncContextManager, nullcontext
from typing import Any, Protocol

from swarmpy.plan.agent.tasks.model import Create, Remove, Start
from swarmpy.ports import EngineEvent

Progress = Callable[[str], None]
"""Sets the message of a task that waits for its image."""


class ImageSource(Protocol):
    """Gets images from within the cluster. Both methods raise EngineError."""

    async def fetch(self, image_id: str, progress: Progress) -> None:
        """Ensure that the Engine has a pushed image."""

    async def copy(self, key: str, progress: Progress) -> str:
        """Load another node's copy of a registry's image. Return its ID, or "" if no node has it."""


class TaskHooks:
    """Called by the task executor, in the order of the features. Each does nothing unless overridden."""

    image_source: ImageSource | None = None
    """The executor uses the first that it finds. Without any, it only pulls."""

    def fetching(self, _reference: str, /) -> AbstractAsyncContextManager[object]:
        """Return a context in which an image is pulled or loaded. It may raise EngineError."""
        return nullcontext()

    async def amend_container(self, _action: Create, config: Mapping[str, Any], /) -> Mapping[str, Any]:
        """Return the request that creates a task's container. Raises EngineError."""
        return config

    def check_start(self, _action: Start, /) -> None:
        """Raise EngineError if the task's container must not start."""

    async def before_removal(self, _action: Remove, /) -> None:
        """Take what is needed from a container that is about to be removed. This must be quick."""

    def sandbox_joined(self, _task_id: str, _path: str, /) -> None:
        """Take note of where the network namespace of a starting container is about to be mounted."""

    def port_forwarded(self, _task_id: str, /) -> None:
        """Take note that a user is about to be connected to a port of the task."""

    def on_engine_event(self, _event: EngineEvent, /) -> None:
        """Take note of a container's event. Those that occur while the daemon is down are not repeated."""

    def engine_disconnected(self) -> None:
        """Forget what is known about the Engine, which may be restarting."""

"""Runs Compose's `post_start` and `pre_stop` hooks in tasks' containers."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.plan.agent.tasks.model import RunHook, Stop
from swarmpy.ports import Engine, EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 0.5
MAX_OUTPUT = 200
"""Maximum characters of a failed hook's output in a message."""


async def _run(engine: Engine, container_id: str, hook: Hook) -> str:
    """Return how the hook failed, or "". Waits while the container is paused, as for a snapshot.

    Raises EngineError if the Engine or the container has stopped.
    """
    while True:
        try:
            code, output = await engine.run_hook(container_id, hook)
            break
        except EngineError as error:
            if error.missing or isinstance(error, EngineUnavailableError):
                raise
            if not error.conflict:
                return f"could not run: {error}"
            if (await engine.inspect(container_id)).state != "paused":
                raise
        await asyncio.sleep(RETRY_INTERVAL)
    if code == 0:
        return ""
    line = " ".join("".join(char if char.isprintable() else " " for char in output).split())
    return f"exited with {code}: {line[-MAX_OUTPUT:]}".removesuffix(": ")


async def run_pre_stop(engine: Engine, action: Stop) -> None:
    """Run the hooks in order, until one fails. That is only logged, because the container must stop."""
    failure = ""
    try:
        async with asyncio.timeout(action.hook_timeout):
            for number, hook in enumerate(action.hooks, 1):
                if outcome := await _run(engine, action.container_id, hook):
                    failure = f"hook {number} {outcome}"
                    break
    except TimeoutError:
        failure = f"the hooks took more than {action.hook_timeout:g} s"
    except EngineUnavailableError:
        raise
    except EngineError:
        return  # the container has exited, which the hook may have asked it to
    if failure:
        logger.warning("pre_stop hook failed: task=%s error=%r", action.key, failure)


class PostStartHooks:
    """Runs one hook at a time for each task, beside its readiness checks.

    `on_end` gets the hook and its error, or "". `refresh` requests a container listing and a new plan.
    """

    def __init__(
        self, engine: Engine, on_end: Callable[[RunHook, str], None], refresh: Callable[[], None]
    ) -> None:
        self._engine = engine
        self._on_end = on_end
        self._refresh = refresh
        self._running: dict[str, asyncio.Task[None]] = {}

    def start(self, action: RunHook) -> None:
        """Start the hook, unless it runs. It ends with its container at the latest."""
        if action.key not in self._running:
            self._running[action.key] = asyncio.create_task(self._execute(action), name="post-start")

    def stop(self) -> None:
        """Stop waiting for the hooks. The Engine cannot end them."""
        for task in self._running.values():
            task.cancel()

    async def _execute(self, action: RunHook) -> None:
        try:
            with suppress(EngineError):  # the next plan tries again if the container still runs
                outcome = await _run(self._engine, action.container_id, action.hook)
                if outcome:  # the hook may have been killed by the container's own exit, which then counts
                    await asyncio.sleep(RETRY_INTERVAL)
                if not outcome or (await self._engine.inspect(action.container_id)).pid:
                    self._on_end(action, outcome and f"post_start hook {action.number} {outcome}")
                    return
            await asyncio.sleep(RETRY_INTERVAL)
        finally:
            del self._running[action.key]
            self._refresh()

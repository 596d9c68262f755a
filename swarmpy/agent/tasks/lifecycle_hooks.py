"""Runs Compose's `post_start` and `pre_stop` hooks in tasks' containers."""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.plan.agent.tasks.model import LocalTask, RunHook, Stop
from swarmpy.ports import Engine, EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)

RETRY_INTERVAL = 0.5
MAX_OUTPUT = 200
"""Maximum characters of a failed hook's output in a message."""


class HookRunner:
    """Runs each hook of a task once in its container, however often the daemon restarts.

    The ID of a hook's exec instance is written to the task journal before the hook starts. A later attempt
    waits for that instance instead of creating another. `save` writes the changed `tasks` to the journal.
    """

    def __init__(
        self, engine: Engine, tasks: dict[str, LocalTask], save: Callable[[], Awaitable[None]]
    ) -> None:
        self._engine = engine
        self._tasks = tasks
        self._save = save

    async def run(self, task_id: str, container_id: str, name: str, hook: Hook) -> str:
        """Run a hook, and return how it failed, or "" if it succeeded.

        `name` distinguishes the hook from the task's other hooks. While the container is paused, as during a
        snapshot, this waits. Raises EngineError if the Engine or the container has stopped.

        If the Engine has lost the hook's exit code, the hook counts as successful. A restart of the daemon
        can cause that loss, and such a restart must not make a task fail.
        """
        while True:
            try:
                exec_id = await self._exec_id(task_id, container_id, name, hook)
                code, output = await self._engine.run_hook(exec_id)
                break
            except EngineUnavailableError:
                raise
            except EngineError as error:
                if not (error.missing or error.conflict):
                    return f"could not run: {error}"
                state = (await self._engine.inspect(container_id)).state
                if error.missing and state == "running":
                    logger.warning("hook's exit code lost, assuming success: task=%s hook=%r", task_id, name)
                    return ""
                if state != "paused":
                    raise
            await asyncio.sleep(RETRY_INTERVAL)
        if code == 0:
            return ""
        line = " ".join("".join(char if char.isprintable() else " " for char in output).split())
        return f"exited with {code}: {line[-MAX_OUTPUT:]}".removesuffix(": ")

    async def _exec_id(self, task_id: str, container_id: str, name: str, hook: Hook) -> str:
        key = f"{container_id} {name}"
        if (local := self._tasks.get(task_id)) and key in local.hook_execs:
            return local.hook_execs[key]
        exec_id = await self._engine.create_hook(container_id, hook)
        if local := self._tasks.get(task_id):
            self._tasks[task_id] = replace(local, hook_execs=local.hook_execs | {key: exec_id})
            await self._save()
        return exec_id


async def run_pre_stop(runner: HookRunner, action: Stop) -> None:
    """Run the `pre_stop` hooks in order, until one fails.

    A failure is only logged, because the container must stop in any case.
    """
    failure = ""
    try:
        async with asyncio.timeout(action.hook_timeout):
            for number, hook in enumerate(action.hooks, 1):
                if outcome := await runner.run(action.key, action.container_id, f"pre_stop {number}", hook):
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
    """Runs `post_start` hooks, one at a time for each task, in parallel with the task's readiness checks.

    `on_end` gets the hook and its error, or "". `refresh` requests a container listing and a new plan.
    """

    def __init__(
        self,
        engine: Engine,
        runner: HookRunner,
        on_end: Callable[[RunHook, str], None],
        refresh: Callable[[], None],
    ) -> None:
        self._engine = engine
        self._runner = runner
        self._on_end = on_end
        self._refresh = refresh
        self._running: dict[str, asyncio.Task[None]] = {}

    def start(self, action: RunHook) -> None:
        """Start the hook, unless a hook of the same task is running.

        The hook ends at the latest when its container does.
        """
        if action.key not in self._running:
            self._running[action.key] = asyncio.create_task(self._execute(action), name="post-start")

    def stop(self) -> None:
        """Stop waiting for the hooks. The Engine cannot end them."""
        for task in self._running.values():
            task.cancel()

    async def _execute(self, action: RunHook) -> None:
        try:
            with suppress(EngineError):  # the next plan tries again if the container still runs
                name = f"post_start {action.number}"
                outcome = await self._runner.run(action.key, action.container_id, name, action.hook)
                # The container's own exit may have killed the hook. Give that exit time to show, so that it
                # is reported instead of the hook's failure.
                if outcome:
                    await asyncio.sleep(RETRY_INTERVAL)
                if not outcome or (await self._engine.inspect(action.container_id)).pid:
                    self._on_end(action, outcome and f"post_start hook {action.number} {outcome}")
                    return
            await asyncio.sleep(RETRY_INTERVAL)
        finally:
            del self._running[action.key]
            self._refresh()

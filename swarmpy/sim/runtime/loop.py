"""Deterministic asyncio event loop in virtual time.

Waiting takes no real time, and a seed replays exactly. Callbacks are grouped into processes, which can be
killed or paused as a unit to simulate node failures.

Ready callbacks run in FIFO order, and timers by deadline and then creation order. Tasks hash by their
sequence number, so sets of tasks iterate in the same order in every run. There are no sockets or threads:
`run_in_executor` runs the function on the loop in the next iteration.
"""

import asyncio
import gc
import heapq
import inspect
import logging
import warnings
from collections.abc import Callable, Coroutine, Generator
from contextlib import contextmanager, suppress
from contextvars import Context, ContextVar, copy_context
from typing import Any

LIVELOCK_LIMIT = 200_000
"""Number of callbacks at one virtual instant that counts as a livelock."""


class SimStop(Exception):
    """Base class of the exceptions with which the simulator ends a run."""


class Deadlock(SimStop):
    """No callback is ready and no timer is pending."""


class Livelock(SimStop):
    """Callbacks keep running without virtual time advancing."""


class LimitExceeded(SimStop):
    """The step or virtual time limit was exceeded."""


class Killed(BaseException):
    """Unwinds a process that is killed during a callback. Production code must not catch it."""


class Process:
    """One run of a simulated program, from start to exit or kill.

    Callbacks scheduled in its context run only while it is alive and not paused.
    """

    def __init__(self, name: str, incarnation: int = 0) -> None:
        self.name = name
        self.incarnation = incarnation
        self.alive = True
        self.paused = False
        self.deferred: list[asyncio.Handle] = []
        self._context = Context()
        self._context.run(_CURRENT.set, self)

    def context(self) -> Context:
        """Return a new context that belongs to this process."""
        return self._context.copy()


_CURRENT: ContextVar[Process | None] = ContextVar("process", default=None)
SIMULATOR_CONTEXT = Context()
"""Context for the simulator's own callbacks, which belong to no process."""
SIMULATOR_CONTEXT.run(_CURRENT.set, None)


class SimTask[T](asyncio.Task[T]):
    """A task that hashes by sequence number, so that iteration order is independent of memory addresses."""

    process: Process | None

    def __init__(
        self, coro: Any, *, loop: SimLoop, context: Context | None = None, name: str | None = None
    ) -> None:
        loop.task_count += 1
        self.number = loop.task_count
        owner = context if context is not None else copy_context()
        if _CURRENT not in owner:
            creator = asyncio.current_task(loop)
            if isinstance(creator, SimTask):
                owner.run(_CURRENT.set, creator.process)  # an empty context must not escape a kill
        self.process = owner.get(_CURRENT)
        super().__init__(coro, loop=loop, context=owner, name=name or f"task-{self.number}")
        if self.process is not None and not self.process.alive:
            loop.add_zombie(self)

    def __hash__(self) -> int:
        return self.number


class SimFuture[T](asyncio.Future[T]):
    """A future that hashes by sequence number, like `SimTask`."""

    number: int

    def __hash__(self) -> int:
        return self.number


def _new_task(
    loop: Any, coro: Any, context: Context | None = None, name: str | None = None, **_options: Any
) -> SimTask[Any]:
    return SimTask(coro, loop=loop, context=context, name=name)


class SimLoop(asyncio.BaseEventLoop):
    """An asyncio loop whose clock jumps to the next timer. Times are seconds since the start of the run."""

    def __init__(self, *, max_steps: int = 50_000_000, max_time: float = 1e9) -> None:
        super().__init__()
        self.now = 0.0
        self.steps = 0
        self.task_count = 0
        self.future_count = 0
        self.max_steps = max_steps
        self.max_time = max_time
        self.unhandled_errors: list[str] = []
        """Messages of the errors that asyncio reported as unhandled."""
        self._heap: list[tuple[float, int, asyncio.TimerHandle]] = []
        self._timer_count = 0
        self._steps_since_advance = 0
        self._zombies: list[SimTask[Any]] = []
        self._fatal: BaseException | None = None
        self.last_error: BaseException | None = None
        self.after_callback: Callable[[Process], None] | None = None
        """Hook for invariant checks, called after each callback of a process."""
        self.set_task_factory(_new_task)
        self.set_exception_handler(self._handle_exception)

    # ------------------------------------------------------------ asyncio interface

    def time(self) -> float:
        """Return the virtual seconds since the start of the run."""
        return self.now

    def create_future(self) -> asyncio.Future[Any]:
        """Create a future with a deterministic hash."""
        future: SimFuture[Any] = SimFuture(loop=self)
        self.future_count = future.number = self.future_count + 1
        return future

    def call_soon(  # type: ignore[override]  # the callback's variadic types do not matter here
        self, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        """Schedule `callback` for the next iteration, skipping asyncio's debug checks."""
        handle = asyncio.Handle(callback, args, self, context)
        self._ready.append(handle)  # type: ignore[attr-defined]  # asyncio internal
        return handle

    def call_at(  # type: ignore[override]  # as for call_soon
        self, when: float, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.TimerHandle:
        """Schedule `callback` at virtual time `when`."""
        handle = asyncio.TimerHandle(when, callback, args, self, context)
        self._timer_count += 1
        heapq.heappush(self._heap, (when, self._timer_count, handle))
        return handle

    def call_soon_threadsafe(  # type: ignore[override]  # narrower than in typeshed
        self, callback: Callable[..., Any], *args: Any, context: Context | None = None
    ) -> asyncio.Handle:
        """Same as `call_soon`, because there is only one thread."""
        return self.call_soon(callback, *args, context=context)

    def run_in_executor[T](  # type: ignore[override]  # narrower than in typeshed
        self, executor: Any, func: Callable[..., T], *args: Any
    ) -> asyncio.Future[T]:
        """Run `func` on the loop in the next iteration. Threads would break determinism."""
        future: asyncio.Future[T] = self.create_future()

        def run() -> None:
            if future.cancelled():
                return
            try:
                future.set_result(func(*args))
            except Exception as error:
                future.set_exception(error)

        self.call_soon(run)
        return future

    def _timer_handle_cancelled(self, handle: asyncio.TimerHandle) -> None:
        """Do nothing: cancelled timers are dropped when they reach the top of the heap."""

    def _process_events(self, event_list: Any) -> None:
        """Do nothing: there are no I/O events."""

    def _write_to_self(self) -> None:
        """Do nothing: the loop never blocks in a system call."""

    def _run_once(self) -> None:
        ready: Any = self._ready  # type: ignore[attr-defined]  # asyncio internal
        if not ready:
            self._advance_time()
        for _ in range(len(ready)):
            handle = ready.popleft()
            if handle._cancelled:
                continue
            process = handle._context.get(_CURRENT)
            if process is not None and (process.paused or not process.alive):
                if process.alive:
                    process.deferred.append(handle)
                continue
            self.steps += 1
            self._steps_since_advance += 1
            handle._run()
            if process is not None and self.after_callback is not None:
                self.after_callback(process)
        # A failed task's traceback keeps this frame alive. If the frame kept the
        # task, that would never be finalized, which is when asyncio reports its exception.
        handle = None
        if self._steps_since_advance > LIVELOCK_LIMIT:
            raise Livelock(
                f"{self._steps_since_advance} callbacks ran at {self.now:.6f} s without time advancing"
            )
        if self.steps > self.max_steps:
            raise LimitExceeded(f"{self.steps} callbacks ran; the limit is {self.max_steps}")
        if self._fatal is not None:
            fatal = self._fatal
            self._fatal = None
            raise fatal

    def _advance_time(self) -> None:
        heap, ready = self._heap, self._ready  # type: ignore[attr-defined]  # asyncio internal
        while heap and heap[0][2]._cancelled:
            heapq.heappop(heap)
        if not heap:
            if self._stopping:  # type: ignore[attr-defined]  # asyncio internal
                return
            raise Deadlock(f"deadlock at {self.now:.6f} s; waiting: {self._describe_waiting()}")
        when = heap[0][0]
        if when > self.now:
            self.now = when
            self._steps_since_advance = 0
        if self.now > self.max_time:
            raise LimitExceeded(f"virtual time exceeded {self.max_time} s")
        while heap and heap[0][0] <= self.now:
            handle = heapq.heappop(heap)[2]
            if not handle._cancelled:
                ready.append(handle)

    def _describe_waiting(self) -> str:
        tasks = sorted(
            (task for task in asyncio.all_tasks(self) if isinstance(task, SimTask)),
            key=lambda task: task.number,
        )
        names = [getattr(task.get_coro(), "__qualname__", "?") for task in tasks[:8]]
        return ", ".join(names) or "no task"

    def _handle_exception(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        error = context.get("exception")
        if isinstance(error, Killed):
            return
        if isinstance(error, SimStop):
            self._fatal = error
            return
        cause = f": {type(error).__name__}: {error}" if error else ""
        self.unhandled_errors.append(f"{self.now:.6f} {context.get('message')}{cause}")
        self.last_error = error

    # ------------------------------------------------------------ simulator extensions

    def stop_with(self, reason: BaseException) -> None:
        """End the run by raising `reason` after the current iteration."""
        if self._fatal is None:
            self._fatal = reason

    def spawn[T](self, process: Process | None, coro: Coroutine[Any, Any, T]) -> SimTask[T]:
        """Start a task in `process`, or in the simulator's own context if it is None."""
        context = process.context() if process is not None else SIMULATOR_CONTEXT.copy()
        task = self.create_task(coro, context=context)
        assert isinstance(task, SimTask)
        return task

    def kill(self, process: Process) -> None:
        """Kill `process`. None of its callbacks run again, not even `finally` blocks."""
        process.alive = False
        self._zombies += [
            task for task in asyncio.all_tasks(self) if isinstance(task, SimTask) and task.process is process
        ]
        process.deferred.clear()

    def add_zombie(self, task: SimTask[Any]) -> None:
        """Keep a dead process's task for disposal at the end of the run."""
        self._zombies.append(task)

    def pause(self, process: Process) -> None:
        """Suspend `process`, like SIGSTOP. Its callbacks are deferred."""
        process.paused = True

    def resume(self, process: Process) -> None:
        """Resume `process` and schedule its deferred callbacks in order."""
        process.paused = False
        if process.alive:
            self._ready.extend(process.deferred)  # type: ignore[attr-defined]  # asyncio internal
        process.deferred = []

    def run[T](self, main: Coroutine[Any, Any, T]) -> T:
        """Run `main` to completion and dispose of the loop. Raises Deadlock, Livelock or LimitExceeded."""
        with _gc_disabled():
            try:
                return self.run_until_complete(main)
            finally:
                self.dispose()

    def dispose(self) -> None:
        """Close the loop and all remaining coroutines, suppressing warnings and their logs."""
        remaining = {
            task.number: task
            for task in (*self._zombies, *asyncio.all_tasks(self))
            if isinstance(task, SimTask)
        }
        self._zombies = []
        self.set_exception_handler(lambda loop, context: None)
        with warnings.catch_warnings(), _logging_disabled():
            warnings.simplefilter("ignore")
            for number in sorted(remaining):
                task = remaining[number]
                task._log_destroy_pending = False  # type: ignore[attr-defined]  # asyncio internal
                _close_coroutine(task.get_coro())
            self._heap.clear()
            remaining.clear()
            if not self.is_closed():
                self.close()
            # Collect now, while warnings about half-closed coroutines are suppressed.
            gc.collect()


@contextmanager
def _logging_disabled() -> Generator[None]:
    before = logging.root.manager.disable
    logging.disable()
    try:
        yield
    finally:
        logging.disable(before)


def _close_coroutine(coro: Any) -> None:
    """Close a coroutine even if its `finally` blocks await. Each attempt gets past one of them."""
    inner = getattr(coro, "cr_await", None)
    if inspect.iscoroutine(inner):
        _close_coroutine(inner)  # its caller would abandon it after one attempt
    for _ in range(20):
        # Ignore errors from dead processes. A task group wraps GeneratorExit in an exception group.
        with suppress(Exception, Killed, BaseExceptionGroup):
            coro.close()
            return


@contextmanager
def _gc_disabled() -> Generator[None]:
    """Disable garbage collection, so that finalizers never run at allocation-dependent times."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()

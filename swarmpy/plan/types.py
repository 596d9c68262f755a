"""Types shared by the planners: Plan, task changes and incremental work."""

from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass

from swarmpy.model.objects import Task
from swarmpy.state.changes import Change

TaskChange = tuple[Task | None, Task | None]
"""A task before and after a change; None if it did not exist or was deleted."""
TaskChanges = Sequence[TaskChange]
"""Changes to several tasks, at most one per task."""


@dataclass(frozen=True, slots=True)
class Plan:
    """A planner's result: the changes to apply now, and when to plan again even if nothing changes.

    `wake_at` is cluster time in ns: None for never, or `now` if the changes were truncated.
    """

    changes: tuple[Change, ...] = ()
    wake_at: int | None = None


EMPTY_PLAN = Plan()


def earliest(instants: Iterable[int | None]) -> int | None:
    """Return the earliest of the times that are not None."""
    return min((instant for instant in instants if instant is not None), default=None)


class IncrementalWork[T]:
    """Wraps a generator so that it can be iterated step by step, and stores its return value in `result`."""

    result: T

    def __init__(self, steps: Generator[None, None, T]) -> None:
        self._steps = steps

    def __iter__(self) -> Iterator[None]:
        self.result = yield from self._steps


def run_to_completion[T](steps: Generator[None, None, T]) -> T:
    """Exhaust a generator and return its result."""
    work = IncrementalWork(steps)
    for _ in work:
        pass
    return work.result

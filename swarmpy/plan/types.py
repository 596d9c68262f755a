"""The one shape of every decision: a Plan; and of what planners remember by. What does not belong here: any
decision."""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from swarmpy.model.objects import Task
from swarmpy.state.changes import Change

T = TypeVar("T")

TaskChange = tuple[Task | None, Task | None]
"""What became of a task: as it was and as it is; None where it was not, or is not any more."""
TaskChanges = Sequence[TaskChange]
"""What became of several, each once."""


@dataclass(frozen=True, slots=True)
class Plan:
    """What a planner decided: changes to make now, and the instant (cluster time, ns) at which to ask
    again even if nothing else happens (None: never; `now` where only the first part of the changes is here).
    Timers are data."""

    changes: tuple[Change, ...] = ()
    wake_at: int | None = None


EMPTY_PLAN = Plan()


def earliest(instants: Iterable[int | None]) -> int | None:
    """The earliest of the instants that are set."""
    return min((instant for instant in instants if instant is not None), default=None)


class IncrementalWork(Generic[T]):
    """Work in portions: who goes through it may do something else after each, and has its `result` then."""

    result: T

    def __init__(self, steps: Generator[None, None, T]) -> None:
        self._steps = steps

    def __iter__(self) -> Iterator[None]:
        self.result = yield from self._steps


def run_to_completion(steps: Generator[None, None, T]) -> T:
    """What comes of work in portions, all done at once."""
    work = IncrementalWork(steps)
    for _ in work:
        pass
    return work.result

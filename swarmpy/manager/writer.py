"""The one writer: while this manager leads, everything that changes the world goes through here.

It drains commands, admits them one after the other on a draft of the world, plans once, and proposes one
batch; what arrives meanwhile goes into the next batch. Answers, refusals included, go out once the world they
were decided on is committed. What does not belong here: judgement (plan/), retries for callers (control.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TypeVar

from msgspec.structs import replace

from swarmpy.manager.store import Store
from swarmpy.model import codec
from swarmpy.model.commands import AnyCommand, Result
from swarmpy.model.errors import Ambiguous, ClusterError, Internal, InvalidArgument, Unavailable
from swarmpy.model.ids import node_id_of
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.liveness import begin_term
from swarmpy.plan.reconcile import Planner, coalesce
from swarmpy.plan.types import IncrementalWork, Plan
from swarmpy.ports import Clock, NotLeaderError, ReplicatedLog
from swarmpy.state.changes import Batch, Change, RequestRecord
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

MAX_QUEUED_COMMANDS = 4096
"""Commands that may wait; beyond that callers are told to come back."""
MAX_BATCH_COMMANDS = 512
"""Commands admitted into one batch at most, so that one log entry stays small."""
MAX_PLANNED_CHANGES = 1000
"""Planned changes committed in one batch at most: planning is level-triggered, so any first part of a plan
may be committed and the rest planned again. Bounds a log entry, whatever the size of a service."""
MAX_ENTRY_BYTES = 1_200_000
"""Bytes of changes in one batch, so that a log entry (1,500,000 at most) has room for what is around them.
What does not fit waits for the next batch; one command's changes that never would are refused."""
PLAN_TIME_SLICE = 0.01
"""Seconds for which the leader plans in one go."""
SECOND = 1_000_000_000

T = TypeVar("T")


class ClusterTime:
    """Time for decisions: starts at the later of this node's wall clock and the world's time, then follows
    the monotonic clock, so that no clock jump and no change of leader ever moves it back."""

    def __init__(self, clock: Clock, state: ClusterState) -> None:
        self._clock = clock
        self._base = max(clock.now(), state.at)
        self._start = clock.monotonic()

    def now(self) -> int:
        """Nanoseconds since the epoch, never decreasing."""
        return self._base + int((self._clock.monotonic() - self._start) * SECOND)


@dataclass(slots=True)
class _PendingCommand:
    command: AnyCommand
    future: asyncio.Future[Result]


@dataclass(slots=True)
class _DraftBatch:
    """A batch being put together."""

    state: ClusterState
    changes: list[Change] = field(default_factory=list)
    requests: list[RequestRecord] = field(default_factory=list)
    outcomes: list[tuple[_PendingCommand, Result | ClusterError]] = field(default_factory=list)
    total_bytes: int = 0
    """Bytes of the changes."""

    def find_request(self, request_id: str) -> RequestRecord | None:
        """The earlier request with this id, committed or in this batch."""
        if not request_id:
            return None
        committed = self.state.requests.get(request_id)
        return committed or next((request for request in self.requests if request.id == request_id), None)


class Writer:
    """Runs while this manager leads; see the file's charter."""

    def __init__(
        self, log: ReplicatedLog, store: Store, clock: Clock, planner: Callable[[], Planner] = Planner
    ) -> None:
        self._log, self._store, self._clock, self._new_planner = log, store, clock, planner
        self._queue: list[_PendingCommand] = []
        self._arrived = asyncio.Event()
        self._accepting = False
        self.ready = asyncio.Event()
        """Set while commands are accepted."""
        self._time = ClusterTime(clock, store.state)

    def now(self) -> int:
        """The time by which this manager decides while it leads, in ns since the epoch."""
        return self._time.now()

    async def submit(self, command: AnyCommand) -> Result:
        """Admit and commit a command. Raises Refusal; Unavailable where this manager does not lead."""
        if not self._accepting:
            raise Unavailable("this manager is not the leader")
        if len(self._queue) >= MAX_QUEUED_COMMANDS:
            raise Unavailable("the leader has too much to do at the moment; try again")
        pending = _PendingCommand(command, asyncio.get_running_loop().create_future())
        self._queue.append(pending)
        self._arrived.set()
        return await pending.future

    async def lead(self, *, first: bool = False) -> None:
        """Write until leadership is lost or the task is cancelled. Raises LogError when it is lost. `first`:
        nobody led since this daemon began."""
        await self._log.read_index()  # proves the leadership and applies all that was committed before it
        self._time = ClusterTime(self._clock, self._store.state)
        planner = self._new_planner()
        try:
            await self._begin_term(first=first)
            await self._run_in_slices(planner.prepare(self._store.state))
            self._accepting = True
            self.ready.set()
            wake_at: int | None = self.now()
            while True:
                commands = await self._drain(wake_at)
                wake_at = await self._commit_batch(planner, commands)
        finally:
            self._accepting = False
            self.ready.clear()
            pending, self._queue = self._queue, []
            _reject_all(pending, Unavailable("this manager is no longer the leader"))

    async def _begin_term(self, *, first: bool) -> None:
        """What comes before all else of a term, in as many entries as it takes: see liveness.begin_term."""
        started = self.now()
        while changes := take_fitting(
            begin_term(started, self._store.state, cold_start=first), MAX_ENTRY_BYTES, min_count=1
        ):
            batch = Batch(based_on=self._store.state.version, at=self.now(), changes=tuple(changes))
            await self._log.propose(self._store.encode_entry(batch))

    async def _drain(self, wake_at: int | None) -> list[_PendingCommand]:
        """Commands to admit now; none when it is time to plan again."""
        if not self._queue:
            self._arrived.clear()
            delay = None if wake_at is None else max(0.0, (wake_at - self.now()) / SECOND)
            try:
                async with asyncio.timeout(delay):
                    await self._arrived.wait()
            except TimeoutError:
                return []
        commands, self._queue = self._queue[:MAX_BATCH_COMMANDS], self._queue[MAX_BATCH_COMMANDS:]
        return commands

    async def _commit_batch(self, planner: Planner, commands: list[_PendingCommand]) -> int | None:
        """Admit, plan, commit, answer. Returns when to wake."""
        base, now = self._store.state, self.now()
        draft = _DraftBatch(base)
        failure: ClusterError = Unavailable("the leader stopped before it made the change; try again")
        try:
            commands = await self._run_in_slices(self._admit_all(now, draft, commands))
            steps = planner.plan_steps(now, draft.state)
            plan = await self._run_in_slices(steps) if draft.state.cluster is not None else Plan()
            planned = take_fitting(
                plan.changes, MAX_ENTRY_BYTES - draft.total_bytes, min_count=0 if draft.changes else 1
            )
            changes = coalesce(base, [*draft.changes, *planned])
            wake_at = now if len(plan.changes) > len(planned) else plan.wake_at
            if not changes and not draft.requests:
                if draft.outcomes:  # a refusal tells of the world: another leader may have a newer one
                    await self._log.read_index()
                _resolve_all(draft, base.version)
                return wake_at
            batch = Batch(based_on=base.version, at=now, changes=changes, requests=tuple(draft.requests))
            entry = self._store.encode_entry(batch)
            failure = Ambiguous("the leader stopped or changed while the change was being committed")
            index, accepted = await self._log.propose(entry)
        except BaseException as error:  # whatever it was: nobody waits for an answer that never comes
            if isinstance(error, NotLeaderError):  # it was not proposed
                failure = Unavailable("this manager is no longer the leader")
            _reject_all(commands, failure)
            raise
        if not accepted:  # another leader's entry came between: decide anew on the world as it is now
            self._queue[:0] = commands
            return now
        _resolve_all(draft, index)
        return wake_at

    def _admit_all(
        self, now: int, draft: _DraftBatch, commands: list[_PendingCommand]
    ) -> Generator[None, None, list[_PendingCommand]]:
        """Admit as many of them as fit one entry, and return these; the others are next."""
        status = self._log.status()
        reachable = status.reachable | {status.leader}
        voters = {node_id_of(member.id): member.id in reachable for member in status.members if member.voter}
        for index, pending in enumerate(commands):
            if not self._admit(now, draft, pending, voters):
                self._queue[:0] = commands[index:]
                return commands[:index]
            yield
        return commands

    async def _run_in_slices(self, steps: Generator[None, None, T]) -> T:
        """Go through them to their result, and let everything else that runs here have its turn: a leader
        that plans for seconds without a word is taken for dead."""
        since, work = self._clock.monotonic(), IncrementalWork(steps)
        for _ in work:
            if self._clock.monotonic() - since >= PLAN_TIME_SLICE:
                await asyncio.sleep(0)
                since = self._clock.monotonic()
        return work.result

    def _admit(
        self, now: int, draft: _DraftBatch, pending: _PendingCommand, voters: Mapping[str, bool]
    ) -> bool:
        """Put a command's changes and answer into the draft; False where they fit the next one only."""
        command = pending.command
        earlier = draft.find_request(command.request_id)
        if earlier is not None:
            draft.outcomes.append((pending, Result(id=earlier.result_id)))
            return True
        try:
            changes, result = admit(now, draft.state, command, voters)
            nbytes = sum(map(_encoded_size, changes))
            if draft.total_bytes and draft.total_bytes + nbytes > MAX_ENTRY_BYTES:
                return False
            if nbytes > MAX_ENTRY_BYTES:
                raise InvalidArgument(
                    f"the change has {nbytes} bytes, and {MAX_ENTRY_BYTES} are the most that one change may have: make "
                    "it smaller"
                )
        except ClusterError as error:
            draft.outcomes.append((pending, error))
            return True
        except Exception:
            logger.exception("admission of %s failed", type(command).__name__)
            draft.outcomes.append((pending, Internal("the leader failed on this request; see its log")))
            return True
        draft.outcomes.append((pending, result))
        draft.total_bytes += nbytes
        if changes:
            draft.state = draft.state.with_changes(changes, at=now)
            draft.changes.extend(changes)
        if command.request_id:
            draft.requests.append(RequestRecord(command.request_id, result.id, now))
        return True


def _encoded_size(change: Change) -> int:
    return len(codec.encode(change))


def take_fitting(changes: Sequence[Change], budget: int, *, min_count: int) -> list[Change]:
    """The first of the planned changes: as many as fit, and `least` in any case."""
    selected: list[Change] = []
    for change in changes[:MAX_PLANNED_CHANGES]:
        budget -= _encoded_size(change)
        if budget < 0 and len(selected) >= min_count:
            break
        selected.append(change)
    return selected


def _resolve_all(draft: _DraftBatch, index: int) -> None:
    for pending, outcome in draft.outcomes:
        if pending.future.done():
            continue
        if isinstance(outcome, ClusterError):
            pending.future.set_exception(outcome)
        else:
            pending.future.set_result(replace(outcome, index=index))


def _reject_all(pending: list[_PendingCommand], error: ClusterError) -> None:
    for item in pending:
        if not item.future.done():
            item.future.set_exception(error)

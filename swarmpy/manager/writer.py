"""Single writer: on the leader, every change to the cluster state goes through this loop.

Each iteration drains the command queue, admits the commands in order against a draft, plans once and proposes
one batch. Commands that arrive meanwhile go into the next batch. Results, including errors, are returned only
once the state they were based on is committed.
"""

import asyncio
import logging
from collections.abc import Callable, Generator, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.manager.activity import count_changes, log_entries
from swarmpy.manager.store import Store
from swarmpy.model import codec
from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand, Result
from swarmpy.model.errors import Ambiguous, ClusterError, Internal, InvalidArgument, Unavailable
from swarmpy.model.ids import node_id_of
from swarmpy.plan.access.leader import admit
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.audit import AuditEntry, describe_command, describe_plan
from swarmpy.plan.cron.clock import align
from swarmpy.plan.nodes.liveness import LEADER_STALL, begin_term, extend_after_stall
from swarmpy.plan.pipeline.reconcile import Planner, coalesce
from swarmpy.plan.rules import Rules
from swarmpy.plan.types import IncrementalWork, Plan, earliest
from swarmpy.ports import Clock, NotLeaderError, ReplicatedLog
from swarmpy.ports.metrics import LeaderCounters
from swarmpy.state.changes import Batch, Change, RequestRecord
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.lateness import slowdown

logger = logging.getLogger(__name__)

MAX_QUEUED_COMMANDS = 4096
"""Queue limit. Further commands fail with Unavailable."""
MAX_BATCH_COMMANDS = 512
"""Maximum commands per batch, to keep Raft entries small."""
MAX_PLANNED_CHANGES = 1000
"""Maximum planned changes per batch, which bounds a Raft entry for any service size. Planning is
level-triggered, so any prefix of a plan can be committed and the rest planned again.
"""
MAX_ENTRY_BYTES = 1_200_000
"""Maximum bytes of changes per batch, leaving headroom below the 1,500,000-byte Raft entry limit. Excess
changes wait for the next batch; a single command that exceeds the limit is rejected.
"""
PLAN_TIME_SLICE = 0.01
"""Seconds of planning before yielding to the event loop."""
SECOND = 1_000_000_000


class ClusterTime:
    """The planners' clock, which never moves back across wall clock jumps or leader changes.

    It starts at the later of the local wall clock and the cluster state's time, then follows the monotonic
    clock.
    """

    def __init__(self, clock: Clock, state: ClusterState) -> None:
        self._clock = clock
        self._base = max(clock.now(), state.at)
        self._start = clock.monotonic()

    def now(self) -> int:
        """Return nanoseconds since the epoch. The value never decreases."""
        return self._base + int((self._clock.monotonic() - self._start) * SECOND)


@dataclass(slots=True)
class _PendingCommand:
    command: AnyCommand
    future: asyncio.Future[Result]
    caller: Caller | None = None


@dataclass(slots=True)
class _DraftBatch:
    """A batch under construction."""

    state: ClusterState
    changes: list[Change] = field(default_factory=list)
    requests: list[RequestRecord] = field(default_factory=list)
    outcomes: list[tuple[_PendingCommand, Result | ClusterError]] = field(default_factory=list)
    audit: list[AuditEntry] = field(default_factory=list)
    total_bytes: int = 0
    """Encoded size of `changes`."""

    def find_request(self, request_id: str) -> RequestRecord | None:
        """Return an earlier request with this ID, either committed or in this batch."""
        if not request_id:
            return None
        committed = self.state.requests.get(request_id)
        return committed or next((request for request in self.requests if request.id == request_id), None)


class Writer:
    """Admits, plans and commits changes while this manager is the leader."""

    def __init__(
        self,
        log: ReplicatedLog,
        store: Store,
        clock: Clock,
        planner: Callable[[], Planner] = Planner,
        rules: Rules = CORE,
    ) -> None:
        self._log = log
        self._store = store
        self._clock = clock
        self._new_planner = planner
        self.rules = rules
        self._queue: list[_PendingCommand] = []
        self._arrived = asyncio.Event()
        self._accepting = False
        self.ready = asyncio.Event()
        """Set while commands are accepted."""
        self._time = ClusterTime(clock, store.state)
        self.counters = LeaderCounters()

    def now(self) -> int:
        """Return the cluster time in ns since the epoch."""
        return self._time.now()

    async def submit(self, command: AnyCommand, caller: Caller | None = None) -> Result:
        """Admit and commit a command. Raises ClusterError, which is Unavailable if this is not the leader."""
        if not self._accepting:
            raise Unavailable("this manager is not the leader")
        if len(self._queue) >= MAX_QUEUED_COMMANDS:
            raise Unavailable("the leader is overloaded; try again")
        pending = _PendingCommand(command, asyncio.get_running_loop().create_future(), caller)
        self._queue.append(pending)
        self._arrived.set()
        return await pending.future

    async def lead(self, *, first: bool = False) -> None:
        """Run the write loop until cancelled. Raises RaftError when leadership is lost.

        `first` means that no leader has been seen since this daemon started.
        """
        await self._log.read_index()  # confirms leadership and applies all earlier commits
        self._time = ClusterTime(self._clock, self._store.state)
        planner = self._new_planner()
        try:
            wake_at: int | None = self.now()
            await self._commit_conversions()
            await self._begin_term(first=first)
            await self._run_in_slices(planner.prepare(self._store.state))
            self._accepting = True
            self.counters.terms += 1
            self.ready.set()
            while True:
                commands = await self._drain(wake_at)
                is_late = wake_at is not None and self.now() - wake_at > LEADER_STALL
                wake_at = await self._commit_batch(planner, commands, is_late=is_late)
                await self._commit_conversions()
        finally:
            self._accepting = False
            self.ready.clear()
            pending = self._queue
            self._queue = []
            _reject_all(pending, Unavailable("this manager is no longer the leader"))

    async def _commit_conversions(self) -> None:
        """Commit the conversions of the stored state to today's format.

        The next batch is then planned on the same state that every manager has stored.
        """
        while changes := take_fitting(self._store.conversions, MAX_ENTRY_BYTES, min_count=1):
            await self._commit_unplanned(changes)
            logger.info("stored state converted: changes=%d", len(changes))

    async def _commit_unplanned(self, changes: Sequence[Change]) -> None:
        batch = Batch(based_on=self._store.state.version, at=self.now(), changes=tuple(changes))
        await self._log.propose(self._store.encode_entry(batch))

    async def _begin_term(self, *, first: bool) -> None:
        """Commit the changes from `liveness.begin_term` before any others, in as many entries as needed."""
        started = self.now()
        while True:
            remaining = begin_term(started, self._store.state, cold_start=first)
            changes = take_fitting(remaining, MAX_ENTRY_BYTES, min_count=1)
            if not changes:
                return
            await self._commit_unplanned(changes)

    async def _drain(self, wake_at: int | None) -> list[_PendingCommand]:
        """Wait for commands and return the next batch of them, or an empty list at `wake_at`."""
        if not self._queue:
            self._arrived.clear()
            delay = None if wake_at is None else max(0.0, (wake_at - self.now()) / SECOND)
            try:
                async with asyncio.timeout(delay):
                    await self._arrived.wait()
            except TimeoutError:
                return []
        commands = self._queue[:MAX_BATCH_COMMANDS]
        self._queue = self._queue[MAX_BATCH_COMMANDS:]
        return commands

    async def _commit_batch(
        self, planner: Planner, commands: list[_PendingCommand], *, is_late: bool
    ) -> int | None:
        """Admit `commands`, plan, commit and resolve the results. Return the next wake-up time."""
        base = self._store.state
        now = self.now()
        draft = _DraftBatch(base)
        failure: ClusterError = Unavailable("the leader stopped before proposing the change; try again")
        try:
            commands = await self._run_in_slices(self._admit_all(now, draft, commands))
            plan = await self._plan(planner, now, draft.state, is_late=is_late)
            planned = take_fitting(
                plan.changes, MAX_ENTRY_BYTES - draft.total_bytes, min_count=0 if draft.changes else 1
            )
            changes = coalesce(base, [*draft.changes, *planned])
            wake_at = now if len(plan.changes) > len(planned) else plan.wake_at
            if not changes and not draft.requests:
                if draft.outcomes:  # errors expose state too, so confirm that no newer leader exists
                    await self._log.read_index()
                _resolve_all(draft, base.version)
                return wake_at
            batch = Batch(based_on=base.version, at=now, changes=changes, requests=tuple(draft.requests))
            entry = self._store.encode_entry(batch)
            draft.audit += describe_plan(draft.state, planned)
            failure = Ambiguous("the leader stopped or changed while the change was being committed")
            index, accepted = await self._propose(entry, batch, draft.audit)
        except BaseException as error:  # never leave a caller waiting
            if isinstance(error, NotLeaderError):  # the entry was not proposed
                failure = Unavailable("this manager is no longer the leader")
            _reject_all(commands, failure)
            raise
        if not accepted:  # another leader's entry intervened: admit again against the new state
            self._queue[:0] = commands
            return now
        _resolve_all(draft, index)
        return wake_at

    async def _plan(self, planner: Planner, now: int, state: ClusterState, *, is_late: bool) -> Plan:
        if state.cluster is None:
            return Plan()
        started = self._clock.monotonic()
        aligned = align(now, self._clock.now() - self.now(), self._store.state, state)
        corrections = list(aligned.changes)
        if (is_slow := slowdown() > 1) or is_late:
            corrections += extend_after_stall(now, state, is_slow=is_slow)
        if corrections:
            state = state.with_changes(corrections, at=now)
        plan = await self._run_in_slices(planner.plan_steps(now, state))
        self.counters.planning.observe(self._clock.monotonic() - started)
        return Plan((*corrections, *plan.changes), earliest([aligned.wake_at, plan.wake_at]))

    async def _propose(self, entry: bytes, batch: Batch, audit: list[AuditEntry]) -> tuple[int, bool]:
        """Propose the encoded batch, and log and count it once it is committed."""
        before = self._store.state
        started = self._clock.monotonic()
        try:
            index, accepted = await self._log.propose(entry)
        except NotLeaderError:
            raise
        except BaseException:  # the next leader may yet commit it, and would not log it
            log_entries(audit, outcome="unknown")
            raise
        self.counters.commit.observe(self._clock.monotonic() - started)
        if accepted:
            log_entries(audit)
            count_changes(self.counters, before, self._store.state, batch.changes)
        return index, accepted

    def _admit_all(
        self, now: int, draft: _DraftBatch, commands: list[_PendingCommand]
    ) -> Generator[None, None, list[_PendingCommand]]:
        """Admit and return as many commands as fit in one entry. Requeue the rest at the front."""
        status = self._log.status()
        reachable = status.reachable | {status.leader}
        voters = {node_id_of(member.id): member.id in reachable for member in status.members if member.voter}
        for index, pending in enumerate(commands):
            if not self._admit(now, draft, pending, voters):
                self._queue[:0] = commands[index:]
                return commands[:index]
            yield
        return commands

    async def _run_in_slices[T](self, steps: Generator[None, None, T]) -> T:
        """Run a generator to completion, yielding to the event loop every PLAN_TIME_SLICE.

        A leader that blocks the loop for seconds would be considered dead.
        """
        since = self._clock.monotonic()
        work = IncrementalWork(steps)
        for _ in work:
            if self._clock.monotonic() - since >= PLAN_TIME_SLICE:
                await asyncio.sleep(0)
                since = self._clock.monotonic()
        return work.result

    def _admit(
        self, now: int, draft: _DraftBatch, pending: _PendingCommand, voters: Mapping[str, bool]
    ) -> bool:
        """Add a command's changes and result to the draft. Return False if they must wait for the next
        batch.
        """
        command = pending.command
        earlier = draft.find_request(command.request_id)
        if earlier is not None:
            draft.outcomes.append((pending, Result(id=earlier.result_id)))
            return True
        try:
            changes, result = admit(now, draft.state, command, voters, pending.caller, rules=self.rules)
            nbytes = sum(map(_encoded_size, changes))
            if draft.total_bytes and draft.total_bytes + nbytes > MAX_ENTRY_BYTES:
                return False
            if nbytes > MAX_ENTRY_BYTES:
                raise InvalidArgument(
                    f"the change is too large: {nbytes} bytes, and the limit is {MAX_ENTRY_BYTES}; "
                    "reduce its size"
                )
            draft.audit += describe_command(draft.state, command, changes, pending.caller, self.rules)
        except ClusterError as error:
            draft.outcomes.append((pending, error))
            return True
        except Exception:
            logger.exception("command admission failed: command=%s", type(command).__name__)
            draft.outcomes.append(
                (pending, Internal("internal error on the leader; see its log for details"))
            )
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
    """Return the longest prefix of `changes` that fits in `budget` bytes, but at least `min_count`
    changes.
    """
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

"""RaftLog: the replicated log as ports.Log.

What belongs here: what callers see: proposals, reads, membership, status, starting and stopping. What does
not: the turns (driver.py), Raft (consensus/core.py), the disk's layout (storage/store.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from swarmpy.adapters.raft.consensus.core import ApplyFailed, Core, Proposal
from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON, CoreEnvironment, raft_node
from swarmpy.adapters.raft.consensus.state import LEADER
from swarmpy.adapters.raft.driver import Driver
from swarmpy.adapters.raft.entries import REGULAR, Membership
from swarmpy.adapters.raft.errors import ApplyError, DiskError, MembershipError
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.adapters.raft.storage.journal import Journal
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.raft.storage.store import LogStore, initial_image
from swarmpy.adapters.raft.transport import PeerTransport
from swarmpy.pki.encryption import Encryptor
from swarmpy.ports import (
    AmbiguousError,
    Clock,
    Disk,
    Entropy,
    MemberRemovedError,
    NoQuorumError,
    NotLeaderError,
    RaftError,
    RaftMember,
    RaftRole,
    RaftStatus,
    ReadIndex,
    RpcTransport,
    SnapshotData,
    StateMachine,
)

T = TypeVar("T")


class RaftLog:
    """A member of a Raft cluster. See ports.Log.

    A new cluster starts with `bootstrap_members` (the same everywhere; usually just this member); a joining
    member starts without and with an empty disk, and waits as a learner until a leader adds it. After
    that the members come from the disk only, and the argument is ignored. `disk` has to be the log's own
    when it works in threads. `bulk` may be a second Disk on the same folder for slow work (snapshots).
    `begins` is called whenever the disk turns out to be empty, before anything is written: it raises
    ValueError where this member had a log, whose promises and votes are forgotten then.
    """

    def __init__(  # noqa: PLR0913 - one for each port and the identity
        self,
        self_id: str,
        address: str,
        disk: Disk,
        rpc: RpcTransport,
        clock: Clock,
        entropy: Entropy,
        state_machine: StateMachine,
        encryptor: Encryptor,
        *,
        bootstrap_members: Sequence[RaftMember] | None = None,
        settings: RaftSettings | None = None,
        folder: str = "raft",
        snapshot_disk: Disk | None = None,
        on_empty_disk: Callable[[], None] = lambda: None,
    ) -> None:
        self.self_id, self.address = self_id, address
        self.failed = asyncio.Event()
        """Set when the log stopped by itself; `failure` says why. It may be started again."""
        self.failure: str | None = None
        self.outdated = False
        self._disks = (disk, snapshot_disk or disk)
        self._rpc = rpc
        self._clock, self._entropy = clock, entropy
        self._state_machine, self._encryptor = state_machine, encryptor
        self._bootstrap = tuple(bootstrap_members or ())
        self._settings = settings or RaftSettings()
        self._directory, self._on_empty_disk = folder, on_empty_disk
        self._driver: Driver | None = None
        self._initial_state: SnapshotData | None = None
        self._membership_lock = asyncio.Lock()
        """Serializes membership changes, so that each builds on the result of the previous one."""
        self._waiters: dict[asyncio.Future[Any], RaftError] = {}
        """Who waits for the core, and what they hear if the log ends before it answers."""
        self._stopped = asyncio.Event()

    # -------------------------------------------------- life

    async def start(self) -> None:
        """Recover from disk and take part. Raises DiskError or CorruptError with a sentence, which
        `failure` then says too."""
        if self._driver is not None:
            raise RuntimeError("the log is running")
        try:
            await self._start()
        except (OSError, ValueError) as error:
            reported = DiskError.from_os_error(error) if isinstance(error, OSError) else error
            self.failure = str(reported)
            raise reported from error

    async def _start(self) -> None:
        await self._disks[1].run_blocking(_noop)  # where the machine has no thread left, that shows now
        store = self._new_store()
        recovered = await self._disks[0].run_blocking(store.open)
        image = recovered.image
        if recovered.fresh:
            self._on_empty_disk()
            image = initial_image(self._bootstrap)
            await self._disks[0].run_blocking(lambda: store.create(image))
        await self._restore_state_machine(recovered.snapshot)
        env = CoreEnvironment(self._clock.monotonic, lambda: self._entropy.uniform(0.0, 1.0), Journal(image))
        with env:
            core = Core(
                self.self_id,
                env,
                self._state_machine,
                self._settings,
                recovered.snapshot,
                on_unreadable=partial(self._on_failed, outdated=True),
            )
        self.failed.clear()
        self.failure, self.outdated, self._stopped = None, False, asyncio.Event()
        driver = Driver(core, store, self._disks, self._settings, self._on_failed)
        transport = PeerTransport(self.self_id, self._rpc, self._entropy, self._settings, driver)
        self._driver = driver
        driver.start(transport)

    def _new_store(self) -> LogStore:
        return LogStore(self._disks[0], self._directory, self._encryptor, self.self_id, self._disks[1])

    async def _restore_state_machine(self, snapshot: Snapshot | None) -> None:
        """The machine starts from the snapshot, or as it was before the first start."""
        if self._initial_state is None:
            self._initial_state = self._state_machine.save()()
        image = self._initial_state if snapshot is None else snapshot.data
        (await self._disks[0].run_blocking(lambda: self._state_machine.load(image)))()

    async def stop(self) -> None:
        """Stop taking part; nothing acknowledged is lost. Stopping twice is fine, and so is stopping a start
        that was cancelled. Nothing is written any more on return."""
        driver, self._driver = self._driver, None
        if driver is not None:
            await driver.stop()
        self._fail_waiters()
        # What a worker thread has begun goes on when its caller is cancelled: a file of this life must not
        # appear on the disk of the next one, or in a folder that was wiped.
        for disk in self._disks:
            with suppress(OSError):  # it has no thread, and so nothing that goes on
                await disk.run_blocking(disk.close_files)

    def _on_failed(self, reason: str, *, outdated: bool = False) -> None:
        """The log applies nothing more; unless it is `outdated`, it does not store and vote either."""
        self.failure, self.outdated = reason, outdated
        self.failed.set()
        self._fail_waiters()

    def _fail_waiters(self) -> None:
        self._stopped.set()
        for future, error in list(self._waiters.items()):
            if not future.done():
                future.set_exception(error)

    async def force_new_cluster(self) -> None:
        """With the log stopped: keep all that is on disk and make this member the only one; the ids of all
        others are spent. Call `start` afterwards."""
        if self._driver is not None:
            raise RuntimeError("stop the log before recovering it alone")
        store = self._new_store()
        recovered = await self._disks[0].run_blocking(store.open)
        if recovered.fresh:
            raise MembershipError("there is nothing to recover: this manager has no log; start a new cluster")
        image = recovered.with_only(RaftMember(self.self_id, self.address), self._entropy)
        await self._disks[0].run_blocking(lambda: store.create(image))

    # -------------------------------------------------- status

    def status(self) -> RaftStatus:
        """The present view."""
        if self._driver is None or self.failure is not None:
            return RaftStatus(RaftRole.STOPPED, 0, None, 0, 0, ())
        core = self._driver.core
        return RaftStatus(
            role=core.role(),
            term=core.term,
            leader=None if core.leader is None else str(core.leader.id),
            commit_index=core.commit_index,
            applied_index=core.applied_index,
            members=core.membership.members,
            reachable=core.reachable(),
            since_last_contact=core.seconds_since_contact(),
        )

    @property
    def catch_up_error(self) -> str | None:
        """See ports.Log."""
        return None if self._driver is None else self._driver.hindrance

    @property
    def epoch(self) -> int | None:
        """See ports.Log."""
        return None if self._driver is None or self.failure is not None else self._driver.core.epoch

    async def wait_status(self, previous: RaftStatus | None) -> RaftStatus:
        """Return as soon as role, term, leader or members differ from `seen`."""
        known = previous and (previous.role, previous.term, previous.leader, previous.members)
        while known is not None and self._status_key() == known:
            driver = self._driver
            if driver is None or self.failure is not None:
                raise NoQuorumError(self.failure or "the log is stopped")
            await self.unless_stopped(driver.wait_until(lambda: self._status_key() != known))
        return self.status()

    def _status_key(self) -> tuple[object, ...]:
        """What `wait_status` looks at. It is asked after every turn: as little of `status` as will do."""
        if self._driver is None or self.failure is not None:
            return (RaftRole.STOPPED, 0, None, ())
        core = self._driver.core
        return (core.role(), core.term, core.leader and core.leader.id, core.membership.members)

    # -------------------------------------------------- entries

    async def propose(self, entry: bytes, *, timeout: float = 10.0) -> tuple[int, Any]:
        """Append, replicate, commit, apply; returns (index, what Machine.apply returned).

        Raises ValueError for an entry that is too large, NotLeaderError (definitely not appended),
        AmbiguousError, or ApplyError.
        """
        if len(entry) > self._settings.max_entry:
            raise ValueError(
                f"the change has {len(entry)} bytes, more than the {self._settings.max_entry} that fit "
                "one log entry; make it smaller or split it"
            )
        driver = self._require_leader()
        future: asyncio.Future[tuple[int, Any]] = asyncio.get_running_loop().create_future()
        self._waiters[future] = AmbiguousError("the log of this manager stopped")
        try:
            async with asyncio.timeout(timeout):
                if driver.backlog() >= self._settings.max_proposals:
                    await self.unless_stopped(
                        driver.wait_until(lambda: driver.backlog() < self._settings.max_proposals)
                    )
                driver.propose(Proposal(REGULAR + entry, self.resolver_for(future)))
                return await future
        except TimeoutError:
            raise AmbiguousError(
                f"the change was not confirmed by a majority of managers within {timeout:g} s; it may "
                "or may not take effect"
            ) from None
        finally:
            del self._waiters[future]

    def resolver_for(self, future: asyncio.Future[tuple[int, Any]]) -> Callable[[int, Any, int], None]:
        """A callback for the core that resolves the future."""

        def done(index: int, result: Any, reason: int) -> None:
            if future.done():
                return
            if reason == FAIL_REASON.NOT_LEADER:
                future.set_exception(NotLeaderError(self.status().leader))
            elif reason != FAIL_REASON.SUCCESS:
                future.set_exception(
                    AmbiguousError(
                        "the leadership was lost before the change was confirmed; it may or may not "
                        "take effect"
                    )
                )
            elif isinstance(result, ApplyFailed):
                future.set_exception(ApplyError(f"entry {index} failed: {result.reason}"))
            else:
                future.set_result((index, result))

        return done

    async def read_index(self, *, timeout: float = 5.0) -> int:
        """Prove leadership to a majority; see ports.Log. Raises NotLeaderError or NoQuorumError."""
        return await self._await_read(self._require_leader().core.read, timeout)

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        """Ask whoever leads; see ports.Log. Raises NotLeaderError or NoQuorumError."""
        return await self._await_read(self._require_running().core.request_read_index, timeout)

    async def _await_read(self, request: Callable[[Callable[[T | None], None]], None], timeout: float) -> T:
        """What the core answers to a reader; its None is a NotLeaderError."""
        future: asyncio.Future[T | None] = asyncio.get_running_loop().create_future()

        def done(answer: T | None) -> None:
            if not future.done():
                future.set_result(answer)

        self._waiters[future] = NoQuorumError("the log of this manager stopped")
        self._require_running().post(lambda: request(done))
        try:
            answer = await self._with_timeout(
                future, timeout, "a majority of managers did not confirm the leader"
            )
        finally:
            del self._waiters[future]
        if answer is None:
            raise NotLeaderError(self.status().leader)
        return answer

    async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
        """Return once this member applied `index`. Raises NoQuorumError after `timeout`."""
        driver = self._require_running()
        core = driver.core
        if core.applied_index < index:
            applied = driver.wait_until(lambda: core.applied_index >= index)
            await self._with_timeout(
                self.unless_stopped(applied), timeout, f"entry {index} did not reach this manager"
            )

    # -------------------------------------------------- membership

    async def add_member(self, member: RaftMember, *, timeout: float = 30.0) -> None:
        """Add as learner, promote to voter when caught up. One change at a time.

        When it times out half-way the member stays a learner (harmless to the quorum); calling again
        goes on. Raises MembershipError, NotLeaderError, NoQuorumError or AmbiguousError.
        """
        adding = self._add_member(self._require_leader(), member)
        await self._with_timeout(adding, timeout, f"manager {member.id} did not catch up (still a learner)")

    async def remove_member(self, member_id: str, *, timeout: float = 10.0) -> None:
        """Remove. Raises MembershipError for the leader itself and when the rest had no quorum."""
        removing = self._remove_member(self._require_leader(), member_id)
        await self._with_timeout(removing, timeout, "a majority of managers did not confirm the removal")

    async def transfer_leadership(self, member_id: str | None = None, *, timeout: float = 5.0) -> None:
        """Hand leadership over; proposals wait meanwhile. Raises MembershipError or NoQuorumError."""
        driver = self._require_leader()
        core = driver.core
        target = member_id or core.best_transfer_target()
        if target is None or raft_node(target) not in core.voters:
            raise MembershipError(
                f"{target or 'no other manager'} cannot take over: a reachable voting manager is needed"
            )
        if core.transfer_to is not None:
            raise MembershipError(f"leadership is being handed to {core.transfer_to} already")
        try:
            core.transfer_to = target
            await self._with_timeout(
                self.unless_stopped(driver.wait_until(lambda: core.leader not in {None, core.me})),
                timeout,
                f"manager {target} did not take over",
            )
        except NoQuorumError:
            core.transfer_failed_at[target] = core.now
            raise
        finally:
            core.transfer_to = None

    async def _add_member(self, driver: Driver, member: RaftMember) -> None:
        """Add as learner, then, once it has the log, as voter. Others may change meanwhile, and so may this
        one: it is refused when it was removed. Raises MembershipError."""
        core = driver.core
        async with self._membership_lock:
            reason = core.membership.rejection_reason(member)
            if member.id in core.committed_membership.removed:
                raise MemberRemovedError(reason)
            if reason:
                raise MembershipError(reason)
            existing = core.membership.find(member.id)
            if existing is None or existing.address != member.address:  # or it would be dialled where it was
                updated = RaftMember(member.id, member.address, voter=existing is not None and existing.voter)
                await self._change_membership(driver, lambda m: m.with_member(updated))
        if not member.voter or core.membership.find(member.id) == member:
            return
        await self.unless_stopped(driver.wait_until(lambda: _is_promotion_decided(driver, member.id)))
        async with self._membership_lock:
            existing = core.membership.find(member.id)
            if existing is None:
                raise MembershipError(f"manager {member.id} was removed while it was to become one")
            if existing.address != member.address:  # that was asked for since, and this is what it was before
                raise MembershipError(f"manager {member.id} is at {existing.address} by now")
            if not existing.voter:
                await self._change_membership(driver, lambda m: m.with_member(member))

    async def _remove_member(self, driver: Driver, member_id: str) -> None:
        """Remove. Raises MembershipError for the leader itself and when the rest had no quorum."""
        core = driver.core
        async with self._membership_lock:
            if member_id == self.self_id:
                raise MembershipError(
                    "the leader cannot remove itself; hand leadership to another manager first"
                )
            if core.membership.find(member_id) is None:
                raise MembershipError(f"{member_id} is not a manager of this cluster")
            rest = core.membership.without([member_id]).voters()
            reachable = core.reachable().intersection(rest)
            if len(reachable) * 2 <= len(rest):
                raise MembershipError(
                    f"removing {member_id} would leave {len(reachable)} reachable of {len(rest)} managers, "
                    "which is no majority; bring another manager back first"
                )
            await self._change_membership(driver, lambda m: m.without([member_id]))

    async def _change_membership(self, driver: Driver, build: Callable[[Membership], Membership]) -> None:
        future: asyncio.Future[tuple[int, Any]] = asyncio.get_running_loop().create_future()
        driver.change_membership((build, self.resolver_for(future)))
        await self.unless_stopped(future)

    # -------------------------------------------------- inside

    def _require_running(self) -> Driver:
        if self._driver is None or self.failure is not None:
            raise NotLeaderError(None)
        return self._driver

    def _require_leader(self) -> Driver:
        driver = self._require_running()
        if driver.core.raft_state != LEADER:
            raise NotLeaderError(self.status().leader)
        return driver

    async def _with_timeout(self, work: Awaitable[T], timeout: float, failure: str) -> T:
        try:
            async with asyncio.timeout(timeout):
                return await work
        except TimeoutError:
            raise NoQuorumError(f"{failure} within {timeout:g} s") from None

    async def unless_stopped(self, work: Awaitable[T]) -> T:
        """Wait for the work, or for the log to end."""
        task = asyncio.ensure_future(work)
        stopped = asyncio.ensure_future(self._stopped.wait())
        try:
            await asyncio.wait({task, stopped}, return_when=asyncio.FIRST_COMPLETED)
            if task.done() and not task.cancelled():  # stopping the log cancels what waits for it
                return task.result()
            raise NoQuorumError(self.failure or "the log of this manager stopped")
        finally:
            stopped.cancel()
            task.cancel()


def _is_promotion_decided(driver: Driver, member_id: str) -> bool:
    """Whether there is nothing to wait for any more: it has the log, or is no member, or we do not lead."""
    core = driver.core
    if core.raft_state != LEADER or core.membership.find(member_id) is None:
        return True
    return member_id == core.me.id or core.is_caught_up(member_id)


def _noop() -> None:
    """A job that only waits for the jobs before it."""

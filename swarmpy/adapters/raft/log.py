"""`RaftLog`, the Raft implementation of `ReplicatedLog`: lifecycle, proposals, reads and membership."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from swarmpy.adapters.raft.consensus.core import ApplyFailed, Core, Proposal
from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON, CoreEnvironment, raft_node
from swarmpy.adapters.raft.consensus.state import LEADER
from swarmpy.adapters.raft.driver import Driver
from swarmpy.adapters.raft.entries import NO_OP, REGULAR, Membership
from swarmpy.adapters.raft.errors import ApplyError, DiskError, MembershipError
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.adapters.raft.storage.journal import Journal, LogImage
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


class RaftLog:
    """A member of a Raft cluster; see `ReplicatedLog`.

    A new cluster starts with `bootstrap_members`, which must be the same on all of them (usually it is just
    this member). A joining member starts without it, on an empty disk, and waits as a learner until a leader
    adds it. Once the disk has a log, the argument is ignored.

    A `disk` that works in threads must not be shared. `snapshot_disk` is an optional second handle on the
    same folder, for slow snapshot I/O. `on_empty_disk` is called before anything is written to an empty disk.
    It must raise `ValueError` if this member once had a log, because its votes and acknowledgements are then
    lost.
    """

    def __init__(  # noqa: PLR0913 - one argument per port, plus the identity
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
        self.self_id = self_id
        self.address = address
        self.failed = asyncio.Event()
        """Set when the log stops on an error, which is in `failure`. The log may be started again."""
        self.failure: str | None = None
        self.outdated = False
        self._disks = (disk, snapshot_disk or disk)
        self._rpc = rpc
        self._clock = clock
        self._entropy = entropy
        self._state_machine = state_machine
        self._encryptor = encryptor
        self._bootstrap = tuple(bootstrap_members or ())
        self._settings = settings or RaftSettings()
        self._directory = folder
        self._on_empty_disk = on_empty_disk
        self._driver: Driver | None = None
        self._initial_state: SnapshotData | None = None
        self._membership_lock = asyncio.Lock()
        """Serializes membership changes, so that each builds on the result of the previous one."""
        self._waiters: dict[asyncio.Future[Any], RaftError] = {}
        """Futures waiting for the core, each with the error it gets if the log stops first."""
        self._stopped = asyncio.Event()

    # -------------------------------------------------- lifecycle

    async def start(self) -> None:
        """Recover from disk and start the member.

        Raise `DiskError` or `CorruptError`, whose message is also stored in `failure`.
        """
        if self._driver is not None:
            raise RuntimeError("the Raft log is already running")
        try:
            await self._start()
        except (OSError, ValueError) as error:
            reported = DiskError.from_os_error(error) if isinstance(error, OSError) else error
            self.failure = str(reported)
            raise reported from error

    async def _start(self) -> None:
        await self._disks[1].run_blocking(_noop)  # fail now if no thread can be started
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
        """Restore the state machine from the snapshot, or to its state before the first start."""
        if self._initial_state is None:
            self._initial_state = self._state_machine.save()()
        image = self._initial_state if snapshot is None else snapshot.data
        (await self._disks[0].run_blocking(lambda: self._state_machine.load(image)))()

    async def stop(self) -> None:
        """Stop the member. No acknowledged write is lost, and nothing is written after this returns.

        It is idempotent, and safe after a cancelled `start`.
        """
        driver = self._driver
        self._driver = None
        if driver is not None:
            await driver.stop()
        self._fail_waiters()
        # A worker thread keeps running when its caller is cancelled. Wait for it, so that none of its files
        # appears during the next run or in a wiped folder.
        for disk in self._disks:
            with suppress(OSError):  # no thread could be started, so nothing is running
                await disk.run_blocking(disk.close_files)

    def _on_failed(self, reason: str, *, outdated: bool = False) -> None:
        """Record that the log has stopped applying. If `outdated`, it still stores entries and votes."""
        self.failure = reason
        self.outdated = outdated
        self.failed.set()
        self._fail_waiters()

    def _fail_waiters(self) -> None:
        self._stopped.set()
        for future, error in list(self._waiters.items()):
            if not future.done():
                future.set_exception(error)

    async def force_new_cluster(self) -> None:
        """Make this member the only one, keeping its data and retiring all other member IDs.

        The log must be stopped. Call `start` afterwards.
        """
        if self._driver is not None:
            raise RuntimeError("stop the Raft log before forcing a new cluster")
        store = self._new_store()
        recovered = await self._disks[0].run_blocking(store.open)
        if recovered.fresh:
            raise MembershipError(
                "nothing to recover: this manager has no Raft log; initialize a new cluster"
            )
        image = recovered.with_only(RaftMember(self.self_id, self.address), self._entropy)
        await self._disks[0].run_blocking(lambda: store.create(image))

    async def seed(self, index: int, snapshot: SnapshotData) -> None:
        """Write a new single-member log that begins with `snapshot`; see `ReplicatedLog`."""
        if self._driver is not None:
            raise RuntimeError("stop the Raft log before seeding it")
        store = self._new_store()
        if not (await self._disks[0].run_blocking(store.open)).fresh:
            raise ValueError("the state directory already has a Raft log")
        membership = Membership().with_only(RaftMember(self.self_id, self.address), self._entropy)
        first = Snapshot(index, 1, membership, snapshot)
        await self._disks[1].run_blocking(lambda: store.save_snapshot(index, first.to_blob()))
        image = LogImage(first.term, None, ((NO_OP, index, first.term),), index)
        await self._disks[0].run_blocking(lambda: store.create(image))

    def request_snapshot(self) -> None:
        """Take a snapshot soon, unless the last one has all applied entries."""
        if self._driver is not None:
            self._driver.request_snapshot()

    async def reencrypt(self) -> None:
        """Rewrite the snapshots and the journal with the current key; see `ReplicatedLog`."""
        driver = self._driver
        if driver is None:
            raise NoQuorumError("the Raft log is stopped")
        # Each job runs on the thread that writes those files, so it sees every earlier write.
        jobs = (driver.store.reencrypt_journal, driver.store.reencrypt_snapshots)
        for disk, job in zip(self._disks, jobs, strict=True):
            if self._driver is not driver or self.failure is not None:
                raise NoQuorumError(self.failure or "the Raft log is stopped")
            await disk.run_blocking(job)

    # -------------------------------------------------- status

    def status(self) -> RaftStatus:
        """Return this member's current status."""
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
        """Why this member cannot catch up, if it cannot; see `ReplicatedLog`."""
        return None if self._driver is None else self._driver.catch_up_error

    @property
    def epoch(self) -> int | None:
        """The log epoch; see `ReplicatedLog`."""
        return None if self._driver is None or self.failure is not None else self._driver.core.epoch

    async def wait_status(self, previous: RaftStatus | None) -> RaftStatus:
        """Return the status as soon as the role, term, leader or members differ from `previous`."""
        known = previous and (previous.role, previous.term, previous.leader, previous.members)
        while known is not None and self._status_key() == known:
            driver = self._driver
            if driver is None or self.failure is not None:
                raise NoQuorumError(self.failure or "the Raft log is stopped")
            await self.unless_stopped(driver.wait_until(lambda: self._status_key() != known))
        return self.status()

    def _status_key(self) -> tuple[object, ...]:
        """Return the fields that `wait_status` compares. It runs after every iteration, so it avoids
        `status`.
        """
        if self._driver is None or self.failure is not None:
            return (RaftRole.STOPPED, 0, None, ())
        core = self._driver.core
        return (core.role(), core.term, core.leader and core.leader.id, core.membership.members)

    # -------------------------------------------------- entries

    async def propose(self, entry: bytes, *, timeout: float = 10.0) -> tuple[int, Any]:
        """Commit and apply `entry`, and return its index and the result of `StateMachine.apply`.

        Raise `ValueError` if the entry is too large, `NotLeaderError` (definitely not appended),
        `AmbiguousError` or `ApplyError`.
        """
        if len(entry) > self._settings.max_entry:
            raise ValueError(
                f"the change is {len(entry)} bytes, above the limit of {self._settings.max_entry} for "
                "a Raft log entry; make it smaller or split it"
            )
        driver = self._require_leader()
        future: asyncio.Future[tuple[int, Any]] = asyncio.get_running_loop().create_future()
        self._waiters[future] = AmbiguousError("this manager's Raft log stopped")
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
        """Return a proposal callback that resolves `future`."""

        def done(index: int, result: Any, reason: int) -> None:
            if future.done():
                return
            if reason == FAIL_REASON.NOT_LEADER:
                future.set_exception(NotLeaderError(self.status().leader))
            elif reason != FAIL_REASON.SUCCESS:
                future.set_exception(
                    AmbiguousError(
                        "leadership was lost before the change was confirmed; it may or may not take effect"
                    )
                )
            elif isinstance(result, ApplyFailed):
                future.set_exception(ApplyError(f"cannot apply entry {index}: {result.reason}"))
            else:
                future.set_result((index, result))

        return done

    async def read_index(self, *, timeout: float = 5.0) -> int:
        """Confirm leadership and return the read index. Raise `NotLeaderError` or `NoQuorumError`."""
        return await self._await_read(self._require_leader().core.read, timeout)

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        """Get a read index from the current leader. Raise `NotLeaderError` or `NoQuorumError`."""
        return await self._await_read(self._require_running().core.request_read_index, timeout)

    async def _await_read[T](
        self, request: Callable[[Callable[[T | None], None]], None], timeout: float
    ) -> T:
        """Run a read request in the core and return its result. Raise `NotLeaderError` if that is None."""
        future: asyncio.Future[T | None] = asyncio.get_running_loop().create_future()

        def done(answer: T | None) -> None:
            if not future.done():
                future.set_result(answer)

        self._waiters[future] = NoQuorumError("this manager's Raft log stopped")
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
        """Wait until this member has applied `index`. Raise `NoQuorumError` after `timeout`."""
        driver = self._require_running()
        core = driver.core
        if core.applied_index < index:
            applied = driver.wait_until(lambda: core.applied_index >= index)
            await self._with_timeout(
                self.unless_stopped(applied), timeout, f"entry {index} was not applied on this manager"
            )

    # -------------------------------------------------- membership

    async def add_member(self, member: RaftMember, *, timeout: float = 30.0) -> None:
        """Add `member` as a learner and promote it to voter once it has caught up, one change at a time.

        After a timeout the member stays a learner, which does not affect the quorum; calling again resumes.
        Raise `MembershipError`, `NotLeaderError`, `NoQuorumError` or `AmbiguousError`.
        """
        adding = self._add_member(self._require_leader(), member)
        await self._with_timeout(adding, timeout, f"manager {member.id} did not catch up (still a learner)")

    async def remove_member(self, member_id: str, *, timeout: float = 10.0) -> None:
        """Remove a member. Raise `MembershipError` if it is the leader or the rest would have no quorum."""
        removing = self._remove_member(self._require_leader(), member_id)
        await self._with_timeout(removing, timeout, "a majority of managers did not confirm the removal")

    async def transfer_leadership(self, member_id: str | None = None, *, timeout: float = 5.0) -> None:
        """Transfer leadership, holding proposals meanwhile. Raise `MembershipError` or `NoQuorumError`."""
        driver = self._require_leader()
        core = driver.core
        target = member_id or core.best_transfer_target()
        if target is None or raft_node(target) not in core.voters:
            raise MembershipError(
                f"cannot transfer leadership to {target or 'another manager'}: a reachable voting "
                "manager is required"
            )
        if core.transfer_to is not None:
            raise MembershipError(f"a leadership transfer to {core.transfer_to} is already in progress")
        try:
            core.transfer_to = target
            await self._with_timeout(
                self.unless_stopped(driver.wait_until(lambda: core.leader not in {None, core.me})),
                timeout,
                f"manager {target} did not take over leadership",
            )
        except NoQuorumError:
            core.transfer_failed_at[target] = core.now
            raise
        finally:
            core.transfer_to = None

    async def _add_member(self, driver: Driver, member: RaftMember) -> None:
        """Add `member` as a learner, wait for it to catch up, then promote it.

        Other changes may happen during the wait. Raise `MembershipError` if they removed or moved this
        member.
        """
        core = driver.core
        async with self._membership_lock:
            reason = core.membership.rejection_reason(member)
            if member.id in core.committed_membership.removed:
                raise MemberRemovedError(reason)
            if reason:
                raise MembershipError(reason)
            existing = core.membership.find(member.id)
            if existing is None or existing.address != member.address:  # or the old address would be dialed
                updated = RaftMember(member.id, member.address, voter=existing is not None and existing.voter)
                await self._change_membership(driver, lambda m: m.with_member(updated))
        if not member.voter or core.membership.find(member.id) == member:
            return
        await self.unless_stopped(driver.wait_until(lambda: _is_promotion_decided(driver, member.id)))
        async with self._membership_lock:
            existing = core.membership.find(member.id)
            if existing is None:
                raise MembershipError(f"manager {member.id} was removed while it was joining")
            if existing.address != member.address:  # a later request changed the address
                raise MembershipError(f"manager {member.id} has since moved to {existing.address}")
            if not existing.voter:
                await self._change_membership(driver, lambda m: m.with_member(member))

    async def _remove_member(self, driver: Driver, member_id: str) -> None:
        core = driver.core
        async with self._membership_lock:
            if member_id == self.self_id:
                raise MembershipError(
                    "the leader cannot remove itself; transfer leadership to another manager first"
                )
            if core.membership.find(member_id) is None:
                raise MembershipError(f"{member_id} is not a manager of this cluster")
            rest = core.membership.without([member_id]).voters()
            reachable = core.reachable().intersection(rest)
            if len(reachable) * 2 <= len(rest):
                raise MembershipError(
                    f"removing {member_id} would lose the quorum: only {len(reachable)} of the "
                    f"{len(rest)} remaining managers are reachable; bring another manager back first"
                )
            await self._change_membership(driver, lambda m: m.without([member_id]))

    async def _change_membership(self, driver: Driver, build: Callable[[Membership], Membership]) -> None:
        future: asyncio.Future[tuple[int, Any]] = asyncio.get_running_loop().create_future()
        driver.change_membership((build, self.resolver_for(future)))
        await self.unless_stopped(future)

    # -------------------------------------------------- internals

    def _require_running(self) -> Driver:
        if self._driver is None or self.failure is not None:
            raise NotLeaderError(None)
        return self._driver

    def _require_leader(self) -> Driver:
        driver = self._require_running()
        if driver.core.raft_state != LEADER:
            raise NotLeaderError(self.status().leader)
        return driver

    async def _with_timeout[T](self, work: Awaitable[T], timeout: float, failure: str) -> T:
        try:
            async with asyncio.timeout(timeout):
                return await work
        except TimeoutError:
            raise NoQuorumError(f"{failure} within {timeout:g} s") from None

    async def unless_stopped[T](self, work: Awaitable[T]) -> T:
        """Await `work`. Raise `NoQuorumError` if the log stops first."""
        task = asyncio.ensure_future(work)
        stopped = asyncio.ensure_future(self._stopped.wait())
        try:
            await asyncio.wait({task, stopped}, return_when=asyncio.FIRST_COMPLETED)
            if task.done() and not task.cancelled():  # stopping the log cancels its waiters
                return task.result()
            raise NoQuorumError(self.failure or "this manager's Raft log stopped")
        finally:
            stopped.cancel()
            task.cancel()


def _is_promotion_decided(driver: Driver, member_id: str) -> bool:
    """Return whether the member has caught up, it was removed, or leadership was lost."""
    core = driver.core
    if core.raft_state != LEADER or core.membership.find(member_id) is None:
        return True
    return member_id == core.me.id or core.is_caught_up(member_id)


def _noop() -> None:
    """Do nothing; used to wait for earlier disk jobs."""

"""The Raft driver loop: runs the core, persists its changes, then releases its output.

Each iteration feeds queued events to the core, ticks it once, and writes its records with one append and one
sync. Only then are its messages and callbacks released, in order. Nothing enters the core during the write.
An I/O error, a corrupt file or a violated invariant stops the driver before anything more is sent.

The exception is a leader's entries, which are sent in parallel with its own write (Ongaro 2014, 10.2.1). They
promise nothing about the leader's disk, and replies are processed only after the write.
"""

import asyncio
import logging
from collections import deque
from collections.abc import Callable
from errno import ETIMEDOUT
from functools import partial
from typing import Any

from swarmpy.adapters.raft.consensus.core import Core, Proposal
from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON
from swarmpy.adapters.raft.consensus.snapshot_transfer import ReceivedSnapshot
from swarmpy.adapters.raft.consensus.state import LEADER, Disconnect, Outgoing, Send
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.errors import DiskError
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.adapters.raft.storage.frames import CorruptError
from swarmpy.adapters.raft.storage.journal import WriteBatch
from swarmpy.adapters.raft.storage.snapshots import Snapshot, checksum
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.adapters.raft.timer import DeadlineTimer
from swarmpy.adapters.raft.transport import PeerTransport
from swarmpy.ports import Disk, SnapshotData
from swarmpy.streams.lateness import slowdown

logger = logging.getLogger(__name__)

_TIMER_MARGIN = 0.002
"""Seconds by which the loop's timers may be early. The driver would spin until the deadline."""

Event = Callable[[], None]
"""A call into the core, made at the start of the next iteration."""

MembershipChange = tuple[Callable[[Membership], Membership], Callable[[int, Any, int], None]]


class Driver:
    """Runs one member until `stop` is called, or until an error, which is reported to `on_failed`."""

    def __init__(
        self,
        core: Core,
        store: LogStore,
        disks: tuple[Disk, Disk],
        settings: RaftSettings,
        on_failed: Callable[[str], None],
    ) -> None:
        self.core = core
        self.transport: PeerTransport
        self.store = store
        self._disk, self._snapshot_disk = disks
        self._settings = settings
        self._on_failed = on_failed
        self._events: deque[Event] = deque()
        self._changes: deque[MembershipChange] = deque()
        self._watchers: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._wake = asyncio.Event()
        self._timer = DeadlineTimer(self._wake.set)
        self._inbox_space = asyncio.Event()
        self._background: set[asyncio.Task[None]] = set()
        self._snapshotting = self._reading_blob = False
        self._snapshot_retry_at = 0.0
        self._snapshot_wanted_at = 0
        self._size_at_snapshot = core.log.size
        self._dialed_membership: tuple[int, Membership] | None = None
        self._stopping = False
        self._loop_task: asyncio.Task[None] | None = None
        self.catch_up_error: str | None = None
        jitter = core.env.random() / 5
        self._snapshot_entries = int(settings.snapshot_entries * (1 + jitter))

    def start(self, transport: PeerTransport) -> None:
        """Start the transport and the loop."""
        self.transport = transport
        transport.start()
        self._after_step()
        self._loop_task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Finish the current iteration, close the connections and cancel all waiters."""
        self._stopping = True
        self._wake.set()
        self._timer.cancel()
        loop_tasks = set[asyncio.Task[None]]()
        if self._loop_task is not None and self._loop_task is not asyncio.current_task():
            loop_tasks.add(self._loop_task)
            await asyncio.wait(loop_tasks, timeout=5.0)
        await self.transport.stop()
        tasks = self._background | loop_tasks  # collected last: more may have started meanwhile
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for _, future in self._watchers:
            future.cancel()
        self._watchers.clear()

    # -------------------------------------------------- input

    def post(self, event: Event) -> None:
        """Queue `event` for the next iteration."""
        self._events.append(event)
        self._wake.set()

    def propose(self, proposal: Proposal) -> None:
        """Queue a proposal, to be appended if this member is the leader."""
        self.core.proposals.append(proposal)
        self._wake.set()

    def change_membership(self, change: MembershipChange) -> None:
        """Queue a membership change, to start once the previous one is committed."""
        self._changes.append(change)
        self._wake.set()

    def backlog(self) -> int:
        """Return the number of proposals waiting to be appended."""
        return len(self.core.proposals)

    async def on_message(self, peer: str, body: dict[str, Any]) -> None:
        """Queue a message from the transport, waiting while the inbox is full."""
        while len(self._events) >= self._settings.max_inbox and not self._stopping:
            self._inbox_space.clear()
            await self._inbox_space.wait()
        self.post(partial(self.core.receive, peer, body))

    def epoch(self) -> int | None:
        """Return the log epoch."""
        return self.core.epoch

    def accepts_peer(self, peer: str, epoch: object) -> bool:
        """Return whether the log epochs are compatible. A removed peer is accepted so that it can be
        notified.
        """
        local_epoch = self.core.epoch
        return (
            None in (local_epoch, epoch)
            or epoch == local_epoch
            or peer in self.core.committed_membership.removed
        )

    def on_connected(self, peer: str) -> None:
        """Pass a new connection on to the core."""
        self.post(partial(self.core.connection_up, peer))

    def on_disconnected(self, peer: str) -> None:
        """Pass a lost connection on to the core."""
        self.post(partial(self.core.connection_down, peer))

    def on_refused(self, peer: str) -> None:
        """Count a rejected channel as contact with the peer."""
        self.post(partial(self.core.record_contact, peer))

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until `condition`, checked after each iteration, holds. Stopping the driver cancels the
        wait.
        """
        if condition():
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        entry = (condition, future)
        self._watchers.append(entry)
        try:
            await future
        finally:
            if entry in self._watchers:
                self._watchers.remove(entry)

    # -------------------------------------------------- the loop

    async def _run(self) -> None:
        try:
            while not self._stopping:
                await self._wait_for_work()
                await self._step()
        except Exception as error:
            self._fail(error)
            await self.transport.stop()

    def _fail(self, error: Exception) -> None:
        """Stop and report the reason. Anything other than a disk error or corruption is logged as a bug."""
        if self._stopping:
            return
        self._stopping = True
        if isinstance(error, OSError):
            reason = str(DiskError.from_os_error(error))
        elif isinstance(error, CorruptError):
            reason = f"the Raft log stopped: {error}"
        else:
            logger.error("raft log stopped by an unexpected error", exc_info=error)
            reason = f"the Raft log stopped: {str(error) or type(error).__name__}"
        self._on_failed(reason)

    async def _wait_for_work(self) -> None:
        """Wait for an event or the core's next deadline. Unless it is idle, poll its other timeouts."""
        if not self._wake.is_set():
            remaining = self.core.next_deadline() - self.core.now
            if self.core.is_idle():
                self._timer.set(max(remaining, 0.0) + _TIMER_MARGIN)
            else:
                self._timer.set(min(max(remaining, 0.0005), self._settings.tick_interval))
            await self._wake.wait()
        self._wake.clear()

    async def _step(self) -> None:
        core = self.core
        durable_term = core.term
        durable_index = core.last_index
        core.slowdown = slowdown()
        with core.env:
            while self._events:
                self._events.popleft()()
            core.tick()
            self._start_membership_changes()  # after the tick, or a sole leader would commit before syncing
            core.confirm_reads()
            batch = core.log.take_batch()
            outgoing = core.outbox
            core.outbox = []
        self._inbox_space.set()
        if batch is not None:
            term_durable = core.term == durable_term
            if term_durable and core.raft_state == LEADER:
                early = [item for item in outgoing if _can_send_before_sync(item, durable_index)]
                outgoing = [item for item in outgoing if not _can_send_before_sync(item, durable_index)]
                self._deliver(early)
            await self._persist(batch, term_durable=term_durable)
            if core.raft_state == LEADER and not core.voters:
                self._wake.set()  # a sole voter commits on the next tick, and no reply will trigger one
        self._deliver(outgoing)
        self._after_step()
        if core.has_unapplied():
            self._wake.set()
            await asyncio.sleep(0)  # yield to other tasks before applying more

    async def _persist(self, batch: WriteBatch, *, term_durable: bool) -> None:
        """Wait until the batch is durable. Raise `OSError` if the write fails or times out.

        If `term_durable`, send keepalives meanwhile, but only for `stall_step_down` seconds, so that the
        others can elect a leader with a working disk.
        """
        write = asyncio.ensure_future(self._disk.run_blocking(partial(self.store.write, batch)))
        remaining = self._settings.stall_timeout  # counted in heartbeats, so a host pause is not a stall
        while not write.done():
            await asyncio.wait({write}, timeout=self._settings.heartbeat)
            remaining -= self._settings.heartbeat
            if not write.done() and remaining < 0:
                write.add_done_callback(lambda task: task.cancelled() or task.exception())
                raise TimeoutError(
                    ETIMEDOUT, f"a write took longer than {self._settings.stall_timeout:g} seconds"
                )
            if (
                not write.done()
                and term_durable
                and remaining > self._settings.stall_timeout - self._settings.stall_step_down
            ):
                with self.core.env:
                    self._deliver(self.core.stall_heartbeats())
        write.result()

    def _deliver(self, outgoing: list[Outgoing] | list[Send]) -> None:
        for item in outgoing:
            if isinstance(item, Send):
                self.transport.send(item.to, item.body)
            elif isinstance(item, Disconnect):
                self.transport.disconnect(item.to)
            else:
                item()

    def _start_membership_changes(self) -> None:
        core = self.core
        while self._changes and (core.raft_state != LEADER or core.can_change_membership()):
            build, done = self._changes.popleft()
            if core.raft_state != LEADER or not core.change_membership(build(core.membership), done):
                core.outbox.append(partial(done, 0, None, FAIL_REASON.NOT_LEADER))

    def _after_step(self) -> None:
        core = self.core
        current = (core.membership_index, core.membership)
        if self._dialed_membership != current or core.removed:
            self._dialed_membership = current
            others = [m for m in core.membership.members if m.id != core.me.id]
            members = {} if core.removed else {m.id: m.address for m in others}
            self.transport.set_members(members)
        if core.proposals and core.transfer_to is None:
            self._wake.set()  # proposals are left over for the next iteration
        self._snapshot_if_due()
        if core.blob_wanted and not self._reading_blob:
            core.blob_wanted = False
            self._reading_blob = True
            self._spawn(self._read_blob())
        while core.received_snapshots:
            self._spawn(self._install(core.received_snapshots.pop()))
        ready = [(c, f) for c, f in self._watchers if f.done() or c()]
        for condition, future in ready:
            self._watchers.remove((condition, future))
            if not future.done():
                future.set_result(None)

    def _spawn(self, work: Any) -> None:
        task = asyncio.ensure_future(work)
        self._background.add(task)
        task.add_done_callback(self._background.discard)

    # -------------------------------------------------- snapshots

    def request_snapshot(self) -> None:
        """Make a snapshot due until one has the entries that are applied now."""
        self._snapshot_wanted_at = self.core.applied_index
        self._wake.set()

    def _snapshot_if_due(self) -> None:
        core = self.core
        entries = core.applied_index - core.log.snapshot_index
        grown = core.log.size - self._size_at_snapshot
        due = entries >= self._snapshot_entries or (entries > 0 and grown > self._settings.snapshot_bytes)
        due = due or core.log.snapshot_index < self._snapshot_wanted_at
        if due and not self._snapshotting and core.now >= self._snapshot_retry_at:
            self._snapshotting = True
            index = core.applied_index
            term = core.log.term_at(index)
            assert term is not None
            encode = core.state_machine.save()
            self._spawn(self._take_snapshot(index, term, core.membership_at(index), encode))

    async def _take_snapshot(
        self, index: int, term: int, membership: Membership, encode: Callable[[], SnapshotData]
    ) -> None:
        def job() -> None:
            blob = Snapshot(index, term, membership, encode()).to_blob()
            self.store.save_snapshot(index, blob)

        try:
            await self._snapshot_disk.run_blocking(job)
        except OSError as error:
            logger.warning("cannot store snapshot, will retry: index=%d error=%s", index, error)
            self._snapshot_retry_at = self.core.now + self._settings.snapshot_retry
        except Exception as error:
            self.post(partial(_raise, error))
        else:
            self.post(partial(self._on_snapshot_stored, index))
        finally:
            self._snapshotting = False

    def _on_snapshot_stored(self, index: int) -> None:
        core = self.core
        settings = self._settings
        if index > core.log.snapshot_index:
            keep = settings.keep_entries
            keep_bytes = settings.keep_bytes
            oldest = core.oldest_transfer_index()
            if oldest is not None and core.raft_state == LEADER:
                # A member that is receiving an older snapshot needs the entries after it. Compacting them
                # would force one snapshot transfer after another.
                keep = max(keep, index - oldest)
                keep_bytes = max(keep_bytes, settings.snapshot_bytes)
            core.log.compact(index, keep, keep_bytes)
            core.compact_memberships(index)
            core.snapshot_blob = None
        self._size_at_snapshot = core.log.size

    async def _read_blob(self) -> None:
        """Read the newest snapshot for a member that needs it."""

        def job() -> tuple[int, SnapshotData, int] | None:
            found = self.store.read_blob()
            return None if found is None else (*found, checksum(found[1]))

        try:
            found = await self._snapshot_disk.run_blocking(job)
        except Exception as error:
            self.post(partial(_raise, error))
            return
        finally:
            self._reading_blob = False
        if found is not None:
            self.post(partial(self.core.set_snapshot_blob, *found))

    async def _install(self, received: ReceivedSnapshot) -> None:
        """Decode a received snapshot and make it durable, then have the core install it."""

        def job() -> tuple[Snapshot, Callable[[], None]]:
            snapshot = received.decode()
            restore = self.core.state_machine.load(snapshot.data)
            self.store.save_snapshot(snapshot.index, received.blob)
            return snapshot, restore

        try:
            found = await self._snapshot_disk.run_blocking(job)
        except ValueError as error:
            # a rejection triggers an immediate full resend
            await asyncio.sleep(self._settings.snapshot_retry)
            self.post(partial(self.core.reject_install, received, str(error)))
        except OSError as error:  # such as a full disk: retry locally to avoid a resend
            self.catch_up_error = (
                "this manager is behind the others and cannot store the leader's snapshot "
                f"({error.strerror or error}): free disk space or check the kernel log"
            )
            logger.warning("%s", self.catch_up_error)
            await asyncio.sleep(self._settings.snapshot_retry)
            if self.core.is_still_needed(received):
                self._spawn(self._install(received))
            else:
                self.catch_up_error = None
        except Exception as error:
            self.post(partial(_raise, error))
        else:
            self.catch_up_error = None
            self.post(partial(self.core.install, received, *found))


def _can_send_before_sync(item: Outgoing, durable_index: int) -> bool:
    """Return whether a leader whose term is durable may send `item` before this iteration's write.

    That holds for entries and heartbeats, unless their commit index depends on that write.
    """
    return (
        isinstance(item, Send)
        and item.body["type"] == "append_entries"
        and item.body["commit_index"] <= durable_index
    )


def _raise(error: Exception) -> None:
    """Re-raise a background task's error inside the loop, which stops the driver."""
    raise error

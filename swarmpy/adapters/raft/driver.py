"""The driver: turns of the core with the disk as a barrier between what it decides and what it says.

What belongs here: the loop, the barrier, snapshots in the background, and waiting for conditions. What does
not: Raft (consensus/core.py) and what callers mean (log.py).

A turn: what arrived goes into the core, the core ticks once, what it wrote goes to disk in one append and
one sync, and only then its messages and callbacks go out, in order. While the disk works, nothing enters
the core. An I/O error, a corrupt file or a broken invariant ends the driver before anything more goes out.
One thing does not wait for the disk: a leader's entries travel to the others while it writes them itself
(Ongaro 2014, 10.2.1). They promise nothing of its own disk, and no answer to them is heard before it is done.
"""

from __future__ import annotations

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

logger = logging.getLogger(__name__)

Event = Callable[[], None]
"""Something for the core to do at the beginning of the next turn."""

MembershipChange = tuple[Callable[[Membership], Membership], Callable[[int, Any, int], None]]


class Driver:
    """One running member. Ends by `stop`, or by itself with `failed` called with the reason."""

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
        self._store = store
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
        self._size_at_snapshot = core.log.size
        self._dialed_membership: tuple[int, Membership] | None = None
        self._stopping = False
        self._loop_task: asyncio.Task[None] | None = None
        self.hindrance: str | None = None
        jitter = core.env.random() / 5
        self._snapshot_entries = int(settings.snapshot_entries * (1 + jitter))

    def start(self, transport: PeerTransport) -> None:
        """Begin."""
        self.transport = transport
        transport.start()
        self._after_step()
        self._loop_task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Finish the turn, close the connections, fail who waits."""
        self._stopping = True
        self._wake.set()
        self._timer.cancel()
        loop_tasks = set[asyncio.Task[None]]()
        if self._loop_task is not None and self._loop_task is not asyncio.current_task():
            loop_tasks.add(self._loop_task)
            await asyncio.wait(loop_tasks, timeout=5.0)
        await self.transport.stop()
        tasks = self._background | loop_tasks  # only now: others may have been begun meanwhile
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for _, future in self._watchers:
            future.cancel()
        self._watchers.clear()

    # -------------------------------------------------- what comes in

    def post(self, event: Event) -> None:
        """Let the core do this in the next turn."""
        self._events.append(event)
        self._wake.set()

    def propose(self, proposal: Proposal) -> None:
        """Append in one of the next turns, when this member leads."""
        self.core.proposals.append(proposal)
        self._wake.set()

    def change_membership(self, change: MembershipChange) -> None:
        """Change the membership as soon as the change before is committed."""
        self._changes.append(change)
        self._wake.set()

    def backlog(self) -> int:
        """Proposals that wait to be appended."""
        return len(self.core.proposals)

    async def on_message(self, peer: str, body: dict[str, Any]) -> None:
        """From the transport: waits while too much waits for a turn."""
        while len(self._events) >= self._settings.max_inbox and not self._stopping:
            self._inbox_space.clear()
            await self._inbox_space.wait()
        self.post(partial(self.core.receive, peer, body))

    def epoch(self) -> int | None:
        """From the transport."""
        return self.core.epoch

    def accepts_peer(self, peer: str, epoch: object) -> bool:
        """From the transport. Who was removed is heard, so that it can be told."""
        local_epoch = self.core.epoch
        return (
            None in (local_epoch, epoch)
            or epoch == local_epoch
            or peer in self.core.committed_membership.removed
        )

    def on_connected(self, peer: str) -> None:
        """From the transport."""
        self.post(partial(self.core.connection_up, peer))

    def on_disconnected(self, peer: str) -> None:
        """From the transport."""
        self.post(partial(self.core.connection_down, peer))

    def on_refused(self, peer: str) -> None:
        """From the transport."""
        self.post(partial(self.core.record_contact, peer))

    async def wait_until(self, condition: Callable[[], bool]) -> None:
        """Wait until the condition holds after some turn. Cancelled when the driver ends."""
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
        """Say why and stop. A disk's refusal and damage are the world's fault, anything else is ours."""
        if self._stopping:
            return
        self._stopping = True
        if isinstance(error, OSError):
            reason = str(DiskError.from_os_error(error))
        elif isinstance(error, CorruptError):
            reason = f"the log stopped: {error}"
        else:
            logger.error("the log stops", exc_info=error)
            reason = f"the log stopped: {str(error) or type(error).__name__}"
        self._on_failed(reason)

    async def _wait_for_work(self) -> None:
        """Until an event, the core's next deadline, or the slow timer."""
        if not self._wake.is_set():
            remaining = self.core.next_deadline() - self.core.now
            self._timer.set(min(max(remaining, 0.0005), self._settings.tick_interval))
            await self._wake.wait()
        self._wake.clear()

    async def _step(self) -> None:
        core = self.core
        durable_term, durable_index = core.term, core.last_index
        with core.env:
            while self._events:
                self._events.popleft()()
            core.tick()
            self._start_membership_changes()  # later than the tick: a lone leader would commit what is not on its disk
            core.confirm_reads()
            batch = core.log.take_batch()
            outgoing, core.outbox = core.outbox, []
        self._inbox_space.set()
        if batch is not None:
            term_durable = core.term == durable_term
            if term_durable and core.raft_state == LEADER:
                early = [item for item in outgoing if _can_send_before_sync(item, durable_index)]
                outgoing = [item for item in outgoing if not _can_send_before_sync(item, durable_index)]
                self._deliver(early)
            await self._persist(batch, term_durable=term_durable)
            if core.raft_state == LEADER and not core.voters:
                self._wake.set()  # durable here is committed, and no answer of another will say so
        self._deliver(outgoing)
        self._after_step()
        if core.has_unapplied():
            self._wake.set()
            await asyncio.sleep(0)  # everything else that runs here gets its turn before the next part

    async def _persist(self, batch: WriteBatch, *, term_durable: bool) -> None:
        """Wait until the batch is durable. Who `speaks` (its term is durable) keeps its heart beating, but
        not for long: the others can elect a leader with a better disk. Raises OSError."""
        write = asyncio.ensure_future(self._disk.run_blocking(partial(self._store.write, batch)))
        remaining = self._settings.stall_timeout  # counted in beats: a machine that was paused blames no disk
        while not write.done():
            await asyncio.wait({write}, timeout=self._settings.heartbeat)
            remaining -= self._settings.heartbeat
            if not write.done() and remaining < 0:
                write.add_done_callback(lambda task: task.cancelled() or task.exception())
                raise TimeoutError(
                    ETIMEDOUT, f"a write takes more than {self._settings.stall_timeout:g} seconds"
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
            self._wake.set()  # more was waiting than fits one turn
        self._snapshot_if_due()
        if core.blob_wanted and not self._reading_blob:
            core.blob_wanted, self._reading_blob = False, True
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

    def _snapshot_if_due(self) -> None:
        core = self.core
        entries = core.applied_index - core.log.snapshot_index
        grown = core.log.size - self._size_at_snapshot
        due = entries >= self._snapshot_entries or (entries > 0 and grown > self._settings.snapshot_bytes)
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
            self._store.save_snapshot(index, blob)

        try:
            await self._snapshot_disk.run_blocking(job)
        except OSError as error:
            logger.warning("the snapshot at %d was not stored, will try again: %s", index, error)
            self._snapshot_retry_at = self.core.now + self._settings.snapshot_retry
        except Exception as error:
            self.post(partial(_raise, error))
        else:
            self.post(partial(self._on_snapshot_stored, index))
        finally:
            self._snapshotting = False

    def _on_snapshot_stored(self, index: int) -> None:
        core, settings = self.core, self._settings
        if index > core.log.snapshot_index:
            keep, keep_bytes = settings.keep_entries, settings.keep_bytes
            oldest = core.oldest_transfer_index()
            if oldest is not None and core.raft_state == LEADER:
                # A member that is being sent an older snapshot needs what follows it; if that were trimmed,
                # it would only ever be sent one snapshot after the other.
                keep = max(keep, index - oldest)
                keep_bytes = max(keep_bytes, settings.snapshot_bytes)
            core.log.compact(index, keep, keep_bytes)
            core.compact_memberships(index)
            core.snapshot_blob = None
        self._size_at_snapshot = core.log.size

    async def _read_blob(self) -> None:
        """Read the newest snapshot for a member that needs it."""

        def job() -> tuple[int, SnapshotData, int] | None:
            found = self._store.read_blob()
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
        """Make a received snapshot ready: decoded and durable before the core takes it over."""

        def job() -> tuple[Snapshot, Callable[[], None]]:
            snapshot = received.decode()
            restore = self.core.state_machine.load(snapshot.data)
            self._store.save_snapshot(snapshot.index, received.blob)
            return snapshot, restore

        try:
            found = await self._snapshot_disk.run_blocking(job)
        except ValueError as error:
            await asyncio.sleep(self._settings.snapshot_retry)  # refused, it comes again at once, all of it
            self.post(partial(self.core.reject_install, received, str(error)))
        except OSError as error:  # no room, say: once there is some, it need not be sent again
            self.hindrance = (
                "this manager is behind the others, and its disk refuses what it needs from them "
                f"({error.strerror or error}): make room on it, or look into the kernel's log"
            )
            logger.warning("%s", self.hindrance)
            await asyncio.sleep(self._settings.snapshot_retry)
            if self.core.is_still_needed(received):
                self._spawn(self._install(received))
            else:
                self.hindrance = None
        except Exception as error:
            self.post(partial(_raise, error))
        else:
            self.hindrance = None
            self.post(partial(self.core.install, received, *found))


def _can_send_before_sync(item: Outgoing, durable_index: int) -> bool:
    """Whether a leader may say this before its disk has what this turn wrote: entries and heartbeats, unless
    they tell of a commit that rests on it. The term is that of the turn before, so it is durable."""
    return (
        isinstance(item, Send)
        and item.body["type"] == "append_entries"
        and item.body["commit_index"] <= durable_index
    )


def _raise(error: Exception) -> None:
    """What failed beside the turns ends the driver as what fails in them does: nothing more goes out."""
    raise error

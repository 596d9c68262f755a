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
from swarmpy.adapters.raft.consensus.snapshot_transfer import Arrived
from swarmpy.adapters.raft.consensus.state import LEADER, Drop, Outgoing, Send
from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.errors import DiskError
from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.adapters.raft.storage.frames import CorruptError
from swarmpy.adapters.raft.storage.journal import Batch
from swarmpy.adapters.raft.storage.snapshots import Snapshot, checksum
from swarmpy.adapters.raft.storage.store import Store
from swarmpy.adapters.raft.timer import Alarm
from swarmpy.adapters.raft.transport import Transport
from swarmpy.ports import Disk, Image

logger = logging.getLogger(__name__)

Event = Callable[[], None]
"""Something for the core to do at the beginning of the next turn."""

Change = tuple[Callable[[Membership], Membership], Callable[[int, Any, int], None]]


class Driver:
    """One running member. Ends by `stop`, or by itself with `failed` called with the reason."""

    def __init__(
        self,
        core: Core,
        store: Store,
        disks: tuple[Disk, Disk],
        settings: RaftSettings,
        on_failed: Callable[[str], None],
    ) -> None:
        self.core = core
        self.transport: Transport
        self._store = store
        self._disk, self._bulk = disks
        self._settings = settings
        self._on_failed = on_failed
        self._events: deque[Event] = deque()
        self._changes: deque[Change] = deque()
        self._watchers: list[tuple[Callable[[], bool], asyncio.Future[None]]] = []
        self._wake = asyncio.Event()
        self._alarm = Alarm(self._wake.set)
        self._room = asyncio.Event()
        self._background: set[asyncio.Task[None]] = set()
        self._snapshotting = self._reading_blob = False
        self._snapshot_pause = 0.0
        self._size_at_snapshot = core.log.size
        self._dialled: tuple[int, Membership] | None = None
        self._stopping = False
        self._loop_task: asyncio.Task[None] | None = None
        self.hindrance: str | None = None
        spread = core.surroundings.chance() / 5
        self._snapshot_entries = int(settings.snapshot_entries * (1 + spread))

    def start(self, transport: Transport) -> None:
        """Begin."""
        self.transport = transport
        transport.start()
        self._after_turn()
        self._loop_task = asyncio.create_task(self._run())

    async def stop(self) -> None:
        """Finish the turn, close the connections, fail who waits."""
        self._stopping = True
        self._wake.set()
        self._alarm.silence()
        last = set[asyncio.Task[None]]()
        if self._loop_task is not None and self._loop_task is not asyncio.current_task():
            last.add(self._loop_task)
            await asyncio.wait(last, timeout=5.0)
        await self.transport.stop()
        tasks = self._background | last  # only now: others may have been begun meanwhile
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

    def change(self, change: Change) -> None:
        """Change the membership as soon as the change before is committed."""
        self._changes.append(change)
        self._wake.set()

    def backlog(self) -> int:
        """Proposals that wait to be appended."""
        return len(self.core.proposals)

    async def message(self, peer: str, body: dict[str, Any]) -> None:
        """From the transport: waits while too much waits for a turn."""
        while len(self._events) >= self._settings.inbox and not self._stopping:
            self._room.clear()
            await self._room.wait()
        self.post(partial(self.core.receive, peer, body))

    def lineage(self) -> int | None:
        """From the transport."""
        return self.core.lineage

    def heeds(self, peer: str, lineage: object) -> bool:
        """From the transport. Who was removed is heard, so that it can be told."""
        mine = self.core.lineage
        return None in (mine, lineage) or lineage == mine or peer in self.core.committed_membership.removed

    def up(self, peer: str) -> None:
        """From the transport."""
        self.post(partial(self.core.connection_up, peer))

    def down(self, peer: str) -> None:
        """From the transport."""
        self.post(partial(self.core.connection_down, peer))

    def answered(self, peer: str) -> None:
        """From the transport."""
        self.post(partial(self.core.hear_of, peer))

    async def until(self, condition: Callable[[], bool]) -> None:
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
                await self._sleep()
                await self._turn()
        except Exception as error:
            self._fail(error)
            await self.transport.stop()

    def _fail(self, error: Exception) -> None:
        """Say why and stop. A disk's refusal and damage are the world's fault, anything else is ours."""
        if self._stopping:
            return
        self._stopping = True
        if isinstance(error, OSError):
            why = str(DiskError.explaining(error))
        elif isinstance(error, CorruptError):
            why = f"the log stopped: {error}"
        else:
            logger.error("the log stops", exc_info=error)
            why = f"the log stopped: {str(error) or type(error).__name__}"
        self._on_failed(why)

    async def _sleep(self) -> None:
        """Until an event, the core's next deadline, or the slow timer."""
        if not self._wake.is_set():
            left = self.core.next_deadline() - self.core.now
            self._alarm.set(min(max(left, 0.0005), self._settings.tick))
            await self._wake.wait()
        self._wake.clear()

    async def _turn(self) -> None:
        core = self.core
        durable_term, durable = core.term, core.last_index
        with core.surroundings:
            while self._events:
                self._events.popleft()()
            core.tick()
            self._begin_changes()  # later than the tick: a lone leader would commit what is not on its disk
            core.ask_for_reads()
            batch = core.log.take()
            outgoing, core.outbox = core.outbox, []
        self._room.set()
        if batch is not None:
            speaks = core.term == durable_term
            if speaks and core.raft_state == LEADER:
                ahead = [item for item in outgoing if _may_go_ahead(item, durable)]
                outgoing = [item for item in outgoing if not _may_go_ahead(item, durable)]
                self._deliver(ahead)
            await self._barrier(batch, speaks=speaks)
            if core.raft_state == LEADER and not core.voters:
                self._wake.set()  # durable here is committed, and no answer of another will say so
        self._deliver(outgoing)
        self._after_turn()
        if core.unapplied():
            self._wake.set()
            await asyncio.sleep(0)  # everything else that runs here gets its turn before the next part

    async def _barrier(self, batch: Batch, *, speaks: bool) -> None:
        """Wait until the batch is durable. Who `speaks` (its term is durable) keeps its heart beating, but
        not for long: the others can elect a leader with a better disk. Raises OSError."""
        write = asyncio.ensure_future(self._disk.work(partial(self._store.write, batch)))
        left = self._settings.stall  # counted in beats: a machine that was paused blames no disk
        while not write.done():
            await asyncio.wait({write}, timeout=self._settings.heartbeat)
            left -= self._settings.heartbeat
            if not write.done() and left < 0:
                write.add_done_callback(lambda late: late.cancelled() or late.exception())
                raise TimeoutError(ETIMEDOUT, f"a write takes more than {self._settings.stall:g} seconds")
            if not write.done() and speaks and left > self._settings.stall - self._settings.yields:
                with self.core.surroundings:
                    self._deliver(self.core.pulse())
        write.result()

    def _deliver(self, outgoing: list[Outgoing] | list[Send]) -> None:
        for item in outgoing:
            if isinstance(item, Send):
                self.transport.send(item.to, item.body)
            elif isinstance(item, Drop):
                self.transport.drop(item.to)
            else:
                item()

    def _begin_changes(self) -> None:
        core = self.core
        while self._changes and (core.raft_state != LEADER or core.may_change()):
            build, done = self._changes.popleft()
            if core.raft_state != LEADER or not core.change_membership(build(core.membership), done):
                core.outbox.append(partial(done, 0, None, FAIL_REASON.NOT_LEADER))

    def _after_turn(self) -> None:
        core = self.core
        current = (core.membership_index, core.membership)
        if self._dialled != current or core.removed:
            self._dialled = current
            others = [m for m in core.membership.members if m.id != core.me.id]
            members = {} if core.removed else {m.id: m.address for m in others}
            self.transport.set_members(members)
        if core.proposals and core.transfer_to is None:
            self._wake.set()  # more was waiting than fits one turn
        self._snapshot_if_due()
        if core.blob_wanted and not self._reading_blob:
            core.blob_wanted, self._reading_blob = False, True
            self._spawn(self._read_blob())
        while core.arrived:
            self._spawn(self._install(core.arrived.pop()))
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
        if due and not self._snapshotting and core.now >= self._snapshot_pause:
            self._snapshotting = True
            index = core.applied_index
            term = core.log.term_at(index)
            assert term is not None
            encode = core.machine.save()
            self._spawn(self._snapshot(index, term, core.membership_at(index), encode))

    async def _snapshot(
        self, index: int, term: int, membership: Membership, encode: Callable[[], Image]
    ) -> None:
        def job() -> None:
            blob = Snapshot(index, term, membership, encode()).to_blob()
            self._store.save_snapshot(index, blob)

        try:
            await self._bulk.work(job)
        except OSError as error:
            logger.warning("the snapshot at %d was not stored, will try again: %s", index, error)
            self._snapshot_pause = self.core.now + self._settings.snapshot_retry
        except Exception as error:
            self.post(partial(_raise, error))
        else:
            self.post(partial(self._snapshot_stored, index))
        finally:
            self._snapshotting = False

    def _snapshot_stored(self, index: int) -> None:
        core, settings = self.core, self._settings
        if index > core.log.snapshot_index:
            keep, keep_bytes = settings.keep_entries, settings.keep_bytes
            oldest = core.oldest_transfer()
            if oldest is not None and core.raft_state == LEADER:
                # A member that is being sent an older snapshot needs what follows it; if that were trimmed,
                # it would only ever be sent one snapshot after the other.
                keep = max(keep, index - oldest)
                keep_bytes = max(keep_bytes, settings.snapshot_bytes)
            core.log.snapshot_stored(index, keep, keep_bytes)
            core.forget_memberships(index)
            core.blob = None
        self._size_at_snapshot = core.log.size

    async def _read_blob(self) -> None:
        """Read the newest snapshot for a member that needs it."""

        def job() -> tuple[int, Image, int] | None:
            found = self._store.read_blob()
            return None if found is None else (*found, checksum(found[1]))

        try:
            found = await self._bulk.work(job)
        except Exception as error:
            self.post(partial(_raise, error))
            return
        finally:
            self._reading_blob = False
        if found is not None:
            self.post(partial(self.core.give_blob, *found))

    async def _install(self, arrived: Arrived) -> None:
        """Make a received snapshot ready: decoded and durable before the core takes it over."""

        def job() -> tuple[Snapshot, Callable[[], None]]:
            snapshot = arrived.opened()
            take = self.core.machine.load(snapshot.image)
            self._store.save_snapshot(snapshot.index, arrived.blob)
            return snapshot, take

        try:
            found = await self._bulk.work(job)
        except ValueError as error:
            await asyncio.sleep(self._settings.snapshot_retry)  # refused, it comes again at once, all of it
            self.post(partial(self.core.refuse_install, arrived, str(error)))
        except OSError as error:  # no room, say: once there is some, it need not be sent again
            self.hindrance = (
                "this manager is behind the others, and its disk refuses what it needs from them "
                f"({error.strerror or error}): make room on it, or look into the kernel's log"
            )
            logger.warning("%s", self.hindrance)
            await asyncio.sleep(self._settings.snapshot_retry)
            if self.core.awaits(arrived):
                self._spawn(self._install(arrived))
            else:
                self.hindrance = None
        except Exception as error:
            self.post(partial(_raise, error))
        else:
            self.hindrance = None
            self.post(partial(self.core.install, arrived, *found))


def _may_go_ahead(item: Outgoing, durable: int) -> bool:
    """Whether a leader may say this before its disk has what this turn wrote: entries and heartbeats, unless
    they tell of a commit that rests on it. The term is that of the turn before, so it is durable."""
    return (
        isinstance(item, Send)
        and item.body["type"] == "append_entries"
        and item.body["commit_index"] <= durable
    )


def _raise(error: Exception) -> None:
    """What failed beside the turns ends the driver as what fails in them does: nothing more goes out."""
    raise error

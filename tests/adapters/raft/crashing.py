"""Crash injection for one member's storage: a disk that crashes at a chosen operation, the possible outcomes
for unsynced data, and a scripted member.
"""

import copy
import itertools
import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass

import msgpack

from swarmpy.adapters.raft.entries import REGULAR, Membership
from swarmpy.adapters.raft.storage.journal import BASE_ENTRY, Entry, Journal, LogImage
from swarmpy.adapters.raft.storage.snapshots import Snapshot
from swarmpy.adapters.raft.storage.store import LogStore, RecoveredLog
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.ports import RaftMember
from swarmpy.sim.fakes.disk import SimDisk, SimStorage

MEMBERSHIP = Membership.from_members([RaftMember("m1", "m1:2377")])


class SimulatedCrash(BaseException):
    """The simulated process crash; nothing catches it."""


class CrashingDisk(SimDisk):
    """Crashes at crash point `at`, counted from 1. Each operation has one point before it and one after."""

    def __init__(self, platter: SimStorage, at: int | None = None) -> None:
        super().__init__(platter, hook=self._count)
        self.at = at
        self.sides = 0
        self.last = ""

    def _count(self, what: str, path: str) -> None:
        self.sides += 1
        self.last = f"{what} {path}"
        if self.at is not None and self.sides >= self.at:
            raise SimulatedCrash(self.last)


def killed(platter: SimStorage) -> SimStorage:
    """Return the storage after kill -9: all written data survives, synced or not."""
    return copy.deepcopy(platter)


def power_cuts(platter: SimStorage, seeds: int = 4) -> Iterator[SimStorage]:
    """Yield power loss outcomes: the worst case, every subset of unsynced names, and torn contents."""
    yield platter.worst_case_copy()
    count = len(platter.pending)
    subsets = [c for n in range(count + 1) for c in itertools.combinations(range(count), n)]
    if len(subsets) > 16:
        subsets = random.Random(count).sample(subsets, 16)
    for subset in subsets:
        other = copy.deepcopy(platter)
        other.pending = [other.pending[i] for i in subset]
        for op in list(other.pending):
            other.sync_directory(op.directory)
        other.live = dict(other.durable)
        other.power_cut()
        yield other
    for seed in range(seeds):
        other = copy.deepcopy(platter)
        other.rng = random.Random(seed)
        other.power_cut()
        yield other


@dataclass(frozen=True, slots=True)
class View:
    """The logical content of a member's files: term, vote and the whole log."""

    term: int
    vote: str | None
    log: tuple[tuple[bytes, int], ...]
    """(command, term) of every entry; compacted ones come from the state image."""


INITIAL_VIEW = View(0, None, ((BASE_ENTRY[0], 0),))
"""The view of a new member."""


def image_of(log: tuple[tuple[bytes, int], ...]) -> bytes:
    packed: bytes = msgpack.packb(log)
    return packed


def view_of(image: LogImage, snapshot: Snapshot | None) -> View:
    first = image.entries[0][1]
    log: tuple[tuple[bytes, int], ...] = ()
    if snapshot is not None:
        log = tuple((command, term) for command, term in msgpack.unpackb(snapshot.data))
        assert len(log) == snapshot.index
        assert first <= snapshot.index, "the log begins at the snapshot, or before it"
        assert snapshot.index <= image.entries[-1][1], "the log reaches the snapshot"
        kept = image.entries[snapshot.index - first]
        assert kept[2] == snapshot.term, "the log and the snapshot agree where they meet"
        entries: tuple[Entry, ...] = image.entries[snapshot.index - first + 1 :]
    else:
        assert first == 1
        entries = image.entries
    return View(image.term, image.vote, (*log, *((command, term) for command, _, term in entries)))


class ScriptedMember:
    """A member reduced to its disk writes.

    `acked` is the state that it may have acknowledged; `trying` also includes the write in progress.
    """

    def __init__(self, disk: SimDisk) -> None:
        self.disk = disk
        self.acked = View(0, None, ())
        self.trying = INITIAL_VIEW
        self.store: LogStore
        self.journal: Journal
        self.snapshot: Snapshot | None

    def open(self) -> RecoveredLog:
        """Start the member from the disk's contents."""
        self.store = LogStore(self.disk, "raft", PlaintextEncryptor(), "m1")
        found = self.store.open()
        image = found.image
        if found.fresh:
            self.store.create(image)
            self.acked = self.trying
        self.journal, self.snapshot = Journal(image), found.snapshot
        return found

    def flush(self) -> None:
        """Write one iteration's batch, after which it counts as acknowledged."""
        batch = self.journal.take_batch()
        if batch is None:
            return
        self.trying = self.view()
        self.store.write(batch)
        self.acked = self.trying

    def view(self) -> View:
        journal = self.journal
        image = LogImage(
            journal.getCurrentTerm(), journal.getVotedForNodeId(), tuple(journal[:]), journal.snapshot_index
        )
        return view_of(image, self.snapshot)

    # -------------------------------------------------- script steps

    def append(self, *words: bytes) -> None:
        for word in words:
            index = self.journal[-1][1] + 1
            self.journal.add(REGULAR + word, index, self.journal.getCurrentTerm())
        self.flush()

    def elect(self, term: int, vote: str | None) -> None:
        self.journal.setCurrentTerm(term, vote)
        self.flush()

    def conflict(self, index: int, *words: bytes) -> None:
        """Replace the entries from `index` on with a new leader's, in the same write as its term."""
        self.journal.setCurrentTerm(self.journal.getCurrentTerm() + 1, None)
        self.journal.deleteEntriesFrom(index - self.journal[0][1])
        self.append(*words)

    def save(self, index: int, keep: int) -> None:
        """Take a snapshot, then compact the log."""
        log = self.view().log[:index]
        made = Snapshot(index, log[-1][1], MEMBERSHIP, image_of(log))
        self.store.save_snapshot(index, made.to_blob())
        self.snapshot = made
        self.journal.compact(index, keep, 1 << 20)
        self.flush()

    def install(self, index: int, word: bytes) -> None:
        """Store and install a leader's snapshot that is ahead of the local log."""
        self.elect(self.journal.getCurrentTerm() + 1, None)
        term = self.journal.getCurrentTerm()
        log = tuple((REGULAR + word + b"%d" % number, term) for number in range(index))
        made = Snapshot(index, term, MEMBERSHIP, image_of(log))
        self.trying = View(term, None, log)
        self.store.save_snapshot(index, made.to_blob())
        self.snapshot = made
        self.journal.reset_to_snapshot(index, term)
        self.flush()


Step = Callable[[ScriptedMember], object]

SCRIPT: tuple[Step, ...] = (
    lambda s: s.open(),
    lambda s: s.elect(1, "m1"),
    lambda s: s.append(b"a1"),
    lambda s: s.append(b"a2", b"a3" * 700),
    lambda s: s.elect(2, "m2"),
    lambda s: s.append(b"b1", b"b2"),
    lambda s: s.conflict(5, b"c1"),
    lambda s: s.save(4, keep=2),
    lambda s: s.append(b"c2"),
    lambda s: s.open(),
    lambda s: s.append(b"c3"),
    lambda s: s.save(7, keep=0),
    lambda s: s.conflict(8, b"d1", b"d2"),
    lambda s: s.install(12, b"i"),
    lambda s: s.append(b"e1"),
    lambda s: s.open(),
    lambda s: s.elect(9, "m3"),
    lambda s: s.save(13, keep=5),
    lambda s: s.append(b"e2"),
)

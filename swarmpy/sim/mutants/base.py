"""The registry of planted bugs, and the Raft and storage bugs.

Each bug is a set of monkey patches, active only inside `planted(name)`; production code is unaware of them.
To show that the checkers work, every bug must violate some invariant within a bounded number of seeds
(tests/sim/test_mutants.py).
"""

import asyncio
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import Any

from swarmpy.adapters.raft.consensus.core import Core
from swarmpy.adapters.raft.consensus.pinned import FAIL_REASON
from swarmpy.adapters.raft.driver import Driver
from swarmpy.adapters.raft.log import RaftLog
from swarmpy.adapters.raft.storage import frames
from swarmpy.adapters.raft.storage import store as raft_store
from swarmpy.adapters.raft.storage.frames import CorruptError
from swarmpy.adapters.raft.storage.journal import Journal
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.ports import ReadIndex
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.registers import Registers
lazy from swarmpy.adapters.raft.consensus import core

Patch = tuple[Any, str, Any]


@dataclass(frozen=True, slots=True)
class Bug:
    """A planted bug, which must be detected in `scenario` within `max_seeds` seeds."""

    name: str
    description: str
    scenario: str
    patches: Callable[[], list[Patch]]
    max_seeds: int = 40
    faults: tuple[str, ...] | None = None
    """The faults that expose it fastest, or None for any."""
    features: tuple[str, ...] = ()
    """The features of the cluster scenario's workload that it runs with, whatever the seed."""
    first_seed: int = 0
    """Where the search begins, for a bug that few seeds expose."""


BUGS: dict[str, Bug] = {}


def bug(
    name: str,
    description: str,
    *,
    scenario: str = "consensus",
    max_seeds: int = 40,
    faults: tuple[str, ...] | None = None,
    features: tuple[str, ...] = (),
    first_seed: int = 0,
) -> Callable[[Callable[[], list[Patch]]], None]:
    """Register the decorated function, which returns the bug's patches."""

    def register(patches: Callable[[], list[Patch]]) -> None:
        BUGS[name] = Bug(name, description, scenario, patches, max_seeds, faults, features, first_seed)

    return register


@contextmanager
def planted(name: str) -> Generator[None]:
    """Activate the named bug within the block ("" for none). Raises KeyError for an unknown name."""
    with patched(BUGS[name].patches() if name else []):
        yield


@contextmanager
def patched(patches: Sequence[Patch]) -> Generator[None]:
    """Apply `patches` within the block and restore the originals afterwards."""
    before = [(owner, attribute, getattr(owner, attribute)) for owner, attribute, _ in patches]
    for owner, attribute, replacement in patches:
        setattr(owner, attribute, replacement)
    try:
        yield
    finally:
        for owner, attribute, original in before:
            setattr(owner, attribute, original)


# ---------------------------------------------------------------- durability

POWER_FAULTS = ("power-cut", "blackout", "crash-point")


@bug("no-fsync", "the journal is written but never synced", faults=POWER_FAULTS)
def _no_fsync() -> list[Patch]:
    sync = SimDisk.sync

    def mutated(self: SimDisk, path: str) -> None:
        if not path.endswith(".log"):
            sync(self, path)

    return [(SimDisk, "sync", mutated)]


@bug("no-dir-sync", "new files are renamed into place without syncing their directory", faults=POWER_FAULTS)
def _no_dir_sync() -> list[Patch]:
    return [(SimDisk, "sync_dir", lambda self, directory: None)]


@bug("ack-before-fsync", "replies are sent before the disk write completes", faults=POWER_FAULTS)
def _ack_before_fsync() -> list[Patch]:
    async def mutated(self: Any, batch: Any, *, term_durable: bool) -> None:
        self._spawn(self._disk.run_blocking(partial(self._store.write, batch)))
        await asyncio.sleep(0)

    return [(Driver, "_persist", mutated)]


@bug("vote-not-saved", "a vote is not written to the journal")
def _vote_not_saved() -> list[Patch]:
    def mutated(self: Any, term: int, voted_for: str | None) -> None:
        self._term = term
        self._vote = voted_for

    return [(Journal, "setCurrentTerm", mutated)]


@bug("cut-not-saved", "truncated log entries reappear after a restart")
def _cut_not_saved() -> list[Patch]:
    def mutated(self: Any, position: int) -> None:
        del self._entries[position:]

    return [(Journal, "deleteEntriesFrom", mutated)]


@bug("snapshot-not-saved", "the log is trimmed although the snapshot was not stored")
def _snapshot_not_saved() -> list[Patch]:
    return [(LogStore, "save_snapshot", lambda self, index, blob: None)]


@bug(
    "corruption-ignored",
    "a corrupt journal is silently read up to the corruption",
    max_seeds=80,
    faults=("bit-rot", "kill"),
)
def _corruption_ignored() -> list[Patch]:
    read = frames.read_frames

    def lenient(*args: Any, **kwargs: Any) -> Generator[tuple[int, bytes, int]]:
        try:
            yield from read(*args, **kwargs)
        except CorruptError:
            return

    return [(raft_store, "read_frames", lenient)]


# ---------------------------------------------------------------- Raft

NETWORK_FAULTS = ("partition", "isolate-leader", "pause-leader", "kill-leader", "cut-pair", "reset-all")


@bug("stock-truncation", "a follower truncates its log at prevLogIdx even if it matches", max_seeds=100,
     faults=(*NETWORK_FAULTS, "slow-net"))  # fmt: skip
def _stock_truncation() -> list[Patch]:
    def keep(self: Any, prev: int, entries: list[list[Any]]) -> None:
        if prev + 1 <= self.last_index:
            self._SyncObj__deleteEntriesFrom(prev + 1)
        for offset, (command, term) in enumerate(entries):
            self.log.add(command, prev + 1 + offset, term)
        self.scan_memberships(prev + 1)

    return [(Core, "_append_entries", keep)]


@bug("stale-read", "a leader serves reads without confirming a quorum",
     faults=("pause-leader", "isolate-leader", "slow-net"))  # fmt: skip
def _stale_read() -> list[Patch]:
    def read(self: Any, done: Callable[[int | None], None]) -> None:
        self.defer(partial(done, self.commit_index if self.raft_state == 2 else None))

    return [(Core, "read", read)]


@bug("reads-here", "a member serves reads without contacting the leader", faults=("slow-net",))
def _reads_here() -> list[Patch]:
    def mutated(self: Any, done: Callable[[ReadIndex | None], None]) -> None:
        self.defer(partial(done, ReadIndex(self.commit_index, self.me.id, frozenset())))

    return [(Core, "request_read_index", mutated)]


@bug("install-unsaved", "a received snapshot is installed before it is persisted")
def _install_unsaved() -> list[Patch]:
    async def install(self: Any, received: Any) -> None:
        snapshot = received.decode()
        self.post(partial(self.core.install, received, snapshot, self.core.state_machine.load(snapshot.data)))

    return [(Driver, "_install", install)]


@bug("votes-for-anybody", "votes are granted without checking the candidate's log", faults=NETWORK_FAULTS)
def _votes_for_anybody() -> list[Patch]:
    original = Core.on_request_vote

    def vote(self: Any, node: Any, message: dict[str, Any]) -> None:
        original(self, node, {**message, "last_log_term": 1 << 40})

    return [_patch_handler("request_vote", vote)]


@bug("votes-twice", "a member loses the in-memory record of its vote", faults=NETWORK_FAULTS, max_seeds=100)
def _votes_twice() -> list[Patch]:
    original = Core.on_request_vote

    def vote(self: Any, node: Any, message: dict[str, Any]) -> None:
        self.voted_for = None
        original(self, node, message)

    return [_patch_handler("request_vote", vote)]


@bug("minority-elects", "a candidate becomes leader with only its own vote", faults=NETWORK_FAULTS)
def _minority_elects() -> list[Patch]:
    return [(Core, "has_majority", lambda self, ids: True)]


@bug("commits-unproved", "a follower commits unverified entries up to the leader's commit index",
     faults=(*NETWORK_FAULTS, "slow-net"))  # fmt: skip
def _commits_unproved() -> list[Patch]:
    append = Core.on_append_entries

    def mutated(self: Any, node: Any, message: dict[str, Any]) -> None:
        append(self, node, message)
        if message["term"] >= self.term:
            self.commit_index = max(self.commit_index, min(message["commit_index"], self.last_index))

    return [_patch_handler("append_entries", mutated)]


@bug(
    "ambiguous-is-refused",
    "a proposal with an unknown outcome is reported as not appended",
    faults=NETWORK_FAULTS,
)
def _ambiguous_is_refused() -> list[Patch]:
    settle = RaftLog.resolver_for

    def mutated(self: RaftLog, future: Any) -> Callable[[int, Any, int], None]:
        done = settle(self, future)

        def report(index: int, result: Any, reason: int) -> None:
            done(index, result, reason if reason == FAIL_REASON.SUCCESS else FAIL_REASON.NOT_LEADER)

        return report

    return [(RaftLog, "resolver_for", mutated)]


@bug(
    "acks-early",
    "the leader acknowledges an entry before it is committed",
    faults=NETWORK_FAULTS,
)
def _acks_early() -> list[Patch]:
    propose = Driver.propose

    def mutated(self: Any, proposal: Any) -> None:
        propose(self, proposal)
        index = self.core.last_index + len(self.core.proposals)
        asyncio.get_running_loop().call_soon(proposal.done, index, [index, True], FAIL_REASON.SUCCESS)

    return [(Driver, "propose", mutated)]


@bug("applies-twice", "a retried request takes effect again")
def _applies_twice() -> list[Patch]:
    apply = Registers.apply

    def mutated(self: Registers, index: int, data: bytes) -> list[Any]:
        self.results.clear()
        return apply(self, index, data)

    return [(Registers, "apply", mutated)]


def _patch_handler(kind: str, replacement: Any) -> Patch:
    """Return a patch that replaces one handler in a copy of the Raft core's dispatch table."""
    return core, "handlers", {**core.handlers, kind: replacement}

"""Planted bugs: known mistakes, switched on only by tests, to see that the simulator catches them.

What belongs here: each bug as a replacement of one function, in force inside `planted(name)`. What does not:
the correct code, which knows nothing of this file.

A checker that never fails proves nothing: every bug here has to be found within a bounded number of seeds
(tests/sim/test_mutants.py), by whatever invariant sees it first.
"""

from __future__ import annotations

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

Patch = tuple[Any, str, Any]


@dataclass(frozen=True, slots=True)
class Bug:
    """A mistake. `world`: consensus or cluster, where it shows. `seeds`: within how many it must be found."""

    name: str
    description: str
    scenario: str
    patches: Callable[[], list[Patch]]
    max_seeds: int = 40
    faults: tuple[str, ...] | None = None
    """The fault kinds that show it soonest; None is any."""


BUGS: dict[str, Bug] = {}


def bug(name: str, description: str, *, scenario: str = "consensus", max_seeds: int = 40,
        faults: tuple[str, ...] | None = None) -> Callable[[Callable[[], list[Patch]]], None]:  # fmt: skip
    """Register the decorated maker of patches."""

    def register(patches: Callable[[], list[Patch]]) -> None:
        BUGS[name] = Bug(name, description, scenario, patches, max_seeds, faults)

    return register


@contextmanager
def planted(name: str) -> Generator[None, None, None]:
    """Have the bug inside the block ("" plants none). Raises KeyError for an unknown one."""
    with patched(BUGS[name].patches() if name else []):
        yield


@contextmanager
def patched(patches: Sequence[Patch]) -> Generator[None, None, None]:
    """Have these attributes replaced inside the block."""
    before = [(owner, attribute, getattr(owner, attribute)) for owner, attribute, _ in patches]
    for owner, attribute, replacement in patches:
        setattr(owner, attribute, replacement)
    try:
        yield
    finally:
        for owner, attribute, original in before:
            setattr(owner, attribute, original)


# ---------------------------------------------------------------- disks and promises

POWER_FAULTS = ("power-cut", "blackout", "crash-point")


@bug("no-fsync", "the journal is written but never synced", faults=POWER_FAULTS)
def _no_fsync() -> list[Patch]:
    sync = SimDisk.sync

    def mutated(self: SimDisk, path: str) -> None:
        if not path.endswith(".log"):
            sync(self, path)

    return [(SimDisk, "sync", mutated)]


@bug("no-dir-sync", "new files are renamed into place without syncing their folder", faults=POWER_FAULTS)
def _no_dir_sync() -> list[Patch]:
    return [(SimDisk, "sync_dir", lambda self, directory: None)]


@bug("ack-before-fsync", "replies go out while the disk still writes", faults=POWER_FAULTS)
def _ack_before_fsync() -> list[Patch]:
    async def mutated(self: Any, batch: Any, *, leads: bool) -> None:
        self._spawn(self._disk.run_blocking(partial(self._store.write, batch)))
        await asyncio.sleep(0)

    return [(Driver, "_persist", mutated)]


@bug("vote-not-saved", "a vote is not written to the journal")
def _vote_not_saved() -> list[Patch]:
    def mutated(self: Any, term: int, voted_for: str | None) -> None:
        self._term, self._vote = term, voted_for

    return [(Journal, "setCurrentTerm", mutated)]


@bug("cut-not-saved", "entries cut from the log's tail come back after a restart")
def _cut_not_saved() -> list[Patch]:
    def mutated(self: Any, position: int) -> None:
        del self._entries[position:]

    return [(Journal, "deleteEntriesFrom", mutated)]


@bug("snapshot-not-saved", "the log is trimmed although the snapshot was not stored")
def _snapshot_not_saved() -> list[Patch]:
    return [(LogStore, "save_snapshot", lambda self, index, blob: None)]


@bug(
    "corruption-ignored",
    "a damaged journal is read up to the damage",
    max_seeds=80,
    faults=("bit-rot", "kill"),
)
def _corruption_ignored() -> list[Patch]:
    read = frames.read_frames

    def lenient(*args: Any, **kwargs: Any) -> Generator[tuple[int, bytes, int], None, None]:
        try:
            yield from read(*args, **kwargs)
        except CorruptError:
            return

    return [(raft_store, "read_frames", lenient)]


# ---------------------------------------------------------------- Raft

NETWORK_FAULTS = ("partition", "isolate-leader", "pause-leader", "kill-leader", "cut-pair", "reset-all")


@bug("stock-truncation", "a follower cuts its log at prevLogIdx even where it matches", max_seeds=100,
     faults=(*NETWORK_FAULTS, "slow-net"))  # fmt: skip
def _stock_truncation() -> list[Patch]:
    def keep(self: Any, prev: int, entries: list[list[Any]]) -> None:
        if prev + 1 <= self.last_index:
            self._SyncObj__deleteEntriesFrom(prev + 1)
        for offset, (command, term) in enumerate(entries):
            self.log.add(command, prev + 1 + offset, term)
        self.scan_memberships(prev + 1)

    return [(Core, "_append_entries", keep)]


@bug("stale-read", "a leader answers reads without asking a majority",
     faults=("pause-leader", "isolate-leader", "slow-net"))  # fmt: skip
def _stale_read() -> list[Patch]:
    def read(self: Any, done: Callable[[int | None], None]) -> None:
        self.defer(partial(done, self.commit_index if self.raft_state == 2 else None))

    return [(Core, "read", read)]


@bug("reads-here", "a member answers reads without asking who leads", faults=("slow-net",))
def _reads_here() -> list[Patch]:
    def ask(self: Any, done: Callable[[ReadIndex | None], None]) -> None:
        self.tell(partial(done, ReadIndex(self.commit_index, self.me.id, frozenset())))

    return [(Core, "request_read_index", ask)]


@bug("install-unsaved", "a received snapshot is taken over before it is on the disk")
def _install_unsaved() -> list[Patch]:
    async def install(self: Any, arrived: Any) -> None:
        snapshot = arrived.opened()
        self.post(partial(self.core.install, arrived, snapshot, self.core.machine.load(snapshot.image)))

    return [(Driver, "_install", install)]


@bug("votes-for-anybody", "votes are given without looking at the candidate's log", faults=NETWORK_FAULTS)
def _votes_for_anybody() -> list[Patch]:
    original = Core.on_request_vote

    def vote(self: Any, node: Any, message: dict[str, Any]) -> None:
        original(self, node, {**message, "last_log_term": 1 << 40})

    return [_patch_handler("request_vote", vote)]


@bug("votes-twice", "a member forgets in memory whom it voted for", faults=NETWORK_FAULTS, max_seeds=100)
def _votes_twice() -> list[Patch]:
    original = Core.on_request_vote

    def vote(self: Any, node: Any, message: dict[str, Any]) -> None:
        self.voted_for = None
        original(self, node, message)

    return [_patch_handler("request_vote", vote)]


@bug("minority-elects", "a candidate leads with its own vote alone", faults=NETWORK_FAULTS)
def _minority_elects() -> list[Patch]:
    return [(Core, "has_majority", lambda self, ids: True)]


@bug("commits-unproved", "a follower commits its own tail because the leader's commit index is there",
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
    "an entry whose fate is unknown is reported as not appended",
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
    "the leader confirms an entry when it is appended, not when it is committed",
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
    """The core's dispatch table is a dictionary: patch a view of it."""
    from swarmpy.adapters.raft.consensus import core

    return core, "handlers", {**core.handlers, kind: replacement}

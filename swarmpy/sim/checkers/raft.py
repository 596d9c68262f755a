"""Invariants of consensus, checked at every step of a running simulation.

What belongs here: what must always be true of the members' logs, votes and applied entries, whatever the
machine is. What does not: clients' histories (linearizability.py), tasks and nodes (tasks.py).

The names in brackets are the properties of Ongaro's thesis (2014), figure 3.2.
"""

from __future__ import annotations

import hashlib
from operator import attrgetter
from typing import Any

from swarmpy.adapters.raft import RaftLog
from swarmpy.adapters.raft.consensus.state import LEADER
from swarmpy.adapters.raft.storage.journal import Journal
from swarmpy.adapters.raft.storage.store import LogStore
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.ports import Body
from swarmpy.sim.fakes.disk import SimDisk
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.runtime.loop import Process

_CORE_STATE = attrgetter("raft_state", "term", "commit_index", "membership")
DEAD_MEMBER_TIMEOUT = 2.5
"""Virtual seconds after which no leader may count a machine that does not run among the living."""


class RaftChecker:
    """Looks over the shoulders of all members of one log."""

    def __init__(self, sim: Simulation, *, encryptor: Any = None, folder: str = "raft") -> None:
        self.sim = sim
        self.directory = folder
        self.encryptor = encryptor or PlaintextEncryptor()
        self.leaders: dict[int, str] = {}
        """Term to leader."""
        self.entries: dict[tuple[int, int], tuple[bytes, int]] = {}
        """(index, term) to (digest of the command, term of the entry before)."""
        self.applied: dict[int, tuple[bytes, Any]] = {}
        """Index to (entry, the machine's state after it) of regular entries."""
        self.committed: dict[int, int] = {}
        """Index to term of entries that some member applied."""
        self.max_committed = 0
        """The largest committed index."""
        self._cores: dict[str, Any] = {}
        self._names: dict[Process, str] = {}
        self._roles: dict[str, tuple[int, int]] = {}
        self._last_seen: dict[str, tuple[Any, ...]] = {}
        """What was seen at the last look, of which there are thousands a second and most see nothing new."""
        self._commits: dict[str, int] = {}
        self._acked_index: dict[str, int] = {}
        """The largest index that a member told a leader to have on its disk."""
        self._sampling_rng = sim.make_rng("acks")
        self._member_disks: dict[str, tuple[str, int]] = {}
        """Seat to the machine that took it, and which of its disks."""
        self._memberships: dict[str, Any] = {}
        """Machine to the last membership of its log."""

    # ------------------------------------------------------------ members come and go

    def attach(self, machine: SimMachine, log: RaftLog) -> None:
        """A member started."""
        driver: Any = log._driver
        core = driver.core
        self._check_member_id(machine, core)
        required_index = min(self._acked_index.get(machine.name, 0), self._commits.get(machine.name, 0))
        if core.last_index < required_index:
            self.sim.report_violation("keeps-its-word", f"{machine.name} starts with a log up to {core.last_index}, but "
                               f"had confirmed {required_index}, which is committed")  # fmt: skip
        self._cores[machine.name] = core
        if machine.process is not None:
            self._names[machine.process] = machine.name
        self._roles.pop(machine.name, None)
        self._last_seen.pop(machine.name, None)
        self._commits[machine.name] = core.applied_index
        journal: Journal = core.log
        before: int | None = None
        for command, index, term in journal[:]:
            if before is not None:  # the first entry may stand for a snapshot: only its place counts
                self._check_log_matching(machine.name, index, term, command, before)
            before = term
        add = journal.add

        def checked_add(command: bytes, idx: int, term: int) -> None:
            self._check_log_matching(machine.name, idx, term, command, journal.term_at(idx - 1))
            add(command, idx, term)

        journal.add = checked_add  # type: ignore[method-assign]  # only this instance is watched

    def forget(self, machine: SimMachine) -> None:
        """The machine takes another seat: what it said under the old one binds it no more."""
        for table in (self._cores, self._roles, self._commits, self._last_seen, self._acked_index):
            table.pop(machine.name, None)

    def check_process(self, process: Process) -> None:
        """Called after every callback of a process."""
        name = self._names.get(process)
        core = self._cores.get(name) if name is not None else None
        if name is None or core is None or not process.alive:
            return
        observed = _CORE_STATE(core)
        if self._last_seen.get(name) == observed:
            return
        self._last_seen[name] = observed
        role = (core.raft_state, core.term)
        if self._roles.get(name) != role:
            self._roles[name] = role
            if role[0] == LEADER:
                self._check_leader(name, core)
        if self._memberships.get(name) is not core.membership:
            self._check_membership_change(name, core)
        commit = core.commit_index
        if commit > self._commits[name]:
            self._check_commit(name, core, commit)

    def memberships(self) -> list[Any]:
        """The memberships of all logs that run, and the last ones of those that do not."""
        return [self._memberships[name] for name in sorted(self._memberships)]

    def membership_of(self, name: str) -> Any:
        """The membership of the log on that machine; None where none runs."""
        core = self._cores.get(name) if self.sim.machines[name].running else None
        return core.membership if core is not None else None

    # ------------------------------------------------------------ seats

    def _check_member_id(self, machine: SimMachine, core: Any) -> None:
        """A seat is taken by one disk for ever, and never again with an empty log."""
        member_id, disk = core.me.id, (machine.name, machine.storage.generation)
        known = self._member_disks.setdefault(member_id, disk)
        if known != disk:
            self.sim.report_violation(
                "one-seat", f"{machine.name} takes seat {member_id}, which is that of {known[0]}"
            )
        elif core.last_index <= 1 < self._acked_index.get(machine.name, 0):
            self.sim.report_violation("one-seat", f"{machine.name} takes seat {member_id} again with an empty log; it had "
                               f"confirmed entries up to {self._acked_index[machine.name]}")  # fmt: skip

    def _check_membership_change(self, name: str, core: Any) -> None:
        """The log has another membership: a leader that takes a seat away leaves a living majority."""
        before, after = self._memberships.get(name), core.membership
        self._memberships[name] = after
        ids = [member.id for member in after.members]
        if len(set(ids)) != len(ids):
            self.sim.report_violation("one-seat", f"{name} counts a seat twice: {ids}")
        if before is None or core.raft_state != LEADER or not set(before.voters()) - set(after.voters()):
            return
        voters = after.voters()
        dead = [member_id for member_id in voters if self._is_dead(member_id)]
        if len(dead) * 2 >= len(voters):
            self.sim.report_violation("keeps-quorum", f"{name} takes a seat away and leaves {len(voters)} managers, "
                               f"of which {len(dead)} are long dead")  # fmt: skip

    def _is_dead(self, member_id: str) -> bool:
        holders = [machine for machine in self.sim.machines.values() if machine.identity.node_id == member_id]
        now = self.sim.loop.now
        return not any(
            machine.stopped_at is None or now - machine.stopped_at < DEAD_MEMBER_TIMEOUT
            for machine in holders
        )

    # ------------------------------------------------------------ the properties

    def _check_leader(self, name: str, core: Any) -> None:
        """At most one leader a term [Election Safety], with every committed entry [Leader Completeness]."""
        self.sim.trace.emit(name, f"leads term {core.term}")
        known = self.leaders.setdefault(core.term, name)
        if known != name:
            self.sim.report_violation("one-leader", f"{known} and {name} both lead term {core.term}")
        if core.last_index < self.max_committed:
            self.sim.report_violation("leader-complete", f"{name} leads term {core.term} with a log up to "
                               f"{core.last_index}, but {self.max_committed} is committed")  # fmt: skip
        elif core.log.term_at(self.max_committed) not in (None, self.committed.get(self.max_committed)):
            self.sim.report_violation("leader-complete", f"{name} leads term {core.term} with another entry "
                               f"{self.max_committed} than the committed one")  # fmt: skip

    def _check_commit(self, name: str, core: Any, commit: int) -> None:
        """Committed entries never change [State Machine Safety]."""
        for index in range(self._commits[name] + 1, commit + 1):
            term = core.log.term_at(index)
            if term is None:
                continue
            known = self.committed.setdefault(index, term)
            if known != term:
                self.sim.report_violation("committed-stays", f"{name} commits entry {index} of term {term}, but "
                                   f"that of term {known} was committed")  # fmt: skip
        self._commits[name] = commit
        self.max_committed = max(self.max_committed, commit)

    def _check_log_matching(
        self, name: str, index: int, term: int, command: bytes, before: int | None
    ) -> None:
        """Equal index and term mean equal entry and equal log before it [Log Matching]."""
        digest = hashlib.blake2b(command, digest_size=8).digest()
        known = self.entries.setdefault((index, term), (digest, -1 if before is None else before))
        if known[0] != digest or (before is not None and known[1] not in (before, -1)):
            self.sim.report_violation(
                "log-matching", f"{name} holds another entry ({index}, {term}) than others"
            )

    def on_applied(self, name: str, index: int, entry: bytes, state: Any) -> None:
        """A member applied an entry: all apply the same, in the same order. `state`: what the machine holds
        now, or a digest of it."""
        known = self.applied.setdefault(index, (entry, state))
        if known[0] != entry:
            self.sim.report_violation("same-entries", f"{name} applied another entry at {index} than others")
        elif known[1] != state:
            self.sim.report_violation("same-state", f"{name} has another state after {index} than others")

    def on_snapshot_loaded(self, name: str, index: int, state: Any) -> None:
        """A member loaded a snapshot: it must be the state that the entries make."""
        known = self.applied.get(index)
        if known is not None and known[1] != state:
            self.sim.report_violation("snapshot-is-replay", f"{name} loaded at {index} what no replay makes")

    # ------------------------------------------------------------ promises

    def on_message(self, host: str, target: str, body: Body) -> None:
        """A message leaves: what it promises must be durable already."""
        kind = body.get("type")
        if kind == "response_vote" and body.get("granted") and not body.get("pre"):
            self._check_vote(host, body["term"])
        elif kind == "next_node_idx" and body.get("success"):
            index = body["next_node_idx"] - 1
            name = self._machine_at(host).name
            if index > self._acked_index.get(name, 0):
                self._acked_index[name] = index
            if self._sampling_rng.random() < 0.02:
                self._check_ack(host, index)
        elif kind == "append_entries" and self._sampling_rng.random() < 0.01:
            self._check_term(host, body["term"])

    def _machine_at(self, host: str) -> SimMachine:
        return next(machine for machine in self.sim.machines.values() if machine.host == host)

    def _durable_state(self, host: str) -> tuple[SimMachine, Any]:
        """What would be found on this machine's disk after the unluckiest power cut now."""
        machine = self._machine_at(host)
        store = LogStore(
            SimDisk(machine.storage.worst_case_copy()),
            self.directory,
            self.encryptor,
            machine.identity.node_id,
        )
        return machine, store.open().image

    def _check_vote(self, host: str, term: int) -> None:
        machine, stored = self._durable_state(host)
        if stored.term < term or (stored.term == term and stored.vote is None):
            self.sim.report_violation(
                "vote-durable", f"{machine.name} voted in term {term} before that was on its disk"
            )

    def _check_term(self, host: str, term: int) -> None:
        machine, stored = self._durable_state(host)
        if stored.term < term:
            self.sim.report_violation(
                "term-durable", f"{machine.name} leads in term {term} before that was on its disk"
            )

    def _check_ack(self, host: str, index: int) -> None:
        machine, stored = self._durable_state(host)
        if stored.entries[-1][1] < index:
            self.sim.report_violation("ack-durable", f"{machine.name} confirmed entry {index}, but its disk ends at "
                               f"{stored.entries[-1][1]}")  # fmt: skip

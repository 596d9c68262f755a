"""Raft safety invariants on logs, votes and applied entries, checked at every simulation step.

The checks are independent of the state machine. Names in brackets are the properties in figure 3.2 of
Ongaro's thesis (2014).
"""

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
"""Virtual seconds after which a leader must no longer count a stopped member as alive."""


class RaftChecker:
    """Observes the internal state of all members of one Raft group."""

    def __init__(self, sim: Simulation, *, encryptor: Any = None, folder: str = "raft") -> None:
        self.sim = sim
        self.directory = folder
        self.encryptor = encryptor or PlaintextEncryptor()
        self.leaders: dict[int, str] = {}
        """Leader name by term."""
        self.entries: dict[tuple[int, int], tuple[bytes, int]] = {}
        """Maps (index, term) to (command digest, term of the previous entry)."""
        self.applied: dict[int, tuple[bytes, Any]] = {}
        """Maps the index of each regular entry to (entry, resulting state)."""
        self.committed: dict[int, int] = {}
        """Term of each entry that any member has committed, by index."""
        self.max_committed = 0
        """The highest committed index."""
        self._cores: dict[str, Any] = {}
        self._names: dict[Process, str] = {}
        self._roles: dict[str, tuple[int, int]] = {}
        self._last_seen: dict[str, tuple[Any, ...]] = {}
        """Core state at the last check. Checks run thousands of times a second and most find no change."""
        self._commits: dict[str, int] = {}
        self._acked_index: dict[str, int] = {}
        """The highest index that each member has acknowledged as persisted."""
        self._sampling_rng = sim.make_rng("acks")
        self._member_disks: dict[str, tuple[str, int]] = {}
        """Maps each Raft member ID to (machine name, disk generation)."""
        self._memberships: dict[str, Any] = {}
        """The last Raft membership seen on each machine."""

    # ------------------------------------------------------------ member lifecycle

    def attach(self, machine: SimMachine, log: RaftLog) -> None:
        """Check the recovered log of a member that has just started, and begin observing it."""
        driver: Any = log._driver
        core = driver.core
        self._check_member_id(machine, core)
        required_index = min(self._acked_index.get(machine.name, 0), self._commits.get(machine.name, 0))
        if core.last_index < required_index:
            self.sim.report_violation(
                "keeps-its-word",
                f"{machine.name} restarted with last index {core.last_index}, but had acknowledged "
                f"committed entry {required_index}",
            )
        self._cores[machine.name] = core
        if machine.process is not None:
            self._names[machine.process] = machine.name
        self._roles.pop(machine.name, None)
        self._last_seen.pop(machine.name, None)
        self._commits[machine.name] = core.applied_index
        journal: Journal = core.log
        before: int | None = None
        for command, index, term in journal[:]:
            if before is not None:  # the first entry may be a snapshot placeholder
                self._check_log_matching(machine.name, index, term, command, before)
            before = term
        add = journal.add

        def checked_add(command: bytes, idx: int, term: int) -> None:
            self._check_log_matching(machine.name, idx, term, command, journal.term_at(idx - 1))
            add(command, idx, term)

        journal.add = checked_add  # type: ignore[method-assign]  # instruments this instance only

    def forget(self, machine: SimMachine) -> None:
        """Drop the machine's history when it takes a new Raft member ID."""
        for table in (self._cores, self._roles, self._commits, self._last_seen, self._acked_index):
            table.pop(machine.name, None)

    def check_process(self, process: Process) -> None:
        """Check for Raft state changes. Called after every callback of a process."""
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
        """Return the last known membership on each machine, including stopped ones."""
        return [self._memberships[name] for name in sorted(self._memberships)]

    def membership_of(self, name: str) -> Any:
        """Return the Raft membership on the named machine, or None if Raft is not running there."""
        core = self._cores.get(name) if self.sim.machines[name].running else None
        return core.membership if core is not None else None

    # ------------------------------------------------------------ membership

    def _check_member_id(self, machine: SimMachine, core: Any) -> None:
        """Check that a member ID stays bound to one disk and is never reused with an empty log."""
        member_id = core.me.id
        disk = (machine.name, machine.storage.generation)
        known = self._member_disks.setdefault(member_id, disk)
        if known != disk:
            self.sim.report_violation(
                "one-seat", f"{machine.name} uses Raft member ID {member_id}, which belongs to {known[0]}"
            )
        elif core.last_index <= 1 < self._acked_index.get(machine.name, 0):
            self.sim.report_violation(
                "one-seat",
                f"{machine.name} reuses Raft member ID {member_id} with an empty log after "
                f"acknowledging entries up to {self._acked_index[machine.name]}",
            )

    def _check_membership_change(self, name: str, core: Any) -> None:
        """Check that member IDs are unique, and that a leader removing a voter leaves a live quorum."""
        before = self._memberships.get(name)
        after = core.membership
        self._memberships[name] = after
        ids = [member.id for member in after.members]
        if len(set(ids)) != len(ids):
            self.sim.report_violation("one-seat", f"{name} has a duplicate Raft member ID: {ids}")
        if before is None or core.raft_state != LEADER or not set(before.voters()) - set(after.voters()):
            return
        voters = after.voters()
        dead = [member_id for member_id in voters if self._is_dead(member_id)]
        if len(dead) * 2 >= len(voters):
            self.sim.report_violation(
                "keeps-quorum",
                f"{name} removed a voter and lost quorum: {len(dead)} of the remaining {len(voters)} "
                "are down",
            )

    def _is_dead(self, member_id: str) -> bool:
        holders = [machine for machine in self.sim.machines.values() if machine.identity.node_id == member_id]
        now = self.sim.loop.now
        return not any(
            machine.stopped_at is None or now - machine.stopped_at < DEAD_MEMBER_TIMEOUT
            for machine in holders
        )

    # ------------------------------------------------------------ safety properties

    def _check_leader(self, name: str, core: Any) -> None:
        """Check for at most one leader per term [Election Safety], which holds every committed entry [Leader
        Completeness].
        """
        self.sim.trace.emit(name, f"became leader: term={core.term}")
        known = self.leaders.setdefault(core.term, name)
        if known != name:
            self.sim.report_violation(
                "one-leader", f"{known} and {name} are both leaders in term {core.term}"
            )
        if core.last_index < self.max_committed:
            self.sim.report_violation(
                "leader-complete",
                f"{name} is leader in term {core.term} with last index {core.last_index}, but entry "
                f"{self.max_committed} is committed",
            )
        elif core.log.term_at(self.max_committed) not in (None, self.committed.get(self.max_committed)):
            self.sim.report_violation(
                "leader-complete",
                f"{name} is leader in term {core.term}, but its entry {self.max_committed} differs "
                "from the committed one",
            )

    def _check_commit(self, name: str, core: Any, commit: int) -> None:
        """Check that committed entries never change [State Machine Safety]."""
        for index in range(self._commits[name] + 1, commit + 1):
            term = core.log.term_at(index)
            if term is None:
                continue
            known = self.committed.setdefault(index, term)
            if known != term:
                self.sim.report_violation(
                    "committed-stays",
                    f"{name} committed entry {index} with term {term}, but it was already committed "
                    f"with term {known}",
                )
        self._commits[name] = commit
        self.max_committed = max(self.max_committed, commit)

    def _check_log_matching(
        self, name: str, index: int, term: int, command: bytes, before: int | None
    ) -> None:
        """Check that equal index and term imply an equal entry and log prefix [Log Matching]."""
        digest = hashlib.blake2b(command, digest_size=8).digest()
        known = self.entries.setdefault((index, term), (digest, -1 if before is None else before))
        if known[0] != digest or (before is not None and known[1] not in (before, -1)):
            self.sim.report_violation(
                "log-matching", f"entry ({index}, {term}) on {name} differs from that of other members"
            )

    def on_applied(self, name: str, index: int, entry: bytes, state: Any) -> None:
        """Check that all members apply the same entries in the same order.

        `state` is the resulting state of the state machine, or a digest of it.
        """
        known = self.applied.setdefault(index, (entry, state))
        if known[0] != entry:
            self.sim.report_violation(
                "same-entries", f"{name} applied a different entry at index {index} than other members"
            )
        elif known[1] != state:
            self.sim.report_violation(
                "same-state", f"state of {name} diverged from other members at index {index}"
            )

    def on_snapshot_loaded(self, name: str, index: int, state: Any) -> None:
        """Check that a loaded snapshot equals the state produced by replaying the log."""
        known = self.applied.get(index)
        if known is not None and known[1] != state:
            self.sim.report_violation(
                "snapshot-is-replay", f"snapshot on {name} at index {index} differs from log replay"
            )

    # ------------------------------------------------------------ durability

    def on_message(self, host: str, target: str, body: Body) -> None:
        """Check that the vote, acknowledgement or term in an outgoing message is already durable."""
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
        """Return the machine and the Raft state that would survive a worst-case power loss now."""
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
                "vote-durable", f"{machine.name} voted in term {term} before persisting the vote"
            )

    def _check_term(self, host: str, term: int) -> None:
        machine, stored = self._durable_state(host)
        if stored.term < term:
            self.sim.report_violation(
                "term-durable", f"{machine.name} acted as leader before persisting term {term}"
            )

    def _check_ack(self, host: str, index: int) -> None:
        machine, stored = self._durable_state(host)
        if stored.entries[-1][1] < index:
            self.sim.report_violation(
                "ack-durable",
                f"{machine.name} acknowledged entry {index}, but its persisted log ends at "
                f"{stored.entries[-1][1]}",
            )

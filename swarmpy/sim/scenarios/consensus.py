"""The consensus scenario: `RaftLog` with a register state machine, clients and faults."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from typing import Any

import msgpack

from swarmpy.adapters.raft import CorruptError, RaftLog, RaftSettings
from swarmpy.adapters.raft.errors import MembershipError
from swarmpy.pki.encryption import PlaintextEncryptor
from swarmpy.ports import AmbiguousError, NoQuorumError, NotLeaderError, Peer, RaftError, RaftMember
from swarmpy.sim.checkers.linearizability import INFINITY, Op, check_effects, check_indexed
from swarmpy.sim.checkers.raft import RaftChecker
from swarmpy.sim.fakes.environment import SimMachine, Simulation, Violation
from swarmpy.sim.fakes.registers import Registers, encode_entry
from swarmpy.sim.faults.nemesis import BASIC_GROUPS, REGISTRY, Nemesis, choose_faults
from swarmpy.sim.scenarios.outcome import Outcome

CLUSTER_ID = "sim"
CONVERGENCE_TIMEOUT = 20.0
"""Virtual seconds after the last fault within which a write must succeed and reach all members."""


class LogDied(OSError):
    """The Raft log failed. The program exits and is restarted."""


class ConsensusScenario:
    """One simulated Raft group."""

    def __init__(
        self,
        seed: int | str,
        *,
        members: int = 3,
        clients: int = 4,
        duration: float = 10.0,
        faults: Sequence[str] | None = None,
        sink: Callable[[str], None] | None = None,
    ) -> None:
        self.sim = sim = Simulation(seed, sink=sink)
        sim.expected_errors = (OSError,)
        sim.is_fatal = lambda error: isinstance(error, CorruptError)
        rng = sim.make_rng("shape")
        self.duration = duration
        self.clients = clients
        self.settings = RaftSettings(
            snapshot_entries=rng.choice((20, 50, 200, 10_000)),
            keep_entries=rng.choice((0, 5, 50)),
            chunk_bytes=rng.choice((64, 4096)),
            apply_entries=rng.choice((1, 3, 1000)),
        )
        self.raft_checker = RaftChecker(sim)
        self.history: list[Op] = []
        self.states: dict[int, dict[str, Any]] = {0: {}}
        self.effects: dict[str, int] = {}
        """Maps a request ID to the index at which it took effect."""
        self.proposed: dict[str, bool | None] = {}
        """Maps a request ID to whether it was appended, or None if that is unknown."""
        self.keys = [f"k{number}" for number in range(3)]
        bootstrap = [self._member(number) for number in range(1, members + 1)]
        self.bootstrap = tuple(bootstrap)
        for member in bootstrap:
            self._add(member.id)
        names = (
            list(faults)
            if faults is not None
            else [name for name, fault in sorted(REGISTRY.items()) if fault.group in BASIC_GROUPS]
        )
        enabled = choose_faults(rng, names) if faults is None else names
        self.nemesis = Nemesis(sim, enabled)
        self.changes_membership = rng.random() < 0.3
        self._last_member_number = members
        sim.loop.after_callback = self.raft_checker.check_process
        sim.net.on_message = self.raft_checker.on_message

    @staticmethod
    def _member(number: int) -> RaftMember:
        return RaftMember(f"n{number}", f"192.168.0.{number}:2377")

    def _add(self, name: str) -> SimMachine:
        machine = self.sim.add_machine(name, f"192.168.0.{name[1:]}", self.program)
        machine.identity = Peer(name, "manager", CLUSTER_ID, name)
        return machine

    # ------------------------------------------------------------ members

    async def program(self, host: SimMachine) -> None:
        """Run a Raft member on `host` until its log fails."""
        name = host.name
        machine = Registers(
            lambda *args: self._on_applied(name, *args),
            lambda *args: self.raft_checker.on_snapshot_loaded(name, *args),
        )
        transport = host.make_transport()
        await transport.start(host.address)
        log = RaftLog(
            name,
            host.address,
            host.make_disk(),
            transport,
            host.clock,
            host.make_entropy(),
            machine,
            PlaintextEncryptor(),
            bootstrap_members=self._bootstrap_of(name),
            settings=self.settings,
            snapshot_disk=host.make_disk(),
        )
        try:
            await log.start()
        except CorruptError as error:
            if not host.disk_corrupted:
                self.sim.report_violation(
                    "honest-disk", f"{name} reports corruption after a plain power loss: {error}"
                )
            raise
        self.raft_checker.attach(host, log)
        host.program_state |= {
            "log": log,
            "machine": machine,
            "leads": lambda: log.status().role.value == "leader",
        }
        await log.failed.wait()
        self._check_failure(host, str(log.failure))
        raise LogDied(str(log.failure))

    def _bootstrap_of(self, name: str) -> tuple[RaftMember, ...] | None:
        return self.bootstrap if any(member.id == name for member in self.bootstrap) else None

    def _check_failure(self, machine: SimMachine, reason: str) -> None:
        expected = ("Input/output", "No space", "is dead")
        if not machine.disk_corrupted and not any(fragment in reason for fragment in expected):
            self.sim.report_violation("no-crash", f"the Raft log on {machine.name} failed: {reason}")

    def _on_applied(self, name: str, index: int, data: bytes, digest: bytes) -> None:
        is_new = index not in self.raft_checker.applied
        self.raft_checker.on_applied(name, index, data, digest)
        if is_new:
            machine = self.sim.machines[name].program_state.get("machine")
            if machine is not None:
                self.states[index] = dict(machine.values)
                self._check_applied_once(msgpack.unpackb(data)[0], machine)

    def _check_applied_once(self, request: str, machine: Registers) -> None:
        at = machine.results[request][0]
        known = self.effects.setdefault(request, at)
        if known != at:
            self.sim.report_violation(
                "applies-once", f"request {request} took effect at {known} and again at {at}"
            )

    # ------------------------------------------------------------ clients

    async def client(self, number: int, until: float) -> None:
        """Issue sequential operations to random members until virtual time `until`."""
        sim = self.sim
        rng = self.sim.make_rng(f"client {number}")
        count = 0
        while sim.loop.now < until:
            await asyncio.sleep(rng.uniform(0.005, 0.15))
            count += 1
            await self._run_operation(number, f"c{number}-{count}", rng)

    async def _run_operation(self, number: int, request: str, rng: Any) -> None:
        up = [host for host in self.sim.running if _is_serving(host)]
        if not up:
            return
        leading = [host for host in up if host.is_leader()]  # may include a deposed leader
        machine = rng.choice(leading if leading and rng.random() < 0.8 else up)
        kind = rng.choice(("read", "write", "write", "cas"))
        key = rng.choice(self.keys)
        op = Op(number, kind, key, self.sim.loop.now, value=request)
        if kind == "cas":
            op.expected = self.sim.machines[machine.name].program_state["machine"].values.get(key)
        tries = 2 if rng.random() < 0.15 else 1
        for _ in range(tries):
            work = self._read(machine, op) if kind == "read" else self._write(machine, op, request)
            await self._run_in_process(machine, work, op)
            if op.ok is not None or not _is_serving(machine):
                break
        self.history.append(op)
        if op.ok and kind != "read" and _is_serving(machine) and rng.random() < 0.1:
            retry = Op(number, kind, key, op.started_at, value=request, expected=op.expected)
            await self._run_in_process(machine, self._write(machine, retry, request), retry)

    async def _run_in_process(self, machine: SimMachine, work: Coroutine[Any, Any, None], op: Op) -> None:
        """Run a client request inside the member's process, which may die in the meantime."""
        task = self.sim.loop.spawn(machine.process, work)
        await asyncio.wait({task}, timeout=4.0)
        op.ended_at = self.sim.loop.now
        if task.done() and task.exception() is not None:
            self.sim.report_crash(machine.name, task.exception() or RuntimeError())

    async def _write(self, machine: SimMachine, op: Op, request: str) -> None:
        log: RaftLog = machine.program_state["log"]
        data = encode_entry(request, op.kind, op.key, op.value, op.expected)
        first = request not in self.proposed
        self.proposed[request] = None
        try:
            index, (at, matched) = await log.propose(data, timeout=3.0)
        except NotLeaderError:
            if first:
                self.proposed[request] = op.ok = False
            return
        except AmbiguousError:
            return
        self.proposed[request] = True
        if op.ended_at == INFINITY:  # otherwise the client has timed out and gets no response
            op.ok = True
            op.matched = matched
            op.index = at
        self._check_acked(machine.name, index, data)

    def _check_acked(self, name: str, index: int, data: bytes) -> None:
        known = self.raft_checker.applied.get(index)
        if known is None or known[0] != data:
            self.sim.report_violation(
                "acked-stays", f"{name} acknowledged an entry that was not applied at index {index}"
            )

    async def _read(self, host: SimMachine, op: Op) -> None:
        log: RaftLog = host.program_state["log"]
        try:
            latest = await log.leader_read_index(timeout=2.0)
            await log.wait_applied(latest.index, timeout=2.0)
        except NotLeaderError, NoQuorumError:
            op.ok = False
            return
        if op.ended_at != INFINITY:
            return
        machine: Registers = host.program_state["machine"]
        op.value, op.index, op.ok = machine.values.get(op.key), machine.index, True

    # ------------------------------------------------------------ run phases

    async def change_membership(self, until: float) -> None:
        """Add a member, remove one or transfer leadership, at random intervals."""
        sim = self.sim
        rng = self.sim.make_rng("reshape")
        while sim.loop.now < until:
            await asyncio.sleep(rng.uniform(0.5, 3.0))
            leader = next((machine for machine in sim.running if machine.is_leader()), None)
            if leader is None:
                continue
            log: RaftLog = leader.program_state["log"]
            voters = [member.id for member in log.status().members if member.id != leader.name]
            action = rng.choice(("add", "remove", "transfer"))
            if action == "add" and len(voters) < 5:
                self._last_member_number += 1
                new_member = self._member(self._last_member_number)
                self._add(new_member.id).start()
                work = log.add_member(new_member, timeout=5.0)
            elif action == "remove" and len(voters) > 2:
                work = log.remove_member(rng.choice(voters), timeout=5.0)
            else:
                work = log.transfer_leadership(None, timeout=3.0)
            sim.trace.emit("operator", f"{action} on {leader.name}")
            task = sim.loop.spawn(leader.process, _ignore_errors(work))
            await asyncio.wait({task}, timeout=8.0)

    async def main(self) -> None:
        """Run clients under faults, heal, then check convergence and the history."""
        sim = self.sim
        for machine in sim.machines.values():
            machine.start()
        until = sim.loop.now + self.duration
        tasks = [asyncio.create_task(self.client(number, until)) for number in range(self.clients)]
        if self.changes_membership:
            tasks.append(asyncio.create_task(self.change_membership(until)))
        await self.nemesis.run(self.duration)
        await asyncio.wait(tasks)
        sim.heal()
        await self.wait_converged()
        self.check_history()

    async def wait_converged(self) -> None:
        """Wait until a write succeeds and all voters apply it. Report a violation on timeout."""
        sim = self.sim
        deadline = sim.loop.now + CONVERGENCE_TIMEOUT
        rng = sim.make_rng("last")
        number = 0
        reason = "no leader"
        while sim.loop.now < deadline:
            await asyncio.sleep(0.1)
            leader = next((machine for machine in sim.running if machine.is_leader()), None)
            if leader is None:
                continue
            number += 1
            op = Op(99, "write", "k0", sim.loop.now, value=number)
            await self._run_in_process(leader, self._write(leader, op, f"last-{number}"), op)
            self.history.append(op)
            if op.ok:
                log: RaftLog = leader.program_state["log"]
                members = [m.id for m in log.status().members if m.voter]
                await asyncio.sleep(rng.uniform(0.5, 1.0))
                lagging = [name for name in members if not self._has_applied(name, op.index)]
                if not lagging:
                    return
                reason = f"{', '.join(lagging)} did not apply entry {op.index}"
        sim.report_violation("converges", f"{CONVERGENCE_TIMEOUT:g} s after the last fault: {reason}")

    def _has_applied(self, name: str, index: int) -> bool:
        host = self.sim.machines[name]
        if host.fatal_error:
            return True
        machine = host.program_state.get("machine")
        return machine is not None and machine.index >= index

    def check_history(self) -> None:
        """Check that the history is linearizable and that no rejected request took effect."""
        reason = check_indexed(self.history, self.states) or check_effects(self.history, self.states)
        if reason is not None:
            self.sim.report_violation("linearizable", reason)
        refused = {request for request, appended in self.proposed.items() if appended is False}
        for index, (data, _) in self.raft_checker.applied.items():
            if msgpack.unpackb(data)[0] in refused:
                self.sim.report_violation("refused-stays-out", f"entry {index} was rejected but applied")

    def run(self) -> Outcome:
        """Run the scenario and return its outcome."""
        sim = self.sim
        try:
            sim.loop.run(self.main())
        except Violation as violation:
            sim.violation = sim.violation or violation
        return Outcome.of(sim, self.nemesis.injected, sum(1 for op in self.history if op.ok))


async def _ignore_errors(work: Coroutine[Any, Any, Any]) -> None:
    """Await a membership operation, which is allowed to fail."""
    try:
        await work
    except RaftError, MembershipError:
        return


def _is_serving(machine: SimMachine) -> bool:
    """Whether the member is running and has finished starting. It may have restarted before a retry."""
    return machine.running and "log" in machine.program_state

"""The cluster scenario: real nodes, managers and agents on simulated machines, in one process."""

import asyncio
import hashlib
import json
import random
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NoReturn

from swarmpy.adapters.raft import CorruptError, RaftLog, RaftSettings
from swarmpy.adapters.raft.errors import DISK_FULL
from swarmpy.features.stacks.plan.releases import execution
from swarmpy.manager import writer
from swarmpy.manager.store import Store
from swarmpy.model import codec
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState
from swarmpy.node.node import Node
from swarmpy.ports import (
    ControlPlane,
    InitRequest,
    JoinRequest,
    Peer,
    RaftRole,
    ReplicatedLog,
    SnapshotData,
    StateMachine,
)
from swarmpy.sim.checkers.addresses import AddressChecker, check_address_waits
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.checkers.connectivity import ConnectivityChecker
from swarmpy.sim.checkers.events import EventChecker
from swarmpy.sim.checkers.linearizability import check_indexed
from swarmpy.sim.checkers.membership import MembershipChecker
from swarmpy.sim.checkers.network import NetworkChecker
from swarmpy.sim.checkers.network_convergence import NetworkConvergenceChecker
from swarmpy.sim.checkers.raft import RaftChecker
from swarmpy.sim.checkers.restarts import RestartChecker
from swarmpy.sim.checkers.slots import SlotChecker
from swarmpy.sim.checkers.snapshots import SnapshotChecker
from swarmpy.sim.checkers.state_encoding import SnapshotEncoder
from swarmpy.sim.checkers.tasks import ContainerChecker, TaskChecker, check_resource_waits
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.dependencies import SimDependencies, deterministic_pki
from swarmpy.sim.fakes.environment import SimMachine, Simulation, Violation
from swarmpy.sim.faults.nemesis import REGISTRY, Nemesis, choose_faults
from swarmpy.sim.mutants.base import Patch, patched
from swarmpy.sim.scenarios.outcome import Outcome
from swarmpy.sim.workloads.clients import Workload
from swarmpy.sim.workloads.features.registry import FEATURES, choose_features
from swarmpy.sim.workloads.operator import Operator
from swarmpy.state.changes import Batch
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.serialization import load as load_state
from swarmpy.streams import backup_file

FORMATION_TIMEOUT = 60.0
"""Virtual seconds within which the cluster must form."""
PLANNER_YIELD_RATE = 0.3
"""Fraction of runs in which leaders yield to the event loop while planning."""
SHORT_LOG_RATE = 0.25
"""Fraction of runs with a log so short that a manager needs a snapshot after 1 to 2 s offline."""
CONVERGENCE_TIMEOUT = 90.0
"""Virtual seconds after the last fault within which the cluster must converge."""
UNHEALTHY_START_TIMEOUT = 900.0
"""Like `CONVERGENCE_TIMEOUT`, but while a new task fails its health check.

A rollback then waits 2 minutes for each slot, and a drain 5 minutes.
"""
FEATURE_SHORTCUTS: list[Patch] = [
    (execution, "MAX_STEPS", 1),  # a release of two services then takes two Raft log entries
    (backup_file, "write", lambda *_: b""),  # scrypt would take longer than the rest of the run
]


def _raft_settings(sim: Simulation, rng: random.Random) -> RaftSettings:
    usual = RaftSettings(snapshot_entries=rng.choice((30, 100, 10_000)), keep_entries=20)
    is_short = sim.make_rng("snapshots").random() < SHORT_LOG_RATE
    return RaftSettings(snapshot_entries=12, keep_entries=2) if is_short else usual


class ClusterScenario:
    """One simulated cluster. m1 initializes it and the other machines join.

    `faults` and `features` are names. With None, the seed chooses them.
    """

    def __init__(
        self,
        seed: int | str,
        *,
        managers: int = 3,
        workers: int = 2,
        clients: int = 2,
        duration: float = 15.0,
        faults: Sequence[str] | None = None,
        features: Sequence[str] | None = (),
        sink: Callable[[str], None] | None = None,
    ) -> None:
        self.sim = sim = Simulation(seed, sink=sink)
        sim.is_fatal = lambda error: isinstance(error, CorruptError)
        rng = sim.make_rng("shape")
        self.duration = duration
        self.settings = _raft_settings(sim, rng)
        self.history_limit = rng.choice((1, 2, 5))
        self.raft_checker = RaftChecker(sim)
        self.latest = ClusterState()
        """The cluster state after the latest entry that any manager has applied."""
        self.encoders: dict[str, SnapshotEncoder] = {}
        """Keyed by machine name."""
        self.states: dict[int, dict[str, Any]] = {0: {}}
        self.formed = False
        self.tokens: dict[str, str] = {}
        self.operator = Operator(self, self.raft_checker, self.add_machine)
        self.slot_checker = SlotChecker(sim)
        self.restart_checker = RestartChecker(self.slot_checker.tasks)
        self.event_checker = EventChecker(self)
        self.network_checker = NetworkChecker(sim)
        self.connectivity_checker = ConnectivityChecker(self.network_checker)
        self.checkers: list[Checker] = [
            MembershipChecker(self, self.raft_checker, self.operator.machines_by_node),
            TaskChecker(),
            self.slot_checker,
            self.restart_checker,
            self.event_checker,
            ContainerChecker(sim),
            AddressChecker(),
            self.network_checker,
            self.connectivity_checker,
            NetworkConvergenceChecker(sim),
            SnapshotChecker(sim),
        ]
        """Called in this order. Only the first violation is reported."""
        for number in range(1, managers + 1):
            self.add_machine(f"m{number}", f"192.168.0.{number}", "manager")
        for number in range(1, workers + 1):
            self.add_machine(f"w{number}", f"192.168.1.{number}", "worker")
        chosen = choose_features(sim.make_rng("features")) if features is None else features
        self.features = {name: FEATURES[name](self.operator) for name in chosen}
        self.checkers += self.features.values()
        # The features take the place of one client, so that a run with them is not much slower.
        self.workload = Workload(self, clients - 1 if chosen else clients, networks=True)
        self.workload.extensions += [feature.extend_spec for feature in self.features.values()]
        names = list(faults) if faults is not None else choose_faults(rng, sorted(REGISTRY))
        self.nemesis = Nemesis(sim, names, interval=(0.3, 2.5), operator=self.operator)
        sim.loop.after_callback = self.raft_checker.check_process
        sim.net.on_message = self.raft_checker.on_message

    # ------------------------------------------------------------ programs

    async def program(self, machine: SimMachine) -> None:
        """Run a node's daemon on `machine`."""
        changed = asyncio.Event()
        node = Node(SimDependencies(machine, self.settings, self._instrument_log), changed.set)
        machine.program_state |= {"node": node, "leads": lambda: self._is_leader(node)}
        machine.program_state["listener"] = asyncio.create_task(self.event_checker.listen(machine, node))
        await node.start()
        if machine.disk_corrupted:  # on a full disk, corruption is detected only once space is freed
            await self._wait_until(
                lambda: DISK_FULL not in node.view().error, f"{machine.name} has free disk space"
            )
        view = node.view()
        if view.state == "error" and machine.disk_corrupted:
            self._fail_corrupted(machine, view.error)
        if view.state == "active" and machine.disk_corrupted:
            self.sim.trace.emit(machine.name, "disk corruption was harmless")
            machine.disk_corrupted = False
        while True:
            changed.clear()
            if node.view().state == "inactive":
                await self._init_or_join(machine, node)
            machine.program_state["joined"] = True
            await changed.wait()
            await self._wait_to_rejoin(machine, node)

    def _fail_corrupted(self, machine: SimMachine, reason: str) -> NoReturn:
        """Fail a node with a corrupt disk, checking that its error message explains how to recover."""
        if "join" not in reason:
            self.sim.report_violation(
                "damage-is-explained",
                f"{machine.name} reports a corrupt disk without recovery advice: {reason}",
            )
        raise CorruptError(reason)

    async def _wait_to_rejoin(self, machine: SimMachine, node: Node) -> None:
        """If the node has left or was removed, wait a random time and prepare it to rejoin."""
        while node._member is None and node.view().state in ("inactive", "error"):
            machine.program_state["joined"] = False
            await asyncio.sleep(self.operator.rng.uniform(0.2, 3.0))
            if node.view().state == "inactive":
                return
            with suppress(ClusterError):
                await node.leave(force=True)

    async def _init_or_join(self, machine: SimMachine, node: Node) -> None:
        if machine.name == "m1" and not self.formed:
            spec = json.dumps({"Orchestration": {"TaskHistoryRetentionLimit": self.history_limit}})
            request = InitRequest(
                listen_address=machine.address, advertise_address=machine.address, spec=spec
            )
            tunnels = self.features.get("tunnels")
            await node.init(replace(request, underlay=tunnels.underlay) if tunnels else request)
            return
        while node.view().state != "active":
            joining = JoinRequest(
                (self.operator.join_address(machine),),
                self.tokens[machine.role],
                listen_address=machine.address,
                advertise_address=machine.address,
            )
            try:
                await node.join(joining)
            except ClusterError as error:
                self.sim.trace.emit(machine.name, f"join failed, retrying: {error}")
                if node.view().state == "error":  # admitted, but removed before the join completed
                    with suppress(ClusterError):
                        await node.leave(force=True)
                await asyncio.sleep(0.5)

    @staticmethod
    def _is_leader(node: Node) -> bool:
        member = node._member
        manager = member._manager if member is not None else None
        return manager is not None and manager.log.status().role is RaftRole.LEADER

    def _instrument_log(self, host: SimMachine, member_id: str, log: RaftLog, machine: StateMachine) -> None:
        if host.identity.node_id != member_id:
            self.raft_checker.forget(host)
            host.identity = Peer(member_id, "manager", "", "")
        assert isinstance(machine, Store)
        apply = machine.apply
        start = log.start
        load = machine.load

        def checked_apply(index: int, entry: bytes) -> bool:
            before = machine.state
            try:
                accepted = apply(index, entry)
                self._on_applied(host.name, index, entry, before, machine.state)
                self.event_checker.on_state_change(host, machine)
            except Exception as error:
                self.sim.report_crash(host.name, error)
                raise
            return accepted

        def checked_load(snapshot: SnapshotData) -> Callable[[], None]:
            install = load(snapshot)

            def checked_install() -> None:
                install()
                self.event_checker.on_state_change(host, machine)
                if machine.state.version:
                    self.raft_checker.on_snapshot_loaded(
                        host.name, machine.state.version, SnapshotEncoder().encode(load_state(snapshot))
                    )

            return checked_install

        async def checked_start() -> None:
            await start()
            self.raft_checker.attach(host, log)

        machine.apply = checked_apply  # type: ignore[method-assign]  # instruments this instance only
        machine.load = checked_load  # type: ignore[method-assign]  # as above
        log.start = checked_start  # type: ignore[method-assign]  # as above

    # ------------------------------------------------------------ safety checks

    def _on_applied(
        self, name: str, index: int, entry: bytes, before: ClusterState, after: ClusterState
    ) -> None:
        is_new = index not in self.raft_checker.applied
        snapshot = self.encoders.setdefault(name, SnapshotEncoder()).encode(after)
        self.raft_checker.on_applied(name, index, entry, snapshot)
        if not is_new:
            return
        self.sim.trace.mark(hashlib.blake2b(b"".join(snapshot), digest_size=12).digest())
        self.states[index] = {service.id: service.spec for service in after.services}
        if after is before:
            return
        batch = codec.decode(Batch, entry)
        if batch.based_on != before.version:
            self.sim.report_violation(
                "deposed-writes-nothing",
                f"entry {index} is based on state version {batch.based_on} but changed version "
                f"{before.version}",
            )
        self.latest = after
        transition = Transition(name, before, after, batch.changes)
        for checker in self.checkers:
            for rule, message in checker.check_transition(transition):
                self.sim.report_violation(rule, message)

    # ------------------------------------------------------------ cluster view

    def control(self, machine: SimMachine) -> ControlPlane | None:
        """Return the machine's control API, or None if it runs no manager."""
        node: Node | None = machine.program_state.get("node") if machine.running else None
        return node.control if node is not None else None

    def add_machine(self, name: str, host: str, role: str) -> SimMachine:
        """Create a stopped machine and report its Engine's container events to the checkers."""
        machine = self.sim.add_machine(name, host, self.program, role)
        machine.dockerd.on_start = partial(self._on_container_start, machine)
        machine.dockerd.on_signal = partial(self.network_checker.on_container_stop, machine)
        machine.dockerd.on_loss = self.slot_checker.updates.on_container_lost
        return machine

    def _on_container_start(self, machine: SimMachine, container: Container) -> None:
        running = [
            (item, other.name)
            for other in self.sim.machines.values()
            for item in other.dockerd.all_containers
            if item.state == "running" and item is not container
        ]
        for rule, message in self.slot_checker.check_container_start(container, machine.name, running):
            self.sim.report_violation(rule, message)
        for rule, message in self.restart_checker.check_container_start(machine, container):
            self.sim.report_violation(rule, message)
        self.network_checker.on_container_start(machine, container)
        for feature in self.features.values():
            feature.on_container_start(machine, container)

    def latest_state(self) -> ClusterState:
        """Return the cluster state after the latest entry that any manager has applied."""
        return self.latest

    def state_of(self, machine: SimMachine) -> ClusterState | None:
        """Return the cluster state that the machine has applied, or None if it runs no manager."""
        member: Any = getattr(machine.program_state.get("node"), "_member", None)
        return member._manager.store.state if member is not None and member._manager is not None else None

    def log_of(self, machine: SimMachine) -> ReplicatedLog | None:
        """Return the machine's Raft log, or None if it runs no manager."""
        member: Any = getattr(machine.program_state.get("node"), "_member", None)
        return member._manager.log if member is not None and member._manager is not None else None

    def leader_state(self) -> ClusterState | None:
        """Return the leader's cluster state, or None if there is no leader."""
        machine = next((host for host in self.sim.running if host.is_leader()), None)
        if machine is None:
            return None
        return self.state_of(machine)

    # ------------------------------------------------------------ run phases

    async def main(self) -> None:
        """Form the cluster, run clients under faults, heal, and check convergence."""
        sim = self.sim
        await self.form()
        until = sim.loop.now + self.duration
        clients = [asyncio.create_task(client) for client in self.workload.clients(until)]
        clients += [asyncio.create_task(feature.run(until)) for feature in self.features.values()]
        await self.nemesis.run(self.duration)
        await asyncio.gather(*clients)
        sim.heal()
        sim.trace.emit("operator", "all faults healed")
        repair_task = asyncio.create_task(self.operator.repair_forever())
        await self.wait_converged()
        for feature in self.features.values():
            await feature.finish()
        repair_task.cancel()
        await self.operator.wait_idle()
        self.run_final_checks()

    async def form(self) -> None:
        """Initialize the cluster on m1 and join all other machines."""
        sim = self.sim
        first = sim.machines["m1"]
        first.start()
        await self._wait_until(lambda: bool(first.program_state.get("joined")), "m1 initializes the cluster")
        state = self.leader_state()
        await self._wait_until(lambda: self.leader_state() is not None, "m1 leads")
        state = self.leader_state()
        assert state is not None
        assert state.cluster is not None
        self.tokens = {"manager": state.cluster.manager_token, "worker": state.cluster.worker_token}
        for machine in sim.machines.values():
            if machine is not first:
                machine.start()
        await self._wait_until(self._all_ready, "every node is ready")
        self.formed = True
        for checker in self.checkers:
            checker.start()
        sim.trace.emit("operator", f"cluster formed: nodes={len(sim.machines)}")

    def _all_ready(self) -> bool:
        state = self.leader_state()
        joined = all(machine.program_state.get("joined") for machine in self.sim.machines.values())
        if state is None:
            return False
        ready = sum(node.status.state is NodeState.READY for node in state.nodes)
        return joined and ready == len(self.sim.machines)

    async def _wait_until(self, condition: Callable[[], bool], description: str) -> None:
        deadline = self.sim.loop.now + FORMATION_TIMEOUT
        while not condition():
            if self.sim.loop.now > deadline:
                self.sim.report_violation(
                    "forms", f"timed out after {FORMATION_TIMEOUT:g} s waiting until {description}"
                )
            await asyncio.sleep(0.1)

    async def wait_converged(self) -> None:
        """Wait until all convergence checks pass. Report a violation on timeout."""
        sim = self.sim
        healed_at, timeout = sim.loop.now, CONVERGENCE_TIMEOUT
        failure = ("converges", "no leader")
        while sim.loop.now < healed_at + timeout:
            await asyncio.sleep(0.5)
            state = self.leader_state()
            if state is None:
                continue
            found = next(self._check_converged(state), None)
            if found is None:
                sim.trace.emit("operator", "cluster converged")
                return
            failure = found
            if found[0] in ("update-ends", "drained-empty") and any(state.unhealthy_tasks()):
                timeout = UNHEALTHY_START_TIMEOUT
        sim.report_violation(failure[0], f"{timeout:g} s after the last fault: {failure[1]}")

    def _check_converged(self, state: ClusterState) -> Iterator[CheckFailure]:
        lacking_addresses, failures = check_address_waits(state)
        yield from failures
        lacking_resources, failures = check_resource_waits(state)
        yield from failures
        blocked = {key for feature in self.features.values() for key in feature.blocked_services(state)}
        for checker in self.checkers:
            yield from checker.check_converged(state, lacking_addresses | lacking_resources | blocked)

    def run_final_checks(self) -> None:
        """Check that the history is linearizable and that no handler failed."""
        sim = self.sim
        reason = check_indexed(self.workload.history, self.states) or self.workload.check_writes(self.states)
        if reason is not None:
            sim.report_violation("linearizable", reason)
        if sim.net.handler_errors:
            sim.report_violation("no-crash", sim.net.handler_errors[0])
        if sim.loop.unhandled_errors:
            sim.report_violation("no-crash", sim.loop.unhandled_errors[0])

    def _planner_yield_patches(self) -> list[Patch]:
        """Return patches that make the leader yield while planning, in some runs.

        Planning takes no virtual time, so it would otherwise never yield as it does with thousands of tasks.
        """
        return (
            [(writer, "PLAN_TIME_SLICE", -1.0)]
            if self.sim.make_rng("minds").random() < PLANNER_YIELD_RATE
            else []
        )

    def run(self) -> Outcome:
        """Run the scenario and return its outcome."""
        sim = self.sim
        patches = [*self._planner_yield_patches(), *(FEATURE_SHORTCUTS if self.features else ())]
        try:
            with deterministic_pki(str(sim.seed)), patched(patches):
                sim.loop.run(self.main())
        except Violation as violation:
            sim.violation = sim.violation or violation
        outcome = Outcome.of(sim, self.nemesis.injected, sum(1 for op in self.workload.history if op.ok))
        outcome.features = {name: feature.completed for name, feature in self.features.items()}
        return outcome

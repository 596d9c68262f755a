"""The repairs scenario: automatic repairs must not cost a site more visits than doing nothing.

A seed chooses a web service, a database and other services, which declare only some of what they call, and
one or two faults: containers crash or deadlock, paths break, and machines or daemons stop. For five minutes,
two visitors a second come through a load balancer that checks the nodes' health path. A visit fails after
10 s.

The seed runs first with repairs on, and then with repairs paused and path verdicts ignored. The second run is
skipped if the first lost no more visits than `TOLERANCE` allows, since it then passes whatever the second
would lose.
"""

import asyncio
import json
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

from swarmpy.model.commands import CreateNetwork, CreateService, PauseRepairs
from swarmpy.model.network.addressing import strip_prefix
from swarmpy.model.network.dataplane import OverlayProbe
from swarmpy.plan import pause
from swarmpy.plan.paths import verdicts
from swarmpy.plan.problem_types import HOUR
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.network import agent_of
from swarmpy.sim.fakes.applications import OK, Applications
from swarmpy.sim.fakes.environment import SimMachine, Violation
from swarmpy.sim.fakes.prober import Underlay
from swarmpy.sim.faults.base import Undo, no_undo, take_down
from swarmpy.sim.mutants.base import patched
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.sim.scenarios.outcome import Outcome
from swarmpy.sim.workloads import sites
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup

SERVICE_FAULTS = ("crash", "outage", "deadlock", "deadlock-all")
MACHINE_FAULTS = ("overlay-blocked", "cut-pair", "cut-off", "kill", "power-cut", "blackout")
FAULTS = SERVICE_FAULTS + MACHINE_FAULTS
FREQUENT_FAULTS = ("crash", "outage", "outage", "overlay-blocked", "overlay-blocked")
"""These faults are drawn more often, because an automatic repair has the most ways to misjudge them."""
VISITS, VISIT_INTERVAL = 600, 0.5
CLIENT_TIMEOUT = 10.0
"""Seconds after which a visitor gives up."""
TOLERANCE = 0.05
"""The share of all visits that repairs may cost."""
QUIET_TIME = 20.0
"""Seconds for which all must be well after the last fault. The remaining visits then count as served."""


def run_repairs(seed: int, **options: Any) -> Outcome:
    """Run a seed with repairs and, if many visits fail, again without repairs.

    Return the first run's outcome, unless only the second run has violated an invariant.
    """
    repaired = RepairScenario(seed, is_paused=False, **options)
    outcome = repaired.run()
    outcome.features["failed visits"] = repaired.failed
    if outcome.violation or repaired.failed <= TOLERANCE * VISITS:
        return outcome
    control = RepairScenario(seed, is_paused=True, **options)
    with patched([(verdicts, "_judge", lambda *_: {})]):
        control_outcome = control.run()
    if control_outcome.violation:
        return control_outcome
    outcome.features["without repairs"] = control.failed
    if repaired.failed - control.failed > TOLERANCE * VISITS:
        message = f"{repaired.failed} of {VISITS} visits failed with repairs, and {control.failed} without"
        outcome.violation = Violation("do-no-harm", message)
    return outcome


class RepairScenario(LeaderFaultScenario):
    """One of a seed's two runs. Visitors come through a load balancer that checks the nodes' health path."""

    NAME, ROUNDS = "repairs", 1

    def __init__(
        self, seed: int, *, is_paused: bool, faults: Sequence[str] | None = None, **options: Any
    ) -> None:
        super().__init__(seed, faults=FAULTS + FREQUENT_FAULTS if faults is None else faults, **options)
        self._is_paused = is_paused
        self._applications = Applications(self.sim, lambda: self._state)
        self.site = sites.random_site(self.sim.make_rng("site"), list(self.sim.machines))
        self.failed = 0
        self._troubled_at = 0.0
        underlay = Underlay(lambda source, target: not self.sim.net.is_blocked(source, target))
        for machine in self.sim.machines.values():
            machine.kernel.underlay = underlay
            machine.kernel.path_prober.answered = partial(self._is_answered, machine)
            machine.kernel.proxy.ask = partial(self._ask, machine)

    def _is_answered(self, machine: SimMachine, probe: OverlayProbe) -> bool:
        tables = agent_of(machine)._reconciler.tables.values()
        members = (one for table in tables for one in (*table.nodes, *table.endpoints))
        hosts = (one.vtep for one in members if one.mac == probe.target.mac)
        return any(self._applications.reaches(machine.host, host) for host in hosts)

    def _ask(self, machine: SimMachine, address: str) -> int | None:
        container = self._applications.connect(machine.host, address)
        return self._applications.status(container) if container else None

    def _check(self) -> None:
        for machine in self.sim.machines.values():
            cut = (one for one in self._state.nodes if not self._applications.reaches(machine.host, one.vtep))
            machine.kernel.proxy.unreachable = {strip_prefix(each) for one in cut for each in one.ingress}

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        for name in self._applications.programs:
            yield from self._unconverged(name)
            for container in self._applications.containers(name):
                if container.health not in ("", "healthy") or not self._applications.passes_check(container):
                    yield f"container {container.name} is not well"
        if any(node.description.broken_paths or node.description.path_verdict for node in self._state.nodes):
            yield "a path counts as broken"

    async def _deploy(self, control: ControlPlane, _state: ClusterState) -> None:
        network = {"Name": sites.NETWORK, "Driver": "overlay"}
        await control.submit(CreateNetwork(id=sites.NETWORK, spec=json.dumps(network)))
        for one in self.site:
            self.sim.trace.emit("operator", str(one))
            self._applications.add(one.name, one.program)
            await control.submit(CreateService(id=one.name, spec=json.dumps(one.spec())))
            if one.name == "api":  # a slow start behind a slow start would fail the health check of `web`
                await asyncio.sleep(one.program.start_time)

    async def _set_pause(self, control: ControlPlane, _state: ClusterState) -> None:
        """Pause repairs if this run is the one without them.

        Both runs write the same number of Raft log entries, so that they stay alike until a repair acts.
        """
        await control.submit(PauseRepairs(duration=HOUR))
        await control.submit(PauseRepairs(duration=HOUR if self._is_paused else 0))

    def _break_service(self, fault: str, name: str) -> Undo:
        applications = self._applications
        if fault == "outage":
            applications.broken.add(name)
            return partial(applications.broken.discard, name)
        containers = sorted(applications.containers(name), key=lambda one: one.name)
        victims = containers if fault == "deadlock-all" else containers[:1]
        for container in victims:
            if fault == "crash":
                applications.crash(container)
            else:
                container.is_deadlocked = True
        return no_undo

    def _break_machine(self, fault: str, victim: SimMachine, other: SimMachine) -> Undo:
        machines = self.sim.machines.values()
        if fault == "overlay-blocked":
            self._applications.overlay_blocked.add(victim.host)
            return partial(self._applications.overlay_blocked.discard, victim.host)
        if fault == "cut-pair":
            return self.sim.net.partition([victim.host], [other.host])
        if fault == "cut-off":
            return self.sim.net.partition([victim.host], [one.host for one in machines])
        victims = list(machines) if fault == "blackout" else [victim]
        for machine in victims:
            take_down(machine, power=fault != "kill")

        def start() -> None:
            for machine in victims:
                machine.start()

        return start

    async def _inject(self, number: int) -> None:
        """Run one fault. Its own random generator makes it the same in both runs."""
        rng = self.sim.make_rng(f"fault {number}")
        if not self._faults or (number and rng.random() < 0.5):
            return
        await asyncio.sleep(number * rng.uniform(0, 60))
        fault = rng.choice(self._faults)
        if fault in SERVICE_FAULTS:
            used = (name for one in self.site for name in (*one.program.calls, *one.program.check_calls))
            target = rng.choice(["web", *used])
            undo = self._break_service(fault, target)
        else:
            machines = self.sim.machines
            victim = machines[rng.choice([*machines, *(one.node for one in self.site if one.node)])]
            other = rng.choice([one for one in machines.values() if one is not victim] or [victim])
            target = f"{victim.name},{other.name}" if fault == "cut-pair" else victim.name
            undo = self._break_machine(fault, victim, other)
        self._nemesis.injected[fault] += 1
        self.sim.trace.emit("operator", f"fault injected: kind={fault} target={target}")
        if undo is not no_undo:
            await asyncio.sleep(rng.choice((20, 60, 220)))
            self.sim.trace.emit("operator", f"fault ended: kind={fault} failed_visits={self.failed}")
            undo()

    async def _visit(self, number: int) -> None:
        machines = [one for one in self.sim.machines.values() if one.host not in self.sim.net.powered_off]
        proxies = [one.kernel.proxy for one in machines]
        healthy = [one for one in proxies if one.config and not one.config.cut_off]
        with suppress(ConnectionError, TimeoutError):
            async with asyncio.timeout(CLIENT_TIMEOUT):
                if entries := healthy or proxies:
                    answer = await entries[number % len(entries)].request(sites.HOST)
                    if answer.status == OK:
                        self._completed += 1
                        return
        self.failed += 1
        self._troubled_at = self.sim.loop.now

    async def main(self) -> None:
        """Deploy the stack, and visit it while the faults run."""
        sim = self.sim
        await self._begin(self._deploy, timeout=60)
        await self._attempt(self._set_pause)
        await asyncio.sleep(1)
        assert pause.is_paused(self._state) == self._is_paused, "the cluster refused the pause"
        async with TaskGroup() as group:
            faults = [group.create_task(self._inject(number)) for number in range(2)]
            for number in range(VISITS):
                if not all(one.done() for one in faults) or any(self._unsettled()):
                    self._troubled_at = sim.loop.now
                elif sim.loop.now > self._troubled_at + QUIET_TIME:
                    break
                group.create_task(self._visit(number))
                await asyncio.sleep(VISIT_INTERVAL)

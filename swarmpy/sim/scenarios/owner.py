"""The owner scenario: users deploy, roll back, restore, import, move and remove data through the real CLI.

The cluster has default settings, and so the built-in repository. Faults strike while the commands run.
sim/checkers/rows.py has the model, and sim/workloads/owner.py the users.
"""

import asyncio
import math
import shlex
from collections.abc import Callable, Iterator, Sequence
from itertools import count
from typing import Any

from swarmpy.api import doctor
from swarmpy.model.commands import CreateUser
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Credential, Service, User
from swarmpy.plan.releases import history
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.rows import Ledger
from swarmpy.sim.fakes.api import Connection, SimApi
from swarmpy.sim.fakes.environment import SimMachine, Simulation
from swarmpy.sim.fakes.terminal import Connect, Output, get, run_command, simulated_clients
from swarmpy.sim.faults.base import REGISTRY
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.mutants.base import Patch, patched
from swarmpy.sim.scenarios.operated import OBSERVE_INTERVAL, SETTLE_TIMEOUT, OperatedScenario
from swarmpy.sim.scenarios.outcome import Outcome
from swarmpy.sim.scenarios.volumes import FAULTS
from swarmpy.sim.workloads.clones import CLONE, CloningOwner
from swarmpy.sim.workloads.owner import DEPLOYER, OWNER
from swarmpy.sim.workloads.shops import BAD_WEB, Applications
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import backup_file

SHAPES = ((1, 1), (1, 2), (1, 0), (1, 2), (3, 0))
"""Managers and workers, by seed."""
STEPS, FINAL_UNDOS = 8, 2
FAULT_DELAYS = (0.02, 0.2, 0.6, 1.2, 2.0, 4.0)
"""Seconds from the start of a command to its fault, give or take a half."""
WRITE_INTERVAL = 1.0
SHORTCUTS: list[Patch] = [(backup_file, "write", lambda *_: b""), (doctor, "TIME_SLICE", math.inf)]
"""Patches for speed and determinism.

The backup file is not written, because scrypt is slow and this scenario never restores the cluster state. The
doctor does not yield, because a slice of real time would vary between runs.
"""


class OwnerScenario(OperatedScenario):
    """Runs the users' steps one at a time. After each step, the cluster must settle."""

    def __init__(
        self,
        seed: int,
        managers: int,
        workers: int,
        faults: Sequence[str],
        sink: Callable[[str], None] | None,
    ) -> None:
        sim = Simulation(seed, sink=sink, max_time=4 * STEPS * SETTLE_TIMEOUT)
        super().__init__(sim, sim.make_rng("cluster"), managers, workers)
        self._faults = faults
        self._nemesis = Nemesis(sim, ())
        self._pids = count(100)
        self._written_at = 0.0
        ledger = Ledger(sim)
        self._applications = Applications(sim, ledger)
        self.owner = CloningOwner(sim, sim.make_rng("owner"), self, ledger, self._applications)

    def _check(self) -> None:
        if any(one.restart_on_heal and not one.running for one in self.sim.machines.values()):
            self._applications.is_disturbed = True
        if self.sim.loop.now >= self._written_at + WRITE_INTERVAL:
            self._written_at = self.sim.loop.now
            self._applications.write_rows()

    def _choose_manager(self, user: str) -> tuple[SimMachine, Connect]:
        machine = self._rng.choice([one for one in self.sim.with_role("manager") if one.running])
        pid = next(self._pids)

        async def connect() -> Connection:
            held = machine.program_state
            if "node" not in held:
                raise ConnectionRefusedError
            if "api" not in held:
                held["api"] = SimApi(machine, held["node"], held["dependencies"])
            api: SimApi = held["api"]
            return await api.connect(None if user == OWNER else self._state.users[user], pid)

        return machine, connect

    async def create_deployer(self) -> None:
        """Create the deployer of the stack acme."""
        await self._attempt(_create_deployer)
        await asyncio.sleep(2 * OBSERVE_INTERVAL)

    async def get(self, user: str, path: str) -> Any:
        """Return the JSON at a path of the API."""
        machine, connect = self._choose_manager(user)
        return await get(path, machine.clock, connect)

    async def run_cli(self, user: str, command: str, stdin: bytes = b"") -> Output:
        """Run a command line on a manager. It must end."""
        machine, connect = self._choose_manager(user)
        self.sim.trace.emit(user, f"{machine.name}$ {command}")
        try:
            async with asyncio.timeout(SETTLE_TIMEOUT):
                output = await run_command(shlex.split(command)[1:], machine.clock, connect, stdin)
        except TimeoutError:
            self.sim.report_violation("not-stuck", f"'{command}' has not ended in {SETTLE_TIMEOUT:g} s")
            return Output(1, "")
        for line in (*output.text.splitlines(), f"exit code {output.code}"):
            self.sim.trace.emit(user, f"  {line}")
        self._completed += not output.code
        return output

    async def strike(self) -> None:
        """Inject a fault soon, and undo it after a while."""
        rng = self.sim.fault_rng
        if not self._faults:
            return
        await asyncio.sleep(rng.choice(FAULT_DELAYS) * rng.uniform(0.5, 1.5))
        name = rng.choice(self._faults)
        self.sim.trace.emit("nemesis", name)
        if undo := REGISTRY[name].inject(self.sim, None, rng):
            self._nemesis.injected[name] += 1
            self._applications.is_disturbed = True
            await asyncio.sleep(rng.uniform(1.0, 15.0))
            undo()

    async def settle(self) -> None:
        """End all faults, and wait until nothing has been under way for a moment."""
        self._check()
        self.sim.heal()
        deadline = self.sim.loop.now + SETTLE_TIMEOUT
        quiet_since = self.sim.loop.now
        while self.sim.loop.now < quiet_since + (5.0 if self._applications.is_disturbed else 1.0):
            await asyncio.sleep(0.5)
            if problem := next(self._unsettled(), None):
                quiet_since = self.sim.loop.now
                if quiet_since > deadline:
                    self.sim.report_violation("not-stuck", f"{SETTLE_TIMEOUT:g} s after a command: {problem}")
        self._applications.is_disturbed = False

    def _unsettled(self) -> Iterator[str]:
        state = self._state
        yield from self._missing_nodes()
        yield from (f"release {one.number} of {one.stack} has not ended" for one in history.running(state))
        yield from (f"snapshot {one.id} has not ended" for one in state.snapshots if not one.ended)
        busy = (*state.held_volumes(), *state.moving_volumes())
        yield from (f"volume {one.name} is held or being moved" for one in busy)
        for volume in state.restoring_volumes():
            if volume.restore is not None and volume.restore.phase != "failed":
                yield f"volume {volume.name} is being restored"
        for service in state.services:
            if not service.view.is_job and not self._is_at_rest(service):
                yield f"service {service.name} does not run"
        for shop in self.owner.shops:
            if not history.service_names(state, shop.name) and self._applications.running(f"{shop.name}_db."):
                yield f"stack {shop.name} is removed, and still runs"

    def _is_at_rest(self, service: Service) -> bool:
        """Return whether the service runs, or has a reason not to."""
        containers = self._applications.running(f"{service.name}.")
        good = {one.task_id for _, one in containers if not one.image.startswith(BAD_WEB)}
        tasks = (task for task in self._state.tasks_of(service.id) if task.id in good)
        running = sum(task.status.state is task.desired is TaskState.RUNNING for task in tasks)
        if running >= service.view.replicas:
            return True
        is_paused = service.update is not None and "paused" in service.update.state
        return is_paused and service.view.task_template.container.image.startswith(BAD_WEB)

    async def main(self) -> None:
        """Form the cluster, and let the users work."""
        self.sim.heal()
        await self._wait_for(self._missing_nodes)
        await self.owner.begin()
        for _ in range(STEPS):
            await self.owner.step()
        await self.owner.finish(FINAL_UNDOS)
        await self.owner.rehearse()


async def _create_deployer(control: ControlPlane, _state: ClusterState) -> None:
    """Create the user without the CLI, which would open the TLS listener's real port."""
    credentials = (Credential("0" * 64),)
    user = User(id=DEPLOYER, name=DEPLOYER, role="deployer", stacks=("acme", CLONE), credentials=credentials)
    await control.submit(CreateUser(user=user))


def run_owner(
    seed: int,
    *,
    managers: int | None,
    workers: int | None,
    faults: Sequence[str] | None,
    sink: Callable[[str], None] | None,
) -> Outcome:
    """Run a seed. The arguments that are None are chosen by the seed."""
    shape = SHAPES[seed % len(SHAPES)]
    scenario = OwnerScenario(
        seed,
        managers or shape[0],
        shape[1] if workers is None else workers,
        FAULTS if faults is None else faults,
        sink,
    )
    with simulated_clients(), patched(SHORTCUTS):
        outcome = scenario.run()
    outcome.features = dict(sorted(scenario.owner.counts.items()))
    return outcome

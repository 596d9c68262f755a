"""The base of scenarios that run in rounds. In each round, the leader dies during one long operation."""

import asyncio
import json
from collections.abc import Callable, Iterator, Sequence

from swarmpy.model.commands import CreateService, UpdateService
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.releases import history
from swarmpy.ports import ControlPlane
from swarmpy.sim.fakes.environment import Simulation
from swarmpy.sim.faults.base import REGISTRY
from swarmpy.sim.faults.nemesis import Nemesis
from swarmpy.sim.scenarios.operated import SETTLE_TIMEOUT, OperatedScenario
from swarmpy.sim.workloads.databases import Operation
from swarmpy.state.cluster_state import ClusterState


class LeaderFaultScenario(OperatedScenario):
    """Subclasses set their `NAME` and the number of `ROUNDS`."""

    NAME: str
    ROUNDS: int
    FAULTS: tuple[str, ...] = ("kill-leader", "blackout")

    def __init__(
        self,
        seed: int,
        *,
        managers: int,
        workers: int,
        faults: Sequence[str] | None = None,
        sink: Callable[[str], None] | None = None,
    ) -> None:
        sim = Simulation(seed, sink=sink, max_time=(self.ROUNDS + 2) * 2 * SETTLE_TIMEOUT)
        super().__init__(sim, sim.make_rng(self.NAME), managers, workers)
        self._faults = self.FAULTS if faults is None else faults
        self._nemesis = Nemesis(sim, ())

    def _unsettled(self) -> Iterator[str]:
        """Yield what keeps the cluster from being at rest."""
        yield from self._missing_nodes()
        yield from (f"release {release.number} has not ended" for release in history.running(self._state))
        yield from self._unconverged(*self._state.services.rows)

    def _unconverged(self, *keys: str) -> Iterator[str]:
        for key in keys:
            if (service := self._state.services.get(key)) is None:
                yield f"service {key} has not been created"
            elif not compute_progress(self._state, service).converged:
                yield f"service {service.name} has not converged: {service.update}"

    async def _begin(self, operation: Operation, timeout: float = 20.0) -> None:
        """Form the cluster, run the first operation, and wait for its effect."""
        self.sim.heal()
        await self._wait_for(self._missing_nodes)
        await self._attempt(operation, timeout)
        await self._wait_for(self._unsettled)

    async def _recover(self) -> None:
        """End all faults, and wait until the cluster is at rest."""
        self.sim.heal()
        await self._wait_for(self._unsettled)

    async def _strike(self) -> None:
        """Inject one fault, and undo it after a while."""
        name = self._rng.choice(self._faults) if self._faults else ""
        if name and (undo := REGISTRY[name].inject(self.sim, None, self._rng)):
            self._nemesis.injected[name] += 1
            await asyncio.sleep(self._rng.uniform(1.0, 15.0))
            undo()


async def apply_spec(control: ControlPlane, state: ClusterState, key: str, spec: str) -> None:
    """Create the service with the ID `key`, or update it."""
    if (service := state.services.get(key)) is None:
        await control.submit(CreateService(id=key, spec=spec))
    else:
        await control.submit(UpdateService(service=key, version=service.version, spec=spec))


def routed_spec(name: str, host: str, image: str, replicas: int, labels: dict[str, str] | None = None) -> str:
    """Return the spec of a service that has a route."""
    labels = (labels or {}) | {ROUTES_LABEL: f"{host},port=80,tls=off"}
    template = {"ContainerSpec": {"Image": image}}
    mode = {"Replicated": {"Replicas": replicas}}
    return json.dumps({"Name": name, "Labels": labels, "TaskTemplate": template, "Mode": mode})

"""The interface between the cluster scenario and a feature's workload."""

import asyncio
from collections.abc import Iterable
from typing import Any

from swarmpy.model.errors import ClusterError
from swarmpy.model.ids import random_id
from swarmpy.model.network.tunnels import UnderlaySpec
from swarmpy.sim.checkers.base import Checker
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.workloads.databases import Operation
from swarmpy.sim.workloads.operator import Operator
from swarmpy.state.cluster_state import ClusterState


class Feature(Checker):
    """A client that uses one feature through random managers. Only `operations` must be overridden."""

    PAUSE = (0.3, 2.0)
    """Range of virtual seconds between two operations."""
    underlay = UnderlaySpec()
    """What the cluster is to be initialized with."""

    def __init__(self, operator: Operator) -> None:
        self.operator = operator
        self.cluster = operator.cluster
        self.sim = operator.sim
        self.rng = self.sim.make_rng(type(self).__name__)
        self.completed = 0
        """The number of operations that succeeded."""

    def operations(self, state: ClusterState) -> list[Operation]:
        """Return the operations to choose the next one from."""
        raise NotImplementedError

    def extend_spec(self, spec: dict[str, Any]) -> None:
        """Add to the spec of a service that the ordinary clients create."""

    def on_container_start(self, machine: SimMachine, container: Container) -> None:
        """Check a container that starts."""

    def blocked_services(self, state: ClusterState) -> Iterable[str]:
        """Return the IDs of this feature's services that rightly do not converge."""
        return ()

    async def finish(self) -> None:
        """Make the last requests, once the cluster has converged."""

    async def run(self, until: float) -> None:
        """Run operations until virtual time `until`."""
        while self.sim.loop.now < until:
            if choices := self.operations(self.cluster.latest_state()):
                await self.attempt(self.rng.choice(choices))
            await asyncio.sleep(self.rng.uniform(*self.PAUSE))

    async def attempt(self, operation: Operation) -> bool:
        """Run an operation on a manager, which may refuse it or die. Return whether it succeeded."""

        async def work() -> str:
            try:
                if (control := self.cluster.control(machine)) is None:
                    return "no longer a manager"
                await operation(control, await control.read_state())
            except ClusterError as error:
                return str(error)
            self.completed += 1
            return ""

        if not (managers := self.operator.managers()):
            return False
        machine = self.rng.choice(managers)
        return await self.operator.run_on(machine, work(), f"{operation.__name__} on {machine.name}")

    def new_id(self) -> str:
        """Return a random object ID."""
        return random_id(self.rng.randbytes)

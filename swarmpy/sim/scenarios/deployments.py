"""The deployments scenario: a routed service with default settings gets versions that fail in every way."""

import asyncio
import json
from collections.abc import Iterator
from functools import partial
from typing import Any

from swarmpy.model.commands import UpdateNode
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.route_probes import passes
from swarmpy.ports import ControlPlane
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario, apply_spec, routed_spec
from swarmpy.state.cluster_state import ClusterState

SERVICE, HOST = "web", "shop.test"
GOOD = ("app", "importing", "warming", "slow")
BAD = ("erring", "hanging", "misconfigured", "crash", "fleeting", "deaf")
"""Images whose behaviour is in `fakes.containers`. A fleeting task answers, and dies within 5 s."""


def _is_good(image: str) -> bool:
    return image.partition(":")[0] in GOOD


class DeploymentScenario(LeaderFaultScenario):
    """Rounds of one new version, perhaps with a drain, a scale or another version during its update.

    No proxy may send requests to a task that does not answer, and a task of a good version must always be
    able to serve.
    """

    NAME, ROUNDS = "deployments", 5
    FAULTS = ("kill-leader",)
    """Faults that stop no container, so that a good task must run unless its node has been marked down."""

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._has_served = False
        self._lost_node = False
        self._replicas = self._rng.choice((1, 1, 3))

    def _containers(self) -> dict[str, Container]:
        running = (one for item in self.sim.machines.values() for one in item.dockerd.all_containers)
        return {one.task_id: one for one in running if one.state == "running"}

    def _check(self) -> None:
        if not self._has_served:
            return
        now = self.sim.loop.now
        containers = self._containers()
        self._lost_node |= any(node.status.state is NodeState.DOWN for node in self._state.nodes)
        good = (one for one in containers.values() if _is_good(one.image) and passes(one.status_at(now)))
        if not self._lost_node and not any(good):
            self.sim.report_violation("good-task-kept", "no task of a good version answers")
        for machine in self.sim.machines.values():
            config = machine.kernel.proxy.config
            backends = config.backends if config else ()
            servers = (server for backend in backends for server in backend.servers)
            for one in (containers[server.task_id] for server in servers if server.task_id in containers):
                if not passes(one.status_at(now)):
                    self.sim.report_violation("answers-first", f"{one.name} gets requests, but cannot serve")

    async def _deploy(self, control: ControlPlane, state: ClusterState, image: str = "") -> None:
        """Deploy `image`, or only the replica count."""
        image = image or state.services[SERVICE].view.task_template.container.image
        await apply_spec(control, state, SERVICE, routed_spec(SERVICE, HOST, image, self._replicas))

    async def _set_availability(
        self, control: ControlPlane, state: ClusterState, key: str, value: str
    ) -> None:
        node = state.nodes[key]
        spec = json.dumps(json.loads(node.spec) | {"Availability": value})
        await control.submit(UpdateNode(node=node.id, version=node.version, spec=spec))

    async def _interfere(self, version: int) -> None:
        """Do something else to the service while its update may be in progress."""
        await asyncio.sleep(self._rng.choice((0.05, 1.0, 3.0, 8.0)))
        choice = self._rng.choice(("nothing", "fault", "fault", "scale", "deploy", "drain"))
        if choice == "fault":
            await self._strike()
        elif choice == "scale":
            self._replicas = self._rng.choice((1, 2, 3))
            await self._attempt(self._deploy)
        elif choice == "deploy":
            await self._attempt(partial(self._deploy, image=f"{self._rng.choice(GOOD + BAD)}:{version}b"))
        elif choice == "drain" and (used := sorted({task.node_id for task in self._state.tasks} - {""})):
            await self._attempt(partial(self._set_availability, key=self._rng.choice(used), value="drain"))

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        yield from self._unconverged(SERVICE)
        for image in (one.view.task_template.container.image for one in self._state.services):
            if not _is_good(image):
                yield f"the service still has the image {image}"

    async def main(self) -> None:
        """Form the cluster, create the service and run the rounds."""
        await self._begin(partial(self._deploy, image="app:0"))
        self._has_served = True
        for version in range(1, self.ROUNDS + 1):
            await self._attempt(partial(self._deploy, image=f"{self._rng.choice(GOOD + BAD)}:{version}"))
            await self._interfere(version)
            await self._recover()
            self._lost_node = False
            for node in self._state.nodes:
                if node.view.availability == "drain":
                    await self._attempt(partial(self._set_availability, key=node.id, value="active"))

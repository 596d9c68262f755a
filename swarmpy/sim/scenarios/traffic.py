"""The traffic scenario: rolling updates under load, which only their requests show to be good or bad."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from swarmpy.features.routes.plan.replacement import is_serving
from swarmpy.ports import ControlPlane
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario, apply_spec, routed_spec
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup

SERVICE, HOST = "web", "shop.test"
GOOD, ERRORS, HANGS = "app", "app-500", "app-hangs"
"""The images. All of them serve "/", and so become ready. They differ in how they answer "/second"."""
CLIENT_TIMEOUT, LONG_POLL = 2.0, 25.0
LONG_POLLERS = 5


class TrafficScenario(LeaderFaultScenario):
    """Rounds of one new version, whose leader dies. A good one must stay, and a bad one be rolled back.

    At the end one replica of the good version fails, and only that one may be replaced for it.
    """

    NAME, ROUNDS = "traffic", 4
    FAULTS = ("kill-leader",)

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._replicas = self._rng.choice((1, 3))
        self._rate = self._rng.choice((5, 20))

    @property
    def _image(self) -> str:
        return self._state.services[SERVICE].view.task_template.container.image

    def _check(self) -> None:
        if (service := self._state.services.get(SERVICE)) is None or service.update is None:
            return
        if service.update.state == "completed" and not self._image.startswith(f"{GOOD}:"):
            self.sim.report_violation("right-decision", f"the update to {self._image} completed")

    def _tasks(self, name: str) -> set[str]:
        return {task.id for task in self._state.tasks if task.view.container.image.startswith(f"{name}:")}

    async def _request(self, path: str, seconds: float, timeout: float) -> None:
        proxy = self._rng.choice(list(self.sim.machines.values())).kernel.proxy
        is_affected = path == "/second"
        proxy.statuses = dict.fromkeys(self._tasks(ERRORS) if is_affected else (), 500)
        proxy.hanging = self._tasks(HANGS) if is_affected else set()
        with suppress(ConnectionRefusedError, TimeoutError):
            async with asyncio.timeout(timeout):
                await proxy.request(HOST, path, seconds)

    async def _poll(self) -> None:
        while True:
            await asyncio.sleep(self._rng.random())
            await self._request("/poll", LONG_POLL, 2 * LONG_POLL)

    async def _send_requests(self) -> None:
        async with TaskGroup() as group:
            for _ in range(LONG_POLLERS):
                group.create_task(self._poll())
            while True:
                await asyncio.sleep(1 / self._rate)
                group.create_task(self._request(self._rng.choice(("/", "/second")), 0.01, CLIENT_TIMEOUT))

    async def _deploy(self, control: ControlPlane, state: ClusterState, image: str) -> None:
        await apply_spec(control, state, SERVICE, routed_spec(SERVICE, HOST, image, self._replicas))

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        yield from self._unconverged(SERVICE)

    async def _break_one_replica(self) -> None:
        self._replicas = 3
        await self._attempt(partial(self._deploy, image=self._image))
        await asyncio.sleep(5)
        await self._wait_for(self._unsettled)
        sick = min(task.id for task in self._state.tasks if is_serving(task))
        proxies = [machine.kernel.proxy for machine in self.sim.machines.values()]
        for proxy in proxies:
            proxy.statuses = {sick: 500}

        def still_serving() -> Iterator[str]:
            if any(task.id == sick and is_serving(task) for task in self._state.tasks):
                yield f"the failing task {sick} has not been replaced"

        async def visit() -> None:
            while True:
                await asyncio.sleep(1)
                with suppress(ConnectionError):
                    await proxies[0].request(HOST)

        visitor = asyncio.create_task(visit())
        await asyncio.sleep(self._rng.uniform(0, 70))
        await self._strike()
        self.sim.heal()
        await self._wait_for(still_serving)
        await self._wait_for(self._unsettled)
        visitor.cancel()
        replaced = [one.task for health in self._state.route_health for one in health.replacements]
        if replaced not in ([], [sick]):  # it may have been lost with the leader's node instead
            self.sim.report_violation("right-decision", f"{replaced} were replaced, but only {sick} failed")

    async def main(self) -> None:
        """Form the cluster, create the service and run the rounds."""
        await self._begin(partial(self._deploy, image=f"{GOOD}:0"))
        load = asyncio.create_task(self._send_requests())
        for version in range(1, self.ROUNDS + 1):
            await asyncio.sleep(15)
            name = self._rng.choice((GOOD, ERRORS, HANGS))
            before = self._image
            await self._attempt(partial(self._deploy, image=f"{name}:{version}"))
            await asyncio.sleep(self._rng.uniform(0, 8))
            await self._strike()
            await self._recover()
            if self._image != (f"{name}:{version}" if name == GOOD else before):
                self.sim.report_violation(
                    "right-decision", f"{self._image} runs after the update to {name}:{version}"
                )
        load.cancel()
        await self._break_one_replica()

"""The backends scenario: releases of a service behind a route, which only that route shows to be bad."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from swarmpy.features.routes.plan.replacement import is_serving
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.features.stacks.streams import with_route_check
from swarmpy.model.commands import StartRelease
from swarmpy.model.ids import random_id
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, dependencies
from swarmpy.model.objects import Release
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.admission.admit import CORE
from swarmpy.ports import ControlPlane
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.state.cluster_state import ClusterState

STACK, HOST = "shop", "shop.test"
GOOD, SLOW, ERRORS = "app", "app-slow", "app-500"
SLOW_START = 30.0


def _stack(image: str) -> stacks.Stack:
    def service(name: str, image: str, labels: dict[str, str]) -> tuple[str, str]:
        template = {"ContainerSpec": {"Image": image}}
        return json.dumps(
            {"Name": name, "Labels": labels | {NAMESPACE_LABEL: STACK}, "TaskTemplate": template}
        ), ""

    routed = {ROUTES_LABEL: f"{HOST},port=80,tls=off", dependencies.ORDER_LABEL: "app"}
    return stacks.Stack(STACK, services=(service("app", image, {}), service("front", "front:1", routed)))


class BackendScenario(LeaderFaultScenario):
    """Rounds of one release, during which the leader dies.

    A good or slow release must stay, and a bad one must be rolled back.
    """

    NAME, ROUNDS = "backends", 3
    FAULTS = ("kill-leader",)

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._started_at: dict[str, float] = {}

    def _check(self) -> None:
        for release in self._state.releases:
            wrong = "succeeded" if release.message.startswith(ERRORS) else "failed"
            if release.state == wrong:
                self.sim.report_violation("right-decision", f"{release.message} {wrong}: {release.reason}")

    def _front_status(self) -> int:
        """Return what a proxy in front of the application would answer."""
        now = asyncio.get_running_loop().time()
        task = next((one for one in self._state.tasks if one.service_name == "app" and is_serving(one)), None)
        if task is None:
            return 502
        image = task.view.container.image
        if image.startswith(SLOW) and now < self._started_at.setdefault(task.id, now) + SLOW_START:
            return 502
        return 500 if image.startswith(ERRORS) else 200

    async def _run_front(self) -> None:
        while True:
            statuses = dict.fromkeys(self._state.tasks.rows, self._front_status())
            for machine in self.sim.machines.values():
                machine.kernel.proxy.statuses = statuses
            await asyncio.sleep(0.2)

    async def _visit(self) -> None:
        while True:
            await asyncio.sleep(0.2)
            with suppress(ConnectionError):
                await self._rng.choice(list(self.sim.machines.values())).kernel.proxy.request(HOST)

    async def _deploy(self, control: ControlPlane, state: ClusterState, image: str) -> None:
        key = random_id(self._rng.randbytes)
        planned = stacks.plan(state.at, state, _stack(image), key, admit=partial(admit_step, CORE))
        encoded = steps.encode(steps.from_plan(planned))
        release = Release(id=key, stack=STACK, message=image, atomic=self._rng.random() < 0.5, steps=encoded)
        await control.submit(
            StartRelease(release=await with_route_check(control.open_stream, state.at, state, release))
        )

    def _unsettled(self) -> Iterator[str]:
        yield from super()._unsettled()
        if self._front_status() != 200:
            yield "the site is down"

    async def main(self) -> None:
        """Form the cluster, deploy the stack and release each kind of version, with or without visitors."""
        await self._begin(partial(self._deploy, image=f"{GOOD}:0"))
        background = [asyncio.create_task(self._run_front())]
        if self._rng.random() < 0.5:
            background.append(asyncio.create_task(self._visit()))
        for name in self._rng.sample((GOOD, SLOW, ERRORS), self.ROUNDS):
            await asyncio.sleep(15)
            await self._attempt(partial(self._deploy, image=f"{name}:1"))
            await asyncio.sleep(self._rng.uniform(0, 14))
            await self._strike()
            await self._recover()
        for task in background:
            task.cancel()

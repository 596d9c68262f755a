"""The canaries scenario: good and bad versions of a service under load, whose leader dies during each."""

import asyncio
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from typing import Any

from swarmpy.model.commands import ControlUpdate
from swarmpy.model.labels import canary
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import CanaryDecision, Service
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.ports import ControlPlane
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario, apply_spec, routed_spec
from swarmpy.state.cluster_state import ClusterState

SERVICE, HOST = "web", "shop.test"
STEPS = "20%:6s,50%:6s"
PROMOTION = [("start", 0), ("step", 20), ("step", 50), ("promote", 50)]
"""The decisions about a good version."""
GOOD, ERRORS, CRASH = "app", "app-500", "crash"
REQUESTS_PER_TICK, TICK = 25, 0.25


class CanaryScenario(LeaderFaultScenario):
    """Rounds of one new version and one fault. Each decision must be made once, and be the right one."""

    NAME, ROUNDS = "canaries", 4

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._decisions: dict[int, tuple[CanaryDecision, ...]] = {}
        """The decisions seen so far, by canary."""
        self._accepted = {f"{GOOD}:0"}
        """The images that replicas may run."""
        self._user_aborted = False

    @property
    def _service(self) -> Service:
        return self._state.services[SERVICE]

    def _check(self) -> None:
        if SERVICE not in self._state.services or (found := self._service.canary) is None:
            return
        known = self._decisions.get(found.spec_version, ())
        if found.decisions[: len(known)] != known:
            self.sim.report_violation("decision-kept", f"{known} became {found.decisions}")
        self._decisions[found.spec_version] = found.decisions
        if found.state == "promoted":
            self._accepted.add(self._service.view.task_template.container.image)
        for task in self._state.tasks:
            if not task.is_canary and task.view.container.image not in self._accepted:
                self.sim.report_violation("stable-replicas", f"{task.name} runs {task.view.container.image}")

    async def _send_requests(self) -> None:
        while True:
            await asyncio.sleep(TICK)
            proxy = self._rng.choice(list(self.sim.machines.values())).kernel.proxy
            bad = (task.id for task in self._state.tasks if task.view.container.image.startswith(ERRORS))
            proxy.statuses = dict.fromkeys(bad, 500)
            with suppress(ConnectionRefusedError):
                for _ in range(REQUESTS_PER_TICK):
                    await proxy.request(HOST)

    async def _deploy(self, control: ControlPlane, state: ClusterState, image: str) -> None:
        await apply_spec(control, state, SERVICE, routed_spec(SERVICE, HOST, image, 3, {canary.LABEL: STEPS}))

    async def _abort(self, control: ControlPlane, _state: ClusterState) -> None:
        await control.submit(ControlUpdate(services=(SERVICE,), action="abort"))
        self._user_aborted = True

    async def _inject_fault(self, *, abort: bool) -> None:
        """Inject a fault as the tasks start, during a step, at its end, or just after a user's abort."""
        await asyncio.sleep(self._rng.choice((0.02, 1.0, 4.0, 7.0, 14.0)) * self._rng.uniform(0.8, 1.2))
        if abort:
            await self._attempt(self._abort)
        await self._strike()

    def _unsettled(self) -> Iterator[str]:
        yield from self._missing_nodes()
        if SERVICE not in self._state.services:
            yield "the service has not been created"
        elif (running := self._service.active_canary) is not None:
            yield f"the canary has not ended: {running.reason}"
        elif not compute_progress(self._state, self._service).converged:
            yield "the service has not converged"
        elif any(task.is_canary and task.desired is TaskState.RUNNING for task in self._state.tasks):
            yield "a canary task is left"

    def _check_round(self, image: str) -> None:
        found = self._service.canary
        assert found is not None
        made = [(decision.action, decision.percent) for decision in found.decisions]
        if made[:-1] != PROMOTION[: len(made) - 1] or (found.state == "promoted" and made != PROMOTION):
            self.sim.report_violation("decision-once", f"the decisions about {image} were {made}")
        is_good = image.startswith(f"{GOOD}:") and not self._user_aborted
        # A power cut ends the canary's tasks, which counts against it.
        is_exempt = is_good and found.state == "aborted" and found.reason.startswith(("task ", "requested"))
        if found.state != ("promoted" if is_good else "aborted") and not is_exempt:
            self.sim.report_violation("right-decision", f"{image} was {found.state}: {found.reason}")
        self._user_aborted = False

    async def main(self) -> None:
        """Form the cluster, create the service and run the rounds."""
        await self._begin(partial(self._deploy, image=f"{GOOD}:0"))
        load = asyncio.create_task(self._send_requests())
        for version in range(1, self.ROUNDS + 1):
            image = f"{self._rng.choice((GOOD, GOOD, ERRORS, CRASH))}:{version}"
            await self._attempt(partial(self._deploy, image=image))
            await self._inject_fault(abort=self._rng.random() < 0.2)
            await self._recover()
            self._check_round(image)
        load.cancel()

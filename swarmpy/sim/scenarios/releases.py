"""The releases scenario: deployments and rollbacks of a stack, whose leader dies in the middle of each."""

import asyncio
import json
from functools import partial
from typing import Any

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.releases import rollback, steps
from swarmpy.features.stacks.plan.releases.execution import MAX_STEPS
from swarmpy.model.commands import StartRelease
from swarmpy.model.ids import random_id
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Release
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.releases import history
from swarmpy.ports import ControlPlane
from swarmpy.sim.scenarios.leader_faults import LeaderFaultScenario
from swarmpy.state.cluster_state import ClusterState

STACK = "shop"
SERVICES = MAX_STEPS + 6
"""More services than one Raft log entry can update. Only the first and the last service have tasks."""
_LABELS = {NAMESPACE_LABEL: STACK}


def _stack(version: int, *, broken: bool) -> stacks.Stack:
    """Return a version of the stack. In a broken one, the last service's tasks fit on no node."""
    services = []
    for number in range(SERVICES):
        last = number == SERVICES - 1
        constraints = ["node.labels.missing==true"] if broken and last else []
        template = {"ContainerSpec": {"Image": f"app:{version}"}, "Placement": {"Constraints": constraints}}
        mode = {"Replicated": {"Replicas": 2 if last or not number else 0}}
        spec = {"Name": f"s{number:02}", "Labels": _LABELS, "TaskTemplate": template, "Mode": mode}
        services.append((json.dumps(spec), ""))
    return stacks.Stack(STACK, services=tuple(services))


class ReleaseScenario(LeaderFaultScenario):
    """Rounds of one release and one fault. After each, the whole stack must run one version."""

    NAME, ROUNDS = "releases", 5

    def __init__(self, seed: int, **options: Any) -> None:
        super().__init__(seed, **options)
        self._acknowledged: set[str] = set()

    def _check(self) -> None:
        numbers = [release.number for release in history.running(self._state)]
        if len(numbers) > 1:
            self.sim.report_violation("one-release", f"releases {numbers} run at once")

    async def _start(self, control: ControlPlane, release: Release) -> None:
        await control.submit(StartRelease(release=release))
        self._acknowledged.add(release.id)

    async def _deploy(
        self, control: ControlPlane, state: ClusterState, version: int, *, broken: bool
    ) -> None:
        key = random_id(self._rng.randbytes)
        planned = steps.from_plan(
            stacks.plan(state.at, state, _stack(version, broken=broken), key, admit=partial(admit_step, CORE))
        )
        await self._start(control, Release(id=key, stack=STACK, atomic=broken, steps=steps.encode(planned)))

    async def _roll_back(self, control: ControlPlane, state: ClusterState) -> None:
        key = random_id(self._rng.randbytes)
        target = rollback.choose_target(state, self._releases()[-1], None)
        encoded = steps.encode(
            steps.from_plan(rollback.plan(state.at, state, target, key, admit=partial(admit_step, CORE)))
        )
        await self._start(control, Release(id=key, stack=STACK, restores=target.number, steps=encoded))

    def _releases(self) -> list[Release]:
        return history.releases_of(self._state, STACK)

    async def _inject_fault(self) -> None:
        """Inject a fault as the release is committed, between its log entries, or during its task updates."""
        await asyncio.sleep(
            self._rng.choice((0.005, 0.02, 0.05, 0.1, 2.0, 61.0)) * self._rng.uniform(0.5, 1.5)
        )
        await self._strike()

    def _check_round(self) -> None:
        state = self._state
        last = self._releases()[-1]
        running = {service.name: service.view.task_template.container.image for service in state.services}
        recorded = {name: spec.image for name, spec in history.specs_of(state, last).items()}
        if len(running) != SERVICES or len(set(running.values())) != 1 or running != recorded:
            self.sim.report_violation("whole-release", f"release {last.number} left {set(running.values())}")
        if last.state != "succeeded" or last.atomic:
            self.sim.report_violation("good-release", f"release {last.number} {last.state}: {last.reason}")
        if lost := self._acknowledged - state.releases.rows.keys():
            self.sim.report_violation("release-kept", f"acknowledged releases are missing: {sorted(lost)}")
        if twice := [item.name for item in state.services if item.previous_spec == item.spec]:
            self.sim.report_violation("step-once", f"service {twice[0]} was updated twice")
        self._acknowledged.clear()

    async def main(self) -> None:
        """Form the cluster, deploy the stack and run the rounds."""
        await self._begin(partial(self._deploy, version=0, broken=False))
        for version in range(1, self.ROUNDS + 1):
            deploy = partial(self._deploy, version=version, broken=self._rng.random() < 0.3)
            operation = self._roll_back if self._rng.random() < 0.4 else deploy
            await asyncio.gather(self._attempt(operation), self._inject_fault())
            await self._recover()
            self._check_round()

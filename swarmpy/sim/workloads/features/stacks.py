"""Releases and rollbacks of a stack, with and without canaries."""

import json
from collections.abc import Iterator
from functools import partial

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.releases import execution, rollback, steps
from swarmpy.model.commands import ControlUpdate, StartRelease
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL, canary
from swarmpy.model.objects import Release
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.releases import history
from swarmpy.ports import ControlPlane
from swarmpy.sim.checkers.base import CheckFailure, Transition
from swarmpy.sim.workloads.clients import service_spec
from swarmpy.sim.workloads.databases import Operation
from swarmpy.sim.workloads.features.base import Feature
from swarmpy.sim.workloads.operator import Operator
from swarmpy.state.cluster_state import ClusterState

STACK, WEB, API = "shop", "shop_web", "shop_api"
CANARY_STEPS = "20%:1s,50%:1s"


class Stacks(Feature):
    """Releases are kept, applied whole and end once. No replica runs a version before its promotion."""

    PAUSE = (0.5, 4.0)

    def __init__(self, operator: Operator) -> None:
        super().__init__(operator)
        self._has_canary = self.rng.random() < 0.6
        self._version = 0
        self._acknowledged: list[str] = []
        self._aborted: set[int] = set()
        """The spec versions of the canaries whose abort was acknowledged."""

    def operations(self, state: ClusterState) -> list[Operation]:
        """See `Feature.operations`."""
        web = state.service_named(WEB)
        if web is not None and web.active_canary is not None:
            return [self._deploy_stack, self._abort_canary, self._watch_canary, self._watch_canary]
        operations: list[Operation] = [self._deploy_stack] * 3
        if self._version > 1:
            operations.append(self._roll_back_stack)
        return operations

    def _spec(self, name: str, replicas: int, image: str) -> tuple[str, str]:
        spec = json.loads(service_spec(name, replicas=replicas, image=f"{image}:{self._version}", mark=""))
        spec["Labels"] = {NAMESPACE_LABEL: STACK}
        spec["UpdateConfig"]["FailureAction"] = "pause"
        if name == WEB and self._has_canary:
            spec["Labels"][canary.LABEL] = CANARY_STEPS
        return json.dumps(spec), ""

    async def _deploy_stack(self, control: ControlPlane, state: ClusterState) -> None:
        self._version += 1
        image = "crash" if self._version > 1 and self.rng.random() < 0.3 else "web"
        stack = stacks.Stack(STACK, services=(self._spec(API, 0, "web"), self._spec(WEB, 2, image)))
        key = self.new_id()
        planned = steps.encode(
            steps.from_plan(stacks.plan(state.at, state, stack, key, admit=partial(admit_step, CORE)))
        )
        await self._start(
            control, state, Release(id=key, stack=STACK, atomic=self.rng.random() < 0.5, steps=planned)
        )

    async def _roll_back_stack(self, control: ControlPlane, state: ClusterState) -> None:
        if (latest := history.latest(state, STACK)) is None:
            raise InvalidArgument("there is no release")
        key = self.new_id()
        target = rollback.choose_target(state, latest, None)
        planned = steps.encode(
            steps.from_plan(rollback.plan(state.at, state, target, key, admit=partial(admit_step, CORE)))
        )
        await self._start(control, state, Release(id=key, stack=STACK, restores=target.number, steps=planned))

    async def _start(self, control: ControlPlane, planned_on: ClusterState, release: Release) -> None:
        execution.check_idle(planned_on, STACK)
        await control.submit(StartRelease(release=release))
        self._acknowledged.append(release.id)

    async def _abort_canary(self, control: ControlPlane, state: ClusterState) -> None:
        web = state.service_named(WEB)
        if web is not None and (running := web.active_canary) is not None:
            await control.submit(ControlUpdate(services=(web.id,), action="abort"))
            self._aborted.add(running.spec_version)

    async def _watch_canary(self, _control: ControlPlane, _state: ClusterState) -> None:
        """Leave the decision to the leader."""

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check the releases and the canary."""
        old = transition.old
        new = transition.new
        running = history.running(new)
        if len(running) > 1:
            yield "one-release", f"releases {[item.number for item in running]} run at once"
        for before in old.releases:
            after = new.releases.get(before.id)
            if after is not None and before.state not in ("running", after.state):
                yield "release-ends-once", f"release {before.number} was {before.state}, then {after.state}"
        yield from _check_canary(old, new)

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that everything has ended, and that the services are those of the last release."""
        if lost := set(self._acknowledged[-5:]) - state.releases.rows.keys():  # the history is bounded
            yield "release-kept", f"acknowledged releases are missing: {sorted(lost)}"
        if (last := history.latest(state, STACK)) is None:
            return
        web = state.service_named(WEB)
        if last.state == "running" or (web is not None and web.active_canary is not None):
            yield "release-ends", f"release {last.number} or its canary has not ended"
        elif last.state == "succeeded":
            recorded = {name: spec.image for name, spec in history.specs_of(state, last).items()}
            found = (state.service_named(name) for name in (API, WEB))
            images = {item.name: item.view.task_template.container.image for item in found if item}
            if images != recorded or len({image.partition(":")[2] for image in images.values()}) != 1:
                yield "whole-release", f"release {last.number} has {recorded}, and left {images}"
        if web and web.canary and web.canary.state == "promoted" and web.canary.spec_version in self._aborted:
            yield "abort-holds", "a canary was promoted although its abort was acknowledged"


def _check_canary(old: ClusterState, new: ClusterState) -> Iterator[CheckFailure]:
    web = new.service_named(WEB)
    if web is None or web.canary is None:
        return
    after = web.canary
    previous = old.services.get(web.id)
    before = previous.canary if previous else None
    if before is not None and before.spec_version == after.spec_version:
        if after.decisions[: len(before.decisions)] != before.decisions:
            yield "decision-kept", f"{before.decisions} became {after.decisions}"
        if before.ended_at and after.decisions != before.decisions:
            yield "decision-once", f"a canary that was {before.state} is now {after.state}"
    for task in new.tasks_of(web.id):
        if not task.is_canary and task.spec_version == after.spec_version and after.state != "promoted":
            yield "stable-replicas", f"{task.name} runs the version of a canary that is {after.state}"

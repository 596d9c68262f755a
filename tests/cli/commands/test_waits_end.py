"""Every wait for a service ends, and fails if the change did not take effect.

The API and the planners are real. The test plays the agents and moves the clock.
"""

import asyncio
import io
import itertools

import pytest
from msgspec.structs import replace

from swarmpy.cli.commands.service.waiting.outcome import read_status
from swarmpy.cli.commands.service.waiting.progress import ServiceProgress
from swarmpy.cli.commands.service.waiting.rollout import RolloutProgress
from swarmpy.cli.format.progress import ProgressWriter
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.tasks import apply_status
from swarmpy.state.changes import Put
from tests.api.conftest import rig  # noqa: F401  a fixture

TICK, MAX_SECONDS = 5, 300
RESTARTS = {"always": {}, "twice": {"MaxAttempts": 2}, "never": {"Condition": "none"}}
TWO = {"Replicated": {"Replicas": 2}}


def template(image, restarts="always"):
    """The image's name says what its tasks do."""
    nowhere = {"Constraints": ["node.labels.rack==none"]} if image == "unplaced" else {}
    return {"ContainerSpec": {"Image": image}, "RestartPolicy": RESTARTS[restarts], "Placement": nowhere}


def next_state(task, now):
    image, state, age = task.view.container.image, task.status.state, (now - task.state_since) / SECOND
    if state in TERMINAL or state < TaskState.ASSIGNED:
        return state
    if task.desired > TaskState.RUNNING:
        return state if image == "stops-slowly" and age < 100 else TaskState.SHUTDOWN
    if image == "missing":
        return TaskState.REJECTED
    if task.desired is TaskState.READY:
        return TaskState.READY
    if image == "exits" or (image == "first-exits" and task.slot_key == 1):
        return TaskState.FAILED
    crashes = image == "crashes" and state is TaskState.RUNNING and age >= 1
    return TaskState.FAILED if crashes else TaskState.RUNNING


class Cluster:
    """The service `web`."""

    def __init__(self, api):
        self.api, self.control, self.client = api, api.control, Client(f"unix://{api.socket}")

    def agent(self, task):
        now = self.control.current.at
        if (state := next_state(task, now)) is task.status.state:
            return None
        status = TaskStatus(state=state, err="it failed" if state >= TaskState.FAILED else "")
        return apply_status(now, task, status)

    def tick(self):
        self.control.current = self.control.current.with_changes(
            [], at=self.control.current.at + TICK * SECOND
        )
        self.control.settle()

    def seconds(self):
        return self.control.current.at / SECOND

    async def update(self, **parts):
        _, service = await self.api.call("GET", "/services/web")
        path = f"/services/web/update?version={service['Version']['Index']}"
        status, body = await self.api.call("POST", path, service["Spec"] | parts)
        assert status == 200, body

    async def outcomes(self):
        """Return the errors with which `service update` and `stack deploy` end, "" for success."""
        single = ServiceProgress("web", ProgressWriter(io.StringIO(), plain=True), self.seconds)
        rollout, error = RolloutProgress(), None
        for _ in range(MAX_SECONDS // TICK):
            try:
                if error is None and await asyncio.to_thread(single.poll, self.client):
                    error = ""
            except CommandError as failure:
                error = failure.message
            if not rollout.done:
                rollout.observe(
                    await asyncio.to_thread(read_status, self.client, single.ids[0]), self.seconds()
                )
            if error is not None and rollout.done:
                return error, rollout.text if rollout.failed else ""
            self.tick()
        pytest.fail(f"a wait does not end: service update: {error!r}; stack deploy: {rollout.text!r}")


@pytest.fixture
def web(rig, monkeypatch):  # noqa: F811  the imported fixture
    cluster = Cluster(rig)
    monkeypatch.setattr("tests.api.fakes._agent", cluster.agent)
    return cluster


def keep_no_history(web):
    cluster = web.control.current.cluster
    web.control.evolve([Put(replace(cluster, spec='{"Orchestration": {"TaskHistoryRetentionLimit": 0}}'))])


BAD = [*itertools.product(("exits", "missing"), RESTARTS), ("crashes", "always"), ("unplaced", "always")]


@pytest.mark.parametrize("order", ["start-first", "stop-first"])
@pytest.mark.parametrize(("image", "restarts"), BAD)
async def test_update_that_continues_without_effect_fails(web, order, image, restarts):
    await web.api.create(TaskTemplate=template("good"))
    config = {"Order": order, "FailureAction": "continue", "Parallelism": 1, "Monitor": 12 * SECOND}
    await web.update(TaskTemplate=template(image, restarts), UpdateConfig=config)
    for error in await web.outcomes():
        assert ("no suitable node" if image == "unplaced" else "it failed") in error


@pytest.mark.parametrize(
    ("image", "restarts"), [("exits", "always"), ("exits", "never"), ("unplaced", "always")]
)
@pytest.mark.parametrize("mode", [TWO, {"ReplicatedJob": {}}], ids=["replicated", "job"])
async def test_service_that_never_runs_fails(web, mode, image, restarts):
    await web.api.create(TaskTemplate=template(image, restarts), Mode=mode)
    assert all(await web.outcomes())


@pytest.mark.parametrize("mode", ["Global", "GlobalJob"])
async def test_global_service_without_a_node_fails(web, mode):
    await web.api.create(TaskTemplate=template("unplaced"), Mode={mode: {}})
    assert "no node" in (await web.outcomes())[0]


@pytest.mark.parametrize("update", [False, True])
async def test_failures_are_noticed_without_a_task_history(web, update):
    keep_no_history(web)
    await web.api.create(TaskTemplate=template("good" if update else "exits"), Mode={"Global": {}})
    if update:
        config = {"Order": "start-first", "FailureAction": "continue"}
        await web.update(TaskTemplate=template("exits"), UpdateConfig=config)
    assert all(await web.outcomes())


async def test_rollback_that_never_completes_fails(web):
    await web.api.create(TaskTemplate=template("unplaced"))
    await web.update(TaskTemplate=template("exits"), UpdateConfig={"FailureAction": "rollback"})
    assert all("no suitable node" in error for error in await web.outcomes())


@pytest.mark.parametrize("restarts", ["always", "never"])
async def test_tolerated_failure_does_not_end_a_slow_update(web, restarts):
    await web.api.create(TaskTemplate=template("good"), Mode={"Replicated": {"Replicas": 3}})
    config = {"MaxFailureRatio": 0.5, "Parallelism": 1, "Delay": 40 * SECOND}
    await web.update(TaskTemplate=template("first-exits", restarts), UpdateConfig=config)
    assert (await web.outcomes())[0] == ""
    assert web.control.current.service_named("web").update.state == "completed"


async def test_rollback_after_the_only_attempt_is_awaited(web):
    await web.api.create(TaskTemplate=template("good"))
    await web.update(TaskTemplate=template("exits", "never"), UpdateConfig={"FailureAction": "rollback"})
    assert (await web.outcomes())[0] == ""


async def test_task_may_wait_for_the_room_of_one_that_stops_slowly(web):
    def large(image):
        container = {"Image": image, "StopGracePeriod": 120 * SECOND}
        return {"ContainerSpec": container, "Resources": {"Reservations": {"NanoCPUs": 3 * SECOND}}}

    await web.api.create(TaskTemplate=large("stops-slowly"), Mode={"Replicated": {"Replicas": 3}})
    await web.update(TaskTemplate=large("stops-slowly") | {"ForceUpdate": 1}, UpdateConfig={"Parallelism": 0})
    assert await web.outcomes() == ("", "")


async def test_update_that_needs_a_sick_node_fails_and_names_it(web):
    await web.api.create(TaskTemplate=template("good"))
    nodes = web.control.current.nodes
    web.control.evolve(
        [Put(replace(one, description=replace(one.description, problem="EIO"))) for one in nodes]
    )
    await web.update(TaskTemplate=template("better"))
    for error in await web.outcomes():
        assert "reports a problem (EIO)" in error

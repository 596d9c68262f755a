"""A new image that may be migrating its data outlasts the limits of its start, for as long as it works."""

import asyncio
import json
import math

import pytest
from msgspec.structs import replace

from swarmpy.model import status_text
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.route_probes import PASS
from swarmpy.plan.agent.tasks import answers
from swarmpy.sim.fakes.containers import Behaviour
from tests.agent.rig import AgentRig, make_task

ROUTED = {
    "service_labels": {ROUTES_LABEL: "shop.test,port=80"},
    "endpoint": json.dumps({"Routed": True}),
    "expected_answers": (("shop.test", PASS),),
}
WAITS = {
    "its health check fails": ({}, 90),
    "nothing listens on TCP port 80 yet": (ROUTED, 300),
    "it does not listen yet": ({"expected_listeners": 1, "must_listen": True}, 300),
    "got status 503": (ROUTED, 300),
}
"""By what the task's status says, its assignment and the usual limit in seconds."""


def behaviour(wait, seconds):
    if "health" in wait:
        return Behaviour(has_healthcheck=True, healthy=False, first_check=(90, 90))
    if "503" in wait:
        return Behaviour(statuses=((0, 503), (seconds, 200)))
    return Behaviour(listen_delay=(seconds, seconds))


@pytest.fixture
def start(monkeypatch):
    """Run a task until it is running or has failed. Return that state, its seconds, and the slow notes."""
    monkeypatch.setattr(answers, "_ingress_address", lambda task: "10.0.0.5" if task.service_labels else "")

    def run(image, fields, *, works_for=math.inf, healthy_at=math.inf):
        rig = AgentRig()
        rig.dockerd.behaviours["app:2"] = image
        notes = {}

        async def scenario():
            await rig.leader.assign(replace(make_task("t1", image="app:2", may_migrate=True), **fields))
            await rig.boot()
            await rig.wait_until(rig.running, 10)
            [container] = rig.containers_of("t1")
            began = container.start_time
            while rig.leader.state("t1") not in ("running", "failed"):
                age = rig.loop.time() - began
                container.set_load(rig.loop.now, 0.05 if age < works_for else 0.001)
                if age >= healthy_at:
                    container.health = "healthy"
                if status_text.is_slow_start(message := rig.leader.statuses["t1"].message):
                    notes.setdefault(message, age)
                await asyncio.sleep(2)
            return rig.leader.state("t1"), rig.loop.time() - began, notes

        return rig.run(scenario)

    return run


@pytest.mark.parametrize("wait", WAITS)
def test_it_runs_once_it_has_migrated_and_says_what_it_waits_for(start, wait):
    fields, limit = WAITS[wait]
    state, seconds, notes = start(behaviour(wait, 420), fields, healthy_at=420 if limit == 90 else math.inf)
    assert (state, seconds) == ("running", pytest.approx(426, abs=8))
    [(message, since)] = notes.items()
    assert (message.endswith(wait), since) == (True, pytest.approx(limit, abs=3))


@pytest.mark.parametrize("wait", WAITS)
def test_it_fails_two_minutes_after_its_last_work(start, wait):
    state, seconds, _ = start(behaviour(wait, 9999), WAITS[wait][0], works_for=250)
    assert (state, seconds) == ("failed", pytest.approx(375, abs=20))


def test_it_fails_after_30_minutes(start):
    state, seconds, _ = start(behaviour("health", 9999), {})
    assert (state, seconds) == ("failed", pytest.approx(1806, abs=8))


@pytest.mark.parametrize(
    ("image", "fields", "limit"),
    [
        (behaviour("health", 9999), {"may_migrate": False}, 90),
        (Behaviour(statuses=((0, 500),)), ROUTED, 10),
        (Behaviour(listen_delay=None, runs_for=(30, 30), exit_code=1), ROUTED, 30),
    ],
    ids=["another task", "it answers with an error", "it exits"],
)
def test_other_failures_take_no_longer(start, image, fields, limit):
    assert start(image, fields) == ("failed", pytest.approx(limit, abs=4), {})

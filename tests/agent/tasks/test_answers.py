"""A routed task stays STARTING until it answers. Runs on a simulated Engine."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.objects import Attachment
from swarmpy.model.route_probes import ANSWER, NOT_ASKED, OPTIONAL, PASS, PREFER_PASS, SUCCEED, Answer
from swarmpy.plan.agent.tasks import answers, readiness
from swarmpy.plan.agent.tasks.model import Container
from swarmpy.sim.fakes.containers import Behaviour
from tests.agent.rig import AgentRig, make_task
from tests.agent.stubs import UnreadableSockets

HANGS = 0


def routed(routes="shop.test,port=80", demand=ANSWER, **labels):
    task = make_task("t1", image="site:1", service_labels={ROUTES_LABEL: routes, **labels})
    return replace(task, endpoint=json.dumps({"Routed": True}), expected_answers=(("shop.test", demand),))


@pytest.fixture
def start(monkeypatch):
    """Run a task until it is running or has failed. Return the rig, its status and the seconds it took."""
    monkeypatch.setattr(answers, "_ingress_address", lambda _: "10.0.0.5")  # the rig has no overlay network

    def run(task, *statuses, then=0):
        rig = AgentRig()
        rig.dockerd.behaviours["site:1"] = Behaviour(statuses=statuses)
        rig.messages = set()

        def has_ended():
            if status := rig.leader.statuses.get("t1"):
                rig.messages.add(status.message)
            return rig.leader.state("t1") in ("running", "failed")

        async def scenario():
            await rig.leader.assign(task)
            await rig.boot()
            await rig.wait_until(has_ended, 400)
            seconds = rig.loop.time() - rig.containers_of("t1")[0].start_time
            await asyncio.sleep(then)
            return rig, rig.leader.statuses["t1"], seconds

        return rig.run(scenario)

    return run


@pytest.mark.parametrize(
    ("demand", "statuses", "state", "seconds"),
    [
        (ANSWER, [(0, HANGS), (30, 200)], "running", 30),
        (ANSWER, [(0, 500)], "running", 0),
        (ANSWER, [(0, HANGS)], "failed", 300),
        (OPTIONAL, [(0, HANGS)], "running", 300),
        (PASS, [(0, 404)], "running", 0),
        (PASS, [(0, 500)], "failed", 10),
        (PASS, [(0, HANGS), (30, 500), (35, 200)], "running", 35),
        (PASS, [(0, 502), (40, 200)], "running", 40),
        (PREFER_PASS, [(0, 502), (3, 200)], "running", 3),
        (PREFER_PASS, [(0, 500)], "running", 10),
        (PREFER_PASS, [(0, 503)], "running", 60),
    ],
)
def test_which_answer_is_enough(start, demand, statuses, state, seconds):
    _, status, taken = start(routed(demand=demand), *statuses)
    assert status.state.api_name == state
    assert seconds <= taken <= seconds + 1.5


def test_the_status_says_what_the_task_answers(start):
    rig, status, _ = start(routed(demand=PASS), (0, HANGS), (2, 500))
    assert rig.messages >= {
        "starting: GET shop.test/ on port 80 got no answer",
        "starting: GET shop.test/ on port 80 got status 500",
    }
    assert "GET shop.test/ on port 80 got status 500 for 10 s" in status.err
    assert "health=/PATH" in status.err


@pytest.mark.parametrize(
    ("demand", "statuses", "state"),
    [
        (SUCCEED, [(0, 404)], "failed"),
        (SUCCEED, [(0, 404), (5, 302)], "running"),
        (PASS, [(0, 401)], "running"),
    ],
)
def test_a_health_path_that_succeeded_must_not_answer_4xx(start, demand, statuses, state):
    _, status, _ = start(routed("shop.test,port=80,health=/up", demand), *statuses)
    assert status.state.api_name == state
    assert ("status 404 for 10 s, unlike with the previous version" in status.err) == (state == "failed")


def test_health_must_pass_even_without_a_predecessor(start):
    _, status, _ = start(routed("shop.test,port=80,health=/up", OPTIONAL), (0, 500))
    assert "GET shop.test/up on port 80 got status 500" in status.err


@pytest.mark.parametrize(
    ("wait", "status", "seconds"), [("0s", HANGS, 0), ("5s", HANGS, 40), ("1m", 500, 40)]
)
def test_listen_wait_turns_the_probe_off_or_gives_it_longer(start, wait, status, seconds):
    _, reported, taken = start(routed(demand=PASS, **{readiness.LABEL: wait}), (0, status), (40, 200))
    assert reported.state.api_name == "running"
    assert seconds <= taken <= seconds + 1.5


def test_a_task_that_passes_later_sets_the_standard_for_the_next_version(start):
    rig, status, _ = start(routed(), (0, 500), (20, 200), then=600)
    assert status.answers == (("shop.test", 200),)
    assert len(rig.sockets.probes) < 30


@pytest.mark.full
def test_a_task_that_never_passes_is_probed_ever_more_rarely(start):
    rig, status, _ = start(routed(), (0, 500), then=7200)
    assert status.answers == (("shop.test", 500),)
    assert len(rig.sockets.probes) < 60


def probes(routes, health=""):
    task = replace(routed(routes), networks=(Attachment(network_id="ingress", addresses=("10.0.0.5/24",)),))
    container = Container("c1", "running", pid=7, health=health, exposed_ports=(3000,))
    return [wait.probe for wait in answers.judge(task, container).waits if not wait.probe.passive]


def test_each_port_and_path_is_probed_as_the_proxy_would_ask_it():
    found = probes("a.test; b.test; *.c.test/api,port=81,strip-path=true,tls=off; d.test,redirect=a.test")
    assert [(one.address, one.port, one.host, one.path) for one in found] == [
        ("10.0.0.5", 3000, "a.test", "/"),
        ("10.0.0.5", 81, "probe.c.test", "/"),
    ]
    assert [dict(one.headers)["x-forwarded-proto"] for one in found] == ["https", "http"]
    assert dict(found[1].headers)["x-forwarded-prefix"] == "/api"


def test_a_health_check_replaces_the_probe_unless_the_route_has_health():
    assert [one.path for one in probes("a.test; a.test/api,health=/up", "healthy")] == ["/up"]


def verdict(health, answer, elapsed):
    networks = (Attachment(network_id="ingress", addresses=("10.0.0.5/24",)),)
    seen = {"shop.test": answers.Observation(answer, elapsed, elapsed)}
    container = Container("c1", "running", pid=7, health=health, answers=seen)
    return answers.judge(replace(routed(demand=OPTIONAL), networks=networks), container)


@pytest.mark.parametrize("health", ["", "healthy"])
def test_an_unreachable_listener_fails_within_seconds(health):
    answer = Answer(unreachable_listener="fd00::5")
    assert [wait.timeout for wait in verdict(health, answer, 1).waits] == [4]
    assert "HOSTNAME=0.0.0.0" in verdict(health, answer, 5).error


def test_a_healthy_task_is_ready_once_its_listeners_were_looked_at():
    assert [wait.probe.passive for wait in verdict("healthy", Answer(), 0).waits] == [True]
    assert verdict("healthy", NOT_ASKED, 0) == answers.Verdict()


def test_a_task_that_has_exited_is_not_ready_while_the_engine_has_yet_to_say_so():
    rig = AgentRig()
    rig.sockets = UnreadableSockets(rig.dockerd)

    async def scenario():
        await rig.leader.assign(routed())
        await rig.boot()
        await asyncio.sleep(20)
        assert rig.leader.state("t1") == "starting"
        await rig.wait_until(lambda: rig.leader.state("t1") == "running", 20)  # so it is merely hidden

    rig.run(scenario)

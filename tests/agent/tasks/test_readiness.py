"""A task that publishes TCP ports stays STARTING until it listens. Runs on a simulated Engine."""

import asyncio
import json
import logging
from typing import Any

import msgspec
import pytest

from swarmpy.agent.tasks.readiness import POLL_INTERVAL, UNREADABLE_TIMEOUT
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.plan.agent.tasks.readiness import DEFAULT_WAIT, LABEL
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.fakes.engine import SimEngine
from tests.agent.rig import AgentRig, make_task
from tests.agent.stubs import UnreadableSockets

DETECTION_TIMEOUT = 3 * POLL_INTERVAL
"""Seconds within which a change must be detected and reported."""


def web(
    *ports: Any, key: str = "t1", image: str = "shy:1", wait: str = "", desired: TaskState = TaskState.RUNNING
) -> AssignedTask:
    """Return a task that publishes these ports, each given as a target port or a port's fields."""
    published = [
        port if isinstance(port, dict) else {"TargetPort": port, "PublishedPort": port} for port in ports
    ]
    made = make_task(key, desired, image=image, service_labels={LABEL: wait} if wait else {})
    return msgspec.structs.replace(made, endpoint=json.dumps({"Ports": published}))


def rig(**late: float) -> AgentRig:
    """Return a rig whose shy:1 containers listen only on the given ports, after a delay (p80=SECONDS)."""
    made = AgentRig()
    delays = {int(name[1:]): seconds for name, seconds in late.items()}
    made.dockerd.behaviours["shy:1"] = Behaviour(listen_delay=None, port_delays=delays)
    return made


async def time_to_running(rig: AgentRig, key: str = "t1") -> float:
    """Return the seconds between the container's start and the RUNNING report."""
    await rig.wait_for_state(key, "running")
    return rig.loop.time() - rig.containers_of(key)[0].start_time


@pytest.mark.parametrize("mode", ["ingress", "host"])
def test_task_runs_once_it_listens(mode: str) -> None:
    one = rig(p80=4)

    async def scenario() -> None:
        await one.leader.assign(web({"TargetPort": 80, "PublishedPort": 8080, "PublishMode": mode}))
        await one.boot()
        assert 4 <= await time_to_running(one) <= 4 + DETECTION_TIMEOUT
        assert one.leader.history["t1"][-2:] == ["starting", "running"]
        assert one.leader.statuses["t1"].message == "started"
        looks = one.sockets.poll_count
        await asyncio.sleep(60)
        assert one.sockets.poll_count == looks, "nobody looks at what runs"

    one.run(scenario)


def test_all_ports_must_listen() -> None:
    one = rig(p80=0, p81=3, p82=1.5)

    async def scenario() -> None:
        await one.leader.assign(web(80, 81, 82))
        await one.boot()
        assert 3 <= await time_to_running(one) <= 3 + DETECTION_TIMEOUT

    one.run(scenario)


@pytest.mark.parametrize(
    ("wait", "bound", "sentence"),
    [
        ("", DEFAULT_WAIT, "nothing listened on TCP port 81 within 10 s"),
        ("2500ms", 2.5, "nothing listened on TCP port 81 within 2.5 s"),
        ("1m", 60, "nothing listened on TCP port 81 within 60 s"),
    ],
)
def test_task_runs_after_timeout_with_one_warning(
    wait: str, bound: float, sentence: str, caplog: pytest.LogCaptureFixture
) -> None:
    one = rig(p80=0)

    async def scenario() -> None:
        with caplog.at_level(logging.WARNING):
            await one.leader.assign(web(80, 81, wait=wait))
            await one.boot()
            await one.wait_until(lambda: one.leader.state("t1") == "running", 100)
            assert (
                bound <= one.loop.time() - one.containers_of("t1")[0].start_time <= bound + DETECTION_TIMEOUT
            )
            assert one.leader.statuses["t1"].message == f"started: {sentence}"
            await asyncio.sleep(60)
        assert [record.getMessage() for record in caplog.records] == [
            f"task started with a warning: task={web(80).name} warning={sentence}"
        ]

    one.run(scenario)


@pytest.mark.parametrize(
    "made",
    [
        web(80, wait="0s"),
        web({"TargetPort": 80, "Protocol": "udp"}, {"TargetPort": 80, "Protocol": "sctp"}),
        web(),
    ],
    ids=["turned off", "no TCP port", "no port"],
)
def test_task_without_awaited_ports_runs_at_once(made: AssignedTask) -> None:
    one = rig()

    async def scenario() -> None:
        await one.leader.assign(made)
        await one.boot()
        assert await time_to_running(one) <= DETECTION_TIMEOUT
        assert one.leader.statuses["t1"].message == "started"
        assert one.sockets.poll_count == 0

    one.run(scenario)


def test_health_check_takes_precedence() -> None:
    one = rig()
    one.dockerd.behaviours["probed:1"] = Behaviour(listen_delay=None, has_healthcheck=True)

    async def scenario() -> None:
        await one.leader.assign(web(80, image="probed:1"))
        await one.boot()
        assert await time_to_running(one) < 1
        assert one.containers_of("t1")[0].health == "healthy"

    one.run(scenario)


@pytest.mark.parametrize("delay", [0.0, 5.0])
def test_an_infrequent_health_check_is_run_early_once_the_task_listens(delay: float) -> None:
    one = rig()
    behaviour = Behaviour(listen_delay=(delay, delay), has_healthcheck=True, first_check=(60.0, 60.0))
    one.dockerd.behaviours["probed:1"] = behaviour

    async def scenario() -> None:
        await one.leader.assign(web(80, image="probed:1"))
        await one.boot()
        assert delay <= await time_to_running(one) < delay + 1
        assert one.containers_of("t1")[0].health == "starting"

    one.run(scenario)


def test_early_checks_that_fail_back_off_and_stop_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    one = rig()
    behaviour = Behaviour(has_healthcheck=True, healthy=False, first_check=(600.0, 600.0))
    one.dockerd.behaviours["probed:1"] = behaviour
    times = []
    check = SimEngine.check_health
    monkeypatch.setattr(SimEngine, "check_health", lambda *args: times.append(one.loop.now) or check(*args))

    async def scenario() -> None:
        await one.leader.assign(web(80, image="probed:1"))
        await one.boot()
        await asyncio.sleep(500)
        assert one.containers_of("t1")[0].state == "running"
        assert times[1] - times[0] < 1 < 9 < times[-1] - times[-2]

    one.run(scenario)


async def _wait_until_polled(one: AgentRig) -> None:
    """Wait until the container is running and being polled."""
    await one.wait_for_state("t1", "starting")
    await one.wait_until(lambda: one.sockets.poll_count > 2)


def test_shutdown_during_wait() -> None:
    one = rig()

    async def scenario() -> None:
        await one.leader.assign(web(80))
        await one.boot()
        await _wait_until_polled(one)
        await one.leader.assign(web(80, desired=TaskState.SHUTDOWN))
        await one.wait_for_state("t1", "shutdown", 2)
        assert "running" not in one.leader.history["t1"]
        looks = one.sockets.poll_count
        await asyncio.sleep(30)
        assert one.sockets.poll_count == looks

    one.run(scenario)


@pytest.mark.parametrize("heard", [True, False])
def test_exit_during_wait_fails_at_once(heard: bool) -> None:
    one = rig()
    one.dockerd.event_loss_rate = 0.0 if heard else 1.0

    async def scenario() -> None:
        await one.leader.assign(web(80))
        await one.boot()
        await _wait_until_polled(one)
        one.dockerd.exit_container(one.containers_of("t1")[0], 3)
        await one.wait_for_state("t1", "failed", 0.5)
        assert "running" not in one.leader.history["t1"]

    one.run(scenario)


def test_wait_continues_after_agent_restart() -> None:
    one = rig(p80=8)

    async def scenario() -> None:
        await one.leader.assign(web(80))
        await one.boot()
        await _wait_until_polled(one)
        one.crash()
        await asyncio.sleep(1)
        await one.boot()
        assert 8 <= await time_to_running(one) <= 8 + DETECTION_TIMEOUT
        assert len(one.dockerd.starts) == 1

    one.run(scenario)


def test_listener_opened_while_agent_was_down_is_detected() -> None:
    one = rig(p80=3)

    async def scenario() -> None:
        await one.leader.assign(web(80))
        await one.boot()
        await _wait_until_polled(one)
        one.crash()
        await asyncio.sleep(5)
        assert one.leader.state("t1") == "starting"
        await one.boot()
        booted = one.loop.time()
        await one.wait_for_state("t1", "running", 5)
        assert one.loop.time() - booted < 1
        assert len(one.dockerd.starts) == 1

    one.run(scenario)


@pytest.mark.parametrize("remembers", [True, False])
def test_running_task_never_returns_to_starting(remembers: bool) -> None:
    """This holds after a restart of the agent or of the container, even if it is not listening."""
    one = rig()

    async def scenario() -> None:
        await one.leader.assign(web(80, wait="1s"))
        await one.boot()
        await one.wait_for_state("t1", "running")
        one.crash()
        if not remembers:
            one.disk_state.wipe()
        await one.boot()
        await asyncio.sleep(5)
        (container,) = one.containers_of("t1")
        one.dockerd.exit_container(container, 0, quiet=True)
        one.dockerd.start(container.id)
        await one.wait_until(lambda: one.leader.statuses["t1"].pid == container.pid)
        await asyncio.sleep(15)
        first = one.leader.history["t1"].index("running")
        assert set(one.leader.history["t1"][first:]) == {"running"}
        assert len(one.containers_of("t1")) == 1

    one.run(scenario)


def test_unreadable_namespace_skips_wait(caplog: pytest.LogCaptureFixture) -> None:
    one = rig()
    one.sockets = UnreadableSockets(one.dockerd)

    async def scenario() -> None:
        await one.leader.assign(web(80, wait="1m"))
        await one.boot()
        assert await time_to_running(one) <= UNREADABLE_TIMEOUT + 1
        assert one.leader.statuses["t1"].message == "started"
        assert [record.getMessage() for record in caplog.records if "listen" in record.getMessage()] == [
            f"cannot inspect listening sockets, assuming ready: container={one.containers_of('t1')[0].id}"
        ]

    one.run(scenario)


def test_many_tasks_are_awaited_independently() -> None:
    one = AgentRig()
    keys = [f"t{number}" for number in range(20)]
    for number, _ in enumerate(keys):
        one.dockerd.behaviours[f"i{number}:1"] = Behaviour(listen_delay=None, port_delays={80: number / 4})

    async def scenario() -> None:
        await one.leader.assign(*(web(80, key=key, image=f"i{n}:1") for n, key in enumerate(keys)))
        for number, key in enumerate(keys):
            one.leader.assignments[key] = msgspec.structs.replace(
                one.leader.assignments[key], slot=number + 1
            )
        await one.boot()
        seen: dict[str, float] = {}

        def all_run() -> bool:
            for key in keys:
                if key not in seen and one.leader.state(key) == "running":
                    seen[key] = one.loop.time() - one.containers_of(key)[0].start_time
            return len(seen) == len(keys)

        await one.wait_until(all_run)
        for number, key in enumerate(keys):
            assert number / 4 <= seen[key] <= number / 4 + 1, key

    one.run(scenario)

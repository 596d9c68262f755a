"""The worker on a simulated Engine: adoption, Engine faults, manual interference and limits."""

import asyncio
import json
from collections.abc import Callable

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.agent import journal
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.ports import EngineError, EngineUnavailableError, NameConflictError
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.fakes.disk import SimDisk
from tests.agent.rig import AgentRig, make_task, run_tasks

READY, SHUTDOWN, REMOVE = TaskState.READY, TaskState.SHUTDOWN, TaskState.REMOVE
LIFECYCLE = ["accepted", "preparing", "ready", "starting", "running"]


def test_task_lifecycle() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        assert [state for state in LIFECYCLE if state in rig.leader.history["t1"]] == rig.leader.history["t1"]
        status = rig.leader.statuses["t1"]
        (container,) = rig.containers_of("t1")
        assert (status.container_id, status.pid) == (container.id, container.pid)
        await rig.leader.assign(make_task("t1", SHUTDOWN))
        await rig.wait_for_state("t1", "shutdown")
        assert [item.state for item in rig.containers_of("t1")] == ["exited"], "kept for its output"
        await rig.leader.unassign("t1")
        await rig.wait_until(lambda: not rig.containers_of("t1"))

    rig.run(scenario)


def test_only_the_first_refused_calls_are_reported_and_they_outlast_the_task() -> None:
    rig = AgentRig()
    calls = ("GET /volumes", "GET /swarm", "GET /secrets", "GET /configs")

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        for call in (calls[0], *calls):
            rig.agent.record_refusal("t1", call)
        rig.agent.record_refusal("unknown", calls[0])
        await rig.wait_until(lambda: rig.leader.statuses["t1"].refused_calls == calls[:3])
        await rig.leader.assign(make_task("t1", SHUTDOWN))
        assert (await rig.wait_for_state("t1", "shutdown")).refused_calls == calls[:3]

    rig.run(scenario)


def test_ready_waits_for_running() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1", READY))
        await rig.boot()
        await rig.wait_for_state("t1", "ready")
        await asyncio.sleep(60)
        assert [item.state for item in rig.containers_of("t1")] == ["created"]
        await rig.leader.assign(make_task("t1"))
        await rig.wait_for_state("t1", "running", 5)

    rig.run(scenario)


def test_new_container_starts_without_poll() -> None:
    """Under load, a poll is slow and is followed by an idle period."""
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.list_latency = 0.2
        await rig.leader.assign(make_task("t2"))
        await rig.wait_for_state("t2", "running")
        made = len(rig.engine_calls) - rig.engine_calls[::-1].index("create")
        assert rig.engine_calls[made] == "start", rig.engine_calls
        assert len(rig.containers_of("t2")) == 1

    rig.run(scenario)


# ------------------------------------------------------------ adoption


def test_restart_leaves_containers_untouched() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1", "t2")
        starts = len(rig.dockerd.starts)
        rig.crash()
        await asyncio.sleep(5)
        await rig.boot()
        await asyncio.sleep(30)
        assert rig.running() == {"t1", "t2"}
        assert len(rig.dockerd.starts) == starts
        assert rig.leader.history["t1"][-1] == "running"

    rig.run(scenario)


def test_journal_suffices_without_managers() -> None:
    """A container exit without a manager is still handled, and reported later."""
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1", "t2")
        rig.crash()
        heal = rig.net.partition(["10.0.0.9"], ["10.0.0.1", "10.0.0.2"])
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 3)
        await rig.boot()
        await asyncio.sleep(30)
        assert rig.running() == {"t2"}
        heal()
        status = await rig.wait_for_state("t1", "failed")
        assert "non-zero exit (3)" in status.err
        assert rig.leader.state("t2") == "running"

    rig.run(scenario)


def test_unhealthy_task_fails_across_restart() -> None:
    """The stop reason must be persisted, or exit code 0 would complete the task and it would not be
    replaced.
    """
    rig = AgentRig()

    async def scenario() -> None:
        rig.dockerd.images.add("sick:1")
        rig.dockerd.behaviours["sick:1"] = Behaviour(
            has_healthcheck=True, healthy=False, stop_time=(1.5, 1.5)
        )
        await rig.leader.assign(make_task("t1", image="sick:1"))
        await rig.boot()
        await rig.wait_until(lambda: "stop" in rig.engine_calls)
        await asyncio.sleep(0.5)
        rig.crash()
        await asyncio.sleep(5)
        await rig.boot()
        status = await rig.wait_for_state("t1", "failed")
        assert status.err == "unhealthy container: health check output: check failed"

    rig.run(scenario)


@pytest.mark.parametrize("damage", ["lost", "garbled", "cut", "empty", "other shape"])
def test_containers_are_adopted_by_label_without_journal(
    damage: str, caplog: pytest.LogCaptureFixture
) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        await asyncio.sleep(1)
        rig.crash()
        kept = bytes(rig.disk_state.live[journal.TASKS_FILE].data)
        left = {
            "lost": None,
            "garbled": b"\xff" * 64,
            "cut": kept[:-5],
            "empty": b"",
            "other shape": b"\x93\x01\x02\x03",
        }
        if left[damage] is None:
            del rig.disk_state.live[journal.TASKS_FILE]
        else:
            rig.disk_state.live[journal.TASKS_FILE].data = bytearray(left[damage] or b"")
        starts = len(rig.dockerd.starts)
        await rig.boot()
        await asyncio.sleep(30)
        assert rig.running() == {"t1"}
        assert len(rig.dockerd.starts) == starts
        (again,) = journal.load(SimDisk(rig.disk_state)).tasks
        assert (again.assigned.id, again.status.state) == ("t1", TaskState.RUNNING), "it is written again"

    rig.run(scenario)
    assert ("cannot read task journal" in caplog.text) == (damage != "lost")


def test_assignment_overrides_stale_journal() -> None:
    """The journal has a task that was removed, and lacks a new one."""
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "old")
        await asyncio.sleep(1)
        rig.crash()
        rig.leader.assignments = {"new": make_task("new")}
        rig.add_container("new")
        rig.add_container("orphan", name="orphan")
        await rig.boot()
        await rig.wait_for_state("new", "running")
        await rig.wait_until(
            lambda: (
                {container.labels["com.docker.swarm.task.id"] for container in rig.dockerd.all_containers}
                == {"new"}
            )
        )
        assert len(rig.containers_of("new")) == 1

    rig.run(scenario)


def test_orphans_are_kept_until_first_assignment() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        heal = rig.net.partition(["10.0.0.9"], ["10.0.0.1"])
        rig.add_container("unknown")
        await rig.boot()
        await asyncio.sleep(60)
        assert rig.running() == {"unknown"}
        heal()
        await rig.wait_until(lambda: not rig.dockerd.all_containers)

    rig.run(scenario)


def test_foreign_containers_are_ignored() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.add_container("theirs", cluster="another")
        rig.add_container("nobodys", name="by-hand", cluster="")
        await run_tasks(rig, "t1")
        await rig.leader.unassign("t1")
        await rig.wait_until(lambda: not rig.containers_of("t1"))
        await asyncio.sleep(60)
        assert [container.state for container in rig.dockerd.all_containers] == ["running", "running"]

    rig.run(scenario)


def test_restart_during_action() -> None:
    """The previous process's request completes during the next one's run. Exactly one container results."""
    for cut in ("pull", "create", "start", "stop", "remove"):
        rig = AgentRig(cut)

        async def scenario(rig: AgentRig = rig, cut: str = cut) -> None:
            def before(name: str) -> None:
                if name == cut and rig.boot_count == 1:
                    rig.loop.call_later(0.0005, rig.crash)

            rig.before_call = before
            await rig.leader.assign(make_task("t1"))
            await rig.boot()
            if cut in ("stop", "remove"):
                await rig.wait_for_state("t1", "running")
                await rig.leader.unassign("t1")
            await rig.wait_until(lambda: not rig.process.alive)
            await rig.boot()
            if cut in ("stop", "remove"):
                await rig.wait_until(lambda: not rig.dockerd.all_containers)
                return
            await rig.wait_for_state("t1", "running")
            assert len(rig.containers_of("t1")) == 1
            assert len(rig.dockerd.starts) == 1

        rig.run(scenario)


# ------------------------------------------------------------ Engine outages


def test_agent_waits_for_engine_at_start() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.dockerd.crash()
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await asyncio.sleep(30)
        assert rig.leader.hellos == [], "a node without an Engine says nothing of itself"
        rig.dockerd.restart()
        await rig.wait_for_state("t1", "running", 10)
        assert rig.leader.hellos[0].description.memory_bytes == rig.dockerd.memory

    rig.run(scenario)


@pytest.mark.parametrize("trouble", ["dies", "hangs"])
def test_engine_outage_fails_no_task(trouble: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        said, beats = list(rig.leader.history["t1"]), rig.leader.heartbeats
        rig.dockerd.crash() if trouble == "dies" else rig.dockerd.hang()
        await rig.leader.assign(make_task("t2"))
        await asyncio.sleep(120)
        assert rig.leader.history["t1"] == said
        assert "t2" not in rig.leader.history or rig.leader.state("t2") in ("accepted", "preparing")
        assert rig.leader.heartbeats > beats + 100, "the session lives on"
        assert len(rig.leader.hellos) == 1
        rig.dockerd.restart() if trouble == "dies" else rig.dockerd.unhang()
        await rig.wait_for_state("t2", "running", 10)
        assert rig.leader.history["t1"] == said

    rig.run(scenario)


@pytest.mark.parametrize("trouble", ["dies", "hangs"])
@pytest.mark.parametrize("action", ["pull", "create", "start", "stop", "remove"])
def test_engine_outage_during_action(action: str, trouble: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        def before(name: str) -> None:
            if name == action:
                rig.before_call = lambda name: None
                away = rig.dockerd.crash if trouble == "dies" else rig.dockerd.hang
                back = rig.dockerd.restart if trouble == "dies" else rig.dockerd.unhang
                rig.loop.call_later(0.0001, away)
                rig.loop.call_later(20, back)

        rig.before_call = before
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        await rig.leader.assign(make_task("t1", SHUTDOWN))
        await rig.wait_for_state("t1", "shutdown")
        await rig.leader.unassign("t1")
        await rig.wait_until(lambda: not rig.dockerd.all_containers)
        assert rig.engine_calls.count(action) <= 2
        assert not {"failed", "rejected"} & set(rig.leader.history["t1"])

    rig.run(scenario)


def test_containers_killed_with_engine_are_reported() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.dockerd.live_restore = False
        rig.dockerd.crash()
        await asyncio.sleep(10)
        assert rig.leader.state("t1") == "running"
        rig.dockerd.restart()
        status = await rig.wait_for_state("t1", "failed", 10)
        assert "137" in status.err

    rig.run(scenario)


@pytest.mark.parametrize(("takes", "away"), [(0.3, 0.0), (6.0, 4.0), (7.6, 3.0)])
def test_start_from_previous_run_is_not_repeated(takes: float, away: float) -> None:
    """A short-lived container must not run twice if the daemon is killed just after requesting its start.

    The longer the daemon is down, the longer the Engine may take, because it retries the network driver.
    It does so after 1, 3 and 7 s, and the start itself takes time too.
    """
    rig = AgentRig()
    rig.dockerd.behaviours["web:1"] = Behaviour(runs_for=(0.01, 0.01))
    rig.dockerd.start_time = (takes, takes)

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: rig.containers_of("t1"))
        await asyncio.sleep(0.1)
        rig.crash()
        await asyncio.sleep(away)
        await rig.boot()
        await rig.wait_for_state("t1", "complete", 20)
        await asyncio.sleep(1)
        assert [item.incarnation for item in rig.containers_of("t1")] == [1]

    rig.run(scenario)


def test_prepared_container_starts_soon_after_restart() -> None:
    """Its start was never requested, however long it has been READY."""
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1", TaskState.READY))
        await rig.boot()
        await rig.wait_for_state("t1", "ready")
        await asyncio.sleep(20)
        rig.crash()
        await rig.boot()
        await rig.leader.assign(make_task("t1"))
        await rig.wait_for_state("t1", "running", 5)

    rig.run(scenario)


def test_exits_are_detected_during_long_engine_outage() -> None:
    """Otherwise dead replicas would keep receiving traffic until the Engine is restarted."""
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1", "t2")
        rig.dockerd.crash()
        await asyncio.sleep(60)
        assert rig.leader.state("t1") == rig.leader.state("t2") == "running"
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 137, quiet=True)
        status = await rig.wait_for_state("t1", "shutdown", 5)
        assert status.message == "the container exited while the container engine was unavailable"
        rig.dockerd.restart()
        await asyncio.sleep(10)
        assert rig.leader.state("t1") == "shutdown"
        assert rig.leader.state("t2") == "running"

    rig.run(scenario)


@pytest.mark.parametrize(("code", "state"), [(0, "complete"), (1, "failed")])
def test_clock_jump_is_not_mistaken_for_reboot(code: int, state: str) -> None:
    """A forward jump makes containers appear to have started before the host booted."""
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.clock.jump(600 * 10**9)
        await asyncio.sleep(20)
        rig.dockerd.exit_container(rig.containers_of("t1")[0], code)
        await rig.wait_for_state("t1", state, 10)

    rig.run(scenario)


def test_exit_during_event_resubscription_is_detected() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.dockerd.crash()
        await asyncio.sleep(3)
        listen = rig.dockerd.subscribe
        calls: list[float] = []

        def late_listen() -> object:
            """End the container after the poll and just before the subscription."""
            if rig.dockerd.up:
                calls.append(rig.loop.time())
                if len(calls) == 1:
                    raise rig.dockerd.unavailable_error()
                if len(calls) == 2:
                    rig.dockerd.exit_container(rig.containers_of("t1")[0], 9)
            return listen()

        rig.dockerd.subscribe = late_listen  # type: ignore[method-assign,assignment]  # injects the race
        rig.dockerd.restart()
        await rig.wait_for_state("t1", "failed", 3)

    rig.run(scenario)


def test_polling_recovers_lost_events() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1", "t2")
        rig.dockerd.event_loss_rate = 1.0
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 1)
        rig.dockerd.delete(rig.containers_of("t2")[0].id)
        await rig.wait_for_state("t1", "failed", 15)
        await rig.wait_for_state("t2", "failed", 15)

    rig.run(scenario)


# ------------------------------------------------------------ manual interference


@pytest.mark.parametrize(
    ("meddle", "sentence"),
    [
        (lambda rig, item: rig.dockerd.exit_container(item, 137), "non-zero exit (137)"),
        (lambda rig, item: rig.dockerd.exit_container(item, 137, oom=True), "out of memory"),
        (lambda rig, item: rig.dockerd.delete(item.id), "No such container"),
    ],
)
def test_manually_stopped_container(meddle: Callable[[AgentRig, object], None], sentence: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        meddle(rig, rig.containers_of("t1")[0])
        status = await rig.wait_for_state("t1", "failed", 2)
        assert sentence in status.err
        await asyncio.sleep(60)
        assert len(rig.dockerd.starts) == 1, "what ended is not started again: that is for the managers"

    rig.run(scenario)


def test_manually_restarted_container_of_terminal_task_is_stopped() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 1)
        await rig.wait_for_state("t1", "failed")
        rig.dockerd.start(rig.containers_of("t1")[0].id)
        await rig.wait_until(lambda: rig.containers_of("t1")[0].state == "exited", 5)
        assert rig.leader.history["t1"][-1] == "failed"

    rig.run(scenario)


# ------------------------------------------------------------ Engine errors


@pytest.mark.parametrize(
    ("image", "sentence"),
    [("missing:1", "pull access denied for missing:1"), ("reg:1/unreachable:1", "connection refused")],
)
def test_failed_pull_rejects_task(image: str, sentence: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1", image=image))
        await rig.boot()
        status = await rig.wait_for_state("t1", "rejected")
        assert sentence in status.err
        assert rig.engine_calls.count("pull") == 1
        assert rig.dockerd.all_containers == []

    rig.run(scenario)


def test_local_image_is_used_when_registry_is_down() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.dockerd.images.add("reg:1/unreachable:1")
        await rig.leader.assign(make_task("t1", image="reg:1/unreachable:1", auth="secret"))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        assert rig.pulls == [("reg:1/unreachable:1", "secret")]

    rig.run(scenario)


def test_present_pinned_image_is_not_pulled() -> None:
    rig, image = AgentRig(), "web@sha256:" + "0" * 64

    async def scenario() -> None:
        rig.dockerd.images.add(image)
        await rig.leader.assign(make_task("t1", image=image))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        assert rig.pulls == []

    rig.run(scenario)


def test_failed_start_reports_engine_error() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1", image="broken:1"))
        await rig.boot()
        status = await rig.wait_for_state("t1", "failed")
        assert "OCI runtime create failed" in status.err
        assert rig.engine_calls.count("start") == 1

    rig.run(scenario)


@pytest.mark.parametrize(("times", "state"), [(1, "running"), (2, "failed")])
def test_unstartable_container_is_recreated_once(times: int, state: str) -> None:
    """An Engine that dies mid-start leaves state that blocks every later start of that container."""
    rig = AgentRig()

    async def scenario() -> None:
        def before(name: str) -> Exception | None:
            spent = name == "start" and rig.engine_calls.count("start") <= times
            return EngineError("id already in use", conflict=True) if spent else None

        rig.before_call = before
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_for_state("t1", state)
        assert (rig.engine_calls.count("create"), len(rig.containers_of("t1"))) == (2, 1)
        assert "failed" not in rig.leader.history["t1"][:-1]

    rig.run(scenario)


@pytest.mark.parametrize("is_restarted", [False, True])
def test_container_whose_failed_start_went_unnoticed_is_not_started_again(is_restarted: bool) -> None:
    """Engine 29 would run it without its networks."""
    rig = AgentRig()

    async def scenario() -> None:
        failed = []

        def before(name: str) -> Exception | None:
            if name != "start" or failed:
                return None
            failed.extend(rig.containers_of("t1"))
            failed[0].error = "port is already allocated"
            return EngineUnavailableError("the connection was lost")

        rig.before_call = before
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: failed)
        if is_restarted:
            rig.crash()
            await rig.boot()
        await rig.wait_for_state("t1", "running")
        [running] = rig.containers_of("t1")
        assert running.id != failed[0].id
        assert "failed" not in rig.leader.history["t1"]

    rig.run(scenario)


def test_container_from_earlier_request_is_adopted() -> None:
    """An abandoned create can complete later, so the second one gets a name conflict."""
    rig = AgentRig()

    async def scenario() -> None:
        def before(name: str) -> None:
            if name == "create":
                rig.before_call = lambda name: None
                rig.add_container("t1", start=False)

        rig.before_call = before
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_for_state("t1", "running", 10)
        assert len(rig.containers_of("t1")) == 1

    rig.run(scenario)


def test_container_still_being_created_is_awaited() -> None:
    """While the Engine populates new volumes, the name is taken but no container is listed."""
    rig = AgentRig()

    async def scenario() -> None:
        taken = NameConflictError("Conflict. The container name is already in use")
        rig.before_call = lambda name: taken if name == "create" else None
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await asyncio.sleep(300)
        assert rig.leader.state("t1") == "preparing"
        assert rig.engine_calls.count("create") < 1000
        rig.add_container("t1", start=False)
        await rig.wait_for_state("t1", "running", 10)
        assert len(rig.containers_of("t1")) == 1

    rig.run(scenario)


def test_network_name_conflict_rejects_task() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        clash = EngineError("this node's Engine already has a local network named web", conflict=True)
        rig.before_call = lambda name: clash if name == "create" else None
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        assert (await rig.wait_for_state("t1", "rejected")).err == str(clash)

    rig.run(scenario)


def test_publishing_on_interface_requires_address() -> None:
    """The simulated host has only a loopback interface."""
    rig = AgentRig()

    def on(interface: str) -> str:
        return json.dumps({"Ports": [{"TargetPort": 80, "PublishMode": "host", "HostIP": interface}]})

    async def scenario() -> None:
        await rig.leader.assign(
            *(replace(make_task(key), endpoint=on(name)) for key, name in (("t1", "lo"), ("t2", "eth7")))
        )
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        [made] = rig.containers_of("t1")
        assert made.config["HostConfig"]["PortBindings"] == {
            "80/tcp": [{"HostIp": "127.0.0.1", "HostPort": ""}, {"HostIp": "::1", "HostPort": ""}]
        }
        refused = await rig.wait_for_state("t2", "rejected")
        assert "port 80/tcp cannot be published on eth7: this node has no network interface" in refused.err

    rig.run(scenario)


def test_container_name_conflict_rejects_task() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.add_container("t1", cluster="")
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        status = await rig.wait_for_state("t1", "rejected")
        assert "already in use" in status.err
        assert [container.state for container in rig.dockerd.all_containers] == ["running"]

    rig.run(scenario)


@pytest.mark.parametrize("action", ["pull", "create", "start"])
def test_bug_in_action_fails_only_its_task(action: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.before_call = lambda name: ZeroDivisionError("a defect") if name == action else None
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: rig.leader.state("t1") in ("rejected", "failed"), 10)
        assert "a defect" in rig.leader.statuses["t1"].err
        assert rig.engine_calls.count(action) == 1
        rig.before_call = lambda name: None
        await run_tasks(rig, "t2")
        assert rig.loop.unhandled_errors, "and it is not kept quiet"
        rig.loop.unhandled_errors.clear()

    rig.run(scenario)


def test_worker_survives_bug_in_poll() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.before_call = lambda name: ZeroDivisionError("a defect") if name == "containers" else None
        await rig.leader.assign(make_task("t2"))
        await asyncio.sleep(30)
        assert rig.leader.state("t1") == "running"
        rig.before_call = lambda name: None
        await rig.wait_for_state("t2", "running", 10)
        assert rig.loop.unhandled_errors
        rig.loop.unhandled_errors.clear()

    rig.run(scenario)


def test_failed_removals_are_retried() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.before_call = lambda name: EngineError("device or resource busy") if name == "remove" else None
        await rig.leader.unassign("t1")
        await asyncio.sleep(30)
        assert 5 < rig.engine_calls.count("remove") <= 61, "tried again, and not without pause"
        rig.before_call = lambda name: None
        await rig.wait_until(lambda: not rig.dockerd.all_containers, 5)

    rig.run(scenario)


@pytest.mark.full
def test_persistent_failure_is_logged_once_and_retried_every_minute(caplog: pytest.LogCaptureFixture) -> None:
    rig = AgentRig()
    hour = 3600

    async def scenario() -> None:
        await run_tasks(rig, "t1", "t2")
        rig.disk_state.capacity = rig.disk_state.used
        rig.before_call = lambda name: EngineError("device or resource busy") if name == "remove" else None
        await rig.leader.unassign("t1")
        await asyncio.sleep(hour)
        assert 50 < rig.engine_calls.count("remove") < 80
        rig.before_call = lambda name: EngineError("permission denied") if name == "remove" else None
        await asyncio.sleep(hour)
        rig.before_call, rig.disk_state.capacity = lambda name: None, None
        await rig.wait_until(lambda: not rig.containers_of("t1"), 61)
        assert rig.running() == {"t2"}

    rig.run(scenario)
    for message in ("resource busy", "permission denied", "cannot save task journal"):
        assert caplog.text.count(message) == 1, message


def test_exit_during_stop_backoff_is_reported_at_once() -> None:
    """The next stop attempt may be a minute away."""
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.before_call = lambda name: EngineError("permission denied") if name == "stop" else None
        await rig.leader.assign(make_task("t1", SHUTDOWN))
        await asyncio.sleep(300)
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 0)
        await rig.wait_for_state("t1", "shutdown", 2)

    rig.run(scenario)


@pytest.mark.full
def test_long_engine_outage_does_not_flood_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level("INFO")
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        caplog.clear()
        rig.dockerd.crash()
        await asyncio.sleep(3600)

    rig.run(scenario)
    assert len(caplog.records) < 20, caplog.text[-3000:]


# ------------------------------------------------------------ shutdown during an action


@pytest.mark.parametrize("action", ["pull", "create", "start"])
@pytest.mark.parametrize("how", ["shutdown", "dropped"])
def test_shutdown_during_action(action: str, how: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.dockerd.pull_time = rig.dockerd.start_time = (5, 5)
        rig.dockerd.latency = (1, 1)
        await rig.leader.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: action in rig.engine_calls)
        await asyncio.sleep(0.1)
        started = rig.loop.time()
        await (
            rig.leader.assign(make_task("t1", SHUTDOWN)) if how == "shutdown" else rig.leader.unassign("t1")
        )
        if how == "shutdown":
            await rig.wait_for_state("t1", "shutdown", 30)
        else:
            await rig.wait_until(lambda: "t1" not in rig.agent._worker.tasks, 30)
            assert rig.dockerd.all_containers == []
        if action == "pull":
            assert rig.loop.time() - started < 4, "a pull that nobody wants is given up"
            await asyncio.sleep(30)
            assert rig.dockerd.images == set()
        await asyncio.sleep(30)
        assert rig.running() == set()

    rig.run(scenario)


# ------------------------------------------------------------ journal


def test_full_disk_only_delays_journal(caplog: pytest.LogCaptureFixture) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.disk_state.capacity = 0
        await run_tasks(rig, "t1")
        assert journal.TASKS_FILE not in rig.disk_state.live
        rig.disk_state.capacity = None
        await rig.wait_until(lambda: journal.TASKS_FILE in rig.disk_state.live, 15)
        await asyncio.sleep(1)
        rig.crash()
        rig.net.partition(["10.0.0.9"], ["10.0.0.1"])
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 3)
        await rig.boot()
        await rig.wait_until(lambda: rig.agent._worker.tasks["t1"].status.state == TaskState.FAILED)

    rig.run(scenario)
    assert "cannot save task journal" in caplog.text


def test_credentials_are_never_written() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(make_task("t1", auth="hunter2"))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        await asyncio.sleep(1)
        assert rig.pulls == [("web:1", "hunter2")]
        assert b"hunter2" not in bytes(rig.disk_state.live[journal.TASKS_FILE].data)

    rig.run(scenario)


# ------------------------------------------------------------ leaving, and scale


def test_wipe_removes_everything() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1", "t2")
        rig.add_container("theirs", cluster="another")
        await rig.loop.spawn(rig.process, rig.agent.wipe())
        assert [container.labels["com.docker.swarm.task.id"] for container in rig.dockerd.all_containers] == [
            "theirs"
        ]
        await rig.loop.spawn(rig.process, rig.agent.stop())

    rig.run(scenario)


def test_wipe_force_removes_slow_container() -> None:
    """Otherwise it would stay on the node permanently."""
    rig = AgentRig()

    async def scenario() -> None:
        rig.dockerd.images.add("slow:1")
        rig.dockerd.behaviours["slow:1"] = Behaviour(stop_time=(900, 900))
        slow = make_task("t1", image="slow:1")
        await rig.leader.assign(replace(slow, template=slow.template.replace("2000000000", "900000000000")))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        rig.add_container("theirs", cluster="another")
        await rig.loop.spawn(rig.process, rig.agent.wipe())
        assert [container.labels["com.docker.swarm.task.id"] for container in rig.dockerd.all_containers] == [
            "theirs"
        ]
        await rig.loop.spawn(rig.process, rig.agent.stop())

    rig.run(scenario)


def test_leave_during_engine_outage_removes_containers_later(
    caplog: pytest.LogCaptureFixture,
) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await run_tasks(rig, "t1")
        rig.dockerd.crash()
        await rig.loop.spawn(rig.process, rig.agent.wipe())
        await rig.loop.spawn(rig.process, rig.agent.stop())
        rig.dockerd.restart()
        await rig.wait_until(lambda: not rig.dockerd.all_containers)

    rig.run(scenario)
    assert "docker rm -f $(docker ps -aq --filter label=io.swarmpy.cluster=cluster1)" in caplog.text


def test_many_tasks_respect_concurrency_limits() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        keys = [f"t{number:04}" for number in range(150)]
        await rig.leader.assign(*(make_task(key, image=f"web{key}:1") for key in keys))
        await rig.boot()
        await rig.wait_until(lambda: all(rig.leader.state(key) == "running" for key in keys), 900)
        assert rig.engine_calls.count("create") == len(keys), (
            "a look that is older than an action decides nothing"
        )
        assert rig.max_in_flight["start"] <= 2
        assert rig.max_in_flight["pull"] <= 3
        await rig.leader.unassign(*keys)
        await rig.wait_until(lambda: not rig.dockerd.all_containers, 900)

    rig.run(scenario)


# ------------------------------------------------------------ random interleavings

KEYS = ("a", "b", "c")
STEPS = st.one_of(
    st.tuples(st.just("assign"), st.sampled_from(KEYS), st.sampled_from(["web:1", "crash:1", "missing:1", "sick:1", "stubborn:1"])),
    st.tuples(st.just("shut"), st.sampled_from(KEYS), st.just("")),
    st.tuples(st.just("drop"), st.sampled_from(KEYS), st.just("")),
    st.tuples(st.just("kill"), st.sampled_from(KEYS), st.just("")),
    st.tuples(st.just("remove"), st.sampled_from(KEYS), st.just("")),
    st.tuples(st.sampled_from(["die", "revive", "hang", "unhang", "deaf", "crash", "cut", "plant"]), st.just(""), st.just("")),
)  # fmt: skip


async def step(rig: AgentRig, what: str, key: str, image: str, number: int) -> None:
    daemon, leader = rig.dockerd, rig.leader
    current = {assignment.partition("-")[0]: assignment for assignment in leader.assignments}
    match what:
        case "assign" if key not in current:
            await leader.assign(make_task(f"{key}-{number}", image=image))
        case "shut" if key in current:
            await leader.assign(make_task(current[key], SHUTDOWN))
        case "drop" if key in current:
            await leader.unassign(current[key])
        case "kill" if key in current:
            for item in rig.containers_of(current[key]):
                if item.state == "running":
                    daemon.exit_container(item, 9)
        case "remove" if key in current:
            for item in rig.containers_of(current[key]):
                daemon.delete(item.id)
        case "die" if daemon.up:
            daemon.crash()
        case "revive" if not daemon.up:
            daemon.restart()
        case "hang":
            daemon.hang()
        case "unhang":
            daemon.unhang()
        case "deaf":
            daemon.event_loss_rate = 0.7
        case "crash":
            rig.crash()
            await rig.boot()
        case "cut":
            rig.net.reset("10.0.0.1", "10.0.0.9")
        case "plant":
            rig.add_container(f"orphan{number}", name=f"orphan{number}")


@settings(max_examples=40, deadline=None)
@given(st.lists(st.tuples(STEPS, st.floats(0, 3)), max_size=14))
@pytest.mark.slow
def test_containers_converge_after_random_events(
    steps: list[tuple[tuple[str, str, str], float]],
) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.boot()
        for number, ((what, key, image), pause) in enumerate(steps):
            await step(rig, what, key, image, number)
            await asyncio.sleep(pause)
        rig.dockerd.heal()
        await rig.wait_until(lambda: is_converged(rig), 120)
        await asyncio.sleep(30)
        assert is_converged(rig)
        starts: dict[str, int] = {}
        for _, _, labels in rig.dockerd.starts:
            owner = labels["com.docker.swarm.task.id"]
            starts[owner] = starts.get(owner, 0) + 1
        assert max(starts.values(), default=0) <= 1, "no task is started twice"
        for states in rig.leader.history.values():
            ends = [state for state in states if TaskState[state.upper()] in TERMINAL]
            assert len(set(ends)) <= 1, "an end is the end"

    rig.run(scenario)


def is_converged(rig: AgentRig) -> bool:
    """Return whether exactly the live assigned tasks run, removed ones are gone, and all are reported."""
    ended = {key for key, status in rig.leader.statuses.items() if status.state in TERMINAL}
    wanted = {key for key, one in rig.leader.assignments.items() if one.desired == TaskState.RUNNING} - ended
    present = {container.labels["com.docker.swarm.task.id"] for container in rig.dockerd.all_containers}
    told = all(rig.leader.state(key) for key in rig.leader.assignments)
    shut = {key for key, one in rig.leader.assignments.items() if one.desired == SHUTDOWN}
    return told and rig.running() == wanted and present <= set(rig.leader.assignments) and shut <= ended


def test_polling_is_throttled() -> None:
    """Each start triggers polls, whose cost grows with the container count. 40 starts must not poll
    nonstop.
    """
    rig = AgentRig()
    keys = [f"t{number:02}" for number in range(40)]

    async def scenario() -> None:
        await run_tasks(rig, "first")
        rig.dockerd.latency = (0.05, 0.05)
        rig.engine_calls.clear()
        started = rig.loop.time()
        await rig.leader.assign(*map(make_task, keys))
        await rig.wait_until(lambda: rig.running() >= {*keys})
        passed = rig.loop.time() - started
        looks = rig.engine_calls.count("containers") * 0.05
        assert passed / 10 < looks < passed / 2

    rig.run(scenario)

"""A task takes over the container of its predecessor, on a whole agent with a simulated Engine."""

import asyncio
import json
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.agent import journal
from swarmpy.agent.devices import DeviceGrants
from swarmpy.model import messages as m
from swarmpy.model.labels.devices import DEVICES_LABEL
from swarmpy.model.labels.lifecycle_hooks import POST_START
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import DeviceAccess, Resource
from swarmpy.plan.lookup.predecessors import RESTART_STEP
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.disk import SimDisk
from tests.agent.rig import AgentRig, make_task


def task(key: str, *predecessors: str, desired: TaskState = TaskState.RUNNING, **spec: Any) -> m.AssignedTask:
    template = json.dumps({"ContainerSpec": {"Image": "web:1", "StopGracePeriod": 2 * 10**9, **spec}})
    return replace(make_task(key, desired, predecessors=predecessors), template=template)


async def run(rig: AgentRig, assigned: m.AssignedTask) -> Container:
    await rig.leader.assign(assigned)
    if not rig.boot_count:
        await rig.boot()
    status = await rig.wait_for_state(assigned.id, "running")
    return rig.dockerd.containers[status.container_id]


async def crash(rig: AgentRig, assigned: m.AssignedTask) -> Container:
    container = await run(rig, assigned)
    rig.dockerd.exit_container(container, 3)
    await rig.wait_for_state(assigned.id, "failed")
    return container


async def logs(rig: AgentRig, key: str, **flags: Any) -> list[bytes]:
    rig.leader.logs.clear()
    await rig.leader.send(
        m.LogsSubscribe(subscription=key, address=rig.leader.address, tasks=(key,), **flags)
    )
    await rig.wait_until(lambda: {"end": True} in rig.leader.logs)
    await asyncio.sleep(1)
    return [body["data"] for body in rig.leader.logs if "data" in body]


def test_container_starts_again_without_a_pull_and_outlasts_its_first_task() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        container = await crash(rig, task("t1"))
        await rig.leader.assign(task("t2", "t1", desired=TaskState.READY))
        await rig.wait_for_state("t2", "ready")
        assert container.state == "exited"
        assert await run(rig, task("t2", "t1")) is container
        await rig.leader.unassign("t1")
        await asyncio.sleep(15)
        assert (container.state, container.name, len(rig.pulls)) == ("running", "web.1.t2", 1)
        await rig.leader.unassign("t2")
        await rig.wait_until(lambda: not rig.dockerd.containers)

    rig.run(scenario)


@pytest.mark.parametrize("flags", [{}, {"tail": 1}, {"follow": True}])
def test_each_task_has_its_own_lines(flags: dict) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        for number in (1, 2, 3):
            await crash(rig, task(f"t{number}", f"t{number - 1}"))
        assert len(rig.dockerd.containers) == 1
        for key in ("t1", "t2", "t3"):
            assert await logs(rig, key, **flags) == [f"hello from web.1.{key}\n".encode()]

    rig.run(scenario)


def test_files_keep_the_paths_that_the_container_binds() -> None:
    rig = AgentRig()
    secrets = [{"SecretID": "s", "SecretName": "s", "File": {"Name": "s", "UID": "0", "GID": "0"}}]

    async def scenario() -> None:
        await rig.boot()
        await rig.wait_until(lambda: rig.leader.seq)
        await rig.leader.send(m.Payloads(added=(m.Payload(id="s", data=b"x"),)))
        container = await crash(rig, task("t1", Secrets=secrets))
        assert not rig.mounts.tasks
        assert await run(rig, task("t2", "t1", Secrets=secrets)) is container
        await asyncio.sleep(15)
        assert list(rig.mounts.tasks) == ["t1"]

    rig.run(scenario)


@pytest.mark.parametrize(
    ("value", "is_reused"), [("{{.Task.Slot}}", True), ("{{.Task.ID}}", False), ("{{.Task.Name}}", False)]
)
def test_placeholder_that_differs_needs_a_new_container(value: str, is_reused: bool) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        old = await crash(rig, task("t1", Env=[f"ME={value}"]))
        assert (await run(rig, task("t2", "t1", Env=[f"ME={value}"])) is old) == is_reused

    rig.run(scenario)


def test_another_gpu_needs_a_new_container() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        old = await crash(rig, replace(task("t1"), generic=(Resource("gpu", names=("a",)),)))
        assert await run(rig, replace(task("t2", "t1"), generic=(Resource("gpu", names=("b",)),))) is not old

    rig.run(scenario)


def test_container_that_was_removed_is_replaced_within_the_task() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        old = await crash(rig, task("t1"))
        rig.dockerd.delete(old.id)
        new = await run(rig, task("t2", "t1"))
        assert rig.dockerd.all_containers == [new] != [old]
        assert rig.leader.statuses["t2"].reuse is None

    rig.run(scenario)


def test_refused_start_fails_the_task_and_keeps_the_container() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        old = await crash(rig, task("t1"))
        rig.dockerd.start_failure_rate = 1
        await rig.leader.assign(task("t2", "t1"))
        status = await rig.wait_for_state("t2", "failed")
        assert status.container_id == old.id
        assert "OCI runtime create failed" in status.err
        rig.dockerd.start_failure_rate = 0
        assert await run(rig, task("t3", "t2")) is old

    rig.run(scenario)


@pytest.mark.parametrize(("real", "is_reused"), [("/dev/ttyUSB0", True), ("/dev/ttyUSB1", False)])
def test_link_to_another_device_needs_a_new_container(real: str, is_reused: bool, monkeypatch) -> None:
    rig = AgentRig()
    link = "/dev/serial/by-id/zigbee"
    labels = {DEVICES_LABEL: f"{link}:/dev/zigbee"}
    present = {link: "/dev/ttyUSB0"}

    async def scan(grants: DeviceGrants, *_: object) -> DeviceAccess:
        grants.access = DeviceAccess(patterns=(link,), present=dict(present))
        return grants.access

    monkeypatch.setattr(DeviceGrants, "refresh", scan)

    async def scenario() -> None:
        old = await crash(rig, task("t1", Labels=labels))
        present[link] = real
        new = await run(rig, task("t2", "t1", Labels=labels))
        assert (new is old, new.inspect().devices) == (is_reused, {(real, "/dev/zigbee")})

    rig.run(scenario)


def test_task_that_is_shut_down_before_its_start_passes_the_container_on() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        container = await crash(rig, task("t1"))
        waiting = replace(task("t2", "t1"), replicated_volumes=("data",))
        await rig.leader.assign(waiting)
        await rig.wait_until(lambda: container.task_id == "t2")
        await rig.leader.assign(replace(waiting, desired=TaskState.SHUTDOWN))
        await rig.wait_for_state("t2", "shutdown")
        assert await run(rig, task("t3", "t2")) is container

    rig.run(scenario)


@pytest.mark.parametrize(("desired", "is_reused"), [(TaskState.SHUTDOWN, True), (TaskState.RUNNING, False)])
def test_running_predecessor_is_awaited_only_if_it_is_stopping(desired: TaskState, is_reused: bool) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        old = await run(rig, task("t1"))
        await rig.leader.assign(task("t1", desired=desired), task("t2", "t1"))
        assert (await run(rig, task("t2", "t1")) is old) == is_reused

    rig.run(scenario)


def test_hooks_run_once_in_a_container() -> None:
    rig = AgentRig()
    labels = {POST_START: json.dumps([{"command": ["true"]}])}

    def ran() -> list[str]:
        return [one.container_id for one in rig.dockerd.execs.values()]

    async def scenario() -> None:
        first = await crash(rig, task("t1", Labels=labels))
        await crash(rig, task("t2", "t1", Labels=labels))
        rig.dockerd.delete(first.id)
        second = await crash(rig, task("t3", "t2", Labels=labels))
        assert ran() == [first.id, second.id]
        by_deployment = task("t4", "t3", Labels=labels)
        template = json.loads(by_deployment.template) | {"ForceUpdate": RESTART_STEP}
        assert await run(rig, replace(by_deployment, template=json.dumps(template))) is second
        assert ran() == [first.id, second.id, second.id]

    rig.run(scenario)


@pytest.mark.parametrize("crashes_again", [False, True])
def test_daemon_may_be_killed_at_any_point_of_a_restart(crashes_again: bool) -> None:
    """The container starts once more, and only an exit of that run fails the task."""
    for step in range(25):
        rig = AgentRig(f"step {step}")

        async def scenario(rig: AgentRig = rig, step: int = step) -> None:
            container = await crash(rig, task("t1"))
            await rig.leader.assign(task("t2", "t1"))
            await asyncio.sleep(step * step / 1500)
            rig.crash()
            await asyncio.sleep(0.5)
            has_failed = crashes_again and container.state == "running"
            if has_failed:
                rig.dockerd.exit_container(container, 4)
            await rig.boot()
            status = await rig.wait_for_state("t2", "failed" if has_failed else "running")
            assert (status.container_id, container.incarnation) == (container.id, 2)
            assert status.exit_code == (4 if has_failed else 0)

        rig.run(scenario)


def test_agent_without_its_journal_knows_the_container_by_its_name() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await crash(rig, task("t1"))
        container = await run(rig, task("t2", "t1"))
        await asyncio.sleep(1)
        journal.save(SimDisk(rig.disk_state, rig.process), journal.SavedState())
        rig.crash()
        await rig.leader.assign(replace(task("t2"), reuse=rig.leader.statuses["t2"].reuse))
        await rig.boot()
        await asyncio.sleep(15)
        assert (container.state, rig.leader.state("t2")) == ("running", "running")
        assert await logs(rig, "t2") == [b"hello from web.1.t2\n"]

    rig.run(scenario)

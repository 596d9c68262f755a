"""Which exits an agent reports as those of a task that has done its work."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy.agent.tasks import completion
from swarmpy.model.lifecycle import TaskState
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.sim.fakes.sockets import SimSockets
from tests.agent.rig import AgentRig, make_task


def outcome(seconds, listens=None, disturb=None, **fields):
    """Return whether the task's exit with 0 is reported as its own, and whether it has listened."""
    rig = AgentRig()
    rig.dockerd.behaviours["seed:1"] = Behaviour(runs_for=(seconds, seconds), listen_delay=listens)

    async def scenario():
        await rig.leader.assign(replace(make_task("t1", image="seed:1", may_complete=True), **fields))
        await rig.boot()
        if disturb:
            await rig.wait_for_state("t1", "running")
            await asyncio.sleep(2)
            await disturb(rig)
        await rig.wait_for_state("t1", "complete", seconds + 100)

    rig.run(scenario)
    status = rig.leader.statuses["t1"]
    return status.is_own_exit, status.has_listened


@pytest.mark.parametrize("seconds", [0.001, 65, 900])
def test_an_exit_without_a_listener_is_its_own_at_any_time(seconds):
    assert outcome(seconds) == (True, False)


@pytest.mark.parametrize(("seconds", "listens"), [(10, 9), (200, 180)])
def test_a_listener_is_found_at_any_time(seconds, listens):
    assert outcome(seconds, (listens, listens)) == (False, True)


def test_a_worker_is_checked_ever_more_seldom(monkeypatch):
    times = []
    count = SimSockets.count_listeners

    async def counted(self, pid):
        times.append(asyncio.get_running_loop().time())
        return await count(self, pid)

    monkeypatch.setattr(SimSockets, "count_listeners", counted)
    monkeypatch.setattr(completion, "MAX_INTERVAL", 30)
    outcome(600)
    assert len(times) < 110
    assert times[-1] - times[-2] == pytest.approx(30, abs=1)


async def signal(rig):
    rig.dockerd.emit_event("kill", rig.containers_of("t1")[0])


async def restart_agent(rig, seconds=0):
    rig.crash()
    await asyncio.sleep(seconds)
    await rig.boot()


async def miss_the_exit(rig):
    await restart_agent(rig, 30)


async def stop_with_the_engine(rig):
    rig.dockerd.exit_container(rig.containers_of("t1")[0], 0)
    rig.dockerd.crash()
    await asyncio.sleep(3)
    rig.dockerd.restart()


async def shut_the_host_down(rig):
    rig.agent._worker.begin_shutdown()


@pytest.mark.parametrize("disturb", [signal, miss_the_exit, stop_with_the_engine, shut_the_host_down])
def test_an_exit_that_may_not_be_its_own_proves_nothing(disturb):
    assert outcome(20, disturb=disturb) == (False, False)


@pytest.mark.parametrize(("listens", "expected"), [(None, (True, False)), ((15, 15), (False, True))])
def test_the_watch_goes_on_after_a_restart_of_the_daemon(listens, expected):
    assert outcome(20, listens, restart_agent) == expected


def test_a_running_task_is_watched_once_its_service_gains_the_label():
    async def label(rig):
        await rig.leader.assign(replace(rig.leader.assignments["t1"], may_complete=True))

    assert outcome(20, (0, 0), label, may_complete=False) == (False, True)


def test_a_server_is_found_although_the_update_with_the_label_stops_it():
    rig = AgentRig()
    rig.dockerd.behaviours["web:1"] = Behaviour(listen_delay=(0, 0))

    async def scenario():
        task = make_task("t1", image="web:1")
        await rig.leader.assign(task)
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        await asyncio.sleep(600)
        await rig.leader.assign(replace(task, may_complete=True, desired=TaskState.SHUTDOWN))
        await rig.wait_for_state("t1", "shutdown")

    rig.run(scenario)
    assert rig.leader.statuses["t1"].has_listened


@pytest.mark.parametrize("networks", [[], [{"Target": "host"}]])
def test_on_the_host_network_only_its_own_listeners_count(monkeypatch, networks):
    async def only_another_program_listens(_self, _pid, *, shares_network):
        return not shares_network

    monkeypatch.setattr(SimSockets, "is_server", only_another_program_listens)
    template = json.dumps({"ContainerSpec": {"Image": "seed:1"}, "Networks": networks})
    assert outcome(20, template=template) == (bool(networks), not networks)

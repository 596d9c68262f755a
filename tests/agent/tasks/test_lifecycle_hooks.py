"""The agent runs hooks in the simulated Engine's containers."""

import asyncio
import json
import re

import pytest
from msgspec.structs import replace

from swarmpy.agent.tasks.lifecycle_hooks import HookRunner, PostStartHooks, run_pre_stop
from swarmpy.model.labels.lifecycle_hooks import POST_START, PRE_STOP, Hook
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.model import RunHook, Stop
from tests.agent.rig import AgentRig, make_task
from tests.contracts.engines import SimHarness

PASSES, FAILS = Hook(command=("true",)), Hook(command=("false",))


def without_journal(engine):
    return HookRunner(engine, {}, lambda: asyncio.sleep(0))


@pytest.fixture
def with_container():
    house = SimHarness()

    def run(scenario):
        async def started(engine):
            key = await engine.create("c1", house.body("serve"))
            await engine.start(key)
            await scenario(engine, key)

        house.run(started)

    yield run
    house.close()


@pytest.mark.parametrize(
    ("hook", "is_alive", "outcomes"),
    [(PASSES, True, [""]), (FAILS, True, ["post_start hook 2 exited with 1"]), (FAILS, False, [])],
)
def test_a_post_start_hook_runs_once_and_fails_only_in_a_live_container(
    with_container, hook, is_alive, outcomes
):
    async def scenario(engine, key):
        if not is_alive:
            await engine.stop(key, 0)
        errors = []
        ended = asyncio.Event()
        hooks = PostStartHooks(
            engine, without_journal(engine), lambda _, error: errors.append(error), ended.set
        )
        for _ in range(2):
            hooks.start(RunHook("t", key, 2, hook))
        await ended.wait()
        await asyncio.sleep(5)
        assert errors == outcomes

    with_container(scenario)


@pytest.mark.parametrize(("timeout", "logged"), [(60, "hook 2 exited with 1"), (0, "took more than 0 s")])
def test_a_pre_stop_hook_that_fails_or_hangs_is_only_logged(with_container, caplog, timeout, logged):
    async def scenario(engine, key):
        await run_pre_stop(without_journal(engine), Stop("t", key, 10, (PASSES, FAILS, FAILS), timeout))

    with_container(scenario)
    [record] = caplog.records
    assert logged in record.getMessage()


def with_hooks(label):
    hooks = json.dumps([{"command": ["true"]}, {"command": ["sleep", "60"]}, {"command": ["true"]}])
    template = json.dumps({"ContainerSpec": {"Image": "web:1", "Labels": {label: hooks}}})
    return replace(make_task("t1"), template=template, hooks_must_pass=True)


@pytest.mark.parametrize(("label", "outcome"), [(POST_START, "running"), (PRE_STOP, "shutdown")])
@pytest.mark.parametrize("away", [1, 100], ids=["still running", "ended meanwhile"])
def test_no_hook_runs_again_after_a_restart_of_the_daemon(label, outcome, away):
    rig = AgentRig()

    async def scenario():
        await rig.leader.assign(with_hooks(label))
        await rig.boot()
        if label == PRE_STOP:
            await rig.wait_for_state("t1", "running")
            await rig.leader.assign(replace(with_hooks(label), desired=TaskState.SHUTDOWN))
        await rig.wait_until(lambda: len(rig.dockerd.execs) == 2)
        await asyncio.sleep(5)
        rig.crash()
        await asyncio.sleep(away)
        await rig.boot()
        await rig.wait_for_state("t1", outcome, 200)
        assert [one.command[0] for one in rig.dockerd.execs.values()] == ["true", "sleep", "true"]
        *_, slow, last = rig.dockerd.execs.values()
        assert last.ends_at >= slow.ends_at

    rig.run(scenario)


@pytest.mark.parametrize(("label", "outcome"), [(POST_START, "running"), (PRE_STOP, "shutdown")])
def test_a_lost_exit_code_is_logged_and_the_next_hook_runs(caplog, label, outcome):
    rig = AgentRig()

    async def scenario():
        await rig.leader.assign(with_hooks(label))
        await rig.boot()
        if label == PRE_STOP:
            await rig.wait_for_state("t1", "running")
            await rig.leader.assign(replace(with_hooks(label), desired=TaskState.SHUTDOWN))
        await rig.wait_until(lambda: len(rig.dockerd.execs) == 2)
        await asyncio.sleep(5)
        rig.crash()
        *_, slow = rig.dockerd.execs.values()
        slow.incarnation -= 1  # the Engine no longer knows it
        await rig.boot()
        await rig.wait_for_state("t1", outcome, 200)
        assert [one.command[0] for one in rig.dockerd.execs.values()] == ["true", "sleep", "true"]

    rig.run(scenario)
    [message] = (one for one in caplog.messages if "hook" in one)
    assert re.fullmatch(r"hook's exit code lost, assuming success: task=t1 hook='\w+ 2'", message)

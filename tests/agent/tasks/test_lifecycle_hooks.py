"""The agent runs hooks in the simulated Engine's containers."""

import asyncio

import pytest

from swarmpy.agent.tasks.lifecycle_hooks import PostStartHooks, run_pre_stop
from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.plan.agent.tasks.model import RunHook, Stop
from tests.contracts.engines import SimHarness

PASSES, FAILS = Hook(command=("true",)), Hook(command=("false",))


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
        hooks = PostStartHooks(engine, lambda _, error: errors.append(error), ended.set)
        for _ in range(2):
            hooks.start(RunHook("t", key, 2, hook))
        await ended.wait()
        await asyncio.sleep(5)
        assert errors == outcomes

    with_container(scenario)


@pytest.mark.parametrize(("timeout", "logged"), [(60, "hook 2 exited with 1"), (0, "took more than 0 s")])
def test_a_pre_stop_hook_that_fails_or_hangs_is_only_logged(with_container, caplog, timeout, logged):
    async def scenario(engine, key):
        await run_pre_stop(engine, Stop("t", key, 10, (PASSES, FAILS, FAILS), timeout))

    with_container(scenario)
    [record] = caplog.records
    assert logged in record.getMessage()

"""The canary routes and their commands, against an in-memory cluster."""

import asyncio
import json
import sys

import pytest
from msgspec.structs import replace

from swarmpy.api.resources.events import diff_events
from swarmpy.model.commands import DecideCanary
from swarmpy.model.labels.canary import LABEL
from swarmpy.model.objects import UpdateStatus
from swarmpy.state.changes import Put
from tests.api.clients import docker
from tests.cli.in_thread import run_in_thread
from tests.features.stacks.api_harness import finish

COMPOSE = "services:\n  web:\n    image: app:%d\n    x-canary: %s\n    deploy: {replicas: 2}\n"


class Command:
    """A swarmpy command that runs while the test plays the cluster's agents and lets time pass."""

    def __init__(self, rig, *words):
        self._rig, self._words = rig, words

    async def run(self, meanwhile=None):
        """Call `meanwhile` once the command has shown a running step. Return the exit code and the output."""
        words = ("-H", f"unix://{self._rig.socket}", *self._words)
        ticking = asyncio.create_task(self._tick())
        try:
            if meanwhile:
                return await self._watch(words, meanwhile)
            result = await run_in_thread(*words)
            return result.code, result.out + result.err
        finally:
            ticking.cancel()

    async def _watch(self, words, meanwhile):
        process = await asyncio.create_subprocess_exec(
            sys.executable,
            "-m",
            "swarmpy",
            *words,
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.STDOUT,
        )
        output = ""
        async for line in process.stdout:
            output += line.decode()
            if meanwhile and "for at least" in output:
                await meanwhile()
                meanwhile = None
        return await process.wait(), output

    async def _tick(self):
        while True:
            await finish(self._rig, steps=2)
            await asyncio.sleep(0.1)


def web(rig):
    return rig.control.current.service_named("shop_web")


def deploy(rig, tmp_path, version, steps, *flags):
    path = tmp_path / "compose.yaml"
    path.write_text(COMPOSE % (version, steps))
    return Command(rig, "stack", "deploy", "--resolve-image", "never", "-c", str(path), *flags, "shop")


def update(rig, steps):
    flags = ("--no-resolve-image", "--image", "app:2", "--update-monitor", "1ms", "--canary", steps)
    return Command(rig, "service", "update", *flags, "shop_web")


async def decide(rig, action):
    one = web(rig).canary
    step = {"spec_version": one.spec_version, "step": one.step, "step_started_at": one.step_started_at}
    await rig.control.submit(DecideCanary(service=web(rig).id, action=action, reason="the figures", **step))


@pytest.fixture
async def shop(rig, tmp_path):
    assert (await deploy(rig, tmp_path, 1, "none", "-d").run())[0] == 0
    await finish(rig)
    return rig


@pytest.mark.parametrize("how", ["update", "deploy", "atomic"])
@pytest.mark.parametrize(("action", "code"), [("abort", 1), ("advance", 0)])
async def test_a_waiting_command_follows_the_canary(shop, tmp_path, how, action, code):
    flags = ["--atomic"] if how == "atomic" else []
    command = update(shop, "10%:1h") if how == "update" else deploy(shop, tmp_path, 2, "10%:1h", *flags)
    result, output = await command.run(lambda: decide(shop, action))
    assert result == code, output
    assert "at 10%, step 1 of 1" in output
    assert ("canary aborted: the figures" in output) == (action == "abort")
    assert web(shop).view.task_template.container.image.endswith("1" if code else "2")


@pytest.mark.parametrize("how", ["update", "deploy", "atomic"])
async def test_a_waiting_command_returns_at_a_step_without_an_end(shop, tmp_path, how):
    flags = ["--atomic"] if how == "atomic" else []
    result, output = await (
        update(shop, "10%") if how == "update" else deploy(shop, tmp_path, 2, "10%", *flags)
    ).run()
    assert (result, "not rolled out yet" in output) == (0, True), output
    assert "2/2 (canary 10%, step 1/1)" in (await Command(shop, "service", "ls").run())[1]
    words = ("service", "promote", "shop_web") if how == "update" else ("stack", "promote", "shop")
    result, output = await Command(shop, *words).run()
    assert (result, web(shop).update.state) == (0, "completed"), output
    result, output = await Command(shop, *words).run()
    assert (result, "no canary to promote" in output) == (1, True)


async def test_a_waiting_command_fails_if_its_canary_is_replaced(shop, tmp_path):
    result, output = await update(shop, "10%:1h").run(deploy(shop, tmp_path, 3, "5%", "-d").run)
    assert (result, "replaced by a newer deployment" in output) == (1, True), output


async def test_docker_clients_see_the_candidate_and_no_finished_update(shop, tmp_path):
    await deploy(shop, tmp_path, 2, "50%").run()
    _, shown = await shop.call("GET", "/services/shop_web")
    assert (shown["Spec"]["Labels"][LABEL], shown["UpdateStatus"]["State"]) == ("50%", "updating")
    assert shown["PreviousSpec"]["TaskTemplate"]["ContainerSpec"]["Image"] == "app:1"
    assert await shop.call("GET", "/tasks?filters=" + json.dumps({"_up-to-date": ["true"]})) == (200, [])
    states = [shop.control.current]
    await decide(shop, "report")
    states.append(shop.control.current)
    assert (await Command(shop, "stack", "abort", "shop").run()) == (0, "shop_web\n")
    assert not list(diff_events(*states))
    [event] = (item for item in diff_events(states[1], shop.control.current) if item["Action"] == "canary")
    assert event["Actor"]["Attributes"]["decision"] == "abort"
    assert "(canary aborted)" in (await Command(shop, "service", "ls").run())[1]


@pytest.mark.docker_cli
@pytest.mark.parametrize("how", ["update", "deploy"])
async def test_the_docker_cli_fails_when_its_canary_is_aborted(shop, tmp_path, how):
    words = ("service", "update", "--no-resolve-image", "--image", "app:2", "shop_web")
    if how == "deploy":
        path = tmp_path / "stack.yaml"
        path.write_text(
            f"services:\n  web:\n    image: app:2\n    deploy: {{replicas: 2, labels: {{{LABEL}: '10%:1h'}}}}\n"
        )
        words = ("stack", "deploy", "--detach=false", "--resolve-image", "never", "-c", str(path), "shop")
    await docker(shop, "service", "update", "-d", "--label-add", f"{LABEL}=10%:1h", "shop_web")
    waiting = asyncio.create_task(docker(shop, *words, code=1))
    while not (web(shop).active_canary or waiting.done()):
        await asyncio.sleep(0.05)
    await finish(shop, steps=2)
    await decide(shop, "abort")
    assert "service update paused: canary aborted: the figures" in await waiting
    _, shown = await shop.call("GET", "/services/shop_web")
    assert shown["UpdateStatus"]["State"] == "rollback_completed"
    await docker(shop, "service", "update", "--update-monitor", "1ms", "--replicas", "3", "shop_web")


@pytest.mark.docker_cli
async def test_the_docker_cli_succeeds_when_it_rolls_a_canary_back(shop, tmp_path):
    await docker(shop, "service", "update", "-d", "--update-monitor", "1ms", "shop_web")
    await deploy(shop, tmp_path, 2, "50%", "-d").run()
    await finish(shop, steps=2)
    await docker(shop, "service", "rollback", "shop_web")
    assert web(shop).canary.state == "aborted"


@pytest.mark.docker_cli
@pytest.mark.parametrize(("action", "state"), [("", "paused"), ("rollback", "rollback_completed")])
async def test_the_docker_cli_sees_a_rollback_only_if_it_was_asked_for(shop, action, state):
    await docker(shop, "service", "update", "-d", "--update-failure-action", action, "shop_web")
    undone = UpdateStatus(state="rollback_completed", started_at=1, completed_at=2, message="rolled back")
    shop.control.evolve([Put(replace(web(shop), update=undone, previous_spec=""))])
    assert (
        await docker(shop, "service", "inspect", "-f", "{{.UpdateStatus.State}}", "shop_web") == f"{state}\n"
    )

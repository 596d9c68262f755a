"""Services that relied on an earlier default keep it as a setting, whatever is deployed or rolled back."""

import asyncio
import functools
import json
import re
import subprocess
import sys

import pytest
from msgspec.structs import replace

from swarmpy.cli.main import main
from swarmpy.migrations.state import convert
from swarmpy.model.objects import Canary, Checkpoint, DependencyHold
from swarmpy.model.specs import service_view
from swarmpy.pki import backup
from swarmpy.plan import levels
from swarmpy.plan.admission.default_labels import SOCKET, TIMEZONE
from swarmpy.plan.api_socket import access_mode
from swarmpy.plan.cron.runs import schedule_of
from swarmpy.plan.releases import history, specs
from swarmpy.sim.checkers.invariants import check
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from swarmpy.streams import backup_file
from tests.api.conftest import rig
from tests.features.stacks.api_harness import finish
from tests.migrations import released
from tests.plugins.prerequisites import require
from tests.upgrade import earlier_defaults, release

__all__ = ["rig"]  # a fixture

AS_LEADER = """
import json, sys
from swarmpy.model.commands import UpdateService
from swarmpy.plan.admission.admit import admit
from swarmpy.state import serialization

image, texts = json.load(sys.stdin)
state = serialization.load(bytes.fromhex(image))
for key, text in texts.items():
    command = UpdateService(service=key, version=state.services[key].version, spec=text)
    state = state.with_changes(admit(state.at, state, command, {})[0])
print(serialization.save(state).hex())
"""
STACKS = ("ours", "theirs")


@functools.cache
def plaintext():
    passphrase = release.passphrase(earlier_defaults.VERSION)
    return bytes(backup.decrypt(earlier_defaults.BACKUP.read_bytes(), passphrase))


def stored_state():
    return serialization.load(released.image_in(plaintext()))


def behaviour(state, stack):
    """Return the API behind the socket, the password, and the schedule's zone."""
    container = state.service_named(f"{stack}_watch").view.task_template.container
    return (
        access_mode(container),
        container.env[0],
        schedule_of(state.service_named(f"{stack}_yearly")).timezone,
    )


AS_BEFORE = ("cluster", 'PASSWORD="quoted"', "UTC")


def tasks(state):
    return {task.id: task.desired for task in state.tasks}


def next_runs(state):
    return {service.name: service.runs.due for service in state.services if service.runs}


@pytest.fixture
async def run(rig, capfd):
    """Restore the backup, complete the upgrade, and return a function that runs a command."""
    state = backup_file.decode(plaintext()).state
    upgraded = {"feature_level": levels.FEATURE_LEVEL, "swarmpy_version": levels.VERSION}
    rig.control.current = state
    rig.control.evolve(
        [Put(replace(one, description=replace(one.description, **upgraded))) for one in state.nodes]
    )
    rig.control.settle()
    assert levels.gate_is_open(rig.control.current)

    async def run(*words):
        code = await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", *words])
        await finish(rig)
        output = "".join(capfd.readouterr())
        assert code == 0, output
        return output

    return run


def test_the_conversion_adds_only_labels_and_can_stop_after_any_change():
    stored = stored_state()
    whole = convert(stored)
    for old in stored.services:
        new = whole.state.services[old.id]
        [default] = [one for one in (SOCKET, TIMEZONE) if one.is_on(new.view)]
        assert new.view == replace(old.view, labels=old.view.labels | {default.label: default.value})
        assert (
            specs.of_service(whole.state, new).id in history.latest(whole.state, history.stack_of(new)).specs
        )
    assert (whole.state.tasks, check(whole.state)) == (stored.tasks, [])
    assert len(whole.state.release_specs) == len(stored.release_specs)
    for count in range(len(whole.changes) + 1):
        assert convert(stored.with_unstamped(whole.changes[:count])).state == whole.state


def test_a_held_update_a_canary_and_a_checkpoint_are_labelled_too():
    stored = stored_state()
    held, tried = (stored.service_named(f"{stack}_watch") for stack in STACKS)
    checkpoint = Checkpoint(
        id="c", service=held.name, node_id="n", volumes=(), number=1, spec=held.spec, image=""
    )
    changed = (
        replace(held, held=DependencyHold(since=1, spec=held.spec)),
        replace(tried, canary=Canary(spec_version=1, steps="5%", spec=tried.spec)),
        checkpoint,
    )
    state = convert(stored.with_changes(map(Put, changed))).state
    texts = (
        state.services[held.id].held.spec,
        state.services[tried.id].canary.spec,
        state.checkpoints["c"].spec,
    )
    assert all(SOCKET.is_on(service_view(text)) for text in texts)


async def test_the_unchanged_file_restarts_nothing(rig, run, tmp_path):
    require("docker_cli")
    stored = stored_state()
    for stack in STACKS:
        listed = await run("stack", "settings", stack)
        assert all(text in listed for text in (SOCKET.effect, TIMEZONE.effect, "--read-as-compose"))
    ours = (*earlier_defaults.deployment(tmp_path, "ours"), "-d")
    changed = {one for line in re.findall("changed: (.*)", await run(*ours)) for one in line.split(", ")}
    assert changed == {"deploy.labels[io.swarmpy.compose]", "deploy.labels[io.swarmpy.restart-in-place]"}
    assert "is up to date" in await run(*ours)
    docker = ["docker", "-H", f"unix://{rig.socket}", *earlier_defaults.deployment(tmp_path, "theirs")]
    await asyncio.to_thread(subprocess.run, docker, check=True)
    await finish(rig)
    state = rig.control.current
    assert [behaviour(state, stack) for stack in STACKS] == [AS_BEFORE] * 2
    assert (tasks(state), next_runs(state)) == (tasks(stored), next_runs(stored))


@pytest.mark.parametrize(
    "commands",
    [
        ["stack rollback -d ours"],
        ["service rollback -d ours_watch", "service rollback -d ours_yearly"],
        ["service rm ours_watch", "stack rollback -d --to 1 ours"],
        ["service rm ours_yearly", "stack rollback -d --to 1 ours"],
    ],
)
async def test_a_rollback_returns_to_a_version_with_its_defaults(rig, run, commands):
    for command in commands:
        await run(*command.split())
    state = rig.control.current
    for name in ("ours_watch", "ours_yearly"):
        assert "REVISION=1" in state.service_named(name).view.task_template.container.env
    assert behaviour(state, "ours") == AS_BEFORE


async def test_the_listed_commands_end_the_settings(rig, run, tmp_path):
    await run(*SOCKET.ending("ours_watch").split()[1:], "-d")
    await run(*TIMEZONE.ending("ours_yearly").replace("ZONE", "UTC").split()[1:], "-d")
    await run(*earlier_defaults.deployment(tmp_path, "ours"), "-d", "--read-as-compose")
    assert behaviour(rig.control.current, "ours") == ("read-only", "PASSWORD=quoted", "Asia/Tokyo")
    assert len((await run("stack", "settings", "ours")).splitlines()) == 1


def test_a_leader_of_0_9_0_may_deploy_the_unchanged_file_in_between(tmp_path):
    stored = stored_state()
    state = convert(stored).state
    given = json.dumps([serialization.save(state).hex(), {one.id: one.spec for one in stored.services}])
    command = [*release.check_out(tmp_path, "0.9.0"), sys.executable, "-c", AS_LEADER]
    after = serialization.load(bytes.fromhex(subprocess.check_output(command, input=given, text=True)))
    assert not any(TIMEZONE.label in one.spec or SOCKET.label in one.spec for one in after.services)
    converted = convert(after).state
    for old in state.services:
        new = converted.services[old.id]
        assert (new.view, new.spec_version, new.runs) == (old.view, old.spec_version, old.runs)

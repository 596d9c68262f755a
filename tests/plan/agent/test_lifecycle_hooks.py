"""When a node runs a task's hooks, and what it makes of their outcome."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.agent import journal
from swarmpy.model.labels.lifecycle_hooks import POST_START, PRE_STOP, Hook
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.specs import SECOND, template_view
from swarmpy.plan.agent.tasks.container import create_body
from swarmpy.plan.agent.tasks.model import RunHook, Stop
from tests.plan.agent.task_harness import NODE, assigned, container, decide, local

HOOKS = json.dumps([{"command": ["one"]}, {"command": ["two"]}])
TEMPLATE = json.dumps({"ContainerSpec": {"Image": "web:1", "Labels": {POST_START: HOOKS, PRE_STOP: HOOKS}}})
ALIVE = container("running", pid=5)


def task(state=TaskState.STARTING, desired=TaskState.RUNNING, *, must_pass=True, **fields):
    assignment = replace(assigned(desired, TEMPLATE), hooks_must_pass=must_pass)
    return replace(local(state, **fields), assigned=assignment)


@pytest.mark.parametrize(("passed", "command"), [(0, "one"), (1, "two")])
def test_a_task_is_starting_until_its_hooks_have_passed_in_order(passed, command):
    run, report = decide(task(hooks_passed=passed), ALIVE)
    assert run == RunHook("t", "c", passed + 1, Hook(command=(command,)))
    assert report.status.state is TaskState.STARTING
    [report] = decide(task(hooks_passed=2), ALIVE)
    assert report.status.state is TaskState.RUNNING


@pytest.mark.parametrize(
    ("waiting", "seen"),
    [
        (task(), replace(ALIVE, network_ready=False)),
        (task(), replace(ALIVE, state="paused")),
        (task(TaskState.RUNNING), ALIVE),
    ],
)
def test_no_hook_runs_too_early_or_in_a_task_that_runs(waiting, seen):
    assert not any(isinstance(action, RunHook) for action in decide(waiting, seen))


def test_a_failed_hook_stops_the_task_or_is_a_warning():
    report, stop = decide(task(hook_error="it failed"), ALIVE)
    assert (report.stop_reason, type(stop)) == ("it failed", Stop)
    [report] = decide(task(hook_error="it failed", must_pass=False), ALIVE)
    assert (report.status.state, report.status.message) == (TaskState.RUNNING, "started: it failed")


def test_a_restarted_daemon_knows_which_hooks_have_run():
    [saved] = journal.build_saved_state({"t": task(hooks_passed=1, hook_error="x")}, ()).tasks
    assert (saved.hooks_passed, saved.hook_error) == (1, "x")


def test_pre_stop_hooks_have_their_own_time_before_the_grace_period():
    [stop] = decide(task(TaskState.RUNNING, TaskState.SHUTDOWN), ALIVE)
    assert (len(stop.hooks), stop.hook_timeout, stop.grace) == (2, 300, 10)
    assert template_view(TEMPLATE).container.stop_time == 310 * SECOND


def test_the_labels_of_an_image_run_nothing():
    labelled = replace(ALIVE, labels={**ALIVE.labels, POST_START: HOOKS, PRE_STOP: HOOKS})
    assert not any(isinstance(action, RunHook) for action in decide(local(TaskState.STARTING), labelled))
    for known in (local(TaskState.RUNNING, TaskState.SHUTDOWN), None):
        assert [stop.hooks for stop in decide(known, labelled)] == [()]


@pytest.mark.parametrize(("args", "entrypoint"), [([], []), (["ls"], [""])])
def test_an_empty_entrypoint_leaves_the_images_command(args, entrypoint):
    template = json.dumps({"ContainerSpec": {"Image": "i", "Command": [""], "Args": args}})
    body, _ = create_body(assigned(template=template), NODE, "cluster", {})
    assert (body["Entrypoint"], body.get("Cmd", [])) == (entrypoint, args)


def test_the_engines_options_reach_the_container():
    values = {"uts": "host", "cpu-shares": "90", "domainname": "a.test", "pid": "container:other"}
    labels = {f"io.swarmpy.{key}": value for key, value in values.items()}
    template = json.dumps({"ContainerSpec": {"Image": "i", "Hostname": "h", "Labels": labels}})
    body, _ = create_body(assigned(template=template), NODE, "cluster", {})
    host = body["HostConfig"]
    assert (host["UTSMode"], host["CpuShares"], body["Domainname"]) == ("host", 90, "a.test")
    assert ("PidMode" in host, "Hostname" in body) == (False, False)

"""Calls that a read-only Docker socket refuses are a problem, with two cures that no file needs to have."""

import json
import re
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.api_calls import name_call
from swarmpy.model.errors import InvalidArgument, PermissionDenied
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.api_socket import LABEL, access_mode
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.sockets import refusal_problems
from tests.features.git.commits import commits
from tests.features.rules import ADMIT_STEP

__all__ = ["commits"]

FILE = 'services: {tool: {image: "tool:1", volumes: ["/var/run/docker.sock:/var/run/docker.sock:ro"]}}'
LOGS = "GET /containers/*/logs"


@pytest.mark.parametrize(
    ("request_line", "name"),
    [
        ("GET /v1.44/containers/3f2a/logs", LOGS),
        ("POST /containers/create", "POST /containers/create"),
        ("GET /images/registry.test/hunter2/app:1/json", "GET /images/*/json"),
        ("DELETE /secrets/hunter2", "DELETE /secrets/*"),
        ("GET /volumes", "GET /volumes"),
        ("HUNTER2 /hunter2\x1b[2J", "* /*"),
    ],
)
def test_a_name_has_nothing_that_the_task_chose(request_line, name):
    assert name_call(*request_line.split()) == name


@pytest.fixture
def ops(commits):
    commits.grant("docker-socket")
    commits.push(FILE)
    assert problems(commits) == []
    refuse(commits, LOGS)
    return commits


def tool(ops):
    return ops.state.service_named("s_tool")


def access(ops):
    return access_mode(tool(ops).view.task_template.container)


def refuse(ops, *calls):
    [task] = ops.running(tool(ops).id)
    status = replace(task.status, refused_calls=calls)
    ops.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, status),)))


def problems(ops):
    return list(refusal_problems(Facts(ops.now, ops.now, ops.state, None, frozenset(), {})))


def update(ops, command_line):
    """Return the command that a `service update` with label flags sends."""
    spec = json.loads(tool(ops).spec)
    words = shlex.split(command_line)[3:-1]
    for flag, value in zip(words[::2], words[1::2], strict=True):
        if flag == "--label-add":
            spec["Labels"].update([value.split("=")])
        else:
            assert flag == "--container-label-rm"
            del spec["TaskTemplate"]["ContainerSpec"]["Labels"][value]
    return c.UpdateService(service=tool(ops).id, version=tool(ops).version, spec=json.dumps(spec))


def cures(ops):
    """Return the commands that ignore refusals and that widen the socket."""
    [problem] = problems(ops)
    return [update(ops, text) for text in re.findall(r"'(swarmpy [^']*)'", problem.fix)]


def test_the_leader_stores_only_a_few_valid_names(ops):
    refuse(ops, "GET /secrets/hunter2", LOGS, "GET /volumes", "GET /swarm")
    [problem] = problems(ops)
    assert problem.detail == f"its read-only Docker socket has refused {LOGS}, GET /volumes"


def test_it_outlasts_a_crash_but_not_a_new_version(ops):
    ops.report(ops.running(tool(ops).id)[0], TaskState.FAILED)
    ops.settle()
    assert problems(ops)
    ops.push(FILE.replace("tool:1", "tool:2"))
    assert problems(ops) == []


def test_it_outlasts_an_update_that_keeps_the_task(ops):
    [task] = ops.running(tool(ops).id)
    ops.push(FILE.replace("volumes:", "deploy: {placement: {constraints: [node.labels.a!=b]}}, volumes:"))
    assert [one.id for one in ops.running(tool(ops).id)] == [task.id]
    assert problems(ops)


def test_ignoring_replaces_no_task_and_outlasts_commits_until_it_is_ended(ops):
    [task] = ops.running(tool(ops).id)
    ops.submit(cures(ops)[0])
    ops.settle()
    assert (problems(ops), [one.id for one in ops.running(tool(ops).id)]) == ([], [task.id])
    ops.push(FILE.replace("tool:1", "tool:2"))
    refuse(ops, LOGS)
    assert (problems(ops), access(ops)) == ([], "read-only")
    template = "swarmpy service update --label-add io.swarmpy.default.socket-refusals={} s_tool"
    with pytest.raises(InvalidArgument, match="use ignore or report"):
        ops.submit(update(ops, template.format("off")))
    ops.submit(update(ops, template.format("report")))
    assert problems(ops)


def test_widening_outlasts_commits_and_needs_the_grant_to_run_other_code(ops):
    assert "only with the grant privileged" in problems(ops)[0].fix
    ops.submit(cures(ops)[1])
    ops.settle()
    ops.push(FILE + "\n# a comment")
    assert (problems(ops), access(ops)) == ([], "cluster")
    assert "the grant privileged" in ops.push(FILE.replace("tool:1", "tool:2"), "failed")
    ops.grant("privileged")
    ops.push()
    assert access(ops) == "cluster"


def test_a_deployer_may_ignore_refusals_but_not_widen_the_socket(ops):
    [deployer] = ops.state.users
    ignore, widen = cures(ops)
    ADMIT_STEP(ops.now, ops.state, ignore, deployer)
    with pytest.raises(PermissionDenied, match="needs the grant privileged"):
        ADMIT_STEP(ops.now, ops.state, widen, deployer)
    in_file = FILE.replace(
        "volumes:", "deploy: {labels: [io.swarmpy.default.docker-socket=cluster]}, volumes:"
    )
    assert "the grant privileged" in ops.push(in_file, "failed")


def test_where_the_file_has_narrowed_the_socket_it_says_so(ops):
    ops.push(FILE.replace(':ro"]', f'"], labels: [{LABEL}=read-only]'))
    refuse(ops, LOGS)
    assert f"remove the file's label {LABEL}" in problems(ops)[0].fix

"""A release fails in each way, and a marked value is in no record, event, audit line or problem."""

import asyncio
import json
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.api.resources.task_events import diff_task_events
from swarmpy.features.git.plan import status
from swarmpy.features.history.plan import events
from swarmpy.features.stacks import leader
from swarmpy.features.stacks.plan.releases import progress
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.lifecycle import UNHEALTHY, TaskState
from swarmpy.model.limits import LAST_LOG_LINE_LENGTH
from swarmpy.model.objects import RouteCheck, User
from swarmpy.plan.access.view import View
from swarmpy.plan.audit import describe_plan
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.releases import specs
from swarmpy.state.changes import Put
from tests.features.git.commits import commits
from tests.features.rules import RULES

__all__ = ["commits"]

MARK = "Zq7marked"
VARIABLE = f"{MARK}-variable"
FILE = f"{MARK}-file"
COMPOSE = "secrets:\n  key: {file: key.txt}\nservices:\n  web: {image: 'app:1', secrets: [key], %s}\n"
DEPLOYER = Caller(user="ci", user_id="ci")


@pytest.fixture
def shop(commits, monkeypatch):
    """Tasks with a command fail with `shop.error`. `shop.told` has all that was derived from the changes."""
    commits.told = []
    commits.error = ""
    put = commits.put
    report = commits.report

    def recording_put(*changes):
        old = commits.state
        put(*changes)
        new = commits.state
        problems = find_problems(Facts(commits.now, commits.now, new, None, frozenset(), {}), RULES)
        commits.told += [
            *describe_plan(old, changes),
            *events.between(old, new),
            *diff_task_events(old, new),
            *problems,
        ]

    def failing_report(task, state, err=""):
        if state is not TaskState.RUNNING or not task.view.container.args or not commits.error:
            return report(task, state, err)
        failed = replace(task.status, state=TaskState.FAILED, message="starting", err=commits.error)
        return commits.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, failed),)))

    monkeypatch.setattr(commits, "put", recording_put)
    monkeypatch.setattr(commits, "report", failing_report)
    commits.put(Put(User(id="ci", name="ci", role="deployer", stacks=("s",))))
    store(commits, values={"PW": VARIABLE, "DOMAIN": "shop.example.com"})
    store(commits, path="key.txt", content=f"{FILE}\n".encode())
    commits.push(COMPOSE % "environment: [PW, DOMAIN]")
    return commits


def store(shop, **change):
    shop.submit(c.ChangeVariables(stack="s", deploy=False, **change), DEPLOYER)


def assert_private(shop):
    """A viewer's view has every stored message. Its `Follow` and secrets are in no reply."""
    view = View(User(id="v", name="v", role="viewer")).of(shop.state)
    kinds = (kind for name, kind in REGISTRY.items() if name not in ("follow", "secret"))
    texts = [json.dumps(msgspec.to_builtins(item)) for kind in kinds for item in view.table(kind)]
    texts += [*map(status.log_of, view.builds), *map(specs.text_of, view.release_specs), *map(str, shop.told)]
    assert [text for text in texts if MARK in text] == []


@pytest.mark.parametrize(
    "keys",
    [
        "init: '${PW}'",
        "ports: ['${PW}']",
        "stop_signal: '${PW}'",
        "x-routes: ['${DOMAIN},port=${PW}']",
        "deploy: {labels: {io.swarmpy.autoscale: '${PW}'}}",
        "environment: {A: '${UNSET:?it is not ${PW}}'}",
    ],
)
def test_a_commit_that_is_refused(shop, keys):
    assert "***" in shop.push(COMPOSE % f"labels: ['a=${{PW}}${{DOMAIN}}'], {keys}", "failed")
    assert_private(shop)


@pytest.mark.parametrize(
    "error",
    [
        f'starting container failed: exec: "PGPASSWORD={VARIABLE}": executable file not found in $PATH',
        f"task: non-zero exit (137): {UNHEALTHY}: health check output: {FILE} and {VARIABLE}",
        f"a long error with {VARIABLE[:12]}...{FILE[2:]} in its middle",
    ],
)
def test_a_task_that_fails(shop, error):
    shop.error = error
    keys = "command: 'PGPASSWORD=${PW} psql', healthcheck: {test: 'check ${PW}'}, environment: [DOMAIN]"
    shop.push(COMPOSE % keys, "failed")
    assert any("***" in task.status.err for task in shop.state.tasks)
    assert any("task failed" in str(one) for one in shop.told)
    assert_private(shop)


def test_a_value_that_is_no_longer_stored(shop):
    shop.push(COMPOSE % "command: 'PGPASSWORD=${PW} psql', environment: [DOMAIN]")
    store(shop, values={"PW": "another-value"})
    [task] = shop.running(shop.state.service_named("s_web").id)
    shop.error = f'exec: "PGPASSWORD={VARIABLE}": not found'
    shop.report(task, TaskState.RUNNING)
    assert shop.state.tasks[task.id].status.err == 'exec: "PGPASSWORD=***": not found'
    assert_private(shop)


def test_the_saved_lines_of_a_crash(shop, monkeypatch):
    async def logs(_tasks, _query):
        yield [
            SimpleNamespace(
                problem="", data=f"has {FILE}\n{'x' * (LAST_LOG_LINE_LENGTH - 4)}{VARIABLE}\n".encode()
            )
        ]

    async def keep_logs(_open_stream, _state, kept):
        saved.extend(line for task in kept.tasks for line in task.lines)
        return {}

    saved = []
    monkeypatch.setattr(leader, "keep_logs", keep_logs)
    monkeypatch.setattr(progress, "failed_tasks", lambda state, _services: state.tasks)
    driver = leader.ReleaseDriver(SimpleNamespace(state=shop.state, open_stream=None), logs)
    asyncio.run(driver._keep_logs(shop.releases[-1], ()))
    assert [line.lstrip("x") for line in saved] == ["has ***", "***"]


def test_a_verdict_on_the_routes(shop):
    release = replace(shop.releases[-1], state="running", route_check=RouteCheck(baselines=()))
    shop.put(Put(release))
    shop.submit(c.JudgeRelease(id=release.id, state="failed", reason=f"it answered {VARIABLE}"))
    shop.settle()
    assert "it answered ***" in shop.state.releases[release.id].reason
    assert_private(shop)


def test_names_and_paths_of_the_file_stay_readable(shop):
    store(shop, values={"POSTGRES_PASSWORD": "postgres", "DB": "orders_v2", "CACHE": "file"})
    shop.error = "cannot mount /srv/orders_v2 for postgres:16 with PGPASSWORD=postgres: no such file"
    keys = "environment: [PW, DOMAIN], command: run, tmpfs: [/srv/orders_v2]"
    log = shop.push((COMPOSE % keys).replace("app:1", "postgres:16"), "failed")
    assert "cannot mount /srv/orders_v2 for postgres:16 with PGPASSWORD=***: no such file" in log


@pytest.mark.parametrize(
    ("keys", "value", "grant"),
    [
        ("x-routes: ['${X},port=80']", "other.example.com", "host=other.example.com"),
        ("x-routes: ['${X},port=80']", "stored.test/admin", "host=stored.test/admin"),
        ("volumes: ['${X}:/data']", "/etc/swarm", "bind=/etc/swarm"),
        ("volumes: ['${X}:/data']", "/var/run/docker.sock", "privileged"),
        ("cap_add: ['${X}']", "SYS_ADMIN", "capability=SYS_ADMIN"),
        ("network_mode: '${X}'", "host", "network=host"),
        ("image: '${X}'", "a" * 64, "image=*"),
    ],
)
def test_a_deployers_variable_is_no_way_round_a_grant(shop, keys, value, grant):
    shop.follow("web=stored.test,port=80", variables={"PW": "", "DOMAIN": ""})
    store(shop, values={"X": value})
    text = f"services:\n  web: {{image: 'app:1', environment: [PW, DOMAIN]}}\n  side:\n    <<: {{image: 'app:1'}}\n    {keys}\n"
    assert f"needs the grant {grant}," in shop.push(text, "failed")
    assert shop.state.service_named("s_side") is None

"""GET /swarmpy/v1/summary."""

import json
import random
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.api.resources import summary as route
from swarmpy.api.summary import TABLES, Summary
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.api.fakes import NO_LEADER
from tests.features.rules import RULES

PATH = "/swarmpy/v1/summary"


def fail_a_task(rig: Rig, choose: Any = min) -> None:
    running = [task.id for task in rig.control.current.tasks if task.status.state == TaskState.RUNNING]
    if running:
        status = TaskStatus(state=TaskState.FAILED, err="task: non-zero exit (3)", exit_code=3)
        rig.control.evolve([Put(replace(rig.control.current.tasks[choose(running)], status=status))])
        rig.control.settle()


async def test_rows_describe_the_cluster_without_its_secrets(rig: Rig) -> None:
    _, secret = await rig.call("POST", "/secrets/create", {"Name": "key", "Data": "aHVudGVyMg=="})
    reference = {"SecretID": secret["ID"], "SecretName": "key", "File": {"Name": "key"}}
    container = {"Image": "nginx:1", "Env": ["PASSWORD=hunter2"], "Secrets": [reference]}
    key = await rig.create(TaskTemplate={"ContainerSpec": container})
    status, body = await rig.call("GET", PATH)
    assert status == 200
    assert body["services"][key].items() >= {"running": 2, "total": 2, "secrets": ["key"]}.items()
    assert sorted(task["name"] for task in body["tasks"].values()) == ["web.1", "web.2"]
    assert sorted(node["manager"] for node in body["nodes"].values()) == ["", "", "leader"]
    assert (body["secrets"][secret["ID"]]["name"], body["configs"]) == ("key", {})
    assert not [word for word in ("hunter2", "aHVudGVyMg", "SWMTKN", "BEGIN") if word in json.dumps(body)]


async def test_watch_sends_changed_rows_and_outlasts_a_lost_quorum(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(route, "HEARTBEAT_INTERVAL", 0.05)
    await rig.create(Name="other")
    async with rig.session.get(f"http://docker{PATH}?watch=true") as response:

        async def next_with(field: str) -> dict[str, Any]:
            while field not in (message := json.loads(await response.content.readline())):
                pass
            return message

        assert len((await next_with("tasks"))["tasks"]) == 2
        assert (await next_with("version")).keys() == {"version", "at"}
        key = await rig.create()
        assert list((await next_with("services"))["services"]) == [key]
        await rig.call("DELETE", f"/services/{key}")
        assert (await next_with("services"))["services"] == {key: None}
        rig.control.broken = NO_LEADER
        assert await next_with("error") == {"error": NO_LEADER.message}
        rig.control.broken = None
        await next_with("version")
        rig.local.become("active")
        await response.read()  # a demotion ends the stream


async def test_service_recovers_without_a_change_to_the_cluster(rig: Rig) -> None:
    key = await rig.create(TaskTemplate={"ContainerSpec": {"Image": "i"}, "RestartPolicy": {"Delay": 0}})
    fail_a_task(rig)
    summary, (state, managers) = Summary(RULES), await rig.control.read_state_and_managers()
    rows = {name: row for _, name, row in summary.update(state.at, state, managers)}
    assert rows[key]["failing"] == "failed 1 time, last exit code 3"
    assert rows[f"service/{key}"]["label"] == rows[key]["status"]["label"] == "Failing"
    [(_, name, row), problem] = summary.update(state.at + 60 * SECOND, state, managers)
    assert (name, row["failing"], problem) == (key, "", ("problems", f"service/{key}", None))


async def change_something(rig: Rig, rng: random.Random) -> None:
    name, action = rng.choice("abc"), rng.randrange(8)
    node = rng.choice(list(rig.control.current.nodes))
    mode = {"Global": {}} if name == "a" else {"Replicated": {"Replicas": rng.randrange(4)}}
    spec = {"Name": name, "Mode": mode, "TaskTemplate": {"ContainerSpec": {"Image": rng.choice("xy")}}}
    if action <= 2:
        service = rig.control.current.service_named(name)
        path = f"{name}/update?version={service.version}" if service else "create"
        await rig.call("POST", f"/services/{path}", spec)
    elif action == 3:
        await rig.call("DELETE", f"/{rng.choice(['services', 'secrets', 'networks'])}/{name}")
    elif action == 4:
        status = replace(node.status, state=rng.choice([NodeState.READY, NodeState.DOWN]))
        rig.control.evolve([Put(replace(node, status=status))])
    elif action == 5:
        fail_a_task(rig, rng.choice)
    elif action == 6:
        await rig.call("POST", "/networks/create", {"Name": name, "Driver": "overlay"})
    else:
        await rig.call("POST", "/secrets/create", {"Name": name, "Data": "eA=="})
        await rig.call(
            "POST", f"/swarmpy/v1/secrets/{name}/revisions", {"Data": rng.choice(["eQ==", "eg=="])}
        )


@pytest.mark.parametrize("seed", range(3))
async def test_changes_add_up_to_a_new_summary(rig: Rig, seed: int) -> None:
    rng, summary = random.Random(seed), Summary(RULES)
    states = []
    rig.control.watch(lambda _, new: states.append(new))
    for _ in range(80):
        await change_something(rig, rng)
    managers, rows = await rig.control.managers(), {}
    for state in (state for state in states if rng.random() < 0.7):
        rows |= {(table, key): row for table, key, row in summary.update(state.at, state, managers)}
        fresh = {(table, key): row for table, key, row in Summary(RULES).update(state.at, state, managers)}
        assert {key: row for key, row in rows.items() if row is not None} == fresh
    assert {table for table, _ in rows} == set(TABLES) - {"configs"}


async def test_held_service_follows_its_dependency(rig: Rig) -> None:
    key, summary = await rig.create(Labels={"io.swarmpy.depends-on": "db"}), Summary(RULES)

    async def changed_row() -> Any:
        state, managers = await rig.control.read_state_and_managers()
        return {name: row for _, name, row in summary.update(state.at, state, managers)}[key]

    row = await changed_row()
    assert (row["converged"], row["pending"], row["held"]["state"]) == (False, "", "blocked")
    assert "no such service" in row["held"]["reason"]
    await rig.create(Name="db", Mode={"Replicated": {"Replicas": 0}})
    assert "no replicas" in (await changed_row())["held"]["reason"]

"""Changes that exceed one Raft entry are split or rejected with an error, and never end the leader's term.

A plan that could never be committed would leave the cluster without a working leader.
"""

import asyncio
import json
from collections.abc import AsyncIterator

import pytest

from swarmpy.adapters.raft.settings import RaftSettings
from swarmpy.model.commands import CreateService, ObserveNode, ReportTasks, UpdateNode, UpdateService
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import NodeDescription, TaskStatus
from swarmpy.plan.admission.tasks import split_report
from tests.manager.writer_harness import WriterHarness

MOST = RaftSettings().max_entry


def text(name: str, replicas: int, size: int) -> str:
    container = {"Image": "web:1", "Env": [f"{name}=" + "x" * (size // 4) for name in "ABCD"]}
    mode = {"Replicated": {"Replicas": replicas}}
    return json.dumps({"Name": name, "TaskTemplate": {"ContainerSpec": container}, "Mode": mode})


@pytest.fixture
async def running() -> AsyncIterator[WriterHarness]:
    made = WriterHarness()
    await made.begin()
    about = NodeDescription(hostname="m1", nano_cpus=1)
    await made.writer.submit(ObserveNode(node="m1", state=NodeState.READY, description=about))
    yield made
    assert not made.task.done(), "the leader's reign ended"
    made.task.cancel()
    await asyncio.gather(made.task, return_exceptions=True)


async def all_placed(running: WriterHarness, service: str, count: int) -> None:
    async with asyncio.timeout(20):
        while len([item for item in running.store.state.tasks_of(service) if item.node_id]) < count:
            await running.store.wait_changed(running.store.state.version, timeout=5)


async def test_many_tasks_with_large_template(running: WriterHarness) -> None:
    await running.writer.submit(CreateService(id="s", spec=text("web", 50, 60_000)))
    await all_placed(running, "s", 50)
    assert sum(map(len, running.log.entries)) > 2 * MOST
    # The same holds for later plans: replace all tasks at once.
    service = running.store.state.services["s"]
    spec = json.loads(service.spec) | {"UpdateConfig": {"Parallelism": 0}}
    spec["TaskTemplate"]["ForceUpdate"] = 1
    command = UpdateService(service="s", version=service.version, spec=json.dumps(spec), auth_from="spec")
    await running.writer.submit(command)
    async with asyncio.timeout(20):
        while len(running.store.state.tasks_of("s")) < 100:
            await running.store.wait_changed(running.store.state.version, timeout=5)


async def test_many_large_commands_at_once(running: WriterHarness) -> None:
    names = [f"s{number}" for number in range(30)]
    answers = await asyncio.gather(
        *(running.writer.submit(CreateService(id=name, spec=text(name, 1, 100_000))) for name in names)
    )
    assert [answer.id for answer in answers] == names


async def test_oversized_change_is_rejected(running: WriterHarness) -> None:
    node = running.store.state.nodes["m1"]
    spec = json.dumps({"Role": "manager", "Availability": "active", "Labels": {"a": "x" * MOST}})
    with pytest.raises(InvalidArgument) as refused:
        await running.writer.submit(UpdateNode(node="m1", version=node.version, spec=spec))
    assert "bytes, and the limit is 1200000; reduce its size" in refused.value.message


async def test_service_size_limit_leaves_room_for_updates(running: WriterHarness) -> None:
    with pytest.raises(InvalidArgument) as refused:
        await running.writer.submit(CreateService(id="s", spec=text("web", 1, 300_000)))
    assert refused.value.message.endswith(
        "bytes, but the limit is 262144 because every task stores a copy: move large data "
        "into the image or a volume"
    )
    await running.writer.submit(CreateService(id="s", spec=text("web", 1, 250_000)))
    service = running.store.state.services["s"]
    command = UpdateService(service="s", version=service.version, spec=text("web", 2, 250_001))
    await running.writer.submit(command)
    await all_placed(running, "s", 2)


async def test_report_on_many_large_tasks(running: WriterHarness) -> None:
    await running.writer.submit(CreateService(id="s", spec=text("web", 50, 60_000)))
    await all_placed(running, "s", 50)
    state = running.store.state
    status = TaskStatus(state=TaskState.RUNNING)
    statuses = tuple((task.id, status) for task in state.tasks_of("s"))
    parts = split_report(state, (*statuses, ("unknown", status)))
    assert [item for part in parts for item in part] == [*statuses, ("unknown", status)]
    assert 2 < len(parts) < 10
    for part in parts:
        await running.writer.submit(ReportTasks(node="m1", statuses=part))
    assert {item.status.state for item in running.store.state.tasks_of("s")} == {TaskState.RUNNING}
    assert split_report(state, ()) == ((),)

"""The writer: batching, results, retries and loss of leadership."""

import asyncio
from collections.abc import AsyncIterator, Iterator

import pytest

from swarmpy.manager.writer import MAX_PLANNED_CHANGES, ClusterTime, Writer
from swarmpy.model import codec
from swarmpy.model.commands import CreateService, ObserveNode, RemoveService, UpdateCluster
from swarmpy.model.errors import AlreadyExists, NotFound, OutOfSequence, Unavailable
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import Node, NodeDescription, NodeStatus, Service
from swarmpy.plan.pipeline.reconcile import Planner, PlanSteps
from swarmpy.ports import NotLeaderError
from swarmpy.state.changes import Batch, Put
from swarmpy.state.cluster_state import ClusterState
from tests.manager.writer_harness import SPEC, StepClock, WriterHarness, create


@pytest.fixture
async def running() -> AsyncIterator[WriterHarness]:
    made = WriterHarness()
    await made.begin()
    yield made
    made.task.cancel()
    await asyncio.gather(made.task, return_exceptions=True)


async def test_service_tasks_are_assigned_in_one_entry(running: WriterHarness) -> None:
    before = len(running.log.entries)
    result = await running.writer.submit(create("web"))
    tasks = running.store.state.tasks_of(result.id)
    assert len(running.log.entries) == before + 1
    assert [task.slot for task in tasks] == [1, 2, 3]
    assert {task.status.state for task in tasks} == {TaskState.ASSIGNED}
    assert result.index == running.store.state.version


async def test_concurrent_commands_share_one_batch(running: WriterHarness) -> None:
    running.log.hold = asyncio.Event()
    first = asyncio.ensure_future(running.writer.submit(create("a")))
    await asyncio.sleep(0)
    others = [asyncio.ensure_future(running.writer.submit(create(name))) for name in "bcd"]
    await asyncio.sleep(0)
    before = len(running.log.entries)
    running.log.hold.set()
    await asyncio.gather(first, *others)
    assert len(running.log.entries) == before + 2


async def test_rejection_waits_for_commit_and_changes_nothing(running: WriterHarness) -> None:
    await running.writer.submit(create("web"))
    state = running.store.state
    with pytest.raises(AlreadyExists):
        await running.writer.submit(create("WEB"))
    with pytest.raises(NotFound):
        await running.writer.submit(RemoveService(service="nothing"))
    assert running.store.state.services == state.services


async def test_deposed_leader_returns_no_permanent_error(running: WriterHarness) -> None:
    """The state that the rejection is based on may have been changed by a newer leader."""
    await running.writer.submit(create("web"))

    async def deposed(*, timeout: float = 5.0) -> int:
        raise NotLeaderError("m2")

    running.log.read_index = deposed  # type: ignore[method-assign]
    with pytest.raises(Unavailable):
        await running.writer.submit(create("web"))


async def test_duplicate_name_in_one_batch(running: WriterHarness) -> None:
    one = create("same")
    two = CreateService(id="other", spec=SPEC % ("same", 1))
    answers = await asyncio.gather(
        running.writer.submit(one), running.writer.submit(two), return_exceptions=True
    )
    assert [type(answer).__name__ for answer in answers] == ["Result", "AlreadyExists"]


async def test_retried_request_is_applied_once(running: WriterHarness) -> None:
    command = create("web", request_id="r1")
    first = await running.writer.submit(command)
    again = await running.writer.submit(command)
    assert again.id == first.id
    both = await asyncio.gather(*(running.writer.submit(create("twin", request_id="r2")) for _ in range(2)))
    assert both[0].id == both[1].id


async def test_stale_version_is_rejected(running: WriterHarness) -> None:
    with pytest.raises(OutOfSequence):
        await running.writer.submit(UpdateCluster(version=99, spec="{}"))


async def test_leadership_loss_fails_all_pending_commands(running: WriterHarness) -> None:
    running.log.hold = asyncio.Event()
    caught = asyncio.ensure_future(running.writer.submit(create("a")))
    await asyncio.sleep(0)
    queued = asyncio.ensure_future(running.writer.submit(create("b")))
    await asyncio.sleep(0)
    running.log.depose()
    running.log.hold.set()
    answers = await asyncio.gather(caught, queued, return_exceptions=True)
    assert all(isinstance(answer, Unavailable) for answer in answers)
    with pytest.raises(NotLeaderError):
        await running.task
    with pytest.raises(Unavailable):
        await running.writer.submit(create("c"))


async def test_entry_size_is_independent_of_service_size(running: WriterHarness) -> None:
    await running.writer.submit(
        ObserveNode(node="m1", state=NodeState.READY, description=NodeDescription(hostname="m1", nano_cpus=1))
    )
    result = await running.writer.submit(create("big", replicas=MAX_PLANNED_CHANGES * 2 + 10))
    while len(running.store.state.tasks_of(result.id)) < MAX_PLANNED_CHANGES * 2 + 10:
        await running.store.wait_changed(running.store.state.version, timeout=5)
    sizes = [len(codec.decode(Batch, entry).changes) for entry in running.log.entries]
    assert max(sizes) <= MAX_PLANNED_CHANGES + 1


async def test_batch_based_on_stale_state_is_readmitted(running: WriterHarness) -> None:
    running.log.hold = asyncio.Event()
    answer = asyncio.ensure_future(running.writer.submit(create("late")))
    await asyncio.sleep(0)
    state = running.store.state
    other = Put(Service(id="s9", name="other", spec=SPEC % ("other", 0)))
    running.store.apply(
        running.log.status().commit_index + 1,
        codec.encode(Batch(based_on=state.version, at=state.at, changes=(other,))),
    )
    running.log._index += 1
    running.log.hold.set()
    assert (await answer).id == "id-late"
    assert running.store.state.service_named("late") is not None


def test_cluster_time_never_goes_back() -> None:
    clock = StepClock()
    time = ClusterTime(clock, ClusterState(at=5_000))
    assert time.now() == 5_000
    clock.wall = -10
    clock.mono = 2.0
    assert time.now() == 5_000 + 2_000_000_000


async def test_new_leader_resets_node_timeouts_before_planning() -> None:
    running = WriterHarness()
    await running.begin()
    seen = ObserveNode(node="m1", state=NodeState.UNKNOWN, message="the leader changed")
    await running.writer.submit(seen)
    running.task.cancel()
    await asyncio.gather(running.task, return_exceptions=True)
    # No leader for a minute: under the old leader, the node's timeout would have expired.
    running.clock.wall += 60 * 10**9
    running.clock.mono += 60
    next_leader = Writer(running.log, running.store, running.clock)
    leading = asyncio.create_task(next_leader.lead())
    version = running.store.state.version
    await running.store.wait_changed(version, timeout=5)
    status = running.store.state.nodes["m1"].status
    assert (status.state, status.since) == (NodeState.UNKNOWN, running.clock.wall)
    leading.cancel()
    await asyncio.gather(leading, return_exceptions=True)


async def test_term_start_with_thousands_of_nodes_spans_entries() -> None:
    running = WriterHarness()
    await running.begin()
    running.task.cancel()
    await asyncio.gather(running.task, return_exceptions=True)
    labels = {"role": "x" * 2000}
    nodes = [
        Node(
            id=f"n{number}", role=Role.WORKER, spec="{}", description=NodeDescription(engine_labels=labels),
            status=NodeStatus(state=NodeState.DOWN if number == 7 else NodeState.READY, since=1),
        )
        for number in range(1500)
    ]  # fmt: skip
    for part in range(0, len(nodes), 500):
        changes = tuple(Put(item, "joined") for item in nodes[part : part + 500])
        state = running.store.state
        await running.log.propose(
            codec.encode(Batch(based_on=state.version, at=state.at + 1, changes=changes))
        )
    entries = len(running.log.entries)
    next_leader = Writer(running.log, running.store, running.clock)
    leading = asyncio.create_task(next_leader.lead())
    await next_leader.ready.wait()
    # The dispatcher starts when `ready` is set, so no node may keep its state from the previous term.
    assert NodeState.READY not in {node.status.state for node in running.store.state.nodes}
    await next_leader.submit(create("web"))
    leading.cancel()
    await asyncio.gather(leading, return_exceptions=True)
    written = running.log.entries[entries:]
    assert len(written) >= 3
    assert max(map(len, written)) < 1_500_000
    states = [node.status.state for node in running.store.state.nodes if node.id != "m1"]
    assert (states.count(NodeState.UNKNOWN), states.count(NodeState.DOWN)) == (1499, 1)


async def test_one_planner_per_term_is_prepared_before_planning() -> None:
    running = WriterHarness()
    await running.begin()
    await running.writer.submit(create("web"))
    running.task.cancel()
    await asyncio.gather(running.task, return_exceptions=True)
    heard: list[str] = []

    class Listening(Planner):
        def prepare(self, state: ClusterState) -> Iterator[None]:
            heard.append("new")
            for portion in super().prepare(state):
                heard.append("portion")
                yield portion

        def plan_steps(self, now: int, state: ClusterState) -> PlanSteps:
            heard.append("plan")
            return super().plan_steps(now, state)

    next_leader = Writer(running.log, running.store, running.clock, Listening)
    leading = asyncio.create_task(next_leader.lead())
    await next_leader.ready.wait()
    await next_leader.submit(create("shop"))
    leading.cancel()
    await asyncio.gather(leading, return_exceptions=True)
    assert heard.count("new") == 1
    first = heard.index("plan")
    assert set(heard[:first]) == {"new", "portion"}
    assert set(heard[first:]) == {"plan"}


async def test_long_plan_yields_to_event_loop() -> None:
    """A leader that blocks the event loop for seconds would be considered dead."""
    running, heard = WriterHarness(), list[str]()

    class Slow(Planner):
        def plan_steps(self, now: int, state: ClusterState) -> PlanSteps:
            for _ in range(3):
                heard.append("portion")
                running.clock.mono += 1
                yield
            return (yield from super().plan_steps(now, state))

    async def beat() -> None:
        while True:
            heard.append("beat")
            await asyncio.sleep(0)

    await running.begin()
    running.task.cancel()
    await asyncio.gather(running.task, return_exceptions=True)
    writer = Writer(running.log, running.store, running.clock, Slow)
    tasks = [asyncio.create_task(writer.lead()), asyncio.create_task(beat())]
    await writer.ready.wait()
    heard.clear()
    await writer.submit(create("shop"))
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)
    said = "".join(word[0] for word in heard)
    assert "pp" not in said
    assert said.count("p") >= 3


@pytest.mark.parametrize("part", ["admission", "plan"])
async def test_callers_get_error_when_writer_fails(part: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """An unresolved command would block a promotion indefinitely, and with it all other role changes."""
    running = WriterHarness()

    def fails(*_: object, **__: object) -> None:
        raise ZeroDivisionError

    class Broken(Planner):
        def plan_steps(self, now: int, state: ClusterState) -> PlanSteps:
            yield
            raise ZeroDivisionError

    await running.begin()
    running.task.cancel()
    await asyncio.gather(running.task, return_exceptions=True)
    writer = Writer(running.log, running.store, running.clock, Broken)
    leading = asyncio.create_task(writer.lead())
    await writer.ready.wait()
    if part == "admission":
        monkeypatch.setattr(ClusterState, "with_changes", fails)
    with pytest.raises(Unavailable):
        async with asyncio.timeout(5):
            await writer.submit(create("shop"))
    with pytest.raises(ZeroDivisionError):
        await leading

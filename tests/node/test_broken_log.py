"""A manager with a full or corrupt disk reports the error, leaves containers running and recovers.

Runs whole nodes in virtual time, on simulated disks and Engines.
"""

import asyncio
from typing import Any

import pytest

from swarmpy.api.resources.info import InfoApi
from swarmpy.model.commands import CreateService
from swarmpy.model.errors import Ambiguous, ClusterError
from swarmpy.model.ids import derive_id
from swarmpy.ports import ControlPlane, NodeView
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness, assert_error


async def swarm_info(context: ClusterHarness, name: str) -> dict[str, Any]:
    """Return what `swarmpy info` gets from the node's API."""

    class OneNode:
        local = context.node(name)

        @staticmethod
        def control() -> ControlPlane:
            return context.control(name)

    made: dict[str, Any] = await context.stage.loop.spawn(
        context.box(name).process,
        InfoApi(OneNode()).swarm_info(),  # type: ignore[arg-type]  # has only the two members that are used
    )
    return made


def assert_no_traceback(caplog: pytest.LogCaptureFixture) -> None:
    told = [record for record in caplog.records if record.exc_info or "Traceback" in record.getMessage()]
    assert not told, caplog.text


def test_full_disk_stops_log_until_space_is_freed(
    caplog: pytest.LogCaptureFixture,
) -> None:
    context = ClusterHarness()

    async def scenario() -> None:
        await context.serve(3)
        before = context.running()
        await context.fill("m1")
        assert_error(context.view("m1"), "disk is full", "free disk space", "restart automatically")
        info = await swarm_info(context, "m1")
        assert info["LocalNodeState"] == "error"
        assert info["Error"] == context.view("m1").error
        await asyncio.sleep(20)
        assert_error(context.view("m1"), "disk is full")
        assert context.running() == before
        context.box("m1").storage.capacity = None
        await context.until(lambda: context.view("m1").state == "active", timeout=15)
        await context.serve(4, "2")
        assert before.items() <= context.running().items()

    context.run(scenario)
    assert_no_traceback(caplog)


def test_daemon_started_on_full_disk_waits_and_keeps_containers(
    caplog: pytest.LogCaptureFixture,
) -> None:
    context = ClusterHarness()

    async def scenario() -> None:
        await context.serve(3)
        before = context.running()
        await context.fill("m1")
        box = context.box("m1")
        box.kill()
        box.storage.capacity = box.storage.used
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        assert_error(context.view("m1"), "disk is full", "free disk space", "restart automatically")
        assert (await swarm_info(context, "m1"))["Error"] == context.view("m1").error
        await asyncio.sleep(30)
        assert_error(context.view("m1"), "disk is full")
        assert context.running() == before
        box.storage.capacity = None
        await context.until(lambda: context.view("m1").state == "active", timeout=90)
        await context.serve(4, "2")
        assert before.items() <= context.running().items()

    context.run(scenario)
    assert_no_traceback(caplog)


@pytest.mark.parametrize("seed", [5, 28])
def test_writes_fail_while_a_majority_of_disks_are_full(caplog: pytest.LogCaptureFixture, seed: int) -> None:
    """Full managers report the cause, the third fails to find a leader, and no write is applied later.

    The next leader must not treat a manager whose log stopped as a dead host and reschedule its tasks.
    """
    context = ClusterHarness(managers=3, seed=seed)

    async def attempt(name: str) -> ClusterError:
        spec = service_spec(f"late-{name}", replicas=0, mark="x", image="web:1")
        with pytest.raises(ClusterError) as refused:
            await context.control(name).submit(CreateService(id=derive_id("late", name), spec=spec))
        return refused.value

    async def scenario() -> None:
        await context.serve(3)
        before = context.running()
        full = "m1", "m2"
        for name in full:
            await context.fill(name)
        answers = {
            name: await context.stage.loop.spawn(context.box(name).process, attempt(name))
            for name in (*full, "m3")
        }
        assert all("disk is full" in str(answers[name]) for name in full), answers
        for name in full:
            context.box(name).storage.capacity = None
        await context.until(lambda: all(context.view(name).state == "active" for name in full), timeout=60)
        await context.serve(4, "2")
        known = {service.name for service in context.cluster.latest_state().services}
        refused = {f"late-{name}" for name, answer in answers.items() if not isinstance(answer, Ambiguous)}
        assert refused >= {"late-m1", "late-m2"}
        assert not known & refused
        assert before.items() <= context.running().items()

    context.run(scenario)
    assert_no_traceback(caplog)


def corrupt(box: SimMachine) -> None:
    (name,) = [path for path in box.storage.live if path.startswith("raft/journal/")]
    box.storage.flip_bits(name, 40)


def test_corrupt_journal_keeps_agent_running_and_repromotion_repairs_it(
    caplog: pytest.LogCaptureFixture,
) -> None:
    context = ClusterHarness(managers=3)

    async def scenario() -> None:
        await context.until(lambda: not context.box("m3").is_leader())
        await context.serve(6)
        before = context.running()
        assert context.running("m3")
        box = context.box("m3")
        box.kill()
        corrupt(box)
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        assert_error(context.view("m3"), "is corrupt at byte", "rejoin it")
        assert (await swarm_info(context, "m3"))["Error"] == context.view("m3").error
        await asyncio.sleep(15)
        assert context.running() == before, "nothing was stopped, started or moved"
        await context.serve(9, "1")
        assert len(context.running("m3")) > len(before) // 3, "it still works as a worker"
        assert before.items() <= context.running().items()
        key = context.view("m3").node_id
        await context.set_role("m3", "worker")
        await context.until(lambda: not context.view("m3").is_manager, timeout=60)
        assert (context.view("m3").state, context.view("m3").error) == ("active", "")
        await asyncio.sleep(3)
        member: Any = context.node("m3")._member
        assert "raft-membership" not in {task.get_name() for task in member._tasks}, (
            "a worker must not request Raft membership"
        )
        await context.set_role("m3", "manager")
        await context.until(lambda: context.view("m3").is_manager, timeout=60)
        await context.on("m3", lambda: context.control("m3").read_state())
        assert (context.view("m3").state, context.view("m3").node_id) == ("active", key)
        assert before.items() <= context.running().items()

    context.run(scenario)
    assert_no_traceback(caplog)


def test_manager_with_missing_journal_does_not_vote_until_repromoted() -> None:
    """With an empty log it could vote twice, and entries held by two of three managers could be lost."""
    context = ClusterHarness(managers=3)

    async def scenario() -> None:
        await context.until(lambda: not context.box("m3").is_leader())
        await context.serve(3)
        before = context.running()
        box = context.box("m3")
        box.kill()
        context.empty("m3")
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        await asyncio.sleep(10)
        assert_error(context.view("m3"), "manager's Raft log is missing", "demote", "promote")
        assert not [path for path in box.storage.live if path.startswith("raft/")]
        await context.set_role("m3", "worker")
        await context.until(lambda: context.view("m3").state == "active", timeout=60)
        await context.set_role("m3", "manager")
        await context.until(lambda: context.view("m3").is_manager, timeout=60)
        await context.on("m3", lambda: context.control("m3").read_state())
        assert context.view("m3").state == "active"
        assert context.running() == before

    context.run(scenario)


def test_manager_does_not_rejoin_after_log_is_deleted_from_full_disk() -> None:
    """The daemon restarts its log automatically. Rejoining with an empty one could lose acknowledged
    entries.
    """
    context = ClusterHarness(managers=3)

    async def scenario() -> None:
        await context.until(lambda: any(context.box(f"m{number}").is_leader() for number in (1, 2)))
        await context.serve(3)
        before = context.running()
        await context.fill("m3")
        context.empty("m3")
        context.box("m3").storage.capacity = None
        await asyncio.sleep(60)
        assert_error(context.view("m3"), "manager's Raft log is missing", "demote", "promote")
        await context.set_role("m3", "worker")
        await context.until(lambda: context.view("m3").state == "active", timeout=60)
        await context.set_role("m3", "manager")
        await context.until(lambda: context.view("m3").is_manager, timeout=60)
        await context.on("m3", lambda: context.control("m3").read_state())
        assert context.running() == before

    context.run(scenario)


def test_single_manager_does_not_bootstrap_after_log_is_deleted() -> None:
    context = ClusterHarness()

    async def scenario() -> None:
        await context.serve(2)
        before = context.running()
        await context.fill("m1")
        context.empty("m1")
        context.box("m1").storage.capacity = None
        for _ in range(2):
            await asyncio.sleep(60)
            assert_error(context.view("m1"), "manager's Raft log is missing", "backup")
            assert context.running() == before
            context.box("m1").kill()
            context.box("m1").start()

    context.run(scenario)


def test_restored_journal_is_used_without_restart() -> None:
    context = ClusterHarness()

    async def scenario() -> None:
        await context.serve(2)
        before = context.running()
        box = context.box("m1")
        box.kill()
        corrupt(box)
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        assert_error(context.view("m1"), "is corrupt at byte")
        await asyncio.sleep(60)
        assert_error(context.view("m1"), "is corrupt at byte")
        corrupt(box)  # flipping the same bits again restores it
        await context.until(lambda: context.view("m1").state == "active", timeout=90)
        await context.serve(3, "2")
        assert before.items() <= context.running().items()

    context.run(scenario)


def test_node_with_corrupt_journal_can_leave_and_init() -> None:
    context = ClusterHarness()

    async def scenario() -> None:
        await context.serve(2)
        box = context.box("m1")
        box.kill()
        corrupt(box)
        box.start()
        await context.until(lambda: box.program_state.get("joined"))
        assert_error(context.view("m1"), "is corrupt at byte")
        async with asyncio.timeout(60):
            await context.stage.loop.spawn(box.process, context.node("m1").leave(force=True))
        assert context.view("m1") == NodeView(state="inactive")
        assert context.running() == {}, "leaving removes the cluster's containers"

    context.run(scenario)

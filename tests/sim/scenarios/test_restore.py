"""Restoring a backup on a new machine, and pointing nodes at a manager's new address."""

import asyncio
import json
from typing import Any

import pytest

from swarmpy.adapters.raft import RaftLog
from swarmpy.model.commands import CreateService
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.specs import SECOND
from swarmpy.node import record
from swarmpy.ports import RaftRole, RestoreRequest
from swarmpy.sim.checkers import invariants
from tests.sim.scenarios.disaster import GRACE, Disaster, run
from tests.sim.scenarios.scripted import roles, until

pytestmark = pytest.mark.slow


def test_workers_keep_their_containers_until_the_grace_period_ends() -> None:
    async def scene(it: Disaster) -> None:
        before = it.containers("w1", "w2")
        it.destroy()
        assert await it.restore() == ""
        assert not invariants.check(it.state())
        await it.wait_running(5)
        assert len(it.containers("new")) == 3, "the managers' tasks are replaced at once"
        await it.restart("new")
        await asyncio.sleep(GRACE / 2)
        assert await it.reconnect("w1") == ""
        await it.restart("w1")
        await until(it.cluster, lambda: it.node("w1")._member.connected)
        assert (it.status("w1"), it.status("w2")) == (NodeState.READY, NodeState.UNKNOWN)
        assert it.containers("w1", "w2") == before
        assert len(it.containers("new")) == 3
        await until(it.cluster, lambda: it.status("w2") is NodeState.DOWN, GRACE)
        await until(it.cluster, lambda: len(it.containers("new", "w1")) == 5)

    run(scene)


def test_changes_after_the_backup_are_undone_when_a_node_reconnects() -> None:
    async def scene(it: Disaster) -> None:
        before = it.containers("w1")
        spec = {"Name": "late", "TaskTemplate": {"ContainerSpec": {"Image": "web:1"}}, "Mode": {"Global": {}}}
        command = CreateService(id="late", spec=json.dumps(spec))
        assert not await it.on("m1", it.node("m1").control.submit(command))
        await it.set_role("w2", "manager", "m1")
        late = it.cluster.operator.add_machine("worker")
        assert late is not None
        late.start()
        await until(it.cluster, lambda: bool(it.containers(late.name)) and len(it.containers("w1")) == 2)
        await until(it.cluster, lambda: roles(it.cluster, it.machines["w2"]) == [RaftRole.FOLLOWER])
        it.destroy()
        assert await it.restore() == ""
        await asyncio.sleep(20)
        assert len(it.containers("w1")) == 2

        assert await it.reconnect("w1") == ""
        await until(it.cluster, lambda: it.containers("w1") == before)
        assert "use --force" in await it.reconnect("w2")
        assert await it.reconnect("w2", force=True) == ""
        await until(it.cluster, lambda: not it.node("w2").view().is_manager)
        known = it.node(late.name).view().managers
        assert "does not know this node" in await it.reconnect(late.name)
        assert it.node(late.name).view().managers == known
        assert it.containers(late.name)

    run(scene)


def test_old_managers_that_return_cannot_affect_the_restored_cluster() -> None:
    async def scene(it: Disaster) -> None:
        assert "is still running" in await it.restore()
        assert not it.new.storage.live
        it.destroy()
        assert await it.restore() == ""
        for name in ("w1", "w2"):
            assert await it.reconnect(name) == ""
        await it.wait_running(5)
        before, tasks = it.containers("new", "w1", "w2"), it.state().tasks
        for name in ("m1", "m2", "m3"):
            it.machines[name].start()
        await it.restart("w1")
        await asyncio.sleep(60)
        assert (it.containers("new", "w1", "w2"), it.state().tasks) == (before, tasks)

        leader = next(name for name in ("m1", "m2", "m3") if it.machines[name].is_leader())
        assert await it.reconnect(leader, force=True) == ""
        await until(it.cluster, lambda: not it.node(leader).view().is_manager and not it.containers(leader))
        await it.set_role(leader, "manager", "new")
        await until(it.cluster, lambda: roles(it.cluster, it.machines[leader]) == [RaftRole.FOLLOWER], 60)
        await until(it.cluster, lambda: it.state(leader).version == it.state().version)
        assert it.containers("new", "w1", "w2") == before

    run(scene)


def test_a_worker_that_cannot_be_a_manager_keeps_its_membership() -> None:
    async def scene(it: Disaster) -> None:
        worker, before = it.machines["w1"], it.containers("w1")
        node_id = it.node("w1").view().node_id
        request = RestoreRequest(it.backup, GRACE * SECOND, listen_address=worker.address)
        it.destroy()
        await until(it.cluster, lambda: not it.node("w1")._member.connected, 60)
        worker.storage.capacity = worker.storage.used + (1 << 20)
        assert "free some space" in await it.on("w1", it.node("w1").restore(request))
        assert it.node("w1").view().node_id == node_id

        worker.storage.capacity = None
        await it.on("w1", it.node("w1").restore(request))
        assert it.node("w1").view().is_manager
        assert (it.node("w1").view().node_id, it.containers("w1") >= before) == (node_id, True)

    run(scene)


def test_nodes_find_a_manager_restored_at_an_old_address() -> None:
    async def scene(it: Disaster) -> None:
        before, host = it.containers("w1", "w2"), it.machines["m1"].host
        it.destroy("m1", "m2", "m3", "new")
        it.machines["m1"].change_address("192.168.2.2")
        it.new.change_address(host)
        it.new.start()
        await asyncio.sleep(1)
        assert await it.restore() == ""
        await until(it.cluster, lambda: it.status("w1") is it.status("w2") is NodeState.READY)
        it.machines["m2"].start()
        await until(it.cluster, lambda: it.status("m2") is NodeState.READY)
        await until(it.cluster, lambda: not it.node("m2").view().is_manager)
        assert [node.hostname for node in it.state().nodes if node.role is Role.MANAGER] == ["new"]
        assert it.containers("w1", "w2") == before

    run(scene)


@pytest.mark.parametrize("crash", [False, True])
def test_restore_that_fails_half_way_can_be_repeated(crash: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    seed = RaftLog.seed

    async def scene(it: Disaster) -> None:
        async def fail_after_seeding(*args: Any) -> None:
            await seed(*args)
            if crash:
                it.cluster.sim.net.schedule(0.0, it.destroy, "new")
                await asyncio.Event().wait()
            raise OSError("disk on fire")

        it.destroy()
        with monkeypatch.context() as patch:
            patch.setattr(RaftLog, "seed", fail_after_seeding)
            if crash:
                request = RestoreRequest(it.backup, SECOND, listen_address=it.new.address)
                it.cluster.sim.loop.spawn(it.new.process, it.node("new").restore(request))
                await until(it.cluster, lambda: not it.new.running)
                await it.restart("new")
            else:
                assert "disk on fire" in await it.restore()
                assert not it.new.storage.live
        assert it.node("new").view().state == "inactive"
        if crash:  # a real node recognizes leftovers by their encryption key, which is not simulated
            assert record.LEFT_FILE in it.new.storage.live
            it.new.storage.wipe()
        assert await it.restore() == ""
        assert record.LEFT_FILE not in it.new.storage.live
        await it.wait_running(5)

    run(scene)


def test_cluster_recovers_after_all_managers_change_address() -> None:
    async def scene(it: Disaster) -> None:
        before = it.containers("w1", "w2")
        it.destroy()
        for number in (1, 2, 3):
            it.machines[f"m{number}"].change_address(f"192.168.3.{number}")
            it.machines[f"m{number}"].start()
        await asyncio.sleep(30)
        assert "cannot reconnect" in await it.reconnect("w1", "w2")
        assert not await it.on("m1", it.node("m1")._member.force_new_cluster())
        for name in ("w1", "w2", "m2", "m3"):
            assert await it.reconnect(name, "m1") == ""
        for name in ("m2", "m3"):
            await it.set_role(name, "worker", "m1")
            await until(it.cluster, lambda on=name: not it.node(on).view().is_manager)
            await it.set_role(name, "manager", "m1")
            await until(it.cluster, lambda on=name: roles(it.cluster, it.machines[on]) == [RaftRole.FOLLOWER])
        assert before <= it.containers("w1", "w2")

    run(scene)

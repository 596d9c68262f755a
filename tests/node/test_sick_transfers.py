"""Volume moves on whole nodes in virtual time, while a node's disk or Engine hangs."""

import asyncio
import json

import pytest

from swarmpy.model.commands import UpdateNode
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.sim.fakes import volumes as fake
from tests.node.volume_harness import MIB, Database


async def live_tasks(db):
    state = await db.on("m1", db.control("m1").read_state)
    return [task.id for task in state.tasks if task.desired is TaskState.RUNNING]


def test_a_target_that_hangs_does_not_keep_the_database_stopped(monkeypatch):
    db = Database()

    async def hang(*_):
        db.box(db.target).dockerd.hang()
        await asyncio.Event().wait()

    async def scenario():
        await db.deploy()
        with pytest.raises(Unavailable, match=f"node {db.target} reports a problem .* no progress"):
            await asyncio.wait_for(db.move(), 90)
        await db.until(db.running)
        assert (db.starts, db.stale_starts) == ([db.source] * 2, [])

    monkeypatch.setattr(fake._Staging, "commit", hang)
    db.run(scenario)


def test_a_source_that_cannot_stop_the_database_keeps_the_volume():
    db = Database()

    async def scenario():
        await db.deploy()
        moving = db.move()
        await db.wait_for_message("data")
        db.box(db.source).dockerd.hang()
        with pytest.raises(Unavailable, match=f"have not stopped, because node {db.source} reports"):
            await asyncio.wait_for(moving, 90)
        await asyncio.sleep(90)
        db.box(db.source).dockerd.unhang()
        await db.until(lambda: len(db.starts) == 2)
        assert (db.starts, db.stale_starts) == ([db.source] * 2, [])

    db.run(scenario)


@pytest.mark.parametrize(("victim", "error"), [("source", "no task was stopped"), ("target", "a problem")])
def test_a_copy_that_advances_goes_on_but_stops_no_task_for_a_sick_node(victim, error, monkeypatch):
    monkeypatch.setattr(fake, "BYTES_PER_SECOND", MIB // 40)
    db = Database(size=MIB)

    async def scenario():
        await db.deploy()
        before = await live_tasks(db)
        moving = db.move()
        await db.wait_for_message("data")
        db.box(getattr(db, victim)).dockerd.hang()
        with pytest.raises(Unavailable, match=error):
            await asyncio.wait_for(moving, 200)
        assert await live_tasks(db) == before

    db.run(scenario)


def test_a_drain_just_after_a_failed_move_leaves_the_database_running():
    db = Database()

    async def scenario():
        await db.deploy()
        before = await live_tasks(db)
        db.box(db.source).dockerd.hang()
        await asyncio.sleep(30)
        with pytest.raises(Unavailable):
            await asyncio.wait_for(db.move(), 90)
        node = (await db.on("m1", db.control("m1").read_state)).nodes[db.nodes[db.source].id]
        spec = json.dumps(json.loads(node.spec) | {"Availability": "drain"})
        await db.on(
            "m1", lambda: db.control("m1").submit(UpdateNode(node=node.id, version=node.version, spec=spec))
        )
        await asyncio.sleep(75)
        assert await live_tasks(db) == before
        db.box(db.source).dockerd.unhang()
        await db.until(lambda: db.running(db.target), 60)
        assert not db.stale_starts

    db.run(scenario)


def test_a_healthy_node_may_be_silent_for_long(monkeypatch):
    db = Database()
    commit = fake._Staging.commit

    async def slowly(staging, target):
        await asyncio.sleep(45)
        await commit(staging, target)

    async def scenario():
        await db.deploy()
        await db.move()
        assert (db.starts, db.stale_starts) == ([db.source, db.target], [])

    monkeypatch.setattr(fake._Staging, "commit", slowly)
    db.run(scenario)

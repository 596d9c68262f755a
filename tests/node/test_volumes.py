"""Streams and volume operations on whole nodes in virtual time, with a failure at each step of a move."""

import asyncio
import json

import pytest

from swarmpy.api.volumes import catalog
from swarmpy.api.volumes.moves import VolumeMoves
from swarmpy.model.commands import CancelMove, UpdateNode, UpdateService
from swarmpy.model.errors import AlreadyExists, ClusterError, FailedPrecondition, Unavailable, Unimplemented
from swarmpy.model.streams.volumes import ImportParams, LocalVolume
from swarmpy.ports import RemoteError
from swarmpy.sim.fakes.volumes import SimVolumes
from swarmpy.streams import volume_copy
from tests.node.volume_harness import MIB, NAMES, Database


def test_move_takes_all_volumes_of_the_task_and_overwrites_only_on_request() -> None:
    db = Database(managers=3)

    async def scenario() -> None:
        await db.deploy()
        await db.move()
        assert db.running(db.target)
        assert any("bytes" in event for event in db.events)
        assert db.box(db.source).volumes.content["data"] + b"+" == db.latest["data"], "the source is kept"
        db.source, db.target = db.target, db.source
        await db.operate(lambda moves: moves.move_all(db.nodes[db.source]), VolumeMoves)
        assert (db.starts, db.stale_starts) == ([db.target, db.source, db.target], [])
        db.source, db.target = db.target, db.source
        await db.operate(lambda operations: operations.remove("wal", db.nodes[db.target]))
        db.box(db.target).volumes.content["wal"] = b"precious"
        with pytest.raises(AlreadyExists, match=r"a volume wal that is not empty: .*--overwrite"):
            await db.move()
        assert len(db.starts) == 3, "a refused move stops no task"
        await db.move(overwrite=True)
        assert (db.starts[3:], db.stale_starts) == ([db.target], [])

    db.run(scenario)


@pytest.mark.slow
@pytest.mark.parametrize(
    "step", [*(pytest.param(step, marks=pytest.mark.full) for step in ("ready", "data", "staged")), "commit"]
)
@pytest.mark.parametrize("victim", ["server", "leader", "source", "target", "quorum"])
def test_failure_during_a_move_loses_nothing(victim: str, step: str) -> None:
    db = Database(managers=1 if victim in ("source", "target") else 3)

    async def scenario() -> None:
        await db.deploy()
        moving = db.move()
        await db.wait_for_message(step)
        others = [name for name in ("m1", "m2", "m3") if name != db.server]
        killed = others if victim == "quorum" else [getattr(db, victim)]
        for name in killed:
            db.box(name).kill()
        await asyncio.sleep(45 if victim == "quorum" else 8)  # 45 s outlast the lease
        for name in killed:
            db.box(name).start()
        await asyncio.sleep(60)

        if victim in ("source", "target"):
            assert moving.exception() is None or isinstance(moving.exception(), ClusterError)
        moved = victim not in ("source", "target") or moving.exception() is None
        assert len(db.running()) == len(db.running(db.target if moved else db.source)) == 1
        assert not db.box(db.target).volumes.staging
        if not db.running(db.target):
            await db.move()
        assert db.running(db.target)
        assert not db.stale_starts

    db.run(scenario)


def test_leader_that_was_cut_off_leaves_the_move_to_the_next() -> None:
    """Its streams survive, while the others elect a leader who starts the move again."""
    db = Database(size=20 * MIB, managers=3)

    async def scenario() -> None:
        await db.deploy()
        db.box(db.target).volumes.has_rsync = False  # so that the data is copied during the hold
        moving = db.move()
        await db.wait_for_message("data")
        others = [db.box(name).host for name in ("m1", "m2", "m3") if name != db.leader]
        heal = db.stage.net.partition([db.box(db.leader).host], others)
        await db.until(lambda: len(db.starts) == 2, 120)
        heal()
        await moving
        await asyncio.sleep(120)
        assert (db.running(db.target), db.stale_starts) == (db.running(), [])
        assert (db.starts[-1], db.box(db.target).volumes.content) == (db.target, db.latest)

    db.run(scenario)


def test_cancelled_move_restarts_the_task_where_it_was() -> None:
    db = Database(size=20 * MIB)

    async def scenario() -> None:
        await db.deploy()
        db.box(db.target).volumes.has_rsync = False  # so that the data is copied during the hold
        moving = db.move()
        await db.wait_for_message("data")
        await db.on("m1", lambda: db.control("m1").submit(CancelMove(name="wal")))
        with pytest.raises(FailedPrecondition, match="was cancelled"):
            await moving
        await asyncio.sleep(5)
        assert (db.starts, db.stale_starts) == ([db.source, db.source], [])
        assert (db.box(db.target).volumes.content, db.box(db.target).volumes.staging) == ({}, [])
        assert any("stop for the whole copy" in event.get("warning", "") for event in db.events)

    db.run(scenario)


def test_only_copy_is_removed_only_with_force_and_an_old_one_used_only_on_request() -> None:
    db = Database()

    async def scenario() -> None:
        await db.deploy()
        await db.move()
        old, new = db.nodes[db.source], db.nodes[db.target]
        db.box(db.target).kill(power=True)
        await asyncio.sleep(60)
        with pytest.raises(FailedPrecondition, match=r"the copy on node .* is not available"):
            await db.operate(lambda operations: operations.remove("data", old))
        for name in NAMES:
            assert not db.running()
            await db.operate(lambda operations, name=name: operations.use(name, old))
            await asyncio.sleep(5)
        assert db.running(db.source)
        db.box(db.target).start()
        await asyncio.sleep(15)
        with pytest.raises(FailedPrecondition, match=r"db\.1 left behind, .*--force"):
            await db.operate(lambda operations: operations.remove("data", new))
        await db.operate(lambda operations: operations.remove("data", new, force=True))
        assert list(db.box(db.target).volumes.content) == ["wal"]

    db.run(scenario)


def test_volume_that_one_listing_lacks_is_not_removed_unchecked(monkeypatch: pytest.MonkeyPatch) -> None:
    db, find = Database(), SimVolumes.find

    async def nothing_once(_volumes: SimVolumes, _name: str = "") -> list[LocalVolume]:
        monkeypatch.setattr(SimVolumes, "find", find)
        return []

    async def scenario() -> None:
        await db.deploy()
        content = db.box(db.source).volumes.content
        content["other"] = b"exists nowhere else"
        monkeypatch.setattr(SimVolumes, "find", nothing_once)
        with pytest.raises(Unavailable, match="try again"):
            await db.operate(lambda operations: operations.remove("other", db.nodes[db.source]))
        assert "other" in content

    db.run(scenario)


def test_full_disk_ends_a_move_and_restarts_the_task() -> None:
    db = Database()

    async def scenario() -> None:
        await db.deploy()
        storage, moving = db.box(db.target).volumes, db.move()
        storage.has_rsync = False  # so that the data is copied during the hold
        await db.wait_for_message("data")
        storage.free_bytes = MIB
        with pytest.raises(FailedPrecondition, match="No space left"):
            await moving
        await db.until(lambda: db.running(db.source), 10)
        with pytest.raises(FailedPrecondition, match="free some space"):
            await db.move()
        assert (storage.content, storage.staging, db.stale_starts, len(db.starts)) == ({}, [], [], 2)

    db.run(scenario)


def test_import_and_removal_respect_running_tasks() -> None:
    db = Database()

    async def archive():
        yield b"restored"

    async def scenario() -> None:
        await db.deploy()
        node, params = db.nodes[db.source], ImportParams(name="data", overwrite=True)
        with pytest.raises(FailedPrecondition, match=r"in use by task db\.1"):
            await db.operate(lambda operations: operations.remove("data", node))
        with pytest.raises(FailedPrecondition, match="--stop"):
            await db.operate(lambda operations: operations.import_(params, node, archive(), stop=False))
        db.latest["data"] = b"restored"
        await db.operate(lambda operations: operations.import_(params, node, archive(), stop=True))
        await db.until(lambda: len(db.starts) == 2)
        assert (db.box(db.source).volumes.content["data"], db.stale_starts) == (b"restored+", [])

    db.run(scenario)


def test_removal_of_an_idle_services_data_needs_force() -> None:
    db = Database()

    async def scenario() -> None:
        await db.deploy()
        await db.move()
        service = (await db.on("m1", db.control("m1").read_state)).service_named("db")
        spec = json.dumps(json.loads(service.spec) | {"Mode": {"Replicated": {"Replicas": 0}}})
        scale = UpdateService(service=service.id, version=service.version, spec=spec)
        await db.on("m1", lambda: db.control("m1").submit(scale))
        await asyncio.sleep(15)
        await db.operate(lambda operations: operations.remove("data", db.nodes[db.source]))
        with pytest.raises(FailedPrecondition, match=r"holds the data of service db: .*--force"):
            await db.operate(lambda operations: operations.remove("data", db.nodes[db.target]))
        assert "data" in db.box(db.target).volumes.content
        await db.operate(lambda operations: operations.remove("data", db.nodes[db.target], force=True))
        assert [list(db.box(name).volumes.content) for name in (db.source, db.target)] == [["wal"], ["wal"]]

    db.run(scenario)


def test_removal_on_a_node_that_is_down_says_so() -> None:
    db = Database()

    async def scenario() -> None:
        await db.deploy()
        db.box(db.source).kill()
        await asyncio.sleep(30)
        with pytest.raises(Unavailable, match=r"is down, so volume data cannot be removed: .*--force"):
            await db.operate(lambda operations: operations.remove("data", db.nodes[db.source]))

    db.run(scenario)


def test_paused_node_refuses_to_stop_tasks_that_it_could_not_start_again() -> None:
    db = Database()

    async def archive():
        yield b"restored"

    async def scenario() -> None:
        await db.deploy()
        node, params = db.nodes[db.source], ImportParams(name="data", overwrite=True)
        spec = json.dumps(json.loads(node.spec) | {"Availability": "pause"})
        pause = UpdateNode(node=node.id, version=node.version, spec=spec)
        await db.on("m1", lambda: db.control("m1").submit(pause))
        write = asyncio.Queue[bytes]().put
        with pytest.raises(FailedPrecondition, match="could not start again"):
            await db.operate(lambda operations: operations.export("data", node, write, stop=True))
        with pytest.raises(FailedPrecondition, match="could not start again"):
            await db.operate(lambda operations: operations.import_(params, node, archive(), stop=True))
        await db.operate(lambda operations: operations.export("data", node, write, stop=False))
        assert (len(db.running(db.source)), len(db.starts)) == (1, 1)
        await db.move()
        assert (db.starts, db.stale_starts) == ([db.source, db.target], [])

    db.run(scenario)


def test_export_warns_of_the_old_copy_of_a_moved_volume() -> None:
    """It is chosen without --node once it is the only copy left."""
    db = Database()

    async def scenario() -> None:
        await db.deploy()
        await db.move()
        node, write = db.nodes[db.source], asyncio.Queue[bytes]().put
        await db.operate(lambda operations: operations.export("data", node, write, stop=False))
        [warning] = [event["warning"] for event in db.events if "warning" in event]
        assert f"was moved to node {db.nodes[db.target].hostname}" in warning

    db.run(scenario)


def test_source_node_cannot_choose_the_volume_that_a_move_overwrites(monkeypatch: pytest.MonkeyPatch) -> None:
    db, find = Database(), SimVolumes.find

    async def find_another(self: SimVolumes, name: str = "") -> list[LocalVolume]:
        lying = self._storage is db.box(db.source).volumes and name == "data"
        return await find(self, "other" if lying else name)

    async def scenario() -> None:
        await db.deploy()
        db.box(db.source).volumes.content["other"] = b"planted"
        db.box(db.target).volumes.content["other"] = b"precious"
        monkeypatch.setattr(SimVolumes, "find", find_another)
        with pytest.raises(Unavailable, match="malformed list"):
            await db.move(overwrite=True)
        assert db.box(db.target).volumes.content == {"other": b"precious"}

    db.run(scenario)


def test_listing_of_a_node_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    db = Database()
    monkeypatch.setattr(volume_copy, "MAX_LIST_BYTES", 10_000)

    async def scenario() -> None:
        await db.deploy()
        db.box(db.target).volumes.content.update({f"volume{index}": b"" for index in range(200)})
        listing = await db.operate(lambda _: catalog.list_nodes(db.control(db.server), db.nodes.values()))
        assert [copy.volume.name for copy in listing.copies] == list(NAMES)
        [(node, error)] = listing.unreachable
        assert (node, "too many volumes" in error) == (db.nodes[db.target], True)

    db.run(scenario)


def test_streams_report_nodes_that_cannot_serve_them() -> None:
    db = Database(managers=3)

    async def ask() -> None:
        control, node = db.control(db.server), db.nodes[db.source]
        with pytest.raises(Unimplemented, match="does not support teleport: upgrade the node"):
            async with control.open_stream(node, "teleport", {}) as stream:
                await stream.recv()
        listing = await catalog.list_nodes(control, db.nodes.values())
        assert ([copy.volume.name for copy in listing.copies], len(listing.unreachable)) == (list(NAMES), 1)
        assert listing.unreachable[0][0] == db.nodes[db.target]

    async def scenario() -> None:
        await db.deploy()
        db.box(db.target).kill()
        await db.operate(lambda _: ask())

    db.run(scenario)


def test_worker_can_neither_request_a_stream_nor_attach_to_another_nodes() -> None:
    db = Database(managers=3)

    async def as_other_worker(stream: str) -> None:
        transport = db.box(db.source).program_state["wires"][-1]
        with pytest.raises(RemoteError, match="restricted to managers"):
            await transport.call(db.box(db.leader).address, "stream.request", {})
        with pytest.raises(RemoteError, match="waiting for this node"):
            await transport.open(db.box(db.server).address, "stream.attach", {"stream": stream})

    async def scenario() -> None:
        await db.deploy()
        requests = asyncio.Queue[str]()
        db.stage.net.on_message = lambda _a, _b, body: (
            "stream" in body and requests.put_nowait(body["stream"])
        )
        db.stage.net.partition([db.box(db.server).host], [db.box(db.target).host])
        listing = db.operate(lambda _: catalog.list_node(db.control(db.server), db.nodes[db.target]))
        await db.stage.loop.spawn(db.box(db.source).process, as_other_worker(await requests.get()))
        with pytest.raises(Unavailable, match="did not connect to this manager"):
            await listing

    db.run(scenario)

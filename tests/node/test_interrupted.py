"""Entering and leaving a cluster, cut off in the middle: by a daemon that dies, or by who asked for it."""

from __future__ import annotations

import asyncio
import subprocess
from pathlib import Path

import pytest

from swarmpy.agent.agent import Agent
from swarmpy.daemon import RealTools
from swarmpy.model.commands import InitCluster, RemoveNode
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import Role
from swarmpy.node import record
from swarmpy.node.node import Node
from swarmpy.node.record import LOG_FOLDERS
from swarmpy.pki.encryption import KEY_FILE, DataKeys, PlainSealer, Sealing
from swarmpy.plan.admission.node import LEFT
from swarmpy.ports import Body, InitRequest, JoinRequest, WireError
from swarmpy.sim.fakes.dependencies import SimTools, repeatable_pki
from tests.node.test_broken_log import Site


def test_a_key_that_a_join_left_does_not_keep_the_node_out(monkeypatch: pytest.MonkeyPatch) -> None:
    """The first join after that failed, and left a node behind in the cluster that nobody is."""

    def sealer(self: SimTools, *, create: bool) -> Sealing:
        assert DataKeys.create(self.disk) if create else DataKeys.load(self.disk)
        return PlainSealer()

    monkeypatch.setattr(SimTools, "sealer", sealer)
    site = Site(managers=1, workers=1)
    for box in site.stage.boxes.values():
        disk = box.make_disk()
        DataKeys.create(disk)

    async def scenario() -> None:
        world = site.cluster.leader_world()
        assert world is not None
        assert len(list(world.nodes)) == 2

    site.run(scenario)


def test_who_is_cut_off_while_forgetting_has_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tools = RealTools(tmp_path, "unix:///nowhere")
    tools.sealer(create=True)
    record.save(tools.disk, record.Record(node_id="n", cluster_id="c", listen="", advertise=""))
    for folder in ("agent", LOG_FOLDERS[0], "zzz"):
        tools.disk.mkdir(folder)
    tools.disk.replace(f"{LOG_FOLDERS[0]}/1.log", b"what the cluster knew")

    def dies(path: Path) -> None:
        raise SystemExit(str(path))

    with monkeypatch.context() as cut:
        cut.setattr(Path, "rmdir", dies)
        with pytest.raises(SystemExit):
            tools.wipe()
    assert record.load(tools.disk) is None
    assert record.keeps_log(tools.disk)
    assert tools.disk.exists(KEY_FILE)
    tools.wipe()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.root
def test_who_keeps_the_log_on_a_disk_of_its_own_can_leave_and_join_again(tmp_path: Path) -> None:
    """The folder cannot be removed while a disk is mounted on it, and the machine could never join again."""
    tools = RealTools(tmp_path, "unix:///nowhere")
    tools.disk.mkdir("raft")
    subprocess.run(["mount", "-t", "tmpfs", "swarmpy-test", tmp_path / "raft"], check=True)
    try:
        tools.sealer(create=True)
        tools.disk.mkdir(f"{LOG_FOLDERS[0]}/lost+found")
        assert record.load(tools.disk) is None, "a fresh disk holds no log"
        tools.disk.replace(f"{LOG_FOLDERS[0]}/1.log", b"what the cluster knew")
        tools.wipe()
        assert [str(one.relative_to(tmp_path)) for one in tmp_path.rglob("*")] == ["raft"]
        tools.wipe()
    finally:
        subprocess.run(["umount", tmp_path / "raft"], check=True)


def test_a_manager_whose_record_is_gone_keeps_its_log_until_it_is_told_to_forget_it() -> None:
    """It said that it was in no cluster, and the next 'init' or 'join' erased all that the last one knew."""
    site = Site()

    async def scenario() -> None:
        box = site.box("m1")
        box.kill()
        box.platter.erase(record.FILE)
        box.start()
        await site.until(lambda: "node" in box.program_state and site.view("m1").state == "error")
        assert "record node.json is missing" in site.view("m1").error
        node = site.node("m1")
        with pytest.raises(Unavailable, match="already part"):
            await node.init(InitRequest())
        with pytest.raises(Unavailable, match="keeps the log"):
            await node.leave()
        assert record.keeps_log(node._tools.disk)
        await site.stage.loop.spawn(box.process, node.leave(force=True))
        assert site.view("m1").state == "inactive"

    site.run(scenario)


def test_a_cluster_that_was_never_begun_says_so(monkeypatch: pytest.MonkeyPatch) -> None:
    """It said that it was active, and answered everything with "still being initialised" for ever."""
    site = Site()
    box = site.box("m1")

    async def never(self: Node, command: InitCluster) -> None:
        await site.stage.loop.create_future()

    async def main() -> None:
        with monkeypatch.context() as slow:
            slow.setattr(Node, "_found", never)
            box.start()
            await asyncio.sleep(3)
            box.kill()
        box.start()
        await site.until(lambda: "node" in box.program_state and site.view("m1").state == "error")
        assert "Leave with --force" in site.view("m1").error
        await site.stage.loop.spawn(box.process, site.node("m1").leave(force=True))
        assert site.view("m1").state == "inactive"

    with repeatable_pki("never begun"):
        site.stage.loop.run(main())


def test_joining_can_be_given_up(monkeypatch: pytest.MonkeyPatch) -> None:
    """It was, but the answer was that this node is not part of a swarm."""
    site = Site(managers=1, workers=1)

    async def never(self: SimTools, address: str, token: str) -> bytes:
        return await site.stage.loop.create_future()

    async def scenario() -> None:
        node, process = site.node("w1"), site.box("w1").process
        await site.stage.loop.spawn(process, node.leave())
        monkeypatch.setattr(SimTools, "fetch_bundle", never)
        joining = site.stage.loop.spawn(process, node.join(JoinRequest(("192.168.0.1:2377",), "token")))
        await site.until(lambda: node.view().state == "pending")
        await site.stage.loop.spawn(process, node.leave())
        assert node.view().state == "inactive"
        await asyncio.gather(joining, return_exceptions=True)

    site.run(scenario)


def test_one_of_the_managers_that_are_named_is_enough_to_join() -> None:
    """Only the first one was asked."""
    site = Site(managers=1, workers=1)

    async def scenario() -> None:
        node, process = site.node("w1"), site.box("w1").process
        await site.stage.loop.spawn(process, node.leave())
        there = site.box("m1").address
        wish = JoinRequest(("192.168.0.99:2377", there), site.cluster.tokens["worker"])
        await site.stage.loop.spawn(process, node.join(wish))
        assert node.view().state == "active"

    site.run(scenario)


@pytest.mark.parametrize("role", ["worker", "manager"])
def test_whose_answer_is_lost_is_the_same_node_when_it_asks_again(
    monkeypatch: pytest.MonkeyPatch, role: str
) -> None:
    """Each attempt left another node in the cluster that nobody is, and that nobody could tell from the real one.
    Where somebody removed it meanwhile, the next attempt makes another one."""
    site = Site(managers=1, workers=1)
    ask, lost = SimTools.bootstrap_call, []

    async def call(self: SimTools, address: str, bundle: bytes, method: str, body: Body) -> Body:
        reply = await ask(self, address, bundle, method, body)
        if len(lost) < 3:
            lost.append(str(reply["node_id"]))
            raise WireError("the answer was lost")
        return reply

    async def scenario() -> None:
        node, process = site.node("w1"), site.box("w1").process
        wish = JoinRequest((site.box("m1").address,), site.cluster.tokens[role])
        await site.stage.loop.spawn(process, node.leave())
        monkeypatch.setattr(SimTools, "bootstrap_call", call)
        for attempt in range(3):
            if attempt == 2:
                await site.set_role_of(lost[0], "worker")
                await site.on("m1", lambda: site.control("m1").submit(RemoveNode(node=lost[0], force=True)))
            with pytest.raises(Unavailable, match="answer was lost"):
                await site.stage.loop.spawn(process, node.join(wish))
        await site.stage.loop.spawn(process, node.join(wish))
        await site.until(lambda: node.view().state == "active")
        assert lost[0] == lost[1] != lost[2] == node.view().node_id
        world = site.cluster.leader_world()
        assert world is not None
        assert len(list(world.nodes)) == 3  # with the one that it was at first

    site.run(scenario)


def test_who_was_let_in_and_cannot_take_part_says_goodbye(monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody told the cluster, which waited for it."""
    site = Site(managers=1, workers=1)

    async def scenario() -> None:
        node, process = site.node("w1"), site.box("w1").process
        await site.stage.loop.spawn(process, node.leave())

        async def refuses(self: Agent, engine: object) -> None:
            raise OSError("no buffer space")

        monkeypatch.setattr(Agent, "start", refuses)
        wish = JoinRequest((site.box("m1").address,), site.cluster.tokens["worker"])
        with pytest.raises(Unavailable, match="no buffer space"):
            await site.stage.loop.spawn(process, node.join(wish))
        world = site.cluster.leader_world()
        assert world is not None
        assert [one.status.message for one in world.nodes if one.role is Role.WORKER] == [LEFT] * 2

    site.run(scenario)


def test_a_node_whose_record_is_damaged_leaves_nothing_running() -> None:
    """What it ran had been replaced elsewhere, and went on beside that."""
    site = Site(managers=1, workers=2)

    async def scenario() -> None:
        await site.serve(6)
        assert site.running("w1")
        box = site.box("w1")
        box.kill()
        box.platter.live["node.json"].data[5] ^= 1
        box.start()
        await site.until(lambda: "node" in box.program_state and site.view("w1").state == "error")
        assert "damaged" in site.view("w1").error
        assert site.running("w1")
        await site.stage.loop.spawn(box.process, site.node("w1").leave(force=True))
        assert site.view("w1").state == "inactive"
        assert not site.running("w1")

    site.run(scenario)

"""Init, join and leave, interrupted by a daemon crash or by the client."""

import asyncio
import subprocess
from pathlib import Path

import pytest

from swarmpy.agent.agent import Agent
from swarmpy.daemon import SystemDependencies
from swarmpy.model.commands import InitCluster, RemoveNode
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import MESSAGE_LEFT, Role
from swarmpy.node import record
from swarmpy.node.node import Node
from swarmpy.node.record import RAFT_DIRS
from swarmpy.pki.encryption import KEY_FILE, DataKeys
from swarmpy.ports import Body, InitRequest, JoinRequest, TransportError
from swarmpy.sim.fakes.dependencies import SimDependencies, SimKeyring, deterministic_pki
from tests.node.cluster_harness import ClusterHarness


def test_leftover_key_does_not_block_join(monkeypatch: pytest.MonkeyPatch) -> None:
    """A failed join would also leave a phantom node in the cluster."""

    def encryptor(self: SimDependencies, *, create: bool, unlock_key: str = "") -> SimKeyring:
        assert DataKeys.create(self.disk) if create else DataKeys.load(self.disk)
        return SimKeyring()

    monkeypatch.setattr(SimDependencies, "make_encryptor", encryptor)
    context = ClusterHarness(managers=1, workers=1)
    for box in context.stage.machines.values():
        disk = box.make_disk()
        DataKeys.create(disk)

    async def scenario() -> None:
        state = context.cluster.leader_state()
        assert state is not None
        assert len(list(state.nodes)) == 2

    context.run(scenario)


def test_interrupted_wipe_counts_as_left(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    tools = SystemDependencies(tmp_path, "unix:///nowhere")
    tools.make_encryptor(create=True)
    record.save(tools.disk, record.MembershipRecord(node_id="n", cluster_id="c", listen="", advertise=""))
    for directory in ("agent", RAFT_DIRS[0], "zzz"):
        tools.disk.mkdir(directory)
    tools.disk.replace(f"{RAFT_DIRS[0]}/1.log", b"what the cluster knew")

    def dies(path: Path) -> None:
        raise SystemExit(str(path))

    with monkeypatch.context() as cut:
        cut.setattr(Path, "rmdir", dies)
        with pytest.raises(SystemExit):
            tools.wipe()
    assert record.load(tools.disk) is None
    assert record.has_raft_log(tools.disk)
    assert tools.disk.exists(KEY_FILE)
    tools.wipe()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.root
def test_node_with_log_on_separate_mount_can_leave_and_rejoin(tmp_path: Path) -> None:
    """A mount point cannot be removed, which must not prevent the next join."""
    tools = SystemDependencies(tmp_path, "unix:///nowhere")
    tools.disk.mkdir("raft")
    subprocess.run(["mount", "-t", "tmpfs", "swarmpy-test", tmp_path / "raft"], check=True)
    try:
        tools.make_encryptor(create=True)
        tools.disk.mkdir(f"{RAFT_DIRS[0]}/lost+found")
        assert record.load(tools.disk) is None, "a fresh disk holds no log"
        tools.disk.replace(f"{RAFT_DIRS[0]}/1.log", b"what the cluster knew")
        tools.wipe()
        assert [str(item.relative_to(tmp_path)) for item in tmp_path.rglob("*")] == ["raft"]
        tools.wipe()
    finally:
        subprocess.run(["umount", tmp_path / "raft"], check=True)


def test_manager_with_missing_record_keeps_log_until_forced_leave() -> None:
    """If it reported being in no cluster, the next init or join would erase the old cluster's state."""
    context = ClusterHarness()

    async def scenario() -> None:
        box = context.box("m1")
        box.kill()
        box.storage.erase(record.FILE)
        box.start()
        await context.until(lambda: "node" in box.program_state and context.view("m1").state == "error")
        assert "record node.json is missing" in context.view("m1").error
        node = context.node("m1")
        with pytest.raises(Unavailable, match="already part"):
            await node.init(InitRequest())
        with pytest.raises(Unavailable, match="has a manager's Raft log"):
            await node.leave()
        assert record.has_raft_log(node._deps.disk)
        await context.stage.loop.spawn(box.process, node.leave(force=True))
        assert context.view("m1").state == "inactive"

    context.run(scenario)


def test_interrupted_init_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    """The node must not report itself active and then fail every request indefinitely."""
    context = ClusterHarness()
    box = context.box("m1")

    async def never(self: Node, command: InitCluster) -> None:
        await context.stage.loop.create_future()

    async def main() -> None:
        with monkeypatch.context() as slow:
            slow.setattr(Node, "_submit_init", never)
            box.start()
            await asyncio.sleep(3)
            box.kill()
        box.start()
        await context.until(lambda: "node" in box.program_state and context.view("m1").state == "error")
        assert "Leave with --force" in context.view("m1").error
        await context.stage.loop.spawn(box.process, context.node("m1").leave(force=True))
        assert context.view("m1").state == "inactive"

    with deterministic_pki("initialization is incomplete"):
        context.stage.loop.run(main())


def test_leave_cancels_pending_join(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leave must succeed rather than report that the node is not part of a swarm."""
    context = ClusterHarness(managers=1, workers=1)

    async def never(self: SimDependencies, address: str, token: str) -> bytes:
        return await context.stage.loop.create_future()

    async def scenario() -> None:
        node, process = context.node("w1"), context.box("w1").process
        await context.stage.loop.spawn(process, node.leave())
        monkeypatch.setattr(SimDependencies, "fetch_bundle", never)
        joining = context.stage.loop.spawn(process, node.join(JoinRequest(("192.168.0.1:2377",), "token")))
        await context.until(lambda: node.view().state == "pending")
        await context.stage.loop.spawn(process, node.leave())
        assert node.view().state == "inactive"
        await asyncio.gather(joining, return_exceptions=True)

    context.run(scenario)


def test_join_needs_only_one_reachable_manager() -> None:
    """Every remote address is tried, not only the first."""
    context = ClusterHarness(managers=1, workers=1)

    async def scenario() -> None:
        node, process = context.node("w1"), context.box("w1").process
        await context.stage.loop.spawn(process, node.leave())
        there = context.box("m1").address
        wish = JoinRequest(("192.168.0.99:2377", there), context.cluster.tokens["worker"])
        await context.stage.loop.spawn(process, node.join(wish))
        assert node.view().state == "active"

    context.run(scenario)


@pytest.mark.parametrize("role", ["worker", "manager"])
def test_retried_join_reuses_node(monkeypatch: pytest.MonkeyPatch, role: str) -> None:
    """A lost reply must not leave a phantom node. If the node was removed meanwhile, the retry creates a new
    one.
    """
    context = ClusterHarness(managers=1, workers=1)
    ask, lost = SimDependencies.bootstrap_call, []

    async def call(self: SimDependencies, address: str, bundle: bytes, method: str, body: Body) -> Body:
        reply = await ask(self, address, bundle, method, body)
        if len(lost) < 3:
            lost.append(str(reply["node_id"]))
            raise TransportError("the answer was lost")
        return reply

    async def scenario() -> None:
        node, process = context.node("w1"), context.box("w1").process
        wish = JoinRequest((context.box("m1").address,), context.cluster.tokens[role])
        await context.stage.loop.spawn(process, node.leave())
        monkeypatch.setattr(SimDependencies, "bootstrap_call", call)
        for attempt in range(3):
            if attempt == 2:
                await context.set_role_of(lost[0], "worker")
                await context.on(
                    "m1", lambda: context.control("m1").submit(RemoveNode(node=lost[0], force=True))
                )
            with pytest.raises(Unavailable, match="answer was lost"):
                await context.stage.loop.spawn(process, node.join(wish))
        await context.stage.loop.spawn(process, node.join(wish))
        await context.until(lambda: node.view().state == "active")
        assert lost[0] == lost[1] != lost[2] == node.view().node_id
        state = context.cluster.leader_state()
        assert state is not None
        assert len(list(state.nodes)) == 3  # includes the node from the first attempt

    context.run(scenario)


def test_node_that_fails_to_start_after_join_notifies_leader(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the cluster would keep waiting for it."""
    context = ClusterHarness(managers=1, workers=1)

    async def scenario() -> None:
        node, process = context.node("w1"), context.box("w1").process
        await context.stage.loop.spawn(process, node.leave())

        async def refuses(self: Agent, engine: object) -> None:
            raise OSError("no buffer space")

        monkeypatch.setattr(Agent, "start", refuses)
        wish = JoinRequest((context.box("m1").address,), context.cluster.tokens["worker"])
        with pytest.raises(Unavailable, match="no buffer space"):
            await context.stage.loop.spawn(process, node.join(wish))
        state = context.cluster.leader_state()
        assert state is not None
        assert [node.status.message for node in state.nodes if node.role is Role.WORKER] == [MESSAGE_LEFT] * 2

    context.run(scenario)


def test_leave_with_corrupt_record_removes_containers() -> None:
    """Otherwise they would keep running beside their replacements."""
    context = ClusterHarness(managers=1, workers=2)

    async def scenario() -> None:
        await context.serve(6)
        assert context.running("w1")
        box = context.box("w1")
        box.kill()
        box.storage.live["node.json"].data[5] ^= 1
        box.start()
        await context.until(lambda: "node" in box.program_state and context.view("w1").state == "error")
        assert "corrupt" in context.view("w1").error
        assert context.running("w1")
        await context.stage.loop.spawn(box.process, context.node("w1").leave(force=True))
        assert context.view("w1").state == "inactive"
        assert not context.running("w1")

    context.run(scenario)

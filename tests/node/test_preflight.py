"""A machine that cannot be what it asks to be finds out before its cluster hears of it."""

from __future__ import annotations

import socket
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmpy.adapters.raft import RaftSettings
from swarmpy.daemon import RealTools
from swarmpy.model.errors import FailedPrecondition
from swarmpy.node.node import Node
from swarmpy.node.preflight import ROOM, unfit
from swarmpy.ports import InitRequest, JoinRequest, NodeView
from swarmpy.sim.fakes.environment import Box
from swarmpy.sim.fakes.transport import SimWire
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import Cluster
from tests.adapters.raft.test_real_disk import run


def full(box: Box) -> None:
    box.platter.capacity = box.platter.used


def small(box: Box) -> None:
    box.platter.capacity = 6 << 20


def failing(box: Box) -> None:
    box.platter.failing_sync = 1


def taken(box: Box) -> None:
    assert box.process is not None
    box.stage.net.listening[box.address] = SimWire(box.stage.net, box.host, box.process)


class Troubled(Cluster):
    """Each machine asks once in trouble, and enters without it where it was refused."""

    def __init__(self, trouble: Callable[[Box], None]) -> None:
        super().__init__(3, managers=2, workers=1, clients=0, faults=[])
        self.trouble = trouble
        self.said: dict[str, str] = {}

    async def _enter(self, box: Box, node: Node) -> None:
        self.trouble(box)
        first = self.stage.boxes["m1"]
        where = {"listen_address": box.address, "advertise_address": box.address}
        try:
            if box is first:
                await node.init(InitRequest(**where))
            else:
                await node.join(JoinRequest((first.address,), self.tokens[box.kind], **where))
        except FailedPrecondition as refused:
            self.said[box.name] = refused.message
            assert node.view() == NodeView(state="inactive")
            assert not box.platter.live, "nothing stays on its disk"
            assert box.host not in {one.status.address for one in self.newest.nodes}
        box.platter.capacity, box.platter.failing_sync = None, 0
        if box.name in self.said:
            box.stage.net.listening.pop(box.address, None)
            await super()._enter(box, node)

    async def main(self) -> None:
        await self.form()


@pytest.mark.parametrize(
    ("trouble", "sentence", "refused"),
    [
        (full, "refuses (No space left on device)", {"m1", "m2", "w1"}),
        (failing, "refuses (Input/output error)", {"m1", "m2", "w1"}),
        (small, "has 6 MB left and the managers' log needs 64", {"m1", "m2"}),
        (taken, "cannot listen on 192.168.0.", {"m1", "m2"}),
    ],
)
def test_who_cannot_be_a_manager_is_told_before_the_cluster_hears_of_it(
    trouble: Callable[[Box], None], sentence: str, refused: set[str]
) -> None:
    """It was in the list of nodes, and had to be demoted and removed there."""
    cluster = Troubled(trouble)
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    assert cluster.said.keys() == refused
    assert all(sentence in said for said in cluster.said.values())
    assert len(list(cluster.newest.nodes)) == 3, "nobody is known twice"


@pytest.mark.root
def test_a_real_disk_that_is_small_full_or_read_only(tmp_path: Path) -> None:
    own = ["unshare", "--mount", "--propagation", "private"]
    said = run(*own, sys.executable, "-m", "tests.node.small_disk", str(tmp_path))
    assert said.pop("large enough") == ""
    assert said.pop("large enough without what an earlier membership left") == ""
    assert "has 8 MB left" in said.pop("small")
    assert "(No space left on device)" in said.pop("full")
    assert "(Read-only file system)" in said.pop("read-only")


async def test_a_real_port_that_is_taken(tmp_path: Path) -> None:
    tools = RealTools(tmp_path, "unix:///nowhere")
    with socket.create_server(("127.0.0.1", 0)) as other:
        listen = f"127.0.0.1:{other.getsockname()[1]}"
        assert f"cannot listen on {listen}: the port is in use" in await unfit(tools, listen)
    assert await unfit(tools, listen) == ""
    assert await unfit(tools, listen) == "", "a trial does not keep the port"


def test_the_room_is_what_the_log_may_take() -> None:
    assert RaftSettings().snapshot_bytes == ROOM << 20

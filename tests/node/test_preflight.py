"""Preflight checks reject an unfit host before the cluster learns of it."""

import socket
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from swarmpy.adapters.raft import RaftSettings
from swarmpy.daemon import SystemDependencies
from swarmpy.model.errors import FailedPrecondition
from swarmpy.node.node import Node
from swarmpy.node.preflight import MIN_FREE_MB, manager_blocker
from swarmpy.ports import InitRequest, JoinRequest, NodeView
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.transport import SimTransport
from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario
from tests.adapters.raft.programs import run


def full(box: SimMachine) -> None:
    box.storage.capacity = box.storage.used


def small(box: SimMachine) -> None:
    box.storage.capacity = 6 << 20


def failing(box: SimMachine) -> None:
    box.storage.failing_sync = 1


def port_in_use(box: SimMachine) -> None:
    assert box.process is not None
    box.sim.net.listeners[box.address] = SimTransport(box.sim.net, box.host, box.process)


class PreflightScenario(ClusterScenario):
    """Each host first tries to join with a fault, then without it if that was rejected."""

    def __init__(self, trouble: Callable[[SimMachine], None]) -> None:
        super().__init__(3, managers=2, workers=1, clients=0, faults=[])
        self.trouble = trouble
        self.said: dict[str, str] = {}

    async def _init_or_join(self, machine: SimMachine, node: Node) -> None:
        self.trouble(machine)
        first = self.sim.machines["m1"]
        where = {"listen_address": machine.address, "advertise_address": machine.address}
        try:
            if machine is first:
                await node.init(InitRequest(**where))
            else:
                await node.join(JoinRequest((first.address,), self.tokens[machine.role], **where))
        except FailedPrecondition as refused:
            self.said[machine.name] = refused.message
            assert node.view() == NodeView(state="inactive")
            assert not machine.storage.live, "nothing stays on its disk"
            assert machine.host not in {node.status.address for node in self.latest.nodes}
        machine.storage.capacity, machine.storage.failing_sync = None, 0
        if machine.name in self.said:
            machine.sim.net.listeners.pop(machine.address, None)
            await super()._init_or_join(machine, node)

    async def main(self) -> None:
        await self.form()


@pytest.mark.parametrize(
    ("trouble", "sentence", "refused"),
    [
        (full, "cannot write to the state directory (No space left on device)", {"m1", "m2", "w1"}),
        (failing, "cannot write to the state directory (Input/output error)", {"m1", "m2", "w1"}),
        (small, "has 6 MB free and the Raft log needs 64", {"m1", "m2"}),
        (port_in_use, "cannot listen on 192.168.0.", {"m1", "m2"}),
    ],
)
def test_unfit_manager_is_rejected_before_it_is_registered(
    trouble: Callable[[SimMachine], None], sentence: str, refused: set[str]
) -> None:
    """Otherwise it would be listed as a node and have to be demoted and removed."""
    cluster = PreflightScenario(trouble)
    with quiet_logs():
        outcome = cluster.run()
    assert outcome.violation is None, outcome.violation
    assert cluster.said.keys() == refused
    assert all(sentence in said for said in cluster.said.values())
    assert len(list(cluster.latest.nodes)) == 3, "no duplicate nodes"


@pytest.mark.root
def test_real_disk_small_full_or_read_only(tmp_path: Path) -> None:
    own = ["unshare", "--mount", "--propagation", "private"]
    said = run(*own, sys.executable, "-m", "tests.node.small_disk", str(tmp_path))
    assert said.pop("large enough") == ""
    assert said.pop("large enough without what an earlier membership left") == ""
    assert "has 8 MB free" in said.pop("small")
    assert "(No space left on device)" in said.pop("full")
    assert "(Read-only file system)" in said.pop("read-only")


async def test_real_port_in_use(tmp_path: Path) -> None:
    tools = SystemDependencies(tmp_path, "unix:///nowhere")
    with socket.create_server(("127.0.0.1", 0)) as other:
        listen = f"127.0.0.1:{other.getsockname()[1]}"
        assert f"cannot listen on {listen}: the port is in use" in await manager_blocker(tools, listen)
    assert await manager_blocker(tools, listen) == ""
    assert await manager_blocker(tools, listen) == "", "the check must release the port"


def test_min_free_space_matches_log_growth() -> None:
    assert RaftSettings().snapshot_bytes == MIN_FREE_MB << 20

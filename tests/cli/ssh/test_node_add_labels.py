"""`node add --label`: the node takes no task before it has its labels, even if the command is interrupted."""

import json
import subprocess
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from swarmpy import __version__
from swarmpy.cli.commands.node import add
from swarmpy.node.node import JOIN_TIMED_OUT
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import NODE_W, FakeDaemon

ADD = ("node", "add", "--label", "zone=a", "ssh://a.invalid")


class Machine:
    """The shell of a machine that runs swarmpy and joins as NODE_W. Only commands on `marker` really run."""

    def __init__(self, daemon: FakeDaemon, marker: Path) -> None:
        self._nodes, self._marker = daemon.cluster.nodes, str(marker)
        self.joined_as, self.interrupt = "", False
        self.after_timeout: list[dict[str, str]] = []
        """If not empty, the join times out, and these are the states that the daemon then reports first."""

    @property
    def spec(self) -> Any:
        return self._nodes[NODE_W]["Spec"]

    def run(self, words: list[str], **_: object) -> SimpleNamespace:
        if self._marker in words:
            return SimpleNamespace(status=subprocess.run(words, check=False).returncode, output="")
        if "join" in words:
            flags = dict(word.split("=") for word in words if "=" in word)
            self.joined_as = flags.get("--availability", "active")
            self.spec.update(Availability=self.joined_as, Labels={})
            if self.interrupt:
                raise add.CommandError("the connection was lost")
            if self.after_timeout:
                return SimpleNamespace(status=1, output=JOIN_TIMED_OUT)
        swarm = {"LocalNodeState": "active" if self.joined_as else "inactive", "NodeID": NODE_W}
        if self.joined_as and self.after_timeout:
            swarm = self.after_timeout.pop(0)
        info = {"ServerVersion": "20.10", "Swarm": swarm | {"SwarmpyVersion": __version__}}
        return SimpleNamespace(status=int(words[0] == "test"), output=json.dumps(info))


@pytest.fixture
def machine(daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    made = Machine(daemon, tmp_path / "marker")
    monkeypatch.setattr(add, "PAUSE_MARKER", str(tmp_path / "marker"))
    monkeypatch.setattr(add, "root_shell", lambda _: nullcontext(made))
    return made


@pytest.mark.parametrize(
    ("flags", "joined_as", "final"),
    [((), "pause", "active"), (("--availability", "active"), "pause", "active"),
     (("--availability", "pause"), "pause", "pause"), (("--availability", "drain"), "drain", "drain")],
)  # fmt: skip
def test_node_is_labelled_and_activated_in_one_update(
    swarmpy: Run, daemon: FakeDaemon, machine: Machine, flags: tuple[str, ...], joined_as: str, final: str
) -> None:
    assert swarmpy(*ADD[:2], *flags, *ADD[2:]).code == 0
    assert machine.joined_as == joined_as
    [update] = daemon.sent("POST", f"/nodes/{NODE_W}/update")
    assert (update["body"]["Labels"], update["body"]["Availability"]) == ({"zone": "a"}, final)


def test_a_slow_join_is_awaited(swarmpy: Run, machine: Machine) -> None:
    machine.after_timeout = [{"LocalNodeState": "pending"}] * 2
    assert (swarmpy(*ADD).code, machine.spec["Availability"]) == (0, "active")


def test_a_slow_join_that_fails_gives_its_cause(swarmpy: Run, machine: Machine) -> None:
    machine.after_timeout = [{"LocalNodeState": "pending"}, {"LocalNodeState": "error", "Error": "no quorum"}]
    done = swarmpy(*ADD)
    assert (done.code, "joining failed: no quorum" in done.err) == (1, True)


def test_second_run_finishes_an_interrupted_one(swarmpy: Run, machine: Machine) -> None:
    machine.interrupt = True
    assert (swarmpy(*ADD).code, machine.spec["Availability"]) == (1, "pause")
    assert 'keeps the availability "pause"' in swarmpy("node", "add", ADD[-1]).err
    again = swarmpy(*ADD)
    assert (again.code, again.err) == (0, "")
    assert (machine.spec["Labels"], machine.spec["Availability"]) == ({"zone": "a"}, "active")


@pytest.mark.parametrize("interrupt", [False, True])
def test_node_that_an_operator_paused_stays_paused(swarmpy: Run, machine: Machine, interrupt: bool) -> None:
    machine.interrupt = interrupt
    swarmpy(*ADD)
    machine.spec.update(Availability="pause", Labels={"zone": "b"} if interrupt else {})
    assert 'keeps the availability "pause"' in swarmpy(*ADD).err
    assert (machine.spec["Labels"], machine.spec["Availability"]) == ({"zone": "a"}, "pause")

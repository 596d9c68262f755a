"""Output and exit codes of `swarmpy net doctor`."""

import json

from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import FakeDaemon

UNHEALTHY_REPORT = {
    "healthy": False,
    "networks": [{"id": "n1", "name": "front"}, {"id": "n2", "name": "ingress"}],
    "reported": [{"id": "m", "name": "m1"}, {"id": "w", "name": "w1"}],
    "silent": [{"id": "x", "name": "w2"}],
    "tried": 6,
    "findings": [
        {"kind": "problem", "node": "w2", "network": "", "what": "no response", "help": "start the daemon"},
        {"kind": "mended", "node": "w1", "network": "front", "what": "links drifted; repaired 2 s ago", "help": ""},
    ],
}  # fmt: skip


def test_problems_are_printed_and_exit_1(daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.examination = UNHEALTHY_REPORT
    done = swarmpy("net", "doctor")
    assert done.out.splitlines() == [
        "Networks: front, ingress",
        "Nodes: 2 reported, 1 did not; 6 node-to-node paths probed",
        "",
        "PROBLEM w2: no response",
        "  Fix: start the daemon",
        "",
        "REPAIRED w1 (front): links drifted; repaired 2 s ago",
        "",
        "Problems found.",
    ]
    assert (done.code, done.err) == (1, "")
    assert daemon.sent("GET", "/swarmpy/v1/net/doctor")[0]["query"] == {}


def test_healthy_network_exits_0_in_both_formats(daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.examination = {**UNHEALTHY_REPORT, "healthy": True, "findings": [], "silent": []}
    done = swarmpy("net", "doctor", "front")
    assert done.out.splitlines()[-1] == "No problems found."
    assert done.code == 0
    assert daemon.sent("GET", "/swarmpy/v1/net/doctor")[0]["query"] == {"network": "front"}
    done = swarmpy("net", "doctor", "--format", "json")
    assert json.loads(done.out) == daemon.examination
    assert done.code == 0


def test_invalid_format_and_arguments_are_rejected(daemon: FakeDaemon, swarmpy: Run) -> None:
    done = swarmpy("net", "doctor", "--format", "xml")
    assert (done.code, done.out) == (1, "")
    assert 'invalid --format "xml": text and json are supported' in done.err
    assert swarmpy("net", "doctor", "a", "b").code == 1
    assert daemon.sent("GET", "/swarmpy/v1/net/doctor") == []


def test_notes_exit_0_and_are_mentioned_in_summary(daemon: FakeDaemon, swarmpy: Run) -> None:
    note = {"kind": "note", "node": "w2", "network": "front", "what": "not probed", "help": ""}
    daemon.examination = {**UNHEALTHY_REPORT, "healthy": True, "findings": [note], "silent": []}
    done = swarmpy("net", "doctor")
    assert (done.code, done.out.splitlines()[-1]) == (0, "No problems found, but see the notes above.")

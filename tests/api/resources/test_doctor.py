"""`swarmpy doctor --cluster` against the API."""

import asyncio
import json
from contextlib import asynccontextmanager, suppress

import pytest
from msgspec.structs import replace

from swarmpy.cli.main import main
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Put
from tests.api.fakes import NO_LEADER

PINNED = {"ContainerSpec": {"Image": "i"}, "Placement": {"Constraints": ["node.hostname==host2"]}}


@pytest.fixture
def doctor(rig, capfd):
    async def run(*words):
        code = await asyncio.to_thread(main, ["-H", f"unix://{rig.socket}", "doctor", *words])
        return code, "".join(capfd.readouterr())

    return run


async def test_without_asks_about_those_nodes_and_changes_nothing(rig, doctor):
    await rig.create(TaskTemplate=PINNED)
    before = rig.control.current
    code, text = await doctor("--cluster", "--without", "host3", "host2")
    assert (code, text.splitlines()[0]) == (1, "CRITICAL  web: Would stay down: constraint")
    assert "without host2, host3, 0 of 2 tasks would run" in text
    assert "Memory use is unknown on host1, host2, host3." in text
    code, text = await doctor("--without", "host3")
    assert (code, text.splitlines()[0]) == (0, "Every service would keep running without host3.")
    assert await doctor("--without", "nowhere") == (1, "Error response from daemon: node nowhere not found\n")
    assert await doctor("host2") == (1, "'swarmpy doctor' takes nodes only after --without\n")
    assert rig.control.current is before


async def test_nodes_report_their_clocks_and_findings(rig, doctor):
    tar = {"check": "tar", "status": "warning", "message": "no \x1b[2Jtar", "fix": "Install it."}

    @asynccontextmanager
    async def open_stream(node, kind, _params):
        if kind != "doctor":
            raise TimeoutError
        skew = 0 if node.hostname == "host1" else 600 * SECOND  # the manager's own clock is the wrong one
        replies = iter([{"now": rig.clock.now() + skew}, {"findings": [tar, {**tar, "status": "ok"}]}])

        class Stream:
            async def send(self, _body):
                pass

            async def recv(self):
                return next(replies)

        yield Stream()

    rig.control.open_stream = open_stream
    code, text = await doctor("--cluster", "--format", "json")
    findings = json.loads(text)["findings"]
    about_hosts = [(item["name"], item["detail"]) for item in findings if item["kind"] in ("clock", "host")]
    assert about_hosts == [
        ("host1", "its clock is 600.0 s behind the others"),
        ("host1, host2, host3", tar["message"]),
    ]
    assert (code, all(item["fix"] for item in findings)) == (1, True)
    order = [("critical", "warning", "note").index(item["severity"]) for item in findings]
    assert order == sorted(order)
    assert "\x1b" not in (await doctor("--cluster"))[1]


async def test_nodes_that_are_down_or_silent_and_their_versions_are_named(rig):
    first, second, down = rig.control.current.nodes
    rig.control.evolve([
        Put(replace(first, description=replace(first.description, swarmpy_version="0.10.0"))),
        Put(replace(second, description=replace(second.description, swarmpy_version="0.9.0"))),
        Put(replace(down, status=replace(down.status, state=NodeState.DOWN))),
    ])  # fmt: skip
    findings = (await rig.call("GET", "/swarmpy/v1/doctor"))[1]["findings"]
    unchecked = [item["detail"] for item in findings if item["kind"] == "unchecked"]
    assert ("not reachable" in unchecked[0], unchecked[-1]) == (True, "the node is down")
    assert "0.9.0 on host2; 0.10.0 on host1" in next(
        item["detail"] for item in findings if item["kind"] == "versions"
    )


async def test_lost_quorum_is_a_finding(rig, doctor):
    rig.control.broken = NO_LEADER
    code, text = await doctor("--cluster", "--format", "json")
    assert (code, [item["label"] for item in json.loads(text)["findings"]]) == (1, ["Quorum lost"])


async def test_a_step_that_ignores_its_timeout_is_named_and_holds_up_no_command(rig, doctor, monkeypatch):
    frozen, thawed = asyncio.Event(), asyncio.Event()

    @asynccontextmanager
    async def open_stream(node, kind, _params):
        while (node.hostname, kind) == ("host2", "doctor") and not thawed.is_set():
            frozen.set()
            with suppress(asyncio.CancelledError):
                await thawed.wait()
        raise TimeoutError
        yield

    rig.control.open_stream = open_stream
    monkeypatch.setattr("swarmpy.api.resources.doctor.DEADLINE", 3)
    try:
        code, text = await doctor("--cluster")
        assert (code, frozen.is_set()) == (1, True)
        assert "not complete after 3 s, and still waits for the checks on node host2" in text
        assert "not complete after 3 s" in (await doctor("--cluster"))[1]
    finally:
        thawed.set()

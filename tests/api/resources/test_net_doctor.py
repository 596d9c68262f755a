"""`/swarmpy/v1/net/doctor`, and node sync status in verbose network inspect."""

from swarmpy.model.errors import Unavailable
from swarmpy.model.network.diagnostics import Finding, NetworkSyncStatus
from swarmpy.model.network.tables import digest
from swarmpy.plan.network import tables
from swarmpy.ports import Diagnosis
from tests.api.conftest import SPEC, Rig

NODES = [f"node{number}".ljust(25, "0") for number in (1, 2, 3)]
PATH = "/swarmpy/v1/net/doctor"


async def create_network(rig: Rig) -> str:
    status, body = await rig.call("POST", "/networks/create", {"Name": "front", "Driver": "overlay"})
    assert status == 201, body
    return str(body["Id"])


async def test_diagnoses_one_or_all_networks(rig: Rig) -> None:
    key = await create_network(rig)
    finding = Finding("problem", "host2", "front", "it is ill", "a rest")
    rig.control.examination = Diagnosis((key,), (NODES[0],), (NODES[1],), 4, (finding,))
    assert await rig.call("GET", PATH) == (
        200,
        {
            "healthy": False,
            "networks": [{"id": key, "name": "front"}],
            "reported": [{"id": NODES[0], "name": "host1"}],
            "silent": [{"id": NODES[1], "name": "host2"}],
            "tried": 4,
            "findings": [
                {
                    "kind": "problem",
                    "node": "host2",
                    "network": "front",
                    "what": "it is ill",
                    "help": "a rest",
                }
            ],
        },
    )
    rig.control.examination = Diagnosis((key,), (), (), 0, (Finding("mended", "host1", "", "x"),))
    status, body = await rig.call("GET", f"{PATH}?network=front")
    assert (status, body["healthy"]) == (200, True)
    assert rig.control.examined == [(), (key,)]


async def test_unknown_network_and_no_leader_fail(rig: Rig) -> None:
    status, said = await rig.call("GET", f"{PATH}?network=nope")
    assert (status, "nope not found" in said["message"]) == (404, True)
    rig.control.broken = Unavailable("The swarm does not have a leader.")
    assert (await rig.call("GET", PATH))[0] == 503
    rig.local.become("active")
    status, said = await rig.call("GET", PATH)
    assert (status, "Worker nodes" in said["message"]) == (503, True)


async def test_verbose_inspect_shows_sync_status(rig: Rig) -> None:
    key = await create_network(rig)
    template = {**SPEC["TaskTemplate"], "Networks": [{"Target": key}]}
    await rig.create(TaskTemplate=template)
    state = rig.control.current
    present = digest(tables.build_table(state, state.networks[key]))
    carrying = sorted({task.node_id for task in state.tasks})
    rig.control.held = {carrying[0]: NetworkSyncStatus(digest=present, version=7)}
    for verbose, shown in (("0", False), ("1", True)):
        _, body = await rig.call("GET", f"/networks/front?verbose={verbose}")
        assert ("Nodes" in body) is shown
    first, second = (next(item for item in body["Nodes"] if item["ID"] == key) for key in carrying)
    assert (first["Digest"], first["Current"], first["Version"]) == (present, True, 7)
    assert (second["Digest"], second["Current"], second["Version"]) == ("", False, 0)
    rig.control.held = {carrying[0]: NetworkSyncStatus(digest="old", version=3)}
    _, body = await rig.call("GET", "/networks/front?verbose=1")
    assert [item["Current"] for item in body["Nodes"]] == [False, False]

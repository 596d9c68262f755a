"""`leave` and `node rm` straight after `node demote`, which returns before the node has left Raft."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from swarmpy.manager.membership.roles import NOT_RAFT_MEMBER
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import Role
from swarmpy.state.changes import Put


def demote(rig):
    node = rig.control.current.nodes[rig.local.view().node_id]
    rig.control.evolve([Put(replace(node, spec=json.dumps(json.loads(node.spec) | {"Role": "worker"})))])
    return rig.control.current.nodes[node.id]


async def waiting(rig, method, path):
    request = asyncio.create_task(rig.call(method, path))
    await asyncio.wait([request], timeout=0.15)
    assert not request.done(), request.result()
    return request


@pytest.mark.parametrize(("knows", "removed", "force"), [(1, 0, 0), (1, 1, 0), (0, 1, 0), (1, 0, 1)])
async def test_leave_waits(rig, knows, removed, force):
    if knows:
        demote(rig)
    if removed:
        rig.control.broken = Unavailable(NOT_RAFT_MEMBER)
    request = await waiting(rig, "POST", f"/swarm/leave?force={force}")
    rig.local.become("active")
    assert ((await request)[0], rig.local.calls) == (200, [("leave", force)])


async def test_removal_waits(rig):
    node = demote(rig)
    request = await waiting(rig, "DELETE", f"/nodes/{node.id}?force=1")
    rig.control.evolve([Put(replace(node, role=Role.WORKER, manager_address=""))])
    assert ((await request)[0], node.id in rig.control.current.nodes) == (200, False)


async def test_a_demotion_that_is_stuck_stops_all_but_a_forced_leave(rig, monkeypatch):
    monkeypatch.setattr("swarmpy.api.demotion.TIMEOUT", 0.01)
    node = demote(rig)
    for request in (("POST", "/swarm/leave"), ("DELETE", f"/nodes/{node.id}?force=1")):
        status, reply = await rig.call(*request)
        assert (status, "was demoted, but is still a manager" in reply["message"]) == (503, True)
    assert not rig.local.calls
    assert (await rig.call("POST", "/swarm/leave?force=1"))[0] == 200

"""A node whose version is too old gets no session."""

import asyncio

import pytest

from swarmpy.model import messages as m
from swarmpy.model.commands import ObserveNode
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import NodeDescription
from swarmpy.plan import levels
from swarmpy.plan.problems.nodes import node_status
from swarmpy.ports import RemoteError
from tests.manager.dispatcher.harness import cluster, receive

__all__ = ["cluster"]


def described(name, level):
    return NodeDescription(hostname=name, feature_level=level, swarmpy_version=levels.VERSIONS[level])


def dial(cluster, level):
    return cluster.dial("w1", m.to_body(m.Hello(node_id="w1", description=described("w1", level))))


async def open_gate(cluster):
    """Upgrade the manager, while w1 has long been down."""
    await cluster.writer.submit(ObserveNode(node="w1", state=NodeState.DOWN, silent_ns=600 * 10**9))
    upgraded = described("m1", levels.FEATURE_LEVEL)
    await cluster.writer.submit(ObserveNode(node="m1", state=NodeState.READY, description=upgraded))
    assert levels.gate_is_open(cluster.store.state)


async def test_a_node_before_the_previous_release_is_told_the_way_and_recorded_once(cluster):
    versions = set()
    for _ in range(2):
        with pytest.raises(RemoteError, match=r"swarmpy 0\.2\.0 is too old .* or all daemons at once"):
            await dial(cluster, 1)[1]
        versions.add(cluster.store.state.nodes["w1"].version)
    node = cluster.store.state.nodes["w1"]
    assert (len(versions), node.status.state) == (1, NodeState.DISCONNECTED)
    assert node_status(node, "").label == "Too old"


async def test_the_previous_release_is_served_only_until_the_gate_opens(cluster):
    end, served = dial(cluster, levels.PREVIOUS_LEVEL)
    await receive(end, m.Welcome)
    await open_gate(cluster)
    await asyncio.wait_for(served, 30)
    with pytest.raises(RemoteError, match="run 'swarmpy node upgrade w1'"):
        await dial(cluster, levels.PREVIOUS_LEVEL)[1]

    end, served = dial(cluster, levels.FEATURE_LEVEL)
    await receive(end, m.Welcome)
    assert node_status(cluster.store.state.nodes["w1"], "").label == "Ready"
    await end.close()
    await served

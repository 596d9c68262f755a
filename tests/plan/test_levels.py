"""The feature gate opens when an upgrade is complete."""

import pytest
from msgspec.structs import replace

from swarmpy import __version__
from swarmpy.migrations.state import convert
from swarmpy.model.commands import RebalanceServices, UpdateNode
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.plan import levels
from swarmpy.plan.admission import rebalance
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.declaration import Declaration
from swarmpy.plan.rules import Rules
from swarmpy.state.changes import Delete, Put
from tests.plan.harness import PlanHarness, make_node, spec, submit

OLD = {"feature_level": levels.PREVIOUS_LEVEL, "swarmpy_version": levels.PREVIOUS_VERSION}
NEW = {"feature_level": levels.FEATURE_LEVEL, "swarmpy_version": levels.VERSION}


def upgrading(*old, down=""):
    """Return a cluster with the oldest level and defaults, in which the nodes `old` are left to upgrade."""
    stage = PlanHarness(
        *(
            make_node(
                name,
                role=Role.MANAGER if name.startswith("m") else Role.WORKER,
                state=NodeState.DOWN if name == down else NodeState.READY,
                **(OLD if name in old else NEW),
            )
            for name in ("m1", "m2", "w1")
        )
    )
    stage.put(*convert(stage.state).changes)
    stage.plan()
    return stage


def test_this_version_has_the_last_level():
    assert __version__ == levels.VERSION


@pytest.mark.parametrize("last", ["m2", "w1"])
def test_the_gate_opens_with_the_last_node_and_changes_no_task(last):
    stage = upgrading(last)
    stage.create(spec("web", 3))
    stage.advance(3600)
    cluster, tasks = stage.state.cluster, stage.tasks()
    assert (cluster.feature_level, cluster.volume_affinity) == (levels.PREVIOUS_LEVEL, "auto")
    with pytest.raises(FailedPrecondition, match=f"^gadgets need swarmpy .* on every node: upgrade {last}$"):
        levels.require_gate(stage.state, "gadgets")

    stage.set_node(last, about=NEW)
    levels.require_gate(stage.state, "gadgets")
    assert (stage.state.cluster.volume_affinity, stage.state.cluster.health_grace) == ("auto", True)
    assert stage.tasks() == tasks
    assert stage.plan().changes == ()


def test_an_upgrade_from_the_previous_release_changes_only_the_level():
    stage = upgrading("w1")
    before = replace(stage.state.cluster, snapshots=None)
    stage.put(Put(before))
    stage.advance(60)
    assert stage.state.cluster.feature_level == levels.PREVIOUS_LEVEL
    stage.set_node("w1", about=NEW)
    stamps = {"version": before.version, "updated_at": before.updated_at}
    assert replace(stage.state.cluster, **stamps) == replace(before, feature_level=levels.FEATURE_LEVEL)


def test_a_worker_that_is_down_holds_the_gate_for_five_minutes_and_is_then_too_old():
    stage = upgrading("w1", down="w1")
    description = stage.state.nodes["node-w1"].description
    assert stage.advance(299).wake_at == stage.now + 10**9
    assert not levels.is_too_old(stage.state, description)
    stage.advance(1)
    assert levels.gate_is_open(stage.state)
    assert levels.is_too_old(stage.state, description)
    node = stage.state.nodes["node-w1"]
    with pytest.raises(FailedPrecondition, match=r"too old .* run 'swarmpy node upgrade w1'"):
        submit(stage, UpdateNode(node=node.id, version=node.version, spec='{"Role":"manager"}'))


def test_a_manager_that_is_down_holds_the_gate_until_it_is_removed():
    stage = upgrading("m2", down="m2")
    stage.advance(30 * 86400)
    assert not levels.gate_is_open(stage.state)
    stage.put(Delete("node", "node-m2"))
    stage.plan()
    assert levels.gate_is_open(stage.state)


def test_a_gated_command_waits_for_the_gate():
    gated = Declaration(RebalanceServices, rebalance.rebalance, gated="rebalances")
    rules, stage = Rules(commands=(gated,)), upgrading("w1")
    with pytest.raises(FailedPrecondition, match=r"^rebalances need swarmpy"):
        admit(stage.now, stage.state, RebalanceServices(plans={}), {}, rules)
    stage.set_node("w1", about=NEW)
    assert admit(stage.now, stage.state, RebalanceServices(plans={}), {}, rules)[0] == []

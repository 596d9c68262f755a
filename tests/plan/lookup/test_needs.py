"""What a service needs, and which faults explain its errors."""

import pytest

from swarmpy.model.conditions import MEMORY_PRESSURE, Condition
from swarmpy.model.labels import NAMESPACE_LABEL, ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.paths import BrokenPath
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.lookup.needs import declared, declared_behind, explaining_fault, routed_in_front
from swarmpy.plan.types import EMPTY_PLAN
from tests.plan.harness import PlanHarness, make_node, spec

CAPABLE = {"features": ("nftables", "overlay"), "feature_level": FEATURE_LEVEL}
ROUTE = {ROUTES_LABEL: "shop.test,port=80"}
AFTER, NEEDS = dependencies.ORDER_LABEL, dependencies.LABEL


def pairs(**services):
    """Return each routed service with one behind it, and check that both queries agree."""
    harness = PlanHarness(planner=lambda now, state: EMPTY_PLAN)
    for name, labels in services.items():
        harness.create(spec(name, Labels={NAMESPACE_LABEL: "shop"} | labels))
    state = harness.state
    down = {(one.name, other.name) for one in state.services for other in declared_behind(state, one)}
    up = {(other.name, one.name) for one in state.services for other in routed_in_front(state, one)}
    assert down == up
    return down


def test_both_labels_count_directly_or_not():
    found = pairs(front=ROUTE | {AFTER: "app,gone"}, App={NEEDS: "db:healthy"}, db={}, worker={AFTER: "db"})
    assert found == {("front", "App"), ("front", "db")}


def test_a_service_is_not_behind_itself_in_a_cycle():
    assert pairs(front=ROUTE | {AFTER: "app"}, app={AFTER: "front"}) == {("front", "app")}


def test_another_stack_is_not_behind_the_route():
    assert not pairs(front=ROUTE | {AFTER: "db"}, db={NAMESPACE_LABEL: "other"})


def test_nothing_is_behind_a_redirect():
    assert not pairs(front={ROUTES_LABEL: "a.test,redirect=https://b.test", AFTER: "db"}, db={})


def shop():
    """`web` on a declares `app` on b, of another stack, which probably uses `db` on c. `blog` is on d."""
    harness = PlanHarness(*(make_node(node, **CAPABLE) for node in "abcd"))
    networks = {"Networks": [{"Target": harness.create_network("inner")}]}
    volume = {"Image": "db", "Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}]}
    for name, node, template, labels in (
        ("db", "c", networks | {"ContainerSpec": volume}, {}),
        ("app", "b", networks, {}),
        ("web", "a", {}, {AFTER: "app,gone", NAMESPACE_LABEL: "shop"}),
        ("blog", "d", {}, {}),
    ):
        placement = {"Placement": {"Constraints": [f"node.hostname=={node}"]}}
        endpoint = {"Mode": "dnsrr" if name == "db" else "vip"}
        harness.create(spec(name, template=template | placement, Labels=labels, EndpointSpec=endpoint))
        harness.run_agents()
    return harness


def explanation(harness):
    return explaining_fault(harness.state, harness.state.service_named("web"))


def test_declarations_cross_stacks():
    state = shop().state
    assert [one.name for one in declared(state, state.service_named("web"))] == ["app"]


@pytest.mark.parametrize("node", "abcd")
def test_a_fault_explains_errors_only_under_what_the_service_needs(node):
    harness = shop()
    assert not explanation(harness)
    harness.set_node(node, about={"problem": "disk / hangs"})
    assert explanation(harness) == ("" if node == "d" else f"node {node} reports a problem (disk / hangs)")


def test_a_lost_node_explains_errors_while_its_task_has_no_replacement():
    harness = shop()
    harness.set_node("c", state=NodeState.DOWN)
    harness.advance(60)
    assert explanation(harness) == "node c is down"


def test_a_lack_of_memory_explains_nothing():
    harness = shop()
    harness.set_node("a", about={"conditions": (Condition(MEMORY_PRESSURE),)})
    assert not explanation(harness)


@pytest.mark.parametrize(("peer", "text"), [("c", "the network path between b and c is broken"), ("d", "")])
def test_a_path_explains_errors_if_both_ends_are_involved(peer, text):
    harness = shop()
    harness.set_node("b", about={"broken_paths": (BrokenPath(f"node-{peer}", peer_answers=True),)})
    assert explanation(harness) == text

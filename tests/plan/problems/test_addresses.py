"""The room in a network for a release and for the loss of a node."""

import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.allocator import pools
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems import survival
from swarmpy.plan.problems.risks import scarce_addresses
from swarmpy.plan.types import run_to_completion
from tests.plan.harness import PlanHarness, make_node, spec

PUBLISHED = {"Ports": [{"TargetPort": 80}]}
SMALL = {"Config": [{"Subnet": "10.9.0.0/28"}]}
"""13 addresses."""


def cluster(nodes=3):
    return PlanHarness(*(make_node(f"w{number}") for number in range(nodes)))


def facts(harness):
    return Facts(harness.now, harness.now, harness.state, "", frozenset(), {})


def risks(harness):
    return list(scarce_addresses(facts(harness)))


def test_a_new_cluster_has_room_for_4000_tasks_during_a_release_after_losing_half_its_nodes():
    harness = cluster()
    harness.create_ingress()
    subnet = harness.state.ingress_network().subnets[0]
    tasks = vips = 4000
    assert pools.capacity(subnet) >= 2 * tasks + tasks // 2 + vips + 50
    assert pools.fits_ingress(subnet)


@pytest.mark.parametrize(("replicas", "survives"), [(6, True), (9, False)])
def test_the_risk_foretells_whether_a_lost_nodes_tasks_are_replaced(replicas, survives):
    harness = cluster()
    harness.create_network("ingress", Ingress=True, IPAM=SMALL, EnableIPv6=True)
    key = harness.create(spec("web", replicas, EndpointSpec=PUBLISHED))
    harness.run_agents()
    if survives:
        assert not risks(harness)
    else:
        [risk] = risks(harness)
        assert risk.detail == "0 of the network's 13 addresses are free, and the loss of node w2 needs 3"
        assert "plan an outage of all routes and published ports" in risk.fix
    harness.set_node("w2", state=NodeState.DOWN)
    harness.advance(30)
    harness.run_agents()
    alive = [task for task in harness.running(key) if task.node_id != "node-w2"]
    assert (len(alive) == replicas) == survives


@pytest.mark.parametrize(("parallelism", "needed"), [(1, 0), (2, 4), (0, 8)])
def test_the_services_of_a_stack_are_released_together(parallelism, needed):
    harness = cluster(nodes=1)
    template = {"Networks": [{"Target": harness.create_network("back", IPAM=SMALL)}]}
    settings = {
        "Labels": {"com.docker.stack.namespace": "shop"},
        "UpdateConfig": {"Parallelism": parallelism},
    }
    for name in ("shop_web", "shop_api"):
        harness.create(spec(name, 4, template=template, **settings))
    harness.run_agents()
    detail = f"3 of the network's 13 addresses are free, and a release of stack shop needs {needed}"
    assert [risk.detail for risk in risks(harness)] == ([detail] if needed else [])


def test_the_advice_for_a_full_network_begins_with_fewer_tasks_and_is_never_another_node():
    harness = cluster()
    template = {"Networks": [{"Target": harness.create_network("back", IPAM=SMALL)}]}
    harness.create(spec("web", 11, template=template))
    harness.run_agents()
    [risk] = risks(harness)
    assert risk.fix.startswith("run fewer tasks on it, until a release fits. For more room, then add ")
    [loss] = run_to_completion(survival.each_node(facts(harness)))
    assert loss.label == "Would be degraded: no free address"
    assert loss.fix.startswith("run fewer tasks")


def test_global_tasks_are_not_replaced_elsewhere_and_local_networks_have_no_addresses():
    harness = cluster()
    networks = [harness.create_network("back", IPAM=SMALL), harness.create_network("lan", Driver="macvlan")]
    for name in "abc":
        harness.create(spec(name, None, template={"Networks": [{"Target": key} for key in networks]}))
    harness.run_agents()
    assert not risks(harness)

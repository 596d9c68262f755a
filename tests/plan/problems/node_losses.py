"""Simulates the loss of nodes in a planner harness, and has parts of specs that limit where tasks can go."""

from swarmpy.plan.problems import survival
from swarmpy.plan.types import run_to_completion
from tests.plan.harness import GIB
from tests.plan.problems.harness import facts_of

PINNED = {"Placement": {"Constraints": ["node.hostname==w1"]}}
HOST_PORT = {"Ports": [{"TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]}


def reserving(gib):
    return {"Resources": {"Reservations": {"MemoryBytes": gib * GIB}}}


def each(cluster):
    return run_to_completion(survival.each_node(facts_of(cluster)))


def without(cluster, *names):
    nodes = [cluster.state.nodes[f"node-{name}"] for name in names]
    return run_to_completion(survival.without(facts_of(cluster), nodes))

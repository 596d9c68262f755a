"""Which overlay paths the node `a` probes, when one is broken, and what that does to its tables."""

import random
from functools import reduce

import pytest
from msgspec.structs import replace

from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.network.tables import Endpoint, IngressNode, NetworkTable, PublishedPort
from swarmpy.plan.agent.network import paths as p

BLOCKED = BrokenPath("b", peer_answers=True)


def network(**placement):
    endpoints = (
        Endpoint(id=f"{name}-{on}", name=name, service_id=name, node_id=on, vtep=on, mac="",
                 addresses=(f"{name}.{on}",), serving=True)
        for name, hosts in placement.items() for on in hosts
    )  # fmt: skip
    return NetworkTable(
        id="n",
        name="n",
        vni=1,
        mtu=1450,
        subnets=(),
        gateways=(),
        peers=tuple("abc"),
        endpoints=tuple(endpoints),
    )


def ingress():
    nodes = (IngressNode(id=one, number=1, vtep=one, mac="", addresses=(one,)) for one in "abc")
    return replace(network(), ingress=True, nodes=tuple(nodes))


def test_the_probes_do_not_grow_with_the_networks():
    def targets():
        checks = p.plan_checks(tables, "a", "a")
        return {key: {probe.target.address for probe in check.probes} for key, check in checks.items()}

    tables = {name: network(**{name: "ab"}) for name in "uvwxyz"}
    assert targets() == {("b", False): {"u.b", "v.b", "w.b"}}
    tables |= {"ingress": ingress(), "secret": replace(network(db="c", web="a"), encrypted=True)}
    assert targets() == {("b", False): {"b"}, ("c", False): {"c"}, ("c", True): {"db.c"}}


def test_a_node_must_answer_both_probes_and_a_task_any():
    key = p.PathKey("b", False)
    node = p.plan_checks({"n": ingress()}, "a", "a")[key]
    assert p.result_of(key, node, set(node.probes), set()) is None
    assert p.result_of(key, node, {node.large}, {"b"}) == BLOCKED
    assert p.result_of(key, node, set(node.small), set()) == BrokenPath("b", size=1450)
    tasks = p.plan_checks({"n": network(web="ab", db="b")}, "a", "a")[key]
    assert {p.result_of(key, tasks, {probe}, set()) for probe in tasks.probes} == {None}
    assert p.result_of(key, tasks, set(), {"b"}) == BrokenPath("b"), "a live daemon says nothing of its tasks"


def test_a_day_of_packet_loss_breaks_no_path():
    rng, state = random.Random(1), p.PathState()
    for _ in range(20_000):
        state = p.advance(state, None if any(rng.random() < 0.7**2 for _ in range(3)) else BLOCKED)
        assert state.verdict is None


@pytest.mark.parametrize(
    ("fault", "pause", "expected"),
    [
        (BLOCKED, 0, [2, 4, 8, 16, 32, 64, 64]),
        (BLOCKED, p.STABLE_ROUNDS, [2, 2]),
        (BrokenPath("b"), 0, [2, 2]),
    ],
)
def test_a_path_that_keeps_breaking_returns_later(fault, pause, expected):
    state = p.PathState()
    for rounds in expected:
        state = reduce(p.advance, [None] * pause + [fault] * p.FAILED_ROUNDS + [None] * (rounds - 1), state)
        assert state.verdict == fault
        state = p.advance(state, None)
        assert state.verdict is None


LOCAL_PORT = PublishedPort(service_id="web", protocol="tcp", published=80, target=80, source="local")


@pytest.mark.parametrize(
    ("fields", "paths", "expected"),
    [
        ({}, [BLOCKED], "web-a db-b"),
        ({"encrypted": True}, [BLOCKED], "web-a web-b db-b"),
        ({"mtu": 1300}, [BrokenPath("b", size=1450)], "web-a web-b db-b"),
        ({"avoided": ("web-a", "db-b")}, [], "web-b db-b"),
        ({"avoided": ("web-a",)}, [BLOCKED], "web-a db-b"),
        ({"avoided": ("web-a",), "ports": (LOCAL_PORT,)}, [], "web-a web-b db-b"),
    ],
)
def test_a_service_never_loses_its_last_backend(fields, paths, expected):
    table = p.steer(replace(network(web="ab", db="b"), **fields), "a", frozenset(), paths)
    assert [one.id for one in table.endpoints if one.serving] == expected.split()


def test_no_takeover_is_offered_to_a_lost_node_that_has_the_database():
    table = network(web="abc", db="b")
    assert [p.lacks_a_service([table], [BrokenPath(peer)]) for peer in "bc"] == [True, False]
    endpoints = tuple(replace(one, serving=one.node_id == "a") for one in table.endpoints)
    assert p.replaceable_peers([replace(table, endpoints=endpoints)]) == {"a", "c"}

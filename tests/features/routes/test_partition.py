"""When a node counts as cut off, and what it then offers to clients. The node is `n`, among `a` and `b`."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.agent.proxy import RouteProxy
from swarmpy.features.routes.plan.partition import is_cut_off, while_cut_off
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.model.network.tables import CanaryShare, Endpoint, IngressNode, ServiceEntry
from swarmpy.sim.runtime.loop import SimLoop
from tests.features.routes.agent_rig import Node, node, table

__all__ = ["node"]

EVENT_LOOP = SimLoop
ROUTES = {
    "web": "a.test,port=80",
    "blog": "b.test,port=80",
    "www": "www.a.test,redirect=a.test",
    "closed": "c.test,port=80,maintenance=true",
}


def ingress(nodes="nab", **placement):
    """Return a table in which each service has a task on each of the nodes that are given for it."""
    endpoints = (
        Endpoint(id=f"{name}-{on}", name=name, service_id=name, node_id=on, vtep=on, mac="",
                 addresses=(f"{name}.{on}",), serving=True)
        for name, hosts in placement.items() for on in hosts
    )  # fmt: skip
    return replace(
        table(),
        endpoints=tuple(endpoints),
        services=tuple(ServiceEntry(id=name, name=name, routes=ROUTES.get(name, "")) for name in placement),
        nodes=tuple(
            IngressNode(id=one, number=1, vtep=one, mac="", addresses=(one.upper(),)) for one in nodes
        ),
    )


def offer(config):
    names = {(False, False): "ok", (True, False): "unavailable", (True, True): "refusing"}
    return names[config.cut_off, config.refusing]


def planned(network, running=None, *, frozen=False):
    config = proxy_config(network, None)
    return offer(while_cut_off(config, [network], "n", set("ab"), running=running, has_frozen_volume=frozen))


@pytest.mark.parametrize(
    ("nodes", "unreachable", "expected"),
    [("n", "", False), ("na", "a", True), ("nab", "a", False), ("nabc", "ab", True), ("nabcd", "ab", False)],
)
def test_a_node_is_cut_off_without_a_majority(nodes, unreachable, expected):
    assert is_cut_off(ingress(nodes), set(unreachable)) is expected


@pytest.mark.parametrize(
    ("placement", "expected"),
    [
        ({"web": "nab", "db": "n"}, "ok"),
        ({"web": "ac"}, "ok"),
        ({"web": "nab", "db": "a"}, "unavailable"),
        ({"web": "a", "blog": "n"}, "unavailable"),
        ({"www": "a", "closed": "a"}, "unavailable"),
        ({"web": "ab", "db": "n"}, "refusing"),
        ({"web": ""}, "refusing"),
        ({"web": "a", "www": "n", "closed": "n"}, "refusing"),
    ],
    ids=str,
)
def test_it_gives_up_only_what_it_cannot_serve(placement, expected):
    assert planned(ingress(**placement)) == expected


def test_local_tasks_count_while_they_run():
    network = ingress(web="na", db="n")
    assert planned(network, {"web-n", "db-n"}) == "ok"
    assert planned(network, {"web-n", "db-n"}, frozen=True) == "unavailable"
    assert planned(network, {"web-n"}) == "unavailable"
    assert planned(network, {"db-n"}) == "refusing"


@pytest.mark.parametrize(("percent", "expected"), [(0, "refusing"), (10, "ok")])
def test_a_canary_counts_if_it_has_a_share(percent, expected):
    network = ingress(web="na")
    local, remote = network.endpoints
    service = replace(network.services[0], canary=CanaryShare(2, percent))
    endpoints = (replace(local, serving=False, canary=True), remote)
    assert planned(replace(network, services=(service,), endpoints=endpoints)) == expected


async def offers(node, seconds=5):
    """Return all that the proxy offers in that time."""
    seen = set()
    for _ in range(int(seconds * 10)):
        await asyncio.sleep(0.1)
        seen.add(offer(node.proxy.config))
    return seen


async def cut_off(node):
    await node.receive(1, ingress(web="a"))
    node.agent.session.is_responsive = False
    node.proxy.unreachable = {"A", "B"}


async def cannot_probe(*_arguments):
    raise ProxyError("too many open files")


SIGNS_OF_LIFE = {
    "the leader answers": lambda node: setattr(node.agent.session, "is_responsive", True),
    "a daemon answers": lambda node: setattr(node.agent.peers, "responsive", {"b"}),
    "only a kernel answers": lambda node: node.proxy.unreachable.remove("B"),
    "nothing is known": lambda node: setattr(node.proxy, "probe", cannot_probe),
}


@pytest.mark.parametrize("sign", SIGNS_OF_LIFE)
async def test_any_sign_of_a_majority_prevents_a_refusal(node, sign):
    await cut_off(node)
    assert await offers(node, 1.5) == {"ok"}, "a few lost probes change nothing"
    SIGNS_OF_LIFE[sign](node)
    assert await offers(node) == {"ok"}


@pytest.mark.parametrize("sign", SIGNS_OF_LIFE)
async def test_any_sign_of_a_majority_ends_a_refusal(node, sign):
    await cut_off(node)
    await asyncio.sleep(3)
    assert (await offers(node), node.proxy.config.lost) == ({"refusing"}, {"web.a"})
    SIGNS_OF_LIFE[sign](node)
    await asyncio.sleep(1.5)
    assert (await offers(node), node.source.lost_peers) == ({"ok"}, set())


async def test_removing_the_last_route_leaves_no_peer_excluded(node):
    await cut_off(node)
    await asyncio.sleep(3)
    await node.receive(2, replace(ingress(), routing=None))
    await asyncio.sleep(1)
    assert (node.proxy.is_running(), node.source.lost_peers) == (False, set())


async def test_a_restarted_daemon_does_not_interrupt_the_refusal():
    node = Node()
    await cut_off(node)
    first = asyncio.create_task(node.routes.run())
    await asyncio.sleep(3)
    first.cancel()
    second = asyncio.create_task(RouteProxy(node.agent, node.proxy).run())
    assert await offers(node) == {"refusing"}
    second.cancel()
    await asyncio.gather(first, second, return_exceptions=True)

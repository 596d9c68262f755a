"""The agent's control of the proxy, and of the acknowledgements that depend on it."""

import asyncio
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.agent.local_state import LocalState
from swarmpy.features.routes.agent.proxy import RouteProxy
from swarmpy.model.network.tables import Endpoint, NetworkTable, RouteSettings, ServiceEntry
from swarmpy.model.routes import Certificates
from swarmpy.sim.fakes.routes.proxy import SimProxy
from swarmpy.sim.runtime.loop import SimLoop

EVENT_LOOP = SimLoop


def table(*tasks):
    endpoints = (
        Endpoint(id=key, name=key, service_id="s", node_id="n", vtep="", mac="", addresses=("10.0.0.9",), serving=True)
        for key in tasks
    )  # fmt: skip
    return NetworkTable(
        id="in", name="ingress", vni=1, mtu=1450, subnets=(), gateways=(), ingress=True, endpoints=tuple(endpoints),
        services=(ServiceEntry(id="s", name="web", routes="a.test,port=80"),),
        routing=RouteSettings(http_port=80, https_port=443),
    )  # fmt: skip


class Node:
    def __init__(self):
        self.proxy, self.acks = SimProxy(), []
        self.source = SimpleNamespace(
            tables={},
            effective_tables={},
            complete=False,
            is_unavailable=False,
            lost_peers=frozenset(),
            set_partitioned_peers=lambda peers: setattr(self.source, "lost_peers", peers),
            links=SimpleNamespace(cached={"in": None}),
            ports=SimpleNamespace(overlay=SimpleNamespace(namespace=str)),
        )
        self.agent = SimpleNamespace(
            node_id="n",
            network=self.source,
            state=LocalState(),
            peers=SimpleNamespace(responsive=frozenset()),
            session=SimpleNamespace(
                is_responsive=True, report_applied=lambda *ack, **_: self.acks.append(ack)
            ),
        )
        self.routes = RouteProxy(self.agent, self.proxy)

    async def receive(self, seq, new):
        self.source.tables = self.source.effective_tables = {"in": new}
        self.source.complete = True
        self.routes.changed()
        self.routes.tables_applied(seq)
        await asyncio.sleep(0.1)


@pytest.fixture
async def node():
    made = Node()
    task = asyncio.create_task(made.routes.run())
    yield made
    task.cancel()
    await asyncio.gather(task, return_exceptions=True)


async def test_the_proxy_runs_only_while_there_are_routes_and_is_restarted(node):
    node.routes.set_certificates(certificates := Certificates({"a.test": b"pem"}))
    await node.receive(1, replace(table(), routing=None))
    assert (node.routes.proxy, node.acks) == (None, [(1, ())])
    await node.receive(2, table("t1"))
    node.proxy.config = None
    await asyncio.sleep(1)
    assert ((await node.proxy.request("a.test")).task_id, node.proxy.certificates) == ("t1", certificates)
    await node.receive(3, replace(table(), routing=None))
    assert (node.proxy.is_running(), node.acks[-1]) == (False, (3, ()))


async def test_a_removed_task_is_reported_until_its_last_request_ends(node):
    await node.receive(1, table("t1"))
    request = asyncio.create_task(node.proxy.request("a.test", seconds=20))
    await asyncio.sleep(1)
    await node.receive(2, table("t2"))
    await asyncio.sleep(18)
    assert {ack for ack in node.acks if ack[0] == 2} == {(2, ("t1",))}
    await request
    await asyncio.sleep(1)
    assert node.acks[-1] == (2, ())


async def test_only_a_running_proxy_holds_back_an_acknowledgement(node):
    node.proxy.error = "not installed"
    await node.receive(1, table("t1"))
    assert (node.routes.problems, node.acks[-1]) == (("not installed",), (1, ()))
    node.proxy.error = ""
    for _ in range(60):
        await asyncio.sleep(1)
        if not node.routes.problems:
            break
    assert (node.routes.problems, node.proxy.is_running()) == ((), True)
    node.proxy.error = "no answer"
    await node.receive(2, table("t2"))
    assert node.acks[-1] == (1, ())

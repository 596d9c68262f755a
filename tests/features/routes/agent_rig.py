"""The agent's control of the proxy on one node, with network tables from the test."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmpy.agent.local_state import LocalState
from swarmpy.features.routes.agent.proxy import RouteProxy
from swarmpy.model.network.tables import Endpoint, NetworkTable, RouteSettings, ServiceEntry
from swarmpy.sim.fakes.routes.proxy import SimProxy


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

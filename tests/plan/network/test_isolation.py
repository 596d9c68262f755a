"""The isolation of the ingress network: its setting, and what nodes derive from it."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels.ingress import ISOLATION_LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.dataplane import DnsQuery
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.agent.network.dns import Resolver
from swarmpy.plan.agent.network.local_tables import SandboxTables
from swarmpy.plan.network.tables import affected_networks, build_table
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.risks import open_ingress
from tests.plan.harness import PlanHarness, make_node, spec

PUBLISHED = {"Ports": [{"TargetPort": 80}]}


class Upgraded(PlanHarness):
    """Two published services of different stacks, in a cluster from before the setting."""

    def __init__(self, hostname="api"):
        super().__init__(make_node("m1", role=Role.MANAGER))
        self.ingress, self.own = self.create_ingress(), self.create_network("own")
        self.create(
            spec(
                "shop",
                template={"ContainerSpec": {"Image": "a", "Hostname": hostname}},
                EndpointSpec=PUBLISHED,
            )
        )
        self.client = self.create(
            spec("bank", template={"Networks": [{"Target": self.own}]}, EndpointSpec=PUBLISHED)
        )
        self.run_agents()

    def set(self, value=None):
        text = json.dumps({"Labels": {ISOLATION_LABEL: value}} if value else {})
        self.put(
            *admit(self.now, self.state, c.UpdateCluster(version=self.state.cluster.version, spec=text), {})[
                0
            ]
        )

    def tables(self):
        return {network.id: build_table(self.state, network) for network in self.state.networks}

    def peers(self):
        return SandboxTables(self.tables()).table(self.running(self.client)[0].id).ingress_peers

    def resolves(self, name):
        tables = self.tables()
        query = DnsQuery(self.own, tables[self.own].endpoints[0].addresses[0], name, "A")
        return not Resolver(tables, {}).answer(query).forward

    def advice(self):
        return [risk.fix for risk in open_ingress(Facts(self.now, self.now, self.state, "", frozenset(), {}))]


def test_an_upgraded_cluster_is_advised_to_turn_it_on_and_then_keeps_it():
    cluster = Upgraded()
    before, table = cluster.state, cluster.tables()[cluster.ingress]
    assert (cluster.peers(), "--ingress-isolation on" in cluster.advice()[0]) == ((), True)
    cluster.set("on")
    assert cluster.ingress in affected_networks(before, cluster.state)
    cluster.set()
    assert (cluster.peers(), cluster.advice()) == ((table.nodes[0].mac,), [])
    assert cluster.tables()[cluster.ingress] == replace(table, isolated=True)
    cluster.set("off")
    assert cluster.peers() == ()


def test_a_bad_value_is_refused():
    with pytest.raises(InvalidArgument, match="use on or off"):
        Upgraded().set("yes")


def test_only_names_without_a_dot_remain_on_the_ingress_network_until_it_is_isolated():
    cluster = Upgraded()
    names = ("api", "shop", "tasks.shop", "1.shop", "shop.ingress", "bank", "tasks.bank")
    assert list(filter(cluster.resolves, names)) == ["api", "shop", "bank", "tasks.bank"]
    cluster.set("on")
    assert list(filter(cluster.resolves, names)) == ["bank", "tasks.bank"]


def test_not_even_an_older_node_can_serve_a_domain_on_the_ingress_network():
    cluster = Upgraded(hostname="api.payments.test")
    assert not cluster.resolves("api.payments.test")
    assert "payments" not in repr(cluster.tables()[cluster.ingress])

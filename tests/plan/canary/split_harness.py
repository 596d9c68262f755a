"""A service with a stable task and a canary task on two nodes."""

import json

from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model.labels.routes import LABEL
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.network.dataplane import DnsQuery
from swarmpy.model.objects import Canary
from swarmpy.plan.agent.network.dns import Resolver
from swarmpy.plan.agent.network.local_tables import SandboxTables, desired_mesh
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster, publishing
from tests.plan.harness import make_node


class Split:
    """A service with a stable task and a canary task, on two nodes. The canary's route has another port."""

    def __init__(self, percent):
        cluster = Cluster(*(make_node(name, feature_level=2) for name in "ab"))
        template = {"ContainerSpec": {"Image": "web", "Hostname": "same"}}
        cluster.deploy("web", "a.test,port=80", 2, TaskTemplate=template, **publishing(8080))
        cluster.settle()
        self.stable, other = cluster.running("web")
        self.canary = replace(other, slot=MAX_REPLICAS + 1, spec_version=99)
        service = cluster.state.services["web"]
        candidate = json.dumps(json.loads(service.spec) | {"Labels": {LABEL: "a.test,port=81"}})
        canary = Canary(spec_version=99, steps="", spec=candidate, percent=percent)
        nodes = (replace(one, data_address=f"192.0.2.{n}") for n, one in enumerate(cluster.state.nodes, 1))
        changes = map(Put, (self.canary, replace(service, canary=canary), *nodes))
        self.state, self.network = cluster.state.with_changes(list(changes)), cluster.ingress

    def table(self, down=None, state=NodeState.DOWN):
        current = self.state
        if down:
            node = current.nodes[down.node_id]
            current = current.with_changes([Put(replace(node, status=replace(node.status, state=state)))])
        return tables.build_table(current, current.networks[self.network])

    def reached(self, table):
        """Return the versions behind the VIP, their weight, the versions in DNS, and the route's share."""
        names = {
            address: "stable" if one.id == self.stable.id else "canary"
            for one in table.endpoints for address in one.addresses
        }  # fmt: skip
        vip = SandboxTables({table.id: table}).table(self.stable.id).services[0]
        (port,) = (one for one in desired_mesh(table, self.stable.node_id).ports if one.published == 8080)
        assert ({names[one] for one in port.backends}, port.percent) == (
            {names[one] for one in vip.backends},
            vip.percent,
        )
        assert {names[one] for one in (*vip.canaries, *port.canaries)} == (
            {"canary"} if vip.percent else set()
        )
        resolver = Resolver({table.id: replace(table, ingress=False)}, {})  # which has no such names
        listed, by_hostname = (
            {names[one] for one in resolver.answer(DnsQuery(table.id, "", name, "A")).addresses}
            for name in ("tasks.web", "same")
        )
        assert "canary" in listed or "canary" not in by_hostname
        share = proxy_config(table, None).backends[0].share if table.routing else None
        return {names[one] for one in vip.backends}, vip.percent, listed, share

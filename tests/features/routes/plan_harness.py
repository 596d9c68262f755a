"""A planner harness for routed services, and parts of their specs."""

import json

from msgspec.structs import replace

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import commands as c
from swarmpy.model.labels.routes import LABEL
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec


def publishing(number, mode="ingress"):
    return {"EndpointSpec": {"Ports": [{"PublishedPort": number, "TargetPort": 80, "PublishMode": mode}]}}


def mounting(**mount):
    return {"ContainerSpec": {"Image": "app:1", "Mounts": [{"Target": "/data", **mount}]}}


class Cluster(PlanHarness):
    def __init__(self, *nodes):
        super().__init__(*nodes or [make_node("a")])
        self.ingress = self.create_ingress()

    def submit(self, command):
        self.now += 1000
        changes, result = admit(self.now, self.state, command, {})
        self.put(*changes)
        self.plan()
        return " ".join(result.warnings)

    def deploy(self, name, routes="", replicas=1, **extra):
        text = spec(name, replicas, Labels={LABEL: routes} if routes else {}, **extra)
        if (old := self.state.services.get(name)) is None:
            return self.submit(c.CreateService(id=name, spec=text))
        return self.submit(c.UpdateService(service=name, version=old.version, spec=text))

    def settle(self, *exposed):
        self.run_agents()
        self.put(
            *(Put(replace(one, status=replace(one.status, exposed_ports=exposed))) for one in self.tasks())
        )

    def configure(self, **settings):
        labels = {f"io.swarmpy.route-{key.replace('_', '-')}": value for key, value in settings.items()}
        self.submit(c.UpdateCluster(version=self.state.cluster.version, spec=json.dumps({"Labels": labels})))

    def table(self):
        return tables.build_table(self.state, self.state.networks[self.ingress])

    def ports(self):
        backends = proxy_config(self.table(), None).backends
        return {
            route.address: sorted(server.port for server in one.servers)
            for one in backends
            for route in one.routes
        }

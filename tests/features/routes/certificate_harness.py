"""A planner harness with a routed service that needs a certificate."""

import json

from msgspec.structs import replace

from swarmpy.features.routes.plan import certificates, orders
from swarmpy.features.routes.plan.certificate_status import certificate_status
from swarmpy.features.routes.plan.orders import DAY
from swarmpy.model import commands as c
from swarmpy.model.labels.routes import LABEL
from swarmpy.model.lifecycle import Role
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.lookup.routes import cluster_routes
from tests.features.rules import RULES
from tests.plan.harness import PlanHarness, make_node, spec

HOST, DIRECTORY = "shop.example.test", "https://ca.test/dir"


class Routed(PlanHarness):
    def __init__(self, route: str | None = HOST, **settings) -> None:
        super().__init__(make_node("m1", role=Role.MANAGER))
        self.create_ingress()
        self.configure(**{"email": "ops@example.test", "directory": DIRECTORY, **settings})
        if route:
            self.route(route)

    def submit(self, command):
        self.put(*admit(self.now, self.state, command, {}, RULES)[0])

    def configure(self, **settings):
        self.submit(c.UpdateAcme(key=f"key {self.state.version}", thumbprint="thumb", **settings))

    def route(self, text, name="web", **labels):
        routes = ";".join(f"{one},port=80" for one in text.split(";"))
        body = spec(name, 0, Labels={LABEL: routes, **labels})
        if old := self.state.services.get(name):
            self.submit(c.UpdateService(service=name, version=old.version, spec=body))
        else:
            self.submit(c.CreateService(id=name, spec=body))

    def secret(self, name, data):
        self.submit(c.CreateFile(kind="secret", id=name, spec=json.dumps({"Name": name}), data=data))

    def item(self):
        return certificates.needed(self.state)[HOST]

    def record(self, item):
        self.submit(c.RecordCertificate(certificate=item))

    def issue(self, lifetime=90 * DAY, chain="chain"):
        self.record(orders.issued(self.now, self.item(), chain, "key", (self.now, self.now + lifetime)))

    def fail(self, **how):
        self.record(orders.failed(self.now, self.state, self.item(), "no\x1b[0m", **how))

    def status(self):
        return certificate_status(self.now, self.state, *cluster_routes(self.state)[0])

    def next_order(self):
        """Advance to the next order for HOST, as the leader would, and return its time."""
        while True:
            steps, wake_at = orders.plan(self.now, self.state)
            if not steps:
                self.now = wake_at
            elif steps[0].action == "order":
                return self.now
            elif steps[0].action == "forget":
                self.submit(c.RecordCertificate(certificate=steps[0].certificate, remove=True))
            else:
                self.record(replace(steps[0].certificate, suggested_at=self.now))

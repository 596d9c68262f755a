"""Whatever a deployer is allowed to submit, the DNS answers and the routes of other stacks stay the same."""

import json
import random

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.dataplane import DnsQuery
from swarmpy.model.objects import User
from swarmpy.plan.access import fields
from swarmpy.plan.access.admission import admit
from swarmpy.plan.agent.network.dns import Resolver
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.network.tables import build_table
from swarmpy.state.changes import Put
from tests.api.access.conftest import STACK, container, service
from tests.api.access.spec_patches import ROUTES, label, port, task
from tests.features.rules import RULES
from tests.plan.harness import PlanHarness, make_node

DEPLOYER = User(id="ci", name="ci", role="deployer", stacks=("shop",))
OUTSIDE = ("api.payments.test", "node.corp.test", "a1.test", "billing_later")
"""Names that billing's tasks ask the upstream servers for, or will need for a service of their own."""
NAMES = (
    "db",
    "DB",
    "primary",
    "cache-1",
    "cache-2",
    "m1",
    "billing_api",
    "tasks.db",
    "1.billing_db",
    *OUTSIDE,
)
TEMPLATES = ("cache-{{.Task.Slot}}", "{{.Node.Hostname}}", "a{{.Task.Slot}}.test", '{{printf "d%s" "b"}}')
HARMLESS = ("front", "x{{.Task.Slot}}", "{{.Task.Name}}", "{{.Task.ID}}", "")
HOSTS = ("billing.example.com", "billing.example.com/in", "shop.example.com", "*.example.com")


def attached(**aliases):
    return task(Networks=[{"Target": name, "Aliases": names} for name, names in aliases.items()])


class Shared(PlanHarness):
    """Billing's API is on its own network and on `a_proxy`, which is searched first."""

    def __init__(self, grants):
        nodes = [make_node(name) for name in ("m1", "node.corp.test")]
        super().__init__(replace(nodes[0], role=Role.MANAGER), nodes[1])
        self.put(Put(replace(self.state.cluster, ingress_isolation=True)))
        self.create_ingress()
        self.create_network("a_proxy")
        for stack in ("billing", "shop"):
            self.create_network(f"{stack}_net", Labels={STACK: stack})
        self.submit(c.CreateUser(user=DEPLOYER))
        self.submit(c.UpdateGrants(stack="shop", add=("host=*.example.com", *grants)))
        route = label(ROUTES, "billing.example.com,port=80,tls=off")
        self.deploy(service("billing_api", attached(a_proxy=[], billing_net=[]), route))
        self.deploy(
            service("billing_db", attached(billing_net=["db", "shop_db"]), container(Hostname="primary"))
        )
        two = {"Mode": {"Replicated": {"Replicas": 2}}}
        self.deploy(service("billing_cache", attached(billing_net=[]), container(Hostname=TEMPLATES[0]), two))

    def submit(self, command, user=None):
        self.put(*admit(self.now, self.state, command, {}, user, rules=RULES)[0])
        self.plan()
        self.run_agents()

    def deploy(self, spec, user=None):
        name, text = spec["Name"], json.dumps(spec)
        old = self.state.service_named(name)
        self.submit(
            c.UpdateService(service=old.id, version=old.version, spec=text)
            if old
            else c.CreateService(id=name, spec=text),
            user,
        )

    def seen_by_billing(self, names):
        tables = {network.id: build_table(self.state, network) for network in self.state.networks}
        resolver, own = Resolver(tables, {}), tables["network-billing_net"]
        answers = {
            (client.name, name): resolver.answer(DnsQuery(own.id, client.addresses[0], name.lower(), "A"))
            for client in own.endpoints
            if client.name.startswith("billing_")
            for name in names
        }
        routes = [(one.service.id, one.route) for one in cluster_routes(self.state)]
        return answers, [pair for pair in routes if pair[1].host == "billing.example.com"]


@pytest.mark.parametrize("grants", [(), ("network=a_proxy",), ("network=billing_net",)], ids=str)
@pytest.mark.parametrize("seed", [0, pytest.param(1, marks=pytest.mark.full)])
def test_other_stacks_resolve_and_route_as_before(seed, grants):
    rng, cluster = random.Random(seed), Shared(grants)
    task_ids = tuple(one.id for one in cluster.tasks())
    # A grant for a network allows new names without a dot on it, such as m1.
    watched = (
        *(name for name in NAMES if name != "m1" or not grants),
        "shop_db",
        "db.billing_net",
        *task_ids,
    )
    before, start, accepted = cluster.seen_by_billing(watched), cluster.state, 0
    networks = ["shop_net", *(grant.partition("=")[2] for grant in grants)]

    def rarely(risky, usual):
        return rng.choice(risky if rng.random() < 0.25 else usual)

    for _ in range(80):
        cluster.state = start if rng.random() < 0.5 else cluster.state
        spec = service(
            rarely(["shop_db", "billing_later"], ["shop_web"]),
            attached(**{name: [rarely(NAMES + task_ids, ["front"])] for name in networks}),
            container(Hostname=rarely(NAMES + TEMPLATES, HARMLESS)),
            rarely([label(ROUTES, f"{host},port=80,tls=off") for host in HOSTS], [port(), {}]),
            {"Mode": {"Replicated": {"Replicas": 2}}},
            stack="shop",
        )
        try:
            cluster.deploy(spec, DEPLOYER)
        except ClusterError:
            continue
        accepted += 1
        after = cluster.seen_by_billing(watched)
        assert {
            name for client, name in before[0] if before[0][client, name] != after[0][client, name]
        } == set(), spec
        assert after[1] == before[1], spec
    assert accepted > 10


def test_every_option_map_has_a_rule():
    """The Engine and its drivers give meaning to keys that swarmpy does not know."""
    free = {
        f"{kind.__name__}.{field.name}"
        for kind, rules in fields.FIELDS.items()
        for field in msgspec.structs.fields(kind)
        if rules.get(field.name) is fields.free and str(field.type).startswith("dict")
    }
    checked_by_their_parents = {"LogDriver.options", "DriverConfig.options", "Driver.options"}
    assert free == checked_by_their_parents | {"IPAMConfig.auxiliary_addresses"}

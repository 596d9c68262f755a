"""What the leader and the nodes update for the changed services equals what they would build whole."""

import json
import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.adapter.proxy.config import Renderer
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.manager.dispatcher.session import Session, _duties_of, _significant_fields
from swarmpy.manager.dispatcher.table_cache import TableCache
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels.dependencies import LABEL as DEPENDS_LABEL
from swarmpy.model.labels.routes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network.tables import apply_delta
from swarmpy.plan.agent.network.local_tables import Difference, SandboxTables
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster, publishing
from tests.plan.harness import make_node, spec
from tests.sim.selection import sample

NAMES = "abcde"
ROUTES = ("", "{}.test,port=80", "{}.test", "{}.test,port=81,eject=false,hsts=1h", "a.test,port=80,after=a")


class Node:
    """Keeps a node's caches, and compares their results with those of new ones."""

    def __init__(self, node_id):
        self.id, self.session = node_id, Session(node_id, None, 0)
        self.sandboxes, self.programmed = SandboxTables(), {}
        self.backends, self.renderer = {}, Renderer("/d")

    def check_assignments(self, state):
        def significant(session):
            return {
                key: (*_significant_fields(one), *_duties_of(one))
                for key, one in session.desired_assignments(state).items()
            }

        assert significant(self.session) == significant(Session(self.id, None, 0))

    def check_sandboxes(self, table):
        paths = {one.id: f"/ns/{one.id}" for one in table.endpoints if one.node_id == self.id}
        self.sandboxes.update({table.id: table})
        compared = self.sandboxes.compare(paths, self.programmed)
        assert compared == SandboxTables({table.id: table}).compare(paths, self.programmed)
        behind = [one for one in compared if one.difference is not Difference.NONE]
        self.programmed |= {one.path: one.table for one in behind[:2]}

    def check_proxy(self, table):
        config = proxy_config(table, None, self.id, cache=self.backends)
        assert config == proxy_config(table, None, self.id)
        arguments = config, {"*": "/d/default.pem"}, ""
        assert self.renderer.render(*arguments, ipv6=True) == Renderer("/d").render(*arguments, ipv6=True)


class Watched(Cluster):
    """Follows every change as the leader and an agent do."""

    cache = held = None
    updates = 0

    def put(self, *changes):
        super().put(*changes)
        if self.cache is None or not changes:
            return
        self.node.check_assignments(self.state)
        assert self.cache.networks_of(self.node.id) == sorted(tables.node_networks(self.state, self.node.id))
        table = self.cache.get(self.ingress)
        assert table == self.table()
        if table is not self.held:
            received = apply_delta(self.held, self.cache.delta(self.held, table))
            assert received == table
            self.node.check_sandboxes(received)
            if table.routing:
                self.node.check_proxy(received)
            self.held = table
            self.updates += 1


def change_a_service(cluster, rng):
    name = rng.choice(NAMES)
    old = cluster.state.services.get(name)
    if old is None or rng.random() < 0.2:
        ports = publishing(8000 + NAMES.index(name)) if rng.random() < 0.3 else {}
        cluster.deploy(name, rng.choice(ROUTES).format(name), rng.choice((0, 1, 2, 3)), **ports)
    elif rng.random() < 0.1:
        cluster.remove(name)
    else:
        labels = {key: value for key, value in old.view.labels.items() if key == LABEL}
        labels |= rng.choice(({}, {}, {"io.swarmpy.canary": "25%"}, {DEPENDS_LABEL: rng.choice(NAMES)}))
        raw = json.loads(spec(name, rng.choice((1, 2, 3)), image=f"app:{rng.randrange(3)}", Labels=labels))
        cluster.update(name, json.dumps(raw | {"EndpointSpec": json.loads(old.spec).get("EndpointSpec")}))


def change_a_task(cluster, rng):
    if running := [one for one in cluster.tasks() if one.status.state is TaskState.RUNNING]:
        task = rng.choice(running)
        if rng.random() < 0.5:
            cluster.report(task, TaskState.FAILED)
        else:
            cluster.put(Put(replace(task, status=replace(task.status, unhealthy=not task.status.unhealthy))))


def change_a_node(cluster, rng):
    cluster.set_node(rng.choice("xy"), state=rng.choice((NodeState.READY, NodeState.READY, *NodeState)))


def run_agents(cluster, rng):
    cluster.run_agents()
    cluster.advance(rng.choice((1, 10)))


@pytest.mark.parametrize("seed", sample(range(8), 0, 1))
def test_it_equals_the_whole_table_after_every_change(seed, monkeypatch):
    rng, built, build = random.Random(seed), [], tables.build_table
    cluster = Watched(*(make_node(name, feature_level=FEATURE_LEVEL) for name in "xyz"))
    cluster.put(Put(replace(cluster.state.cluster, feature_level=FEATURE_LEVEL)))
    cluster.node = Node("node-x")
    cluster.cache = TableCache(lambda: cluster.state)
    cluster.table = lambda: build(cluster.state, cluster.state.networks[cluster.ingress])
    monkeypatch.setattr(tables, "build_table", lambda *arguments: built.append(1) or build(*arguments))
    steps = (change_a_service, change_a_task, change_a_node, run_agents)
    for step in rng.choices(steps, (4, 3, 1, 4), k=60):
        with suppress(ClusterError):
            step(cluster, rng)
    assert len(built) < cluster.updates, "most updates are incremental"

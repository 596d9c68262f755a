"""The ingress table that is updated for the changed services equals the one that is built whole."""

import json
import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.manager.dispatcher.table_cache import TableCache
from swarmpy.model.errors import ClusterError
from swarmpy.model.labels.routes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.network.tables import apply_delta
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network import tables
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster, publishing
from tests.plan.harness import make_node, spec

NAMES = "abcde"
ROUTES = ("", "{}.test,port=80", "{}.test", "{}.test,port=81,eject=false,hsts=1h", "a.test,port=80,after=a")


class Watched(Cluster):
    """Follows every change as the leader and an agent do."""

    cache = held = None
    updates = 0

    def put(self, *changes):
        super().put(*changes)
        if self.cache is None or not changes:
            return
        table = self.cache.get(self.ingress)
        assert table == self.table()
        if table is not self.held:
            assert apply_delta(self.held, self.cache.delta(self.held, table)) == table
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
        labels |= rng.choice(({}, {}, {"io.swarmpy.canary": "25%"}))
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


@pytest.mark.parametrize("seed", range(8))
def test_it_equals_the_whole_table_after_every_change(seed, monkeypatch):
    rng, built, build = random.Random(seed), [], tables.build_table
    cluster = Watched(*(make_node(name, feature_level=FEATURE_LEVEL) for name in "xyz"))
    cluster.put(Put(replace(cluster.state.cluster, feature_level=FEATURE_LEVEL)))
    cluster.cache = TableCache(lambda: cluster.state)
    cluster.table = lambda: build(cluster.state, cluster.state.networks[cluster.ingress])
    monkeypatch.setattr(tables, "build_table", lambda *arguments: built.append(1) or build(*arguments))
    steps = (change_a_service, change_a_task, change_a_node, run_agents)
    for step in rng.choices(steps, (4, 3, 1, 4), k=60):
        with suppress(ClusterError):
            step(cluster, rng)
    assert len(built) < cluster.updates, "most updates are incremental"

"""From a canary in the cluster state to each node's proxy, load balancers and DNS."""

import pytest

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.routes import ALL_REQUESTS, NO_REQUESTS
from swarmpy.plan.agent.network.local_tables import Difference, SandboxTables, desired_mesh, mesh_suffices
from swarmpy.plan.agent.network.probes import exclude_lost_peers
from tests.plan.canary.split_harness import Split

STABLE, CANARY = {"stable"}, {"canary"}


@pytest.mark.parametrize(
    ("percent", "behind_vip", "weight"), [(0, STABLE, 0), (10, STABLE | CANARY, 10), (100, CANARY, 0)]
)
def test_the_share_applies_to_routes_vips_and_ports_but_not_to_dns(percent, behind_vip, weight):
    split = Split(percent)
    assert split.reached(split.table()) == (behind_vip, weight, STABLE, percent)


@pytest.mark.parametrize("how", ["down", "disconnected", "lost peer"])
def test_one_version_stands_in_for_the_other_except_at_0_percent(how):
    def without(percent, side):
        split = Split(percent)
        task = getattr(split, side)
        if how == "lost peer":
            return split.reached(
                exclude_lost_peers(split.table(), frozenset({split.state.nodes[task.node_id].vtep}))
            )
        return split.reached(split.table(task, NodeState[how.upper()]))

    assert without(10, "canary") == without(100, "canary") == (STABLE, 0, STABLE, NO_REQUESTS)
    assert without(10, "stable") == (CANARY, 0, CANARY, ALL_REQUESTS)
    kept = set() if how == "down" else STABLE
    assert without(0, "stable") == (kept, 0, kept, 0)


def test_each_version_is_reached_on_its_own_port():
    (backend,) = proxy_config(Split(10).table(), None).backends
    assert [server.port for servers in backend.pools.values() for server in servers] == [80, 81]


def test_a_new_share_is_never_postponed():
    split = Split(10)
    old, new = split.table(), Split(5).table()
    sandboxes = SandboxTables({new.id: new})
    current = SandboxTables({old.id: old}).table(split.stable.id)
    [comparison] = sandboxes.compare({split.stable.id: "/ns"}, {"/ns": current})
    assert comparison.difference is Difference.OTHER
    assert not mesh_suffices(*(desired_mesh(table, split.stable.node_id) for table in (old, new)))

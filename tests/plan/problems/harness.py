"""The facts of a planner harness."""

from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.services import StatusCache


def facts_of(cluster, cache=None) -> Facts:
    cache = cache or StatusCache()
    list(cache.refresh(cluster.now, cluster.state))
    reachable = frozenset(node.id for node in cluster.state.nodes if is_reachable(node))
    return Facts(cluster.now, cluster.now, cluster.state, None, reachable, cache.statuses)

"""The services that run although their `network_mode` asks for another container's network.

Their specs have no trace of the key, so they are found in the release's record of optional keys.
"""

from collections.abc import Container, Iterator

from swarmpy.features.stacks.plan.deploy.model import key_id
from swarmpy.model.compose_terms import SHARED_NETWORK, UNSUPPORTED_KEYS
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Service
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def _recorded(state: ClusterState, stack: str) -> tuple[str, ...]:
    return next((one.optional_keys for one in history.lineage(state, stack) if one.source == "deploy"), ())


def _asking(state: ClusterState, stack: str, keys: Container[str]) -> list[Service]:
    return [one for one in owned(state, SERVICE, stack) if key_id(one.name, SHARED_NETWORK) in keys]


def differ(state: ClusterState, stack: str, keys: Container[str]) -> bool:
    """Return whether a deployment with these optional keys has other such services than the last."""
    return _asking(state, stack, keys) != _asking(state, stack, _recorded(state, stack))


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield a risk for each of them."""
    for service in facts.state.services:
        stack = service.view.labels.get(NAMESPACE_LABEL, "")
        if key_id(service.name, SHARED_NETWORK) in _recorded(facts.state, stack):
            detail = f"`{SHARED_NETWORK}` has no effect, so its traffic does not go through that container"
            fix = UNSUPPORTED_KEYS[SHARED_NETWORK]
            yield of_service("network-mode", service, "Ignored network_mode", detail, fix)

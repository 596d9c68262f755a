"""The services that 0.8.0 deployed although their `network_mode` asks for another container's network.

Their specs have no trace of the key, so they are found in the release's record of optional keys.
"""

import hashlib
from collections.abc import Iterator

from swarmpy.model.compose_terms import SHARED_NETWORK_ADVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState

_KEY = "network_mode: service:NAME"


def _recorded(state: ClusterState, stack: str) -> tuple[str, ...]:
    return next((one.optional_keys for one in history.lineage(state, stack) if one.source == "deploy"), ())


def _key_id(service: str) -> str:
    return hashlib.sha256(f"{service} {_KEY}".encode()).hexdigest()[:12]


def has_any(state: ClusterState, stack: str) -> bool:
    """Return whether the stack has such a service. The release of its next deployment ends that."""
    recorded = _recorded(state, stack)
    return bool(recorded) and any(_key_id(name) in recorded for name in history.service_names(state, stack))


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield a risk for each of them."""
    for service in facts.state.services:
        stack = service.view.labels.get(NAMESPACE_LABEL, "")
        if _key_id(service.name) in _recorded(facts.state, stack):
            detail = f"`{_KEY}` has no effect, so its traffic does not go through that container"
            yield of_service("network-mode", service, "Ignored network_mode", detail, SHARED_NETWORK_ADVICE)

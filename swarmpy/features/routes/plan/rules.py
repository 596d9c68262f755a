"""The rules of routes. A cluster without routes loads little more than this list."""

from collections.abc import Iterable

from swarmpy.features.routes.plan import (
    bypass,
    certificate_admission,
    health_admission,
    health_problems,
    metrics,
    open_routes,
    problems,
)
from swarmpy.model.objects import Service
from swarmpy.plan.explanation import Explanation
from swarmpy.plan.releases import route_protection
from swarmpy.plan.rules import Rules
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.routes.plan.explain import explain_route
lazy from swarmpy.features.routes.plan.notes import route_notes


def _notes(now: int, state: ClusterState, service: Service) -> Iterable[str]:
    if not service.view.routes:
        return ()
    return route_notes(now, state, service)


def _explain(now: int, state: ClusterState, reference: str, rules: Rules) -> Explanation | None:
    return explain_route(now, state, reference, rules)


RULES = Rules(
    commands=(*certificate_admission.COMMANDS, *health_admission.COMMANDS),
    amendments=(
        certificate_admission.check_secrets,
        route_protection.amend,
        bypass.amend,
    ),
    notes=(_notes, health_problems.health_notes),
    explainers=(_explain,),
    gauges=(metrics.certificate_gauges,),
    problems=(
        problems.route_problems,
        problems.forward_auth_problems,
        health_problems.health_problems,
        open_routes.problems,
    ),
    risks=(bypass.risks,),
)

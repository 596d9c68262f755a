"""Routes that lack a valid certificate, or the service of their `forward-auth`."""

from collections.abc import Iterator
from dataclasses import replace

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.problems.certificates import expiry_text, is_ending
from swarmpy.plan.problems.risks import of_service
from swarmpy.plan.releases.history import stack_of
lazy from swarmpy.features.routes.plan.certificate_status import certificate_status
lazy from swarmpy.features.routes.plan.certificates import by_host

ORDER_DELAY = 10 * MINUTE
"""How long orders may fail before that is notified. A new DNS record may still be propagating."""
_ROUTE_FIX = "see 'swarmpy route ls'; renew a certificate of your own with 'swarmpy secret update'"
_DASHBOARD_FIX = "point the name at the managers, or add tls=internal to the dashboard's address"


def forward_auth_problems(facts: Facts) -> Iterator[Problem]:
    """Yield each service with a route that admits nobody, because it cannot ask its service."""
    for service in facts.state.services.rows.values():
        if "forward-auth" not in service.spec:
            continue
        for route in service.view.routes:
            if obstacle := forward_auth.obstacle(facts.state, stack_of(service), route):
                detail = f"every request gets 503, because {obstacle}"
                fix = f"restore that service, or {forward_auth.other_service(service, route)}"
                problem = of_service("forward-auth", service, "No sign-in service", detail, fix)
                yield replace(problem, severity="critical")
                break


def route_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the hosts whose certificate is missing, expired, about to expire or not being renewed."""
    is_routed = any(ROUTES_LABEL in service.spec for service in facts.state.services.rows.values())
    if not (is_routed or facts.state.has_dashboard):
        return
    for host, (service, route) in by_host(facts.state).items():
        status = certificate_status(facts.wall, facts.state, service, route)
        ending = bool(status.not_after) and is_ending(facts.wall, status.not_before, status.not_after)
        labels = {
            "failed": "No certificate",
            "expired": "Certificate expired",
            "renewal-failed": "Renewal failed",
        }
        if status.state not in labels and not ending:
            continue
        expiry = expiry_text(facts.wall, status.not_after) if status.not_after else ""
        yield Problem(
            kind="certificate",
            subject=host,
            name=host,
            severity="critical" if ending or not status.not_after else "warning",
            label=labels.get(status.state, "Certificate expiring"),
            detail="; ".join(filter(None, (status.error, expiry))),
            fix=_ROUTE_FIX if service else _DASHBOARD_FIX,
            link=f"services/{service.id}" if service else "routes",
            stack=stack_of(service) if service else "",
            delay=MINUTE if ending else ORDER_DELAY,
        )

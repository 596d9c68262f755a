"""Routes' certificates that could not be issued or renewed, or are about to expire."""

from collections.abc import Iterator

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.problems.certificates import expiry_text, is_ending
from swarmpy.plan.releases.history import stack_of
lazy from swarmpy.features.routes.plan.certificate_status import certificate_status
lazy from swarmpy.plan.lookup.routes import cluster_routes

ORDER_DELAY = 10 * MINUTE
"""How long orders may fail before that is notified. A DNS record may still be on its way."""


def route_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the hosts whose certificate is missing, expired, about to expire or not being renewed."""
    if not any(ROUTES_LABEL in service.spec for service in facts.state.services.rows.values()):
        return
    for host, (service, route) in {item.route.host: item for item in cluster_routes(facts.state)}.items():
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
            fix="see 'swarmpy route ls'; renew a certificate of your own with 'swarmpy secret update'",
            link=f"services/{service.id}",
            stack=stack_of(service),
            delay=MINUTE if ending else ORDER_DELAY,
        )

"""Certificates that could not be issued or renewed, or are about to expire: of routes, nodes and the CA."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache

from cryptography import x509

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.specs import SECOND
from swarmpy.plan.problems.model import DAY, MINUTE, Facts, Problem, Severity
from swarmpy.plan.releases.history import stack_of

LAST_PART = 10
"""A certificate is about to expire in the last tenth of its lifetime. Renewal begins long before."""
ROOT_NOTICE = 90 * DAY
ORDER_DELAY = 10 * MINUTE
"""How long orders may fail before that is notified. A DNS record may still be on its way."""


def route_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the hosts whose certificate is missing, expired, about to expire or not being renewed."""
    if not any(ROUTES_LABEL in service.spec for service in facts.state.services.rows.values()):
        return
    from swarmpy.features.routes.plan.catalog import cluster_routes
    from swarmpy.features.routes.plan.certificate_status import certificate_status

    for host, (service, route) in {item.route.host: item for item in cluster_routes(facts.state)}.items():
        status = certificate_status(facts.wall, facts.state, service, route)
        ending = bool(status.not_after) and _is_ending(facts.wall, status.not_before, status.not_after)
        labels = {
            "failed": "No certificate",
            "expired": "Certificate expired",
            "renewal-failed": "Renewal failed",
        }
        if status.state not in labels and not ending:
            continue
        expiry = _expiry(facts.wall, status.not_after) if status.not_after else ""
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


def identity_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that have not renewed their certificate, and a root CA that expires soon."""
    for node in facts.state.nodes:
        if (period := _validity(node.certificate)) and _is_ending(facts.wall, *period):
            yield Problem(
                kind="node-certificate",
                subject=node.id,
                name=node.hostname,
                severity="critical",
                label="Certificate not renewed",
                detail=_expiry(facts.wall, period[1]),
                fix="see the node's log; once it has expired, the node must leave and join again",
                link=f"nodes/{node.id}",
                node_id=node.id,
            )
    period = _validity(facts.state.cluster.root_cert) if facts.state.cluster else None
    if period and period[1] - facts.wall < ROOT_NOTICE:
        severity: Severity = "critical" if period[1] - facts.wall < ROOT_NOTICE // LAST_PART else "warning"
        yield Problem(
            kind="root-ca",
            subject="cluster",
            name="Cluster",
            severity=severity,
            label="Root CA expiring",
            detail=_expiry(facts.wall, period[1]),
            fix="run 'swarmpy swarm ca --rotate'",
            link="nodes",
        )


def _is_ending(wall: int, start: int, end: int) -> bool:
    return (end - wall) * LAST_PART < end - start


def _expiry(wall: int, end: int) -> str:
    when = datetime.fromtimestamp(end // SECOND, UTC)
    return f"it {'expired' if end <= wall else 'expires'} on {when:%Y-%m-%d %H:%M} UTC"


@lru_cache(maxsize=2048)
def _validity(bundle: str) -> tuple[int, int] | None:
    """Return the period (ns) of the PEM bundle's certificate that ends first, or None if it has none."""
    try:
        first = min(x509.load_pem_x509_certificates(bundle.encode()), key=lambda one: one.not_valid_after_utc)
    except ValueError:
        return None
    start = first.not_valid_before_utc
    end = first.not_valid_after_utc
    return int(start.timestamp()) * SECOND, int(end.timestamp()) * SECOND

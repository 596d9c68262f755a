"""Certificates of nodes and of the root CA that are about to expire."""

from collections.abc import Iterator
from datetime import UTC, datetime
from functools import lru_cache

from cryptography import x509

from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import DAY, Facts, Problem, Severity

LAST_PART = 10
"""A certificate is about to expire in the last tenth of its lifetime. Renewal begins long before."""
ROOT_NOTICE = 90 * DAY


def identity_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that have not renewed their certificate, and a root CA that expires soon."""
    for node in facts.state.nodes:
        if (period := _validity(node.certificate)) and is_ending(facts.wall, *period):
            yield Problem(
                kind="node-certificate",
                subject=node.id,
                name=node.hostname,
                severity="critical",
                label="Certificate not renewed",
                detail=expiry_text(facts.wall, period[1]),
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
            detail=expiry_text(facts.wall, period[1]),
            fix="run 'swarmpy swarm ca --rotate'",
            link="nodes",
        )


def is_ending(wall: int, start: int, end: int) -> bool:
    """Return whether a certificate with this period (ns) is about to expire."""
    return (end - wall) * LAST_PART < end - start


def expiry_text(wall: int, end: int) -> str:
    """Return when a certificate expires or expired, as a clause."""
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

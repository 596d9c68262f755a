"""The state of a route's certificate, as users see it."""

from dataclasses import dataclass
from typing import Literal

from swarmpy.features.routes.plan import certificates, orders
from swarmpy.model.labels.routes import OFF, Route
from swarmpy.model.objects import Service
from swarmpy.state.cluster_state import ClusterState

State = Literal["off", "pending", "failed", "valid", "renewal-failed", "expired"]


@dataclass(frozen=True, slots=True)
class CertificateStatus:
    """`pending` and `failed` mean that the route's issuer has not issued a certificate yet.

    Times are wall-clock ns, or 0. The period is that of the certificate in use, which may be an earlier
    issuer's.
    """

    state: State
    not_before: int = 0
    not_after: int = 0
    error: str = ""
    next_attempt: int = 0
    """When the next order or renewal is due; 0 if one is under way or the operator must act."""


def certificate_status(
    now: int, state: ClusterState, service: Service | None, route: Route
) -> CertificateStatus:
    """Return the status for a route of `certificates.by_host`. `now` is the wall clock."""
    if route.tls == OFF:
        return CertificateStatus("off")
    item = certificates.needed_by(state, service, route)
    error = certificates.obstacle(state, item) or (item.failure.message if item.failure else "")
    name: State = "failed" if error else "pending"
    if item.chain and item.not_after <= now:
        name = "expired"
    elif item.chain:
        name = "renewal-failed" if error else "valid"
    if name == "expired" and not error and certificates.secret_of(state, item):
        error = "the certificate has expired: store a new one with 'swarmpy secret update'"
    step = orders.next_step(now, state, item)
    if step is None:
        at = 0
    elif step.action == "ask":
        at = orders.renewal_time(now, item)
    else:
        at = step.at
    in_use = certificates.served(state, item) or item
    return CertificateStatus(name, in_use.not_before, in_use.not_after, error, at if at > now else 0)

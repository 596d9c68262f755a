"""The metrics of the routes' certificates."""

from collections.abc import Iterator

from swarmpy.model.specs import SECOND
from swarmpy.plan.rules import Gauge
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.routes.plan import certificates


def certificate_gauges(_wall: int, state: ClusterState) -> Iterator[Gauge]:
    """Yield the validity of each host's certificate, and whether it could not be issued."""
    needed = [({"host": host}, item) for host, item in certificates.needed(state).items()]
    served = [(labels, one) for labels, item in needed if (one := certificates.served(state, item))]
    starts = ((labels, item.not_before / SECOND) for labels, item in served)
    ends = ((labels, item.not_after / SECOND) for labels, item in served)
    failed = ((labels, bool(item.failure or certificates.obstacle(state, item))) for labels, item in needed)
    yield Gauge("route_certificate_start_timestamp_seconds", "When the certificate became valid.", starts)
    yield Gauge("route_certificate_expiry_timestamp_seconds", "When the certificate expires.", ends)
    yield Gauge("route_certificate_failed", "Whether the last order or renewal has failed.", failed)

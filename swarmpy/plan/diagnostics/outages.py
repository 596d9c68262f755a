"""The entry to `plan.http_routes.outages` for code that a cluster without routes runs too."""

from swarmpy.model.objects import Service
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.http_routes.outages import Outage, find_outage


def outage_of(state: ClusterState, service: Service | None) -> Outage | None:
    """Return which of the service's routes nothing serves, if any."""
    if service is None or not service.view.routes:
        return None
    return find_outage(state, service)

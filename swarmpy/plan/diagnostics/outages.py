"""The entry to `plan.http_routes.outages` for code that a cluster without routes runs too."""

from typing import TYPE_CHECKING

from swarmpy.model.objects import Service
from swarmpy.state.cluster_state import ClusterState

if TYPE_CHECKING:
    from swarmpy.plan.http_routes.outages import Outage


def outage_of(state: ClusterState, service: Service | None) -> Outage | None:
    """Return which of the service's routes nothing serves, if any."""
    if service is None or not service.view.routes:
        return None
    from swarmpy.plan.http_routes.outages import (
        find_outage,  # a cluster without routes never loads their code
    )

    return find_outage(state, service)

"""Notices changes that concern certificates, so that a cluster without routes never imports their planner."""

from swarmpy.features.routes.port.acme import Acme
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
lazy from swarmpy.features.routes.leader.certificates import CertificateIssuer


def may_differ(before: ClusterState, after: ClusterState) -> bool:
    """Return whether a state change can affect certificates."""
    if before.cluster is not after.cluster or before.certificates is not after.certificates:
        return True
    if before.secrets is not after.secrets and has_routes(after):
        return True
    for key in changed_ids(before.services, after.services):
        old, new = (state.services.get(key) for state in (before, after))
        if (old and old.view.labels.get(ROUTES_LABEL)) != (new and new.view.labels.get(ROUTES_LABEL)):
            return True
    return False


def has_routes(state: ClusterState) -> bool:
    """Return whether there is a route, or a certificate of a former one."""
    services = state.services.rows.values()
    if state.has_dashboard or len(state.certificates):
        return True
    return any(ROUTES_LABEL in service.spec for service in services)


async def issue_certificates(leader: LeaderContext, acme: Acme) -> None:
    """Wait for the first route, then run the issuer until cancelled."""
    with leader.watch(may_differ) as watch:
        await watch.wait_until(has_routes)
        await CertificateIssuer(leader, watch, acme).run()

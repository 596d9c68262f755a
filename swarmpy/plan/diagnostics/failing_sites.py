"""Sites that failed before a change, and still do. The change stays, but is not known to work."""

from swarmpy.model.objects import Release, Service
from swarmpy.plan.orchestrator.probes import lasting_failure
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def of_release(state: ClusterState, release: Release) -> str:
    """Return how a site of the release's stack still fails, or ""."""
    failures = (lasting_failure(state, service) for service in _routed_services(state, release))
    return _checked_failure(release) or next(filter(None, failures), "")


def of_service(state: ClusterState, service: Service) -> str:
    """Return the same after a change to one service, whose site may be another service of its stack."""
    if service.view.routes:
        return lasting_failure(state, service)
    release = history.latest(state, history.stack_of(service))
    return _checked_failure(release) if release and service.name in release.changed else ""


def _checked_failure(release: Release) -> str:
    check = release.route_check
    return check.reason if check is not None and check.state == "passed" else ""


def has_recovered(state: ClusterState, release: Release) -> bool:
    """Return whether nothing says any longer that a site of the release's stack fails."""
    for service in _routed_services(state, release):
        health = state.route_health.get(service.id)
        if lasting_failure(state, service) or (health and any(one.probed for one in health.failures)):
            return False
    return True


def _routed_services(state: ClusterState, release: Release) -> list[Service]:
    services = filter(None, map(state.service_named, history.specs_of(state, release)))
    return [service for service in services if service.view.routes]

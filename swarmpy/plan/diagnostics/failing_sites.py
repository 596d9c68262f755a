"""Sites that failed before a change, and still do. The change stays, but is not known to work."""

from swarmpy.model.objects import Release, Service
from swarmpy.plan.orchestrator import probes
from swarmpy.plan.releases import history
from swarmpy.state.cluster_state import ClusterState


def of_release(state: ClusterState, release: Release) -> str:
    """Return how a site of the release's stack still fails, or ""."""
    failures = (_lasting_failure(state, service) for service in _routed_services(state, release))
    return _checked_failure(release) or next(filter(None, failures), "")


def of_service(state: ClusterState, service: Service) -> str:
    """Return the same after a change to one service, whose site may be another service of its stack."""
    if service.view.routes:
        return _lasting_failure(state, service)
    release = history.latest(state, history.stack_of(service))
    return _checked_failure(release) if release and service.name in release.changed else ""


def _lasting_failure(state: ClusterState, service: Service) -> str:
    """Describe a route that is stored as failing, unless one of the running tasks has passed its probe.

    Either alone may be out of date: an agent probes ever more rarely, and the leader every 5 s.
    """
    if not (recorded := probes.recorded_failures(state, service)):
        return ""
    routes = (route for route in service.view.routes if route.address in recorded)
    return probes.describe_failure(routes, probes.task_answers(state, service))


def _checked_failure(release: Release) -> str:
    check = release.route_check
    return check.reason if check is not None and check.state == "passed" else ""


def has_recovered(state: ClusterState, release: Release) -> bool:
    """Return whether nothing says any longer that a site of the release's stack fails."""
    return not any(probes.recorded_failures(state, service) for service in _routed_services(state, release))


def _routed_services(state: ClusterState, release: Release) -> list[Service]:
    services = filter(None, map(state.service_named, history.specs_of(state, release)))
    return [service for service in services if service.view.routes]

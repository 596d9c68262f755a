"""How a stack's routes did just before a release. What failed then is not held against it."""

from collections.abc import Mapping

from swarmpy.features.stacks.plan.route_check.sample import Query, Sample, query_for
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import PassedProbe, Release, RouteBaseline, Service
from swarmpy.model.route_probes import passes
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import CHECKPOINT_INTERVAL, CHECKPOINTS, Outcomes, TaskTraffic
from swarmpy.plan.lookup.needs import serves_routes
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.orchestrator.probes import probed_routes, serving_tasks
from swarmpy.plan.orchestrator.update import ROLLBACK_COMPLETED
from swarmpy.plan.releases import history
from swarmpy.plan.traffic import trend
from swarmpy.plan.traffic.proportions import Proportion
from swarmpy.state.cluster_state import ClusterState

RECENT = int(CHECKPOINTS * CHECKPOINT_INTERVAL * SECOND)
LATEST = int(2 * CHECKPOINT_INTERVAL * SECOND)
"""How far back the `recent` and the `latest` requests of a busy task reach."""


def queries(state: ClusterState, release: Release, changed: set[str]) -> dict[str, Query]:
    """Return what to ask before a release of the services `changed` starts, by routed service.

    One that changes alone is left out, because its own update is judged.
    """
    if release.restores:
        return {}
    return {
        service.name: query_for(state, service, probed_routes(service))
        for service in owned(state, SERVICE, release.stack)
        if serves_routes(service) and changed - {service.name} and serving_tasks(state, service)
    }


def from_samples(
    now: int, state: ClusterState, release: Release, changed: set[str], samples: Mapping[str, Sample]
) -> tuple[RouteBaseline, ...]:
    """Return the baselines for a release of the services `changed`, given the answers to `queries`."""
    routed = filter(None, map(state.service_named, samples))
    found = {service.name: _baseline(now, state, service, samples[service.name]) for service in routed}
    found |= {one.service: one for one in _inherited_baselines(state, release, changed)}
    return tuple(found.values())


def _inherited_baselines(
    state: ClusterState, release: Release, changed: set[str]
) -> tuple[RouteBaseline, ...]:
    """Return the last release's baselines, if that neither passed nor was undone and this one tries again.

    Otherwise deploying a broken version twice would make it a success, and the target of later rollbacks.
    """
    earlier = (one for one in reversed(history.releases_of(state, release.stack)) if one.id != release.id)
    last = next(earlier, None)
    if release.restores or last is None or last.route_check is None or last.route_check.state == "passed":
        return ()
    is_unrelated = changed and last.changed and changed.isdisjoint(last.changed)
    updates = (one.update for one in map(state.service_named, last.changed) if one)
    is_undone = any(update and update.state == ROLLBACK_COMPLETED for update in updates)
    return () if is_unrelated or is_undone else last.route_check.baselines


def _last_failure(state: ClusterState, routed: Service) -> tuple[RouteBaseline, int] | None:
    """Return the service's baseline in the last release that its routes failed, and when that was undone."""
    undone_at = 0
    for release in reversed(history.releases_of(state, history.stack_of(routed))):
        check = release.route_check
        if check is None or check.state != "failed":
            undone_at = release.ended_at if release.restores else 0
            continue
        for service in filter(None, map(state.service_named, release.changed)):
            if service.update and service.update.state == ROLLBACK_COMPLETED:
                undone_at = max(undone_at, service.update.completed_at)
        for before in check.baselines:
            if before.service == routed.name:
                return before, max(undone_at, release.ended_at)
    return None


def _usual_failures(
    now: int, state: ClusterState, routed: Service, recent: Outcomes, latest: Outcomes
) -> Proportion:
    """Return the error rate without a failed release's requests, which would excuse the next bad one."""
    if failure := _last_failure(state, routed):
        before, undone_at = failure
        if now < undone_at + RECENT:
            recent = Outcomes(before.requests, before.failures)
        if now < undone_at + LATEST:
            latest = Outcomes()
    return trend.usual_failures(recent, latest, Outcomes())


def _baseline(now: int, state: ClusterState, service: Service, sample: Sample) -> RouteBaseline:
    serving = {task.id: task for task in serving_tasks(state, service)}
    current = sum((one for (_, key), one in sample.traffic.items() if key in serving), TaskTraffic())
    recent = sum((one.recent for one in sample.traffic.values()), Outcomes())
    rate = _usual_failures(now, state, service, recent, current.latest)
    # A probe that has stopped passing shows an outage, which the counted requests may not show yet.
    failing = {route for route, status in sample.statuses.items() if not passes(status)}
    passed_once = {route for task in serving.values() for route, best in task.status.answers if passes(best)}
    if failing & passed_once or (failing and not rate.total):
        rate = trend.ALREADY_DOWN
    probes = tuple(
        PassedProbe(route=route.address, health=route.health, status=sample.statuses[route.address])
        for route in probed_routes(service)
        if passes(sample.statuses.get(route.address, 0))
    )
    return RouteBaseline(
        service=service.name, probes=probes, requests=rate.total, failures=rate.hits, waiting=current.waiting
    )

"""The leader's judgement of the nodes' reports: failing routes, and ejected or replaced tasks."""

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from msgspec.structs import replace

from swarmpy.features.routes.plan import failures, overload, replacement, site_probes
from swarmpy.model.commands import RecordRouteHealth
from swarmpy.model.conditions import printable
from swarmpy.model.objects import Ejection, Replacement, RouteFailure, RouteHealth, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.route_health import PERIOD, PERIODS, EjectedTask, Query, Report, RouteReport
from swarmpy.model.streams.traffic import Outcomes
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.lookup.task_names import replica_on_node
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.probes import describe_status
from swarmpy.plan.problem_types import MINUTE
from swarmpy.plan.problems.services import assess
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState

KEPT_REPLACEMENTS = 100
CULPRIT_SHARE = 0.9
"""The share of a route's failures from which one task or node is named."""


@dataclass(frozen=True, slots=True)
class Survey:
    """The nodes' answers to `query` by node ID, and the IDs of the nodes that were asked in vain."""

    query: Query
    reports: Mapping[str, Report]
    missing: Collection[str] = ()
    probes: Mapping[str, site_probes.Result | None] = field(default_factory=dict)
    """`SiteProbes.results`."""


def next_query(state: ClusterState, reports: Mapping[str, Report], probed: Collection[str] = ()) -> Query:
    """Ask all nodes about what any has reported, and about the routes that are probed or failing."""
    routes = {one.route for health in state.route_health for one in health.failures}.union(probed)
    suspects: set[str] = set()
    for report in reports.values():
        routes.update(key for key, one in report.routes.items() if one.failures)
        suspects.update(key for key in report.ejected if key in state.tasks)
    routes &= {route.address for _, route in cluster_routes(state)}
    return Query(tuple(sorted(routes)), tuple(sorted(suspects)))


def plan(now: int, state: ClusterState, survey: Survey) -> Iterator[RecordRouteHealth]:
    """Yield a command for each service whose record is out of date."""
    routes: dict[str, list[str]] = {health.id: [] for health in state.route_health}
    for owner, route in cluster_routes(state):
        if route.needs_tasks and not owner.view.is_scaled_to_zero:
            routes.setdefault(owner.id, []).append(route.address)
    for key, addresses in sorted(routes.items()):
        service = state.services.get(key)
        if service is None:
            yield RecordRouteHealth(health=RouteHealth(id=key))
            continue
        stored = state.route_health.get(key) or RouteHealth(id=key)
        failing = (_route_failure(now, state, stored, address, survey) for address in addresses)
        ejections = _ejections(now, state, service, stored, survey) if addresses else ()
        health = replace(stored, failures=tuple(filter(None, failing)), ejections=ejections)
        if task := _task_to_replace(now, state, service, health, survey):
            new = Replacement(task=task.id, slot=str(task.slot_key), spec_version=task.spec_version, at=now)
            health = replace(health, replacements=(*health.replacements, new)[-KEPT_REPLACEMENTS:])
        if health != stored:
            yield RecordRouteHealth(health=health)


def _route_failure(
    now: int, state: ClusterState, stored: RouteHealth, address: str, survey: Survey
) -> RouteFailure | None:
    known = next((one for one in stored.failures if one.route == address), None)
    if address not in survey.query.routes:  # the nodes where it works have not reported on it
        return known
    reports = {key: one.routes[address] for key, one in survey.reports.items() if address in one.routes}
    serving = {task.id for task in state.tasks_of(stored.id) if replacement.is_serving(task)}
    if overload.serves_others(reports.values(), serving - {one.task for one in stored.ejections}):
        return known if _lacks_findings(state, survey) else None
    found = _lasting_failure(now, state, stored, known, address, reports, survey)
    cause = found.cause if found else ""
    if found and (limited := overload.at_limit(now, address, reports.values())):
        return found if cause == "limit" else limited
    if cause in ("", "limit"):
        return overload.judge(now, address, reports.values(), len(serving)) or found
    return found


def _lasting_failure(
    now: int,
    state: ClusterState,
    stored: RouteHealth,
    known: RouteFailure | None,
    address: str,
    reports: Mapping[str, RouteReport],
    survey: Survey,
) -> RouteFailure | None:
    periods = failures.add_up(reports.values())
    probe = survey.probes.get(address)
    if probe and probe.keeps_failing and not failures.serves_many(periods):
        known = known or _failure_by_probe(state.services[stored.id], address, probe, periods)
        return replace(known, probed=True)
    if known is not None and known.probed and address in survey.probes:
        has_passed = probe and probe.has_passed and probe.at > known.since
        has_ended = has_passed and not failures.failing_periods(periods)
        later = periods[: (now - known.since) // (PERIOD * SECOND)]
        return None if has_ended or failures.serves_many(later) else known
    if known is not None:
        is_silent = not any(one.requests for one in periods)
        is_unknown = _lacks_findings(state, survey) or (is_silent and _may_have_lost_requests(now, state))
        return None if failures.has_recovered(periods) and not is_unknown else known
    run = failures.failing_periods(periods)
    if not run or _is_known_gap(now, state, state.services[stored.id], reports.values()):
        return None
    seconds = (len(run) - 1) * PERIOD
    figures = f"in {seconds} s, {sum(run, Outcomes()).describe_failures()}"
    evidence = "; ".join(filter(None, (figures, _culprit(state, stored.id, reports))))
    return RouteFailure(route=address, since=now - seconds * SECOND, evidence=evidence)


def _failure_by_probe(
    service: Service, address: str, probe: site_probes.Result, periods: Sequence[Outcomes]
) -> RouteFailure:
    route = next(one for one in service.view.routes if one.address == address)
    seconds = (probe.at - probe.since) // SECOND
    figures = sum(periods, Outcomes()).describe_failures()
    evidence = f"{describe_status(route, probe.status)} for {seconds} s; in the last 5 minutes, {figures}"
    return RouteFailure(route=address, since=probe.since, evidence=evidence)


def _is_known_gap(now: int, state: ClusterState, service: Service, reports: Collection[RouteReport]) -> bool:
    """Return whether the route failed for lack of a task, and that has just ended or is a problem already."""
    failed = sum((Counter(one.failures) for one in reports), Counter[str]())
    if 2 * failed[""] < failed.total():
        return False
    if serving := list(filter(replacement.is_serving, state.tasks_of(service.id))):
        return all(now < task.state_since + MINUTE for task in serving)
    found = assess(now, state, service)
    return found.status.severity is not None and not found.unsupervised


def _lacks_findings(state: ClusterState, survey: Survey) -> bool:
    return any(node.description.has_route_findings for node in state.nodes if node.id in survey.missing)


def _may_have_lost_requests(now: int, state: ClusterState) -> bool:
    """Return whether a node went down or reconnected of late. Its count of requests ends with its daemon."""
    return any(now - node.status.since < PERIODS * PERIOD * SECOND for node in state.nodes)


def _culprit(state: ClusterState, service_id: str, reports: Mapping[str, RouteReport]) -> str:
    """Name the task, the tasks' node or the visitors' node that has nearly all of the failures."""
    tasks = {task.id: task for task in state.tasks_of(service_id)}
    has_several_hosts = len({one.node_id for one in tasks.values() if replacement.is_serving(one)}) > 1
    entries = sum(any(period.requests for period in one.periods) for one in reports.values())
    by_task, by_host, by_entry = (Counter[str]() for _ in range(3))
    total = 0
    for node_id, report in reports.items():
        for key, count in report.failures.items():
            total += count
            if entries > 1:
                by_entry[f"the failed requests came in through node {node_name(state, node_id)}"] += count
            if not key:
                by_host["no task accepts connections"] += count
            elif task := tasks.get(key):
                by_task[f"the failures are on task {replica_on_node(state, task)}"] += count
                if has_several_hosts:
                    by_host[f"the failures are on node {node_name(state, task.node_id)}"] += count
    found = (text for text, count in (by_task + by_host + by_entry).items() if count >= CULPRIT_SHARE * total)
    return next(found, "")


def _ejections(
    now: int, state: ClusterState, service: Service, stored: RouteHealth, survey: Survey
) -> tuple[Ejection, ...]:
    known = {one.task: one for one in stored.ejections}
    serving = sorted(filter(replacement.is_serving, state.tasks_of(service.id)), key=lambda task: task.id)
    found = [one for task in serving if (one := _ejection(now, task, known.get(task.id), survey))]
    return replacement.with_obstacles(state, service, found, stored.replacements) if found else ()


def _task_to_replace(
    now: int, state: ClusterState, service: Service, health: RouteHealth, survey: Survey
) -> Task | None:
    """Replace none while a node with findings is silent: it may have a request in progress on the task."""
    for ejection in health.ejections:
        task = state.tasks[ejection.task]
        own = _own_verdict(task, survey)
        if own is None or ejection.kept_because or is_evicted(task) or _lacks_findings(state, survey):
            continue
        is_due = replacement.is_due(now, service, task, ejection, own.failing_for * SECOND)
        if is_due and replacement.is_settled(now, state, service, health.replacements):
            return task
    return None


def _own_verdict(task: Task, survey: Survey) -> EjectedTask | None:
    """Return the verdict of the task's node. Another node's failed probe may be the network's fault."""
    return survey.reports.get(task.node_id, Report()).ejected.get(task.id)


def _ejection(now: int, task: Task, known: Ejection | None, survey: Survey) -> Ejection | None:
    if task.node_id in survey.missing:
        return known
    others = [one.ejected[task.id] for _, one in sorted(survey.reports.items()) if task.id in one.ejected]
    if task.node_id in survey.reports:  # otherwise it is down, and the others' probes are all there is
        others = [one for one in others if one.cause == "requests"]
    verdict = _own_verdict(task, survey) or next(iter(others), None)
    if verdict is None:
        return None
    cause = verdict.cause
    if cause == "unavailable" and any(task.id in one.busy for one in survey.reports.values()):
        cause = "busy"
    if known is not None and known.cause == cause:
        return known
    since = known.since if known else now
    evidence = printable(verdict.evidence)
    return Ejection(task=task.id, since=since, cause=cause, cause_since=now, evidence=evidence)

"""Reports on autoscaling: the lines for `explain`, and the attributes of events."""

from collections.abc import Iterator
from datetime import UTC, datetime

from swarmpy.model.objects import AutoscaleStatus, Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.autoscale_policy import Target, policy_of, targets
from swarmpy.plan.scheduler.explain import format_bytes, format_cpus
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids


def autoscale_notes(_now: int, _state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the service's policy, what holds it back at present, and its latest decisions."""
    if (policy := policy_of(service.view)) is None:
        return
    goals = " and ".join(map(_describe, targets(service.view, policy)))
    yield (
        f"autoscaling between {policy.min} and {policy.max} replicas, for {goals}; "
        f"scales down after {policy.window / SECOND:g} s below the target"
    )
    status = service.autoscale or AutoscaleStatus()
    if status.reason:
        yield f"autoscaling is {status.state} since {_time(status.since)}: {status.reason}"
    for item in status.decisions:
        yield f"autoscaled from {item.old} to {item.new} at {_time(item.at)}: {item.reason}"


def autoscale_events(old: ClusterState, new: ClusterState) -> Iterator[tuple[Service, dict[str, str]]]:
    """Yield each service that the autoscaler scaled or whose status it changed, with event attributes."""
    for key in sorted(changed_ids(old.services, new.services)):
        previous = old.services.get(key)
        service = new.services.get(key)
        if previous is None or service is None or (status := service.autoscale) is None:
            continue
        before = previous.autoscale or AutoscaleStatus()
        if status.scaled_at != before.scaled_at:
            last = status.decisions[-1]
            counts = {"replicas.old": str(last.old), "replicas.new": str(last.new)}
            yield service, {"state": status.state, "reason": last.reason, **counts}
        elif (status.state, status.reason) != (before.state, before.reason):
            yield service, {"state": status.state, "reason": status.reason}


def _describe(target: Target) -> str:
    amount = f"{format_cpus(target.base)} CPU" if target.resource == "cpu" else format_bytes(target.base)
    if target.reservation:
        base = f"the reservation ({amount})"
    elif target.limit:
        base = f"the limit ({amount})"
    else:
        base = "one core"
    return f"{target.resource} at {target.percent}% of {base}"


def _time(instant: int) -> str:
    return f"{datetime.fromtimestamp(instant // SECOND, UTC):%Y-%m-%d %H:%M:%S} UTC"

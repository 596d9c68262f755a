"""Records a verdict on a release's routes, and applies the failure actions of the services that it changed.

The routes do not show which service is at fault. Their verdict therefore never starts a database's older
image, which could damage the data that the newer image has converted.
"""

from msgspec.structs import replace

from swarmpy.features.stacks.plan.releases.ledger import Ledger
from swarmpy.model.commands import JudgeRelease
from swarmpy.model.objects import Release, Service
from swarmpy.plan.lookup.needs import declared_behind
from swarmpy.plan.orchestrator.probes import record_failures, serving_tasks
from swarmpy.plan.orchestrator.update import COMPLETED
from swarmpy.plan.orchestrator.update_failures import (
    PAUSED,
    UPDATING,
    downgrade_note,
    fail_update,
    foreign_data,
    migration_note,
    return_advice,
)
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.checkpoints import image_of
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def record(ledger: Ledger, command: JudgeRelease) -> None:
    """Apply the command, unless the release's check has ended."""
    release = ledger.state.releases.get(command.id)
    if release is None or release.route_check is None or not release.awaits_verdict:
        return
    suspects = _suspects(ledger.state, release, command.service) if command.state == "failed" else []
    tasks = tuple(task.id for service in suspects for task in serving_tasks(ledger.state, service)[:1])
    check = replace(release.route_check, state=command.state, reason=command.reason, tasks=tasks)
    check = replace(check, baselines=check.baselines or command.baselines)
    if command.answered_after is not None:
        check = replace(check, answered_after=command.answered_after)
    ledger.put(replace(release, route_check=check))
    for routed in filter(None, (ledger.state.service_named(one.service) for one in check.baselines)):
        ledger.apply(record_failures(ledger.now, ledger.state, routed, command.statuses))
    for service in suspects:
        ledger.apply(_fail(ledger.now, ledger.state, release, service, f"because {command.reason}"))


def _suspects(state: ClusterState, release: Release, name: str) -> list[Service]:
    """Return the updated services whose failure action applies when the routed service `name` fails.

    If the release changed that service or one behind it (see `declared_behind`), the other services are left
    alone, unless they set a failure action.
    """
    routed = state.service_named(name)
    parts = {one.name for one in (routed, *declared_behind(state, routed))} if routed else set()
    changed = filter(None, map(state.service_named, release.changed))
    started = (one for one in changed if one.update and one.update.started_at >= release.created_at)
    updated = [one for one in started if one.update and one.update.state in (UPDATING, COMPLETED)]
    if parts.isdisjoint(release.changed):
        return updated
    return [one for one in updated if one.name in parts or one.view.sets_failure_action]


def _fail(now: int, state: ClusterState, release: Release, service: Service, reason: str) -> list[Change]:
    """Fail a service's update, even if it has completed.

    An update completes before the verdict, because the services that depend on it cannot wait that long.
    """
    assert service.update is not None
    reopened = replace(service.update, state=UPDATING, completed_at=0)
    source = foreign_data(state, service)
    is_upgrade = source and image_of(service.spec) != image_of(service.previous_spec)
    is_major = downgrade_note(state, service, service.previous_spec)
    if not is_upgrade or is_major or service.view.update.failure_action == "continue":
        return list(fail_update(now, state, replace(service, update=reopened), reason).changes)
    message = f"update paused {reason}; {migration_note(source, _undo_command(state, release, service))}"
    message += return_advice(state, service)
    return [Put(replace(service, update=replace(reopened, state=PAUSED, message=message)), message)]


def _undo_command(state: ClusterState, release: Release, service: Service) -> str:
    if target := history.last_successful(state, release.stack, release.number):
        return f"swarmpy stack rollback --to {target.number} {release.stack}"
    return f"swarmpy service rollback {service.name}"


def kept_services(state: ClusterState, target: Release) -> list[str]:
    """Return the services that an automatic rollback to `target` must leave as they are.

    Each is a database that got a new image in a release that failed its route check, and still has that
    image.
    """
    old = history.specs_of(state, target)
    kept = set()
    for release in history.releases_of(state, target.stack):
        if release.number <= target.number or not release.route_failure:
            continue
        for name, spec in history.specs_of(state, release).items():
            service = state.service_named(name)
            if service is None or name not in old or not foreign_data(state, service):
                continue
            if old[name].image not in (spec.image, image_of(service.spec)):
                kept.add(name)
    return sorted(kept)

"""Puts a stack's present settings on the specs that a rollback restores."""

import dataclasses

from msgspec.structs import replace

from swarmpy.features.stacks.plan import ports
from swarmpy.features.stacks.plan.deploy.model import Remarks, Stack, StackError
from swarmpy.features.stacks.plan.settings import deployment, report, stored
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels.routes import PROTECTIONS
from swarmpy.model.objects import Release, RouteSetting, StackSettings
from swarmpy.model.specs import service_view
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.releases import history
from swarmpy.plan.releases.specs import text_of
from swarmpy.plan.settings import specs
from swarmpy.plan.settings.routes import NO_SETTING
from swarmpy.state.changes import Delete
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.stacks.plan.label_routes import choice


def apply(state: ClusterState, target: Release, stack: Stack, *, keeps_counts: bool) -> Stack:
    """Return `stack`, which has the specs that `target` declared, with settings applied. Raises StackError.

    Without `keeps_counts`, the replica counts that were set by hand return to those of the target's time.
    """
    settings = stored.of(state, stack.name)
    if previous := before_failure(state, stack.name):
        settings = _with_ended(settings, stored.of_release(previous))
    elif not keeps_counts:
        counts = {name: count for name, count in stored.of_release(target).replicas.items() if count}
        stops = {name: count for name, count in settings.replicas.items() if not count}
        settings = replace(settings, replicas=counts | stops)
    actual = _texts(state, target)
    if not previous:
        stack = _with_label_protections(state, stack, settings)
    applied = _with_renamed_services(state, stack, settings, actual)
    assert applied.settings is not None
    settings = replace(applied.settings, routes=settings.routes)
    texts = {service_view(text).name: text for text, _ in applied.services}
    if previous:
        texts = _with_earlier_routes(state, settings, texts, _texts(state, previous))
    running = specs.running_specs(state, stack.name)
    present = [route for spec in running.values() for route in spec.routes]
    remarks = dict(applied.remarks)
    services = []
    for declared, auth in stack.services:
        view = service_view(declared)
        services.append((specs.with_listeners(texts[view.name], actual[view.name], present), auth))
        if services[-1][0] != declared:
            settings = replace(settings, declared=settings.declared | {view.name: specs.declared_by(view)})
        warnings = report.returned_values(running.get(view.name, view), view)
        remarks[view.name] = remarks.get(view.name, Remarks()).extended(warnings=warnings)
    stack = dataclasses.replace(stack, services=tuple(services), settings=settings, remarks=remarks)
    if previous or not (settings.routes or settings.protections):
        return stack
    # An old port could bypass a route's protection, or be a port that the routes use now.
    return ports.without_private(state, stack)


def before_failure(state: ClusterState, stack: str) -> Release | None:
    """If the stack's latest release is atomic and has failed, return the one before it."""
    *earlier, last = history.releases_of(state, stack)
    if last.state != "failed" or not last.atomic:
        return None
    return next((one for one in reversed(earlier) if one.specs), None)


def _with_label_protections(state: ClusterState, stack: Stack, settings: StackSettings) -> Stack:
    """Apply the labels' protections to the routes that `stack follow` has stored, but no commit
    has deployed.
    """
    served = {one.address for spec in specs.running_specs(state, stack.name).values() for one in spec.routes}
    pending = {address for address, one in settings.routes.items() if one.service} - served
    if not pending or choice.stored(state, stack.name):
        return stack
    stack, decision = choice.apply(state, stack, settings, may_ask=False)
    for name, text in decision.outcome.errors:
        raise StackError("service", name, InvalidArgument(text))
    return stack


def _texts(state: ClusterState, release: Release) -> dict[str, str]:
    return {name: text_of(spec) for name, spec in history.specs_of(state, release).items()}


def _with_ended(settings: StackSettings, before: StackSettings) -> StackSettings:
    """Return the settings, with those from `before` that the failed release has ended put back."""
    given = dict(settings.routes)
    for address, old in before.routes.items():
        new = given.get(address, NO_SETTING)
        ended = {key: values for key, values in old.options.items() if key not in PROTECTIONS}
        if ended and not new.replaces and (new.service or not old.service):
            given[address] = replace(new, options=ended | new.options)
    return replace(settings, routes=given, replicas=before.replicas, suspended=before.suspended)


def _with_renamed_services(
    state: ClusterState, stack: Stack, settings: StackSettings, actual: dict[str, str]
) -> Stack:
    """Apply the settings to the restored specs.

    If a flag's route leads to a service that the target lacks, it goes to the service that had the route
    then.
    """
    holders = {route.address: name for name, text in actual.items() for route in service_view(text).routes}
    given = dict(settings.routes)
    for address, setting in settings.routes.items():
        if setting.service and setting.service not in actual and address in holders:
            given[address] = replace(setting, service=holders[address])
    kept = {*actual, *(one.service for one in given.values())}
    removals = [
        Delete("service", one.id) for one in owned(state, SERVICE, stack.name) if one.name not in kept
    ]
    return deployment.apply(state.with_changes(removals), stack, replace(settings, routes=given), "rollback")


def _with_earlier_routes(
    state: ClusterState, settings: StackSettings, texts: dict[str, str], earlier: dict[str, str]
) -> dict[str, str]:
    """Return the specs with the routes from before a failure, since a new route may have caused the failure.

    Those routes get the present protections. The other settings stay stored, and the next release tries them
    again.
    """
    guards = {
        address: RouteSetting(
            options={key: one for key, one in setting.options.items() if key in PROTECTIONS}
        )
        for address, setting in settings.routes.items()
    }
    _, guarded = specs.apply(state, replace(settings, routes=guards), earlier, "rollback")
    return {
        name: specs.with_routes(text, service_view(guarded.get(name, text)).routes)
        for name, text in texts.items()
    }

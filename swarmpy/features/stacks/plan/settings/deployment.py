"""Applies a stack's settings to a deployment or a rollback, and adds what they do to its output."""

import dataclasses
import re
from collections.abc import Collection, Iterable, Iterator, Mapping

from msgspec.structs import replace

from swarmpy.features.stacks.plan.deploy.model import Remarks, Stack, StackError
from swarmpy.features.stacks.plan.label_routes.guard import with_protections
from swarmpy.features.stacks.plan.settings import report, stored
from swarmpy.model.commands import ChooseOverride, Result
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import routes
from swarmpy.model.objects import OverrideChoice, StackSettings
from swarmpy.model.specs import ServiceSpec, service_view
from swarmpy.plan import levels
from swarmpy.plan.declaration import ROUTINE, Admitted, Declaration, Permission
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.lookup.routes import taken
from swarmpy.plan.lookup.stacks import is_followed
from swarmpy.plan.releases import route_protection
from swarmpy.plan.settings import changes, specs
from swarmpy.plan.settings.routes import NO_SETTING, Merge, by_address, options
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.stacks.plan.copies import adapt, hosts

_FILE_NAME = re.compile(r"(docker-)?compose(\.override)?\.ya?ml")


def listed(state: ClusterState, stack: str) -> list[report.Item]:
    """Return a stack's settings as they are shown."""
    running = specs.running_specs(state, stack)
    return _items(state, stored.of(state, stack), running)


def _items(
    state: ClusterState, settings: StackSettings, views: Mapping[str, ServiceSpec]
) -> list[report.Item]:
    if (clone := state.clones.get(settings.id)) is not None:
        settings = hosts.shown(clone, settings)
    return report.items(settings, views, is_followed=is_followed(state, settings.id))


def with_flags(
    state: ClusterState, stack: str, added: Iterable[str], removed: Collection[str], *, is_admin: bool = True
) -> StackSettings:
    """Return a stack's settings after `--route` and `--route-rm`. Raises ClusterError."""
    settings = stored.of(state, stack)
    given = [(f"{stack}_{key}", text) for key, texts in map(changes.parse, added) for text in texts]
    addresses = set(map(changes.address_to_remove, removed))
    if not given and not addresses:
        return settings
    running = specs.running_specs(state, stack)
    known = {*settings.routes, *settings.protections}
    known.update(route.address for spec in running.values() for route in spec.routes)
    if unknown := addresses - known:
        present = ", ".join(sorted(known)) or "none"
        raise InvalidArgument(f"--route-rm: {min(unknown)} is no route of stack {stack}; it has: {present}")
    for flag in removed:
        key = flag.partition(",")[0].rpartition("=")[0]
        setting = settings.routes.get(changes.address_to_remove(flag), NO_SETTING)
        if key and setting.service not in ("", f"{stack}_{key}"):
            raise InvalidArgument(f"--route-rm: that route leads to service {setting.service}, not to {key}")
    settings = changes.with_routes(changes.without_routes(settings, addresses), given)
    _check_certificates(settings, {routes.parse_route(text).host for _, text in given})
    # Only an admin gets this check. A deployer must not learn another stack's routes, and admission refuses a
    # conflict anyway.
    if is_admin:
        for address in (routes.parse_route(text).address for _, text in given):
            if address not in known:
                settings = _taking_over(state, settings, address)
    return settings


def with_override(
    state: ClusterState, settings: StackSettings, choice: OverrideChoice | None
) -> StackSettings:
    """Return the settings after a deployment that has made this choice, if any. Raises InvalidArgument.

    In a followed stack, a deployment by hand lasts only until the next commit, so it chooses nothing.
    """
    if choice is None or is_followed(state, settings.id) or not levels.gate_is_open(state):
        return settings
    if not all(map(_FILE_NAME.fullmatch, (choice.base, choice.override))):
        raise InvalidArgument("invalid Override: use the names of Compose's default files")
    return replace(settings, override=choice)


def _choose_override(_now: int, state: ClusterState, command: ChooseOverride) -> Admitted:
    settings = with_override(state, stored.of(state, command.stack), command.choice)
    return [*stored.put(state, settings)], Result(id=command.stack)


def _check_certificates(settings: StackSettings, hosts: set[str]) -> None:
    """Refuse routes of one host that differ in `tls`, since they would make every later commit fail."""
    for host in sorted(hosts):
        given = (
            one for key, one in settings.routes.items() if one.replaces and key.partition("/")[0] == host
        )
        if len({one.options.get("tls") for one in given}) > 1:
            raise InvalidArgument(
                f"invalid --route: the routes of {host} differ in tls: a host has one certificate"
            )


def _taking_over(state: ClusterState, settings: StackSettings, address: str) -> StackSettings:
    """Give a route with `after` the restrictions of the route that it takes over.

    Raises AlreadyExists if the route conflicts with another stack's route, because every commit would then
    fail.
    """
    setting = settings.routes[address]
    for service in state.services:
        for route in (one for one in service.requested.view.routes if one.address == address):
            if setting.options.get("after") != (service.name,):
                raise taken(address, service.name)
            inherited = {key: values for key, values in options(route).items() if key in routes.RESTRICTIONS}
            setting = replace(setting, options=inherited | setting.options)
    return replace(settings, routes=settings.routes | {address: setting})


def loosened(state: ClusterState, settings: StackSettings) -> Iterator[str]:
    """Describe the routes that have less protection once new settings apply, as with the next commit."""
    running = {name: spec.routes for name, spec in specs.running_specs(state, settings.id).items()}
    merged, _ = Merge(settings, running, {}, running, ()).run()
    for name, found in merged.items():
        yield from route_protection.loosened(running[name], found, by_address(running).values())


def apply(
    state: ClusterState,
    stack: Stack,
    settings: StackSettings,
    occasion: specs.Occasion,
    *,
    is_whole: bool = True,
) -> Stack:
    """Return the stack with `settings` applied to its specs, and with the settings that its release stores.

    `is_whole` is False if more of the stack's services may follow, as they do from Docker's CLI. Raises
    StackError.
    """
    settings = with_protections(settings, stack.label_protections)
    if (clone := state.clones.get(stack.name)) is not None:
        settings = hosts.protected(clone, settings)
        stack = adapt.adapt(state, clone, stack, settings)
    texts = {service_view(text).name: text for text, _ in stack.services}
    written = dict(texts)
    try:
        settings, texts = specs.apply(state, settings, texts, occasion)
    except InvalidArgument as error:
        raise StackError("stack", stack.name, error) from None
    running = specs.running_specs(state, stack.name)
    views = {name: service_view(text) for name, text in texts.items()}
    after = views if stack.prune else running | views
    _check_routed_services(state, settings, views, running.keys() - after.keys(), occasion)
    old = listed(state, stack.name)
    new = _items(state, settings, after)
    addresses = {route.address for spec in after.values() for route in spec.routes}
    remarks = dict(stack.remarks)
    for name, view in views.items():
        gone = [one for one in running.get(name, view).routes if one.address not in addresses]
        notes = (*report.notes(name, old, new), *(report.removal(name, route) for route in gone))
        ignored = report.outranked(
            settings, service_view(written[name]), view, is_followed=is_followed(state, stack.name)
        )
        warnings = [] if occasion == "rollback" else list(ignored)
        may_refuse = is_whole and occasion != "rollback"
        warnings += _check_forward_auth(state, stack.name, view, after, may_refuse=may_refuse)
        remarks[name] = remarks.get(name, Remarks()).extended(notes=notes, warnings=warnings)
    services = tuple((texts[service_view(text).name], auth) for text, auth in stack.services)
    return dataclasses.replace(stack, services=services, settings=settings, remarks=remarks)


def _check_forward_auth(
    state: ClusterState,
    stack: str,
    spec: ServiceSpec,
    planned: Mapping[str, ServiceSpec],
    *,
    may_refuse: bool,
) -> Iterator[str]:
    """Warn of each `forward-auth` whose service cannot be asked. Raises StackError for a new one."""
    old = state.service_named(spec.name)
    known = {(one.address, one.forward_auth) for one in old.requested.view.routes} if old else set()
    for route in spec.routes:
        if problem := forward_auth.obstacle(state, stack, route, planned):
            if may_refuse and (route.address, route.forward_auth) not in known:
                raise StackError("service", spec.name, FailedPrecondition(problem))
            yield f"requests get 503 for now, because {problem}"


def _check_routed_services(
    state: ClusterState,
    settings: StackSettings,
    names: Collection[str],
    pruned: Collection[str],
    occasion: specs.Occasion,
) -> None:
    """Refuse a file that lacks the service of a new route, or that prunes the service of a flag's route.

    A new route must be part of the release, because that is where its grant is checked.
    """
    if occasion == "rollback":
        return
    earlier = stored.of(state, settings.id).routes
    for address, setting in settings.routes.items():
        is_new = address not in earlier or earlier[address].service != setting.service
        if setting.service and setting.service not in names and (is_new or setting.service in pruned):
            command = "follow" if is_followed(state, settings.id) else "deploy"
            message = (
                f"route {address} leads to service {setting.service}, which the file does not have: add it, "
                f"move the route with 'swarmpy stack {command} --route SERVICE={address} {settings.id}', or "
                "remove it with --route-rm"
            )
            raise StackError("stack", settings.id, FailedPrecondition(message))


def check_routes(state: ClusterState, stack: Stack, removed: Iterable[str]) -> None:
    """Raise StackError if `stack deploy` would lose a host by accident, or keep a route in `removed`.

    A host is lost by accident if its last route goes without `--route-rm` or `--prune`, and no new host is
    added.
    """
    views = {view.name: view for view in (service_view(text) for text, _ in stack.services)}
    asked = set(map(changes.address_to_remove, removed))
    addresses = {route.address for spec in views.values() for route in spec.routes}
    if declared := (asked & addresses) - stored.of(state, stack.name).routes.keys():
        message = f"--route-rm: the file has the route {min(declared)}: remove it there too"
        raise StackError("stack", stack.name, InvalidArgument(message))
    if stack.prune or any(map(specs.has_invalid_routes, views.values())):
        return
    running = specs.running_specs(state, stack.name)
    if _hosts(views) - _hosts(running):
        return
    before = {route.address: route.host for spec in running.values() for route in spec.routes}
    hosts = _hosts(running | views)
    others = (one.requested.view for one in state.services if one.name not in running)
    moved = {route.address for spec in others for route in spec.routes}
    if lost := sorted(key for key, host in before.items() if host not in hosts and key not in asked | moved):
        flags = " ".join(f"--route-rm {address}" for address in lost)
        message = (
            f"it would take {', '.join(lost)} offline, because the files no longer have that route: if one "
            f"with `x-routes` is missing, add it with -c. To remove the route, add {flags}"
        )
        raise StackError("stack", stack.name, FailedPrecondition(message))


def _hosts(found: Mapping[str, ServiceSpec]) -> set[str]:
    return {route.host for spec in found.values() for route in spec.routes}


COMMANDS = (Declaration(ChooseOverride, _choose_override, Permission.OWN_FOLLOW, audit=ROUTINE),)

"""Describes a stack's settings. Viewers may read the texts, so they show no network, user name or hash."""

import shlex
from collections.abc import Iterator, Mapping
from typing import NamedTuple

from swarmpy.features.stacks.plan.deploy.diff import differences
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import NONE, PROTECTIONS, Route
from swarmpy.model.objects import Declared, RouteOptions, StackSettings
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.access.masking import is_harmless
from swarmpy.plan.admission import choices
from swarmpy.plan.lookup.choices import applying
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.settings.routes import NO_SETTING, options
from swarmpy.plan.settings.specs import routes_in
from swarmpy.state.cluster_state import ClusterState

_VARIABLE = "TaskTemplate.ContainerSpec.Env["


class Item(NamedTuple):
    """One setting.

    `kind` is route, a route's option, stopped, scaled, suspended, default, reading, override or choice.
    """

    service: str
    """The name of the service, or "" for the whole stack and for a route that no service has now."""
    kind: str
    route: str
    summary: str
    command: str
    """The command that ends the setting."""
    from_file: bool = False
    """Whether the setting is a protection from an earlier file, which the present release's file lacks."""


def items(settings: StackSettings, specs: Mapping[str, ServiceSpec], *, is_followed: bool) -> list[Item]:
    """Return the settings of a stack whose services have these specs."""
    holders = {route.address: (name, route) for name, spec in specs.items() for route in spec.routes}
    verb = "follow" if is_followed else "deploy -c FILE"
    found: list[Item] = []
    for address in sorted({*settings.routes, *settings.protections}):
        service, route = holders.get(address, ("", None))
        declared = routes_in(settings.declared[service]) if service in settings.declared else [route]
        in_file = next((options(one) for one in declared if one and one.address == address), {})
        remove = f"swarmpy stack {verb} --route-rm {shlex.quote(address)} {settings.id}"
        found += _of_address(settings, address, service, in_file, remove)
    for name, count in sorted(settings.replicas.items()):
        if name in specs:
            command = f"swarmpy service scale {name}={settings.declared.get(name, Declared()).replicas or 1}"
            found.append(
                Item(name, "scaled" if count else "stopped", "", f"{name} scaled to {count}", command)
            )
    for name in sorted(specs.keys() & set(settings.suspended)):
        command = f"swarmpy service update --schedule-suspend false {name}"
        found.append(Item(name, "suspended", "", f"{name} suspended", command))
    return sorted(found, key=lambda item: item.service)


def choice_items(state: ClusterState, stack: str) -> Iterator[Item]:
    """Yield the choices of a stack and of its services, with those that a preview inherits."""
    names = {("stack", stack), *((item.scope, item.name) for item in choices.of_stack(state, stack))}
    names.update(("service", service.name) for service in owned(state, SERVICE, stack))
    for scope, name in sorted(names):
        for one in applying(state, scope, name):
            yield Item(name if scope == "service" else "", "choice", "", one.summary, one.removal)


def _of_address(
    settings: StackSettings, address: str, service: str, in_file: RouteOptions, remove: str
) -> Iterator[Item]:
    setting = settings.routes.get(address, NO_SETTING)
    flags = setting.options
    if setting.service:
        shown = [_option(key, values) for key, values in flags.items() if key not in routes.EDITABLE]
        yield Item(setting.service, "route", address, f"route {','.join([address, *shown])}", remove)
    kept = {
        key: values
        for key, values in settings.protections.get(address, {}).items()
        if values and values != in_file.get(key) and key not in flags
    }
    for key, values in (flags | kept).items():
        is_lift = key in routes.RESTRICTIONS and values in ((), (NONE,))
        if setting.service and not is_lift and not (values and key in routes.EDITABLE):
            continue
        command = remove
        if service and key in routes.EDITABLE and not is_lift:
            ending = routes.RESTRICTIONS.get(key) or "".join(in_file.get(key, ())) or routes.reset_text(key)
            command = (
                f"swarmpy service update --route-add {shlex.quote(f'{address},{key}={ending}')} {service}"
            )
        summary = f"{address} with {_option(key, () if is_lift else values)}"
        if key == "maintenance" and values:
            summary = f"{address} in maintenance"
        yield Item(service, key, address, summary, command, key in kept)


def _option(key: str, values: tuple[str, ...]) -> str:
    if values:
        return key if key in PROTECTIONS else f"{key}={values[0]}"
    return f"{key}={routes.reset_text(key) if key in routes.EDITABLE else 'its default'}"


def notes(service: str, before: list[Item], after: list[Item]) -> Iterator[str]:
    """Yield which of a service's settings apply and how to end them, and which have ended."""
    for item in after:
        # A route needs no note, because the deployment's output ends with its URL.
        if item.service == service and item.kind != "route":
            verb = "lifts" if item.kind in PROTECTIONS and "--route-add" in item.command else "ends"
            yield f"a setting applies ({item.summary}): '{item.command}' {verb} it"
    remaining = {(item.kind, item.route or item.service) for item in after}
    for item in before:
        has_ended = (item.kind, item.route or item.service) not in remaining
        if item.service == service and has_ended and item.kind != "scaled" and not item.from_file:
            yield f"a setting ends ({item.summary})"


def outranked(
    settings: StackSettings, written: ServiceSpec, result: ServiceSpec, *, is_followed: bool
) -> Iterator[str]:
    """Warn of each protection in a file that a flag keeps from taking effect."""
    actual = {route.address: options(route) for route in result.routes}
    for route in (one for one in written.routes if one.address in actual):
        setting = settings.routes.get(route.address, NO_SETTING)
        flags = f"--route-rm {shlex.quote(route.address)}"
        if setting.replaces:
            flags += " --route SERVICE=ROUTE"
        for key, values in options(route).items():
            if (
                key in PROTECTIONS
                and key != "deny"  # a file's and a flag's `deny` are combined
                and key in setting.options
                and values != actual[route.address].get(key)
            ):
                yield (
                    f"the file's {key} for {route.address} has no effect, because a flag outranks it: to use "
                    f"it, run 'swarmpy stack {'follow' if is_followed else 'deploy'} {flags} {settings.id}'"
                )


def removal(service: str, route: Route) -> str:
    """Say that a deployment removes a route, and how to get it back."""
    shown = (f"{key}={'...' if key in PROTECTIONS else value}" for key, value in routes.options_of(route))
    text = shlex.quote(",".join((route.address, *shown))).replace("'", '"')
    command = f"swarmpy service update --route-add {text} {service}"
    return f"route {route.address} is removed: '{command}' brings it back"


def returned_values(present: ServiceSpec, earlier: ServiceSpec) -> Iterator[str]:
    """Warn of the earlier values that a rollback restores, except those that are clearly not credentials."""
    changed = (item for item in differences(present, earlier) if item.new is not None)
    values = {
        one.path.removeprefix(_VARIABLE)[:-1]: one.new for one in changed if one.path.startswith(_VARIABLE)
    }
    names = [name for name, value in values.items() if not is_harmless(name, str(value))]
    revisions = {file.id for file in present.task_template.container.files}
    files = earlier.task_template.container.files
    names += (f"secret {file.name}" for file in files if file.kind == "secret" and file.id not in revisions)
    if names:
        yield (
            f"the rollback returns {', '.join(names)} to an earlier value: if that was revoked, set the "
            "present one again"
        )

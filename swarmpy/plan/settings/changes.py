"""How an operator changes a stack's settings: with `--route` and `--route-rm`, or by editing a service."""

import re
from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import NONE, PROTECTIONS, Route
from swarmpy.model.objects import Declared, RouteOptions, RouteSetting, StackSettings
from swarmpy.model.specs import ServiceSpec
from swarmpy.plan.settings.routes import NO_SETTING, options
from swarmpy.plan.settings.specs import declared_by, routes_in

_SERVICE = re.compile(r"[A-Za-z0-9._-]{1,63}")
_FORM = "write SERVICE=ROUTE, as in web=shop.example.com or web=shop.example.com,port=8000"
_OUTLAST = (*routes.RESTRICTIONS, "maintenance", "max-requests")
"""The options that a route keeps when `--route` gives it again, as a CI pipeline does with each
deployment.
"""


def parse(flag: str) -> tuple[str, list[str]]:
    """Return the service and the texts of the routes in SERVICE=ROUTE. Raises InvalidArgument, without the
    text: it may contain a password's hash.
    """
    service, _, rest = flag.partition("=")
    if not rest or not _SERVICE.fullmatch(service):
        raise InvalidArgument(f"invalid --route: {_FORM}")
    try:
        routes.parse(rest)
    except ValueError as error:
        raise InvalidArgument(f"invalid --route for service {service}: {error}") from None
    return service, routes.split_routes(rest)


def address_to_remove(flag: str) -> str:
    """Return the address in `[SERVICE=]HOST[/PATH]`. Raises InvalidArgument."""
    try:
        return routes.parse_route(flag.partition(",")[0].rpartition("=")[2]).address
    except ValueError as error:
        raise InvalidArgument(f"invalid --route-rm: {error}") from None


def with_routes(settings: StackSettings, added: Iterable[tuple[str, str]]) -> StackSettings:
    """Return the settings after `--route`, given each route's service and valid text. Raises InvalidArgument.

    A route replaces the one with its host and path, whichever service that had.
    """
    new: dict[str, RouteSetting] = {}
    for service, text in added:
        route = routes.parse_route(text)
        old = settings.routes.get(route.address, NO_SETTING).options
        flags = {key: values for key, values in old.items() if key in _OUTLAST}
        flags |= {key: () for key, _ in routes.split_options(text) if key in _OUTLAST} | options(route)
        if "deny" in flags:
            earlier = (NONE,) if "deny" in routes.lifted(text) else old.get("deny", ())
            flags["deny"] = tuple(dict.fromkeys((*earlier, *route.deny)))
        setting = RouteSetting(service=service, replaces=True, options=flags)
        if new.setdefault(route.address, setting) != setting:
            raise InvalidArgument(f"invalid --route: {route.address} is given twice: keep one")
    return replace(settings, routes=settings.routes | new, closes_ports=settings.closes_ports or bool(new))


def without_routes(settings: StackSettings, addresses: Collection[str]) -> StackSettings:
    """Return the settings without any route or protection for these addresses."""
    return replace(
        settings,
        routes={key: one for key, one in settings.routes.items() if key not in addresses},
        protections={key: one for key, one in settings.protections.items() if key not in addresses},
    )


def with_edit(
    settings: StackSettings, old: ServiceSpec, new: ServiceSpec, shared: Collection[str] = ()
) -> StackSettings:
    """Return the settings after an operator has changed a service's spec.

    `shared` has the addresses of the stack's other services, one of which may be taking a route over.
    """
    name = new.name
    before = declared_by(old)
    after = declared_by(new)
    declared = settings.declared.get(name, before)
    if before == after:
        return settings
    earlier = {route.address: route for route in old.routes}
    removed = earlier.keys() - {route.address for route in new.routes}
    ended = [
        key for key in removed if key not in shared or settings.routes.get(key, NO_SETTING).service == name
    ]
    settings = without_routes(settings, ended)
    in_file = {route.address: route for route in routes_in(declared) if route.address not in removed}
    for route in new.routes:
        if route != earlier.get(route.address):
            settings = _with_route(settings, name, earlier.get(route.address), route, in_file)
    declared = replace(declared, routes=routes.format_routes(in_file.values()))
    return _with_stops(replace(settings, declared=settings.declared | {name: declared}), name, before, after)


def _with_route(
    settings: StackSettings, service: str, old: Route | None, new: Route, in_file: Mapping[str, Route]
) -> StackSettings:
    address = new.address
    setting = settings.routes.get(address, NO_SETTING)
    if old is None:
        setting = RouteSetting(service=service)
    before = options(old) if old else {}
    after = options(new)
    declared = options(in_file[address]) if address in in_file else {}
    flags: RouteOptions = dict(setting.options)
    kept = dict(settings.protections.get(address, {}))
    for key in sorted(before.keys() | after.keys()):
        values = after.get(key, ())
        was = before.get(key, ())
        if values == was:
            continue
        flags[key] = values
        if key == "deny" and set(was) <= set(values):
            flags[key] = (*setting.options.get(key, ()), *(one for one in values if one not in was))
        elif key in PROTECTIONS:
            kept[key] = ()
            if key == "deny" and (key in declared or setting.replaces):
                flags[key] = (NONE, *values)
        is_as_declared = values == declared.get(key, ()) and not (
            values and (key in PROTECTIONS or setting.service)
        )
        if is_as_declared and not (setting.replaces and (key in routes.RESTRICTIONS or key in declared)):
            del flags[key]
    found = settings.routes | {address: replace(setting, options=flags)}
    return replace(
        settings,
        routes={key: one for key, one in found.items() if one != NO_SETTING},
        protections=settings.protections | {address: kept} if kept else settings.protections,
    )


def _with_stops(settings: StackSettings, name: str, before: Declared, after: Declared) -> StackSettings:
    declared = settings.declared[name]
    replicas = dict(settings.replicas)
    if after.replicas != before.replicas:
        replicas.pop(name, None)
        if after.replicas is not None and after.replicas != declared.replicas:
            replicas[name] = after.replicas
    suspended = set(settings.suspended)
    if after.suspended != before.suspended:
        suspended.discard(name)
        if after.suspended and not declared.suspended:
            suspended.add(name)
    return replace(settings, replicas=replicas, suspended=tuple(sorted(suspended)))

"""Puts a stack's settings on top of the specs of a release, and ends those that the release may end."""

from collections.abc import Iterable, Mapping
from typing import Literal

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import FORWARD_AUTH_LABEL, NAMESPACE_LABEL, autoscale, cron, routes
from swarmpy.model.labels.routes import NONE, PROTECTIONS, Route
from swarmpy.model.objects import Declared, RouteOptions, Service, StackSettings
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.lookup import forward_auth
from swarmpy.plan.settings.routes import Merge, by_address, options, protections
from swarmpy.state.cluster_state import ClusterState

SUSPEND_LABEL = f"{cron.LABEL}-suspend"
Occasion = Literal["deploy", "commit", "repeat", "rollback"]
"""A `stack deploy` with either CLI, a new commit, the running commit with new variables, or a rollback."""


def declared_by(spec: ServiceSpec) -> Declared:
    """Return a spec's values for the fields that settings can change."""
    is_counted = spec.mode.api_name == "replicated" and autoscale.LABEL not in spec.labels
    return Declared(
        routes=routes.format_routes(routes.routes_of(spec.labels)),
        replicas=spec.replicas if is_counted else None,
        suspended=_is_suspended(spec) if cron.LABEL in spec.labels else None,
    )


def _is_suspended(spec: ServiceSpec) -> bool:
    try:
        return cron.parse_suspend(spec.labels.get(SUSPEND_LABEL, "false"))
    except ValueError:  # an older version may have stored any value
        return False


def routes_in(declared: Declared) -> tuple[Route, ...]:
    """Return the routes in `declared`."""
    return routes.parse(declared.routes) if declared.routes else ()


def with_values(text: str, values: Declared) -> str:
    """Return a spec with these values. It is only rewritten where they differ."""
    view = service_view(text)
    old = declared_by(view)
    spec = parse_spec(text)
    labels = spec["Labels"] = spec.get("Labels") or {}
    has_lifts = any(routes.lifts_of(view.labels).values())
    if has_lifts or set(routes_in(old)) != set(routes_in(values)):
        labels[routes.LABEL] = values.routes
        if not values.routes:
            del labels[routes.LABEL]
    if None not in (old.replicas, values.replicas) and old.replicas != values.replicas:
        spec["Mode"] = {"Replicated": {"Replicas": values.replicas}}
    if old.suspended is False and values.suspended:
        labels[SUSPEND_LABEL] = "true"
    elif old.suspended and values.suspended is False:
        del labels[SUSPEND_LABEL]
    return text if service_view(compact_json(spec)) == view else compact_json(spec)


def without_settings(text: str, settings: StackSettings) -> str:
    """Return a spec as its release declared it, by removing these settings from it."""
    declared = settings.declared.get(service_view(text).name)
    return with_values(text, declared) if declared else text


def comparable(text: str) -> ServiceSpec:
    """Return a spec in a normal form, in which a setting that has ended leaves no trace."""
    spec = parse_spec(text)
    labels = spec.get("Labels", {})
    if found := routes.routes_of(labels):
        labels[routes.LABEL] = routes.format_routes(sorted(found, key=lambda route: route.address))
    if not _is_suspended(service_view(text)):
        labels.pop(SUSPEND_LABEL, None)
    return service_view(compact_json(spec))


def has_invalid_routes(spec: ServiceSpec) -> bool:
    """Return whether admission is going to refuse the spec's label."""
    return routes.LABEL in spec.labels and not routes.routes_of(spec.labels)


def running_specs(state: ClusterState, stack: str) -> dict[str, ServiceSpec]:
    """Return the latest specs of a stack's services, by name."""
    views = (service.requested.view for service in state.services)
    return {view.name: view for view in views if view.labels.get(NAMESPACE_LABEL) == stack}


def initial(state: ClusterState, stack: str) -> StackSettings:
    """Return the settings of a stack that has none on record: the protections of its routes."""
    found = (route for spec in running_specs(state, stack).values() for route in spec.routes)
    return StackSettings(
        id=stack, protections={one.address: protections(one) for one in found if one.is_protected}
    )


def apply(
    state: ClusterState, settings: StackSettings, texts: Mapping[str, str], occasion: Occasion
) -> tuple[StackSettings, dict[str, str]]:
    """Return the settings after a release of the specs `texts`, and those specs with the settings.

    The stack's other services stay as they are. Raises InvalidArgument.
    """
    views = {name: service_view(text) for name, text in texts.items()}
    views = {name: view for name, view in views.items() if not has_invalid_routes(view)}
    running = running_specs(state, settings.id)
    old = {name: declared_by(spec) for name, spec in running.items()} | settings.declared
    new = {name: declared_by(view) for name, view in views.items()}
    before = by_address({name: routes_in(one) for name, one in old.items()})
    written = {name: routes_in(one) for name, one in new.items()}
    said: dict[str, RouteOptions] = {}
    if occasion != "rollback":
        settings = _without_ended_options(settings, before, by_address(written))
        settings = _without_ended_stops(settings, old, new, occasion)
        said = _protections_in(views, before if occasion == "repeat" else {})
    others = (one for one in state.services if one.name not in running and one.name not in views)
    taken = {route.address for one in others for route in one.requested.view.routes}
    merge = Merge(settings, written, said, {name: spec.routes for name, spec in running.items()}, taken)
    try:
        merged, kept = merge.run()
    except ValueError as error:
        raise InvalidArgument(
            f"a route does not fit its settings: {error}; see 'swarmpy stack settings {settings.id}'"
        ) from None
    result = dict(texts)
    declared = {name: one for name, one in settings.declared.items() if name not in new}
    for name, own in new.items():
        order = {route.address: index for index, route in enumerate(merge.running.get(name, ()))}
        listed = sorted(merged[name], key=lambda route: order.get(route.address, len(order)))
        values = Declared(
            routes=routes.format_routes(listed),
            replicas=settings.replicas.get(name, own.replicas),
            suspended=name in settings.suspended or own.suspended,
        )
        result[name] = with_values(texts[name], values)
        if result[name] != texts[name] or name in settings.replicas:
            declared[name] = own
    served = (route for found in {**merge.running, **merged}.values() for route in found)
    for name in forward_auth.asked(state, settings.id, served, {*running, *views}).keys() & views.keys():
        result[name] = _proxied(result[name])
    return replace(settings, protections=kept, declared=declared), result


def _proxied(text: str) -> str:
    """Return a spec whose tasks the proxies can reach, for a `forward-auth` that names its service."""
    if service_view(text).is_proxied:
        return text
    spec = parse_spec(text)
    spec["Labels"] = (spec.get("Labels") or {}) | {FORWARD_AUTH_LABEL: "true"}
    return compact_json(spec)


def _protections_in(views: Mapping[str, ServiceSpec], known: Mapping[str, Route]) -> dict[str, RouteOptions]:
    """Return by address the protections that the specs set or lift, except as they are in `known`."""
    said = {}
    for view in views.values():
        lifts = routes.lifts_of(view.labels)
        for route in routes.routes_of(view.labels):
            found = {key: () for key in lifts[route.address] if key in PROTECTIONS} | protections(route)
            if route.address in known:
                earlier = protections(known[route.address])
                found = {key: values for key, values in found.items() if values != earlier.get(key, ())}
            said[route.address] = found
    return said


def _without_ended_options(
    settings: StackSettings, before: Mapping[str, Route], after: Mapping[str, Route]
) -> StackSettings:
    """Remove each route option from the settings that the file has since changed itself.

    A protection that a flag has set stays.
    """
    result = {}
    for address, setting in settings.routes.items():
        flags = dict(setting.options)
        if address in after and not setting.replaces:
            old = options(before[address]) if address in before else {}
            new = options(after[address])
            for key, values in setting.options.items():
                is_unchanged = new.get(key, ()) in (old.get(key, ()), values)
                if is_unchanged or (key == "port" and key not in new):  # a deployment fills that in
                    continue
                flags[key] = tuple(value for value in values if key in PROTECTIONS and value != NONE)
                if not flags[key]:
                    del flags[key]
        if flags or setting.service:
            result[address] = replace(setting, options=flags)
    return replace(settings, routes=result)


def _without_ended_stops(
    settings: StackSettings, old: Mapping[str, Declared], new: Mapping[str, Declared], occasion: Occasion
) -> StackSettings:
    """Remove the replica counts that were set by hand from the settings.

    Only a stop (a count of 0) outlasts a commit, and only if the commit leaves the declared count unchanged.
    """
    replicas = dict(settings.replicas)
    suspended = set(settings.suspended)
    for name, own in new.items():
        earlier = old.get(name, own)
        if replicas.get(name) or occasion == "deploy" or own.replicas != earlier.replicas:
            replicas.pop(name, None)
        if own.suspended is not False:
            suspended.discard(name)
    return replace(settings, replicas=replicas, suspended=tuple(sorted(suspended)))


def with_routes(text: str, found: Iterable[Route]) -> str:
    """Return a spec with these routes."""
    return with_values(text, replace(declared_by(service_view(text)), routes=routes.format_routes(found)))


def with_listeners(text: str, original: str, present: Iterable[Route]) -> str:
    """Return a restored spec whose routes reach its tasks as in the `original` one.

    The port, protocol and probe belong to the code, so they are restored with it. A route that is newer than
    the `original` spec keeps its `present` port.
    """
    earlier = {route.address: route for route in service_view(original).routes if not route.redirect}
    ports = {route.address: route.port for route in present}
    found = []
    for route in routes.routes_of(service_view(text).labels):
        old = earlier.get(route.address) or route._replace(port=route.port or ports.get(route.address, 0))
        found.append(route._replace(port=old.port, protocol=old.protocol, health=old.health))
    return with_routes(text, found)


def restored(
    state: ClusterState,
    service: Service,
    text: str,
    earlier: StackSettings | None = None,
    *,
    after_failure: bool = False,
) -> str:
    """Return an earlier spec of a service with the present settings of its stack, if it is in one.

    `earlier` has the settings that the spec includes, if they are known.
    After a failure, a spec without routes gets none: they may be the cause, and its tasks cannot serve them.
    """
    stack = service.view.labels.get(NAMESPACE_LABEL)
    if not stack or not text or has_invalid_routes(service_view(text)):
        return text
    settings = state.stack_settings.get(stack) or initial(state, stack)
    stops = {name: count for name, count in settings.replicas.items() if not count}
    declared = text
    if earlier and (values := earlier.declared.get(service.name)):
        # a replica count that was set by hand is not treated as a setting
        count = service_view(text).replicas or values.replicas
        declared = with_values(text, replace(values, replicas=count))
    _, texts = apply(state, replace(settings, replicas=stops), {service.name: declared}, "rollback")
    if after_failure and not service_view(text).routes:
        return with_routes(texts[service.name], ())
    return with_listeners(texts[service.name], text, service.view.routes)

"""The manual changes to a followed stack that outlast its commits and rollbacks: a route's `maintenance`,
`max-requests` and `deny`, a service that is scaled to 0, and a suspended schedule.

They are found by comparing specs with their baseline, the last release that a commit or a rollback made. It
therefore does not matter which client made one, or ended it. A baseline records the overrides that it kept.
"""

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence

from msgspec.structs import replace

from swarmpy.model.labels import cron, routes
from swarmpy.model.objects import Override, Release
from swarmpy.model.specs import ServiceSpec, compact_json, parse_spec, service_view
from swarmpy.plan.orchestrator.autoscale_policy import policy_of
from swarmpy.plan.releases import history, specs
from swarmpy.state.cluster_state import ClusterState

SUSPEND_LABEL = f"{cron.LABEL}-suspend"


def is_pushed(state: ClusterState, release: Release) -> bool:
    """Return whether a commit of the followed branch made the release."""
    follow = state.follows.get(release.stack)
    return (
        follow is not None
        and bool(follow.user_id)
        and release.user_id == follow.user_id
        and release.source == "deploy"
    )


def baseline(state: ClusterState, release: Release) -> Release | None:
    """Return the last release up to this one that is no manual change. Only a followed stack has one."""
    follow = state.follows.get(release.stack)
    if follow is None or not follow.branch:
        return None
    for item in reversed(history.releases_of(state, release.stack)):
        if item.number <= release.number and item.specs and (item.restores or is_pushed(state, item)):
            return item
    return None


def active(state: ClusterState, stack: str, before: int | None = None) -> tuple[Override, ...]:
    """Return the stack's overrides now, or as they were before the release with that number."""
    for item in reversed(history.releases_of(state, stack)):
        if item.specs and (before is None or item.number < before):
            return of_release(state, item)
    return ()


def of_release(state: ClusterState, release: Release) -> tuple[Override, ...]:
    """Return the overrides that a release's specs include."""
    base = baseline(state, release)
    if base is None:
        return ()
    declared = history.specs_of(state, base)
    found: list[Override] = []
    for name, kept in sorted(history.specs_of(state, release).items()):
        if kept.id in base.specs:
            found += (item for item in base.overrides if item.service == name)
        elif name in declared:
            found += between(undo(specs.text_of(declared[name]), base.overrides), specs.text_of(kept))
    return tuple(found)


def between(declared: str, actual: str) -> list[Override]:
    """Return the overrides by which a service's `actual` spec departs from the one in its file."""
    spec = service_view(actual)
    possible = _possible(service_view(declared), list(_limits(spec)))
    return [item for item in possible if _is_set(spec, item)]


def carried(found: Iterable[Override], texts: Iterable[str]) -> tuple[Override, ...]:
    """Return the overrides as they apply to other specs, without those whose setting is gone or is on."""
    found = list(found)
    wanted = {(item.service, item.kind, item.route) for item in found}
    possible = (item for text in texts for item in _possible(service_view(text), found))
    return tuple(item for item in possible if (item.service, item.kind, item.route) in wanted)


def _limits(spec: ServiceSpec) -> Iterator[Override]:
    """Yield the values of the routes' `max-requests` and `deny`, as if all were overrides."""
    for route in spec.routes:
        yield Override(
            service=spec.name, kind="max-requests", route=route.address, value=str(route.max_requests)
        )
        for network in route.deny:
            yield Override(service=spec.name, kind="deny", route=route.address, value=network)


def _possible(spec: ServiceSpec, limits: Sequence[Override]) -> Iterator[Override]:
    """Yield the overrides that would change `spec`. Those with a value are taken from `limits`."""
    for route in spec.routes:
        for item in limits:
            is_own = (item.service, item.route) == (spec.name, route.address)
            if item.value and is_own and _switch_route(route, item, on=True) != route:
                yield replace(item, declared=route.max_requests if item.kind == "max-requests" else 0)
        if not route.maintenance:
            yield Override(service=spec.name, kind="maintenance", route=route.address)
    if spec.mode.api_name == "replicated" and spec.replicas and not policy_of(spec):
        yield Override(service=spec.name, kind="stopped", replicas=spec.replicas)
    if cron.LABEL in spec.labels and not is_suspended(spec.labels):
        yield Override(service=spec.name, kind="suspended")


def _is_set(spec: ServiceSpec, item: Override) -> bool:
    if item.route:
        return any(
            one.address == item.route and _switch_route(one, item, on=True) == one for one in spec.routes
        )
    if item.kind == "stopped":
        return spec.mode.api_name == "replicated" and spec.replicas == 0
    return is_suspended(spec.labels)


def is_suspended(labels: Mapping[str, str]) -> bool:
    """Return whether a service's labels suspend its schedule. An invalid value counts as absent."""
    try:
        return cron.parse_suspend(labels.get(SUSPEND_LABEL, "false"))
    except ValueError:
        return False


def apply(text: str, found: Iterable[Override]) -> str:
    """Return a service's spec with those of the overrides that are its own."""
    return _switch(text, found, on=True)


def undo(text: str, found: Iterable[Override]) -> str:
    """Return a service's spec as it was before the overrides."""
    return _switch(text, found, on=False)


def _switch(text: str, found: Iterable[Override], *, on: bool) -> str:
    own = [item for item in found if item.service == service_view(text).name]
    if not own:
        return text
    spec = parse_spec(text)
    labels = spec["Labels"]
    by_address = {route.address: route for route in routes.routes_of(labels)}
    for item in own:
        if item.route:
            if item.route in by_address:
                by_address[item.route] = _switch_route(by_address[item.route], item, on=on)
                labels[routes.LABEL] = routes.format_routes(by_address.values())
        elif item.kind == "stopped":
            spec["Mode"] = {"Replicated": {"Replicas": 0 if on else item.replicas}}
        elif on:
            labels[SUSPEND_LABEL] = "true"
        else:
            labels.pop(SUSPEND_LABEL, None)
    return compact_json(spec)


def _switch_route(route: routes.Route, item: Override, *, on: bool) -> routes.Route:
    if item.kind == "maintenance":
        return route._replace(maintenance=on)
    if item.kind == "max-requests":
        return route._replace(max_requests=int(item.value) if on else item.declared)
    if on:
        return route._replace(deny=tuple(dict.fromkeys((*route.deny, item.value))))
    return route._replace(deny=tuple(network for network in route.deny if network != item.value))


def comparable(text: str, ignored_routes: Container[str] = ()) -> ServiceSpec:
    """Return a spec in a form that an override leaves no trace in, once it has ended."""
    spec = parse_spec(text)
    labels = spec.get("Labels", {})
    if found := routes.routes_of(labels):
        compared = (route for route in found if route.address not in ignored_routes)
        labels[routes.LABEL] = routes.format_routes(sorted(compared, key=lambda route: route.address))
    if not is_suspended(labels):
        labels.pop(SUSPEND_LABEL, None)
    return service_view(compact_json(spec))


def describe(item: Override) -> str:
    """Return a short phrase for a list."""
    if item.kind == "maintenance":
        return f"{item.route} in maintenance"
    if item.route:
        return f"{item.route} with {item.kind}={routes.NONE if item.value == '0' else item.value}"
    if item.kind == "stopped":
        return f"{item.service} scaled to 0"
    return f"{item.service} suspended"


def notes(service: str, kept: Iterable[Override]) -> Iterator[str]:
    """Yield the notes for a service's step: which overrides stay, and how to end them."""
    for item in kept:
        if item.service == service:
            edit = f"'swarmpy service update --route-add {item.route},{item.kind}="
            remedy = {
                "maintenance": f"{edit}false {service}'",
                "max-requests": f"{edit}{item.declared or routes.NONE} {service}'",
                "deny": f"{edit}{routes.NONE} {service}'",
                "stopped": f"'swarmpy service scale {service}={item.replicas}'",
                "suspended": f"'swarmpy service update --schedule-suspend false {service}'",
            }[item.kind]
            yield f"a manual change stays ({describe(item)}): {remedy} ends it"

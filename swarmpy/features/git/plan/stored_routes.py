"""The routes of `stack follow --route`: by service in the Compose file, the value of its route label."""

import re
from collections.abc import Iterable, Iterator, Mapping

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import routes
from swarmpy.model.objects import FollowSettings
from swarmpy.model.specs import service_view
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.lookup.routes import taken
from swarmpy.plan.releases import history, route_protection, specs
from swarmpy.state.cluster_state import ClusterState

_SERVICE = re.compile(r"[A-Za-z0-9._-]{1,63}")
_FORM = "write SERVICE=ROUTE, as in web=shop.example.com or web=shop.example.com,port=8000"


def parse(text: str) -> tuple[str, tuple[routes.Route, ...]]:
    """Parse SERVICE=ROUTE. Raises InvalidArgument, without the text: it may contain a password's hash."""
    service, _, rest = text.partition("=")
    if not rest or not _SERVICE.fullmatch(service):
        raise InvalidArgument(f"invalid --route: {_FORM}")
    try:
        return service, routes.parse(rest)
    except ValueError as error:
        raise InvalidArgument(f"invalid --route for service {service}: {error}") from None


def check(stored: Mapping[str, str]) -> None:
    """Raise InvalidArgument unless the routes are valid, each by itself and all together."""
    for service, text in stored.items():
        if parse(f"{service}={text}")[0] != service:
            raise InvalidArgument(f"invalid --route: {_FORM}")
    if stored:
        try:
            routes.parse(";".join(stored.values()))
        except ValueError as error:
            raise InvalidArgument(f"invalid --route: {error}") from None


def by_address(stored: Mapping[str, str]) -> dict[str, tuple[str, routes.Route]]:
    """Return each route with its service."""
    return {one.address: (service, one) for service, text in stored.items() for one in routes.parse(text)}


def lifts(stored: Mapping[str, str]) -> dict[str, list[str]]:
    """Return the restrictions that each route lifts, and so does not take from the Compose file."""
    texts = (text for value in stored.values() for text in routes.split_routes(value))
    return {routes.parse_route(text).address: routes.lifted(text) for text in texts}


def changed(
    stored: Mapping[str, str],
    added: Iterable[str],
    removed: Iterable[str],
    running: Mapping[str, routes.Route] | None = None,
) -> dict[str, str]:
    """Return the routes after `--route` and `--route-rm`. Raises InvalidArgument.

    A new route replaces the one with its host and path, whichever service that had. It keeps the restrictions
    of that one, and of the one that is `running`.
    """
    present = by_address(stored)
    for address in {_address_to_remove(text, present) for text in removed}:
        del present[address]
    lifted = {address: keys for address, keys in lifts(stored).items() if address in present}
    new: dict[str, tuple[str, routes.Route]] = {}
    for flag in added:
        service, found = parse(flag)
        own = [route for name, route in present.values() if name == service]
        given = lifts({service: flag.partition("=")[2]})
        for route in found:
            address = route.address
            old = present[address][1] if address in present else routes.serving(own, route)
            kept = routes.inherit(route, (running or {}).get(address), given[address])
            kept = routes.inherit(kept, old, given[address])
            if new.setdefault(address, (service, kept)) != (service, kept):
                raise InvalidArgument(f"invalid --route: {address} is given twice: keep one")
            lifted[address] = sorted({*lifted.get(address, ()), *given[address]})
    by_service: dict[str, list[str]] = {}
    for address, (service, route) in (present | new).items():
        options = [*((key, routes.RESTRICTIONS[key]) for key in lifted[address]), *routes.options_of(route)]
        by_service.setdefault(service, []).append(",".join([address, *map("=".join, options)]))
    return {service: "; ".join(texts) for service, texts in by_service.items()}


def undeclared(state: ClusterState, stack: str) -> dict[str, routes.Route]:
    """Return the running routes by address, without the restrictions that the stack's files gave them.

    Those come with each commit. The others were set by hand, or are another stack's that `after` takes over.
    """
    found = {route.address: route for service in state.services for route in service.requested.view.routes}
    last = next((one for one in history.lineage(state, stack) if one.source == "deploy"), None)
    if last is None or (last.user_id and last.user_id not in state.users):
        return found  # `stack unfollow` removes the user, and the stored routes that were part of its commits
    for spec in history.specs_of(state, last).values():
        for declared in service_view(specs.text_of(spec)).routes:
            if route := found.get(declared.address):
                differing = {key for key, _ in {*routes.options_of(route)} - {*routes.options_of(declared)}}
                same = routes.RESTRICTIONS.keys() - differing
                found[route.address] = routes.inherit(routes.Route(route.host), route, same)
    return found


def _address_to_remove(text: str, present: Mapping[str, tuple[str, routes.Route]]) -> str:
    """Return the address of the stored route that `[SERVICE=]HOST[/PATH]` names."""
    service, _, route = text.partition(",")[0].rpartition("=")
    try:
        address = routes.parse_route(route).address
    except ValueError as error:
        raise InvalidArgument(f"invalid --route-rm: {error}") from None
    if address not in present or service not in ("", present[address][0]):
        listed = ", ".join(f"{name}={key}" for key, (name, _) in present.items()) or "none"
        raise InvalidArgument(f"--route-rm: no such route for {address} is stored; the stack has: {listed}")
    return address


def loosened(owner: Owner, settings: FollowSettings | None, new: Mapping[str, str]) -> Iterator[str]:
    """Describe the stored routes that have less protection than those that they replace."""
    old = settings.routes if settings else {}
    running = [route for service in owner.own_services for route in service.requested.view.routes]
    lifted = lifts(new)
    for service, text in new.items():
        before = routes.parse(old[service]) if service in old else ()
        after = [
            routes.inherit(one, routes.serving(running, one), lifted[one.address])
            for one in routes.parse(text)
        ]
        yield from route_protection.loosened(before, after, running)


def check_unclaimed(owner: Owner, old: Mapping[str, str], new: Mapping[str, str]) -> None:
    """Raise AlreadyExists for a new route that another stack serves, because it would fail every commit."""
    present = by_address(old)
    added = {key: route for key, (_, route) in by_address(new).items() if key not in present}
    for service in owner.other_services:
        for route in service.requested.view.routes:
            if route.address in added and added[route.address].after != service.name:
                raise taken(route.address, service.name)

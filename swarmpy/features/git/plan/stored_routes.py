"""The routes of `stack follow --route`: by service in the Compose file, the value of its route label."""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.labels import routes
from swarmpy.model.objects import FollowSettings
from swarmpy.plan.access.ownership import Owner
from swarmpy.plan.lookup.routes import taken
from swarmpy.plan.releases import route_protection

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


def changed(stored: Mapping[str, str], added: Iterable[str], removed: Iterable[str]) -> dict[str, str]:
    """Return the routes after `--route` and `--route-rm`. Raises InvalidArgument.

    A new route replaces the one with its host and path, whichever service that had.
    """
    present = by_address(stored)
    for address in {_address_to_remove(text, present) for text in removed}:
        del present[address]
    new: dict[str, tuple[str, routes.Route]] = {}
    for service, found in map(parse, added):
        for route in found:
            if new.setdefault(route.address, (service, route)) != (service, route):
                raise InvalidArgument(f"invalid --route: {route.address} is given twice: keep one")
    by_service: dict[str, list[routes.Route]] = {}
    for service, route in (present | new).values():
        by_service.setdefault(service, []).append(route)
    return {service: routes.format_routes(found) for service, found in by_service.items()}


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
    for service, text in new.items():
        before = routes.parse(old[service]) if service in old else ()
        yield from route_protection.loosened(before, routes.parse(text), running)


def check_unclaimed(owner: Owner, old: Mapping[str, str], new: Mapping[str, str]) -> None:
    """Raise AlreadyExists for a new route that another stack serves, because it would fail every commit."""
    present = by_address(old)
    added = {key: route for key, (_, route) in by_address(new).items() if key not in present}
    for service in owner.other_services:
        for route in service.requested.view.routes:
            if route.address in added and added[route.address].after != service.name:
                raise taken(route.address, service.name)

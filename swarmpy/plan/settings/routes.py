"""Merges the routes in a release with a stack's settings."""

from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import MATCH, NONE, PROTECTIONS, Route
from swarmpy.model.objects import RouteOptions, RouteSetting, StackSettings

NO_SETTING = RouteSetting()
ByService = Mapping[str, Sequence[Route]]


def options(route: Route) -> RouteOptions:
    """Return the options that differ from their defaults."""
    found: RouteOptions = {}
    for key, value in routes.options_of(route):
        found[key] = (*found.get(key, ()), value)
    return found


def protections(route: Route) -> RouteOptions:
    """Return those of the `options` that decide who is refused."""
    return {key: values for key, values in options(route).items() if key in PROTECTIONS}


def _inherited(found: RouteOptions, source: str, route: Route) -> RouteOptions:
    """Return the protections of the address `source` that `route` inherits.

    `match` is inherited only on the same path.
    """
    is_same_path = source.partition("/")[2] == route.path[1:]
    return {key: values for key, values in found.items() if key != MATCH or is_same_path}


def with_options(route: Route, changes: RouteOptions) -> Route:
    """Return the route with other values for some options. Raises ValueError if they do not fit together."""
    pairs = [(key, value) for key, values in (options(route) | changes).items() for value in values]
    return routes.from_options([("host", route.host), ("path", route.path), *pairs])


def with_flags(route: Route, flags: RouteOptions) -> Route:
    """Like `with_options`, for the options of a `RouteSetting`.

    Its `deny` networks add to the route's, unless they include NONE.
    """
    added = flags.get("deny", ())
    networks = added[1:] if NONE in added else (*route.deny, *added)
    return with_options(route, flags | {"deny": tuple(dict.fromkeys(networks))})


def _all(found: ByService) -> list[Route]:
    return [route for listed in found.values() for route in listed]


def by_address(found: ByService) -> dict[str, Route]:
    """Return the routes of all services."""
    return {route.address: route for route in _all(found)}


class _Placed(NamedTuple):
    """A route before its settings. `source` is the address in the file that its protections come from."""

    service: str
    route: Route
    source: str


@dataclass(frozen=True)
class Merge:
    """The routes of the services in `written`, which is what a release gives them."""

    settings: StackSettings
    written: ByService
    said: Mapping[str, RouteOptions]
    """By address, the protections that the release may set or lift. A rollback has none."""
    running: ByService
    """The routes that the stack's services have now."""
    taken: Container[str]
    """The addresses of other stacks."""

    def run(self) -> tuple[dict[str, list[Route]], dict[str, RouteOptions]]:
        """Return the routes by service, and the new `StackSettings.protections`. Raises ValueError."""
        result = {name: list(found) for name, found in self.running.items()}
        result |= {name: [] for name in self.written}
        kept = dict(self.settings.protections)
        placed = sorted(self._placed(), key=lambda item: len(item.route.path))
        addresses = {item.route.address for item in placed}
        for item in placed:
            address = item.route.address
            named = kept.get(address, {}) | _inherited(
                self.said.get(item.source, {}), item.source, item.route
            )
            own = protections(item.route) | self._earlier(item, result, addresses) | named
            flags = self._setting(address).options
            result[item.service].append(with_flags(with_options(item.route, own), flags))
            if any(own.values()) or address in kept:
                kept[address] = {key: values for key, values in own.items() if values or key in named}
        lacking = {*kept, *self.settings.routes} - by_address(result).keys()
        for address in sorted(lacking, key=lambda text: (len(text), text)):
            if address not in self.taken:
                self._keep_closed(address, kept.get(address, {}), result)
        return {name: result[name] for name in self.written}, kept

    @cached_property
    def _served(self) -> dict[str, Route]:
        return {address: route for address, route in by_address(self.running).items() if not route.redirect}

    @cached_property
    def _in_file(self) -> dict[str, Route]:
        return by_address(self.written)

    @cached_property
    def _flagged(self) -> list[Route]:
        return [routes.parse_route(key) for key, one in self.settings.routes.items() if one.service]

    def _setting(self, address: str) -> RouteSetting:
        return self.settings.routes.get(address, NO_SETTING)

    def _placed(self) -> Iterator[_Placed]:
        """Yield the routes that flags give, and the file's routes that no flag replaces.

        A replaced route is also left out where a YAML anchor has copied it to another service.
        """
        given = self.settings.routes.items()
        present = {*self.written, *self.running}
        hidden = {address for address, setting in given if setting.service in present}
        for _, setting in given:
            if setting.replaces:
                hidden.update(route.address for route in self.written.get(setting.service, ()))
        for service, found in self.written.items():
            yield from (_Placed(service, one, one.address) for one in found if one.address not in hidden)
        for address, setting in given:
            if setting.service in self.written:
                yield from self._given(with_flags(routes.parse_route(address), setting.options), setting)

    def _given(self, route: Route, setting: RouteSetting) -> Iterator[_Placed]:
        """Yield a flag's route with the restrictions of the file's route that it replaces.

        Also yield the protected paths below the replaced route, because their requests would otherwise fall
        to the flag's route.
        """
        own = self.written[setting.service]
        same = self._in_file.get(route.address)
        if same in own and same and not setting.replaces:
            yield _Placed(setting.service, same, same.address)
            return
        replaced = _replaced_by(route, own) if setting.replaces else []
        source = same or routes.serving([_on_host(route, one) for one in replaced], route)
        bare = routes.inherit(routes.parse_route(route.address), source)
        ports = {one.port for one in own if not one.redirect}
        if replaced and len(ports) == 1:
            bare = bare._replace(port=ports.pop())
        if source and not same:
            source = source._replace(host=replaced[0].host)
        yield _Placed(setting.service, bare, source.address if source else "")
        for one in replaced:
            below = _on_host(route, one)
            is_below = routes.serving(self._flagged, below) == routes.parse_route(route.address)
            if one.is_protected and is_below and below.address != route.address:
                yield _Placed(setting.service, below, one.address)

    def _earlier(self, item: _Placed, result: ByService, addresses: Container[str]) -> RouteOptions:
        """Return the protections that an address has had so far, apart from those of its flags."""
        route = item.route
        if before := self._served.get(route.address):
            flags = self._setting(route.address).options
            found = dict.fromkeys(PROTECTIONS, ()) | protections(before)
            found["deny"] = tuple(one for one in before.deny if one not in flags.get("deny", ()))
            return {key: found[key] for key in PROTECTIONS if key == "deny" or key not in flags}
        if route.redirect:
            return {}
        if parent := routes.serving(_all(result), route):
            # If the file itself protects a path, it may leave a path below that open, such as a webhook's.
            exempt = {} if self._setting(route.address).service else self.said.get(parent.address, {})
            flags = self._setting(parent.address).options
            found = _inherited(protections(parent), parent.address, route)
            return {key: found[key] for key in found if key in flags or key not in exempt}
        moved = (one for one in self.running.get(item.service, ()) if one.address not in addresses)
        before = routes.serving(list(self._served.values()), route)
        before = before or next((one for one in moved if one.path == route.path), None)
        if before is None or before.address in addresses:
            return {}
        return _inherited(protections(before), before.address, route)

    def _keep_closed(self, address: str, kept: RouteOptions, result: dict[str, list[Route]]) -> None:
        """Keep a protected address closed although the release has no route for it.

        Its requests would otherwise fall to a broader route that admits more clients.
        """
        flags = {key: one for key, one in self._setting(address).options.items() if key in PROTECTIONS}
        wanted = with_flags(with_options(routes.parse_route(address), kept), flags)
        parent = routes.serving(_all(result), wanted)
        if parent is None or parent.redirect or not wanted.is_protected:
            return
        if protections(wanted).items() <= protections(parent).items():
            return
        copy = parent._replace(host=wanted.host, path=wanted.path, after="", match=())
        copy = copy._replace(strip_path=parent.strip_path and parent.path != "/")
        for name in self.written:
            if parent in result[name]:
                result[name].append(with_options(copy, protections(routes.inherit(wanted, parent))))
                return
        for name in self.written:  # Docker's CLI sends one service at a time
            result[name] += (one for one in self.running.get(name, ()) if one.address == address)


def _replaced_by(given: Route, written: Sequence[Route]) -> list[Route]:
    """Return the file's routes that a flag's route replaces: those whose host most likely stands for the
    flag's host.
    """

    def likeness(route: Route) -> tuple[bool, ...]:
        is_namesake = route.host.partition(".")[0] == given.host.partition(".")[0]
        return route.host == given.host, is_namesake, route.is_protected

    served = [route for route in written if not route.redirect]
    if given.redirect or not served:
        return []
    host = max(served, key=likeness).host
    return [route for route in served if route.host == host]


def _on_host(given: Route, route: Route) -> Route:
    return route._replace(host=given.host, tls=given.tls, secret=given.secret)

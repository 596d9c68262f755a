"""A clone's routes: it serves only the hosts that flags gave it, and each of them needs its password."""

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from swarmpy.features.stacks.plan.copies import limits
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import Route
from swarmpy.model.objects import Clone, RouteOptions, StackSettings
from swarmpy.plan.settings.routes import with_flags
from swarmpy.state.cluster_state import ClusterState


def with_password(clone: Clone | None, route: Route) -> Route:
    """Return the route with the password of its stack, if that is a clone."""
    if clone is None or clone.basic_auth in route.basic_auth:
        return route
    return route._replace(basic_auth=(clone.basic_auth, *route.basic_auth))


def protected(clone: Clone, settings: StackSettings) -> StackSettings:
    """Return the settings with the password wherever a flag would otherwise take its place."""
    given = dict(settings.routes)
    for address, setting in settings.routes.items():
        users = setting.options.get("basic-auth", ())
        if (setting.service or "basic-auth" in setting.options) and clone.basic_auth not in users:
            options = setting.options | {"basic-auth": (clone.basic_auth, *users)}
            given[address] = replace(setting, options=options)
    return replace(settings, routes=given)


def shown(clone: Clone, settings: StackSettings) -> StackSettings:
    """Return the settings without a clone's password, which is no setting: no command ends it."""

    def without(options: RouteOptions) -> RouteOptions:
        return {key: values for key, values in options.items() if values != (clone.basic_auth,)}

    given = {key: replace(one, options=without(one.options)) for key, one in settings.routes.items()}
    kept = {key: without(one) for key, one in settings.protections.items()}
    return replace(settings, routes=given, protections=kept)


class Hosts:
    """Which of the clone's hosts stands for each of the source's."""

    def __init__(self, state: ClusterState, clone: Clone, settings: StackSettings) -> None:
        self._clone = clone
        self._given: dict[str, Route] = {}
        """By host, one of the routes that flags gave the clone."""
        self._moved: dict[str, str] = {}
        aliases: dict[str, str] = {}
        forbidden = limits.source_hosts(state, clone)
        for address, setting in settings.routes.items():
            route = with_flags(routes.parse_route(address), setting.options)
            if not setting.service or route.host in self._given or route.host in forbidden:
                continue
            self._given[route.host] = route
            served = clone.hosts.get(setting.service, ()) if not route.redirect else ()
            if free := [host for host in served if host not in self._moved]:
                self._moved[_most_like(route.host, free)] = route.host
            aliases = dict.fromkeys(served, route.host) | aliases
        self.in_variables = aliases | self._moved
        """All the hosts of a service lead to the clone, even if it has fewer."""

    def move(self, found: Iterable[Route]) -> Iterator[Route]:
        """Yield those of a file's routes that the clone has a host for."""
        for route in found:
            if given := self._given.get(self._moved.get(route.host, route.host)):
                redirect = self.in_variables.get(route.redirect, route.redirect)
                moved = route._replace(host=given.host, tls=given.tls, secret=given.secret, after="")
                if redirect != given.host:
                    yield with_password(self._clone, moved._replace(redirect=redirect))


def _most_like(host: str, others: list[str]) -> str:
    """Return the one with the same first label, as api.example.com for api.staging.test, or the first."""
    return next((one for one in others if one.partition(".")[0] == host.partition(".")[0]), others[0])

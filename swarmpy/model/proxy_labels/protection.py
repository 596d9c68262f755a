"""Which protections a route must have, because its service's labels ask another proxy for them."""

import shlex
from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from swarmpy.model.choices import SKIP_PROTECTION
from swarmpy.model.labels import routes
from swarmpy.model.labels.routes import MATCH, Route
from swarmpy.model.proxy_labels.sites import Gap, Site

KEYS = ("allow", "basic-auth", "forward-auth")
"""The options that count as a replacement for a `Gap`. `deny` is not among them, because it leaves a route
open to nearly everyone.
"""
CARRIED = (*KEYS, MATCH)
"""The options that a route gets from labels."""


class Demand(NamedTuple):
    """The protections that the labels ask for at one address. It is a route's own address, or another address
    whose requests that route would get.
    """

    route: Route
    """The route at that address, without protections."""
    options: dict[str, tuple[str, ...]]
    gaps: tuple[Gap, ...]


def values_of(route: Route, keys: Collection[str] = KEYS) -> dict[str, tuple[str, ...]]:
    """Return those of these options that the route has."""
    pairs = routes.options_of(route)
    found = {key: tuple(value for other, value in pairs if other == key) for key in keys}
    return {key: values for key, values in found.items() if values}


def without(route: Route, keys: Collection[str] = CARRIED) -> Route:
    """Return the route without those of the `CARRIED` options that are among `keys`."""
    names = (key.replace("-", "_") for key in CARRIED if key in keys)
    return route._replace(**{name: Route._field_defaults[name] for name in names})


def demands(
    route: Route, siblings: Sequence[Route], sites: Sequence[Site], skipped: Collection[str]
) -> Iterator[Demand]:
    """Yield the protections that the labels ask of a route. `siblings` are all routes that may take requests
    from it, including the route itself.

    If the labels serve nothing at the route's path, the route would bypass all of their sites. The
    protections of a guarded site then apply to it.
    """
    if route.redirect:
        return
    bare = without(route)
    by_path = {site.route.path: site.having(host=route.host) for site in _standing_for(route.host, sites)}
    above = routes.serving([site.route for site in by_path.values()], route)
    own = (
        by_path[above.path] if above else max(by_path.values(), key=lambda one: one.is_guarded, default=None)
    )
    found = [(bare, own)] if own else []
    hidden = (
        site for site in sites if site.has_host and site.route.host != route.host and not site.route.redirect
    )
    for site in (*by_path.values(), *hidden):
        if site is not own and site.is_guarded and routes.serving(siblings, site.route) == route:
            place = bare._replace(host=site.route.host, path=site.route.path)
            found.append((place, site))
    for place, site in found:
        options = {key: values for key, values in values_of(site.route).items() if key not in skipped}
        gaps = tuple(gap for gap in site.gaps if gap.name not in skipped)
        is_needed = options or gaps or site is own
        if site.route.match and place.path == site.route.path and is_needed and MATCH not in skipped:
            options[MATCH] = site.route.match
        if options or gaps:
            yield Demand(place, options, gaps)


def _standing_for(host: str, sites: Sequence[Site]) -> list[Site]:
    """Return the sites that apply to `host`: those that name no host, and those of the host in the labels
    that most likely corresponds to it. If several have the same path, the last one counts.
    """
    served = [site for site in sites if not site.route.redirect]
    general = [site for site in served if not site.has_host]
    named = [site for site in served if site.has_host]

    def likeness(site: Site) -> tuple[bool, bool]:
        return site.route.host.partition(".")[0] == host.partition(".")[0], site.is_guarded

    if chosen := routes.best_host(host, {site.route.host for site in named}):
        general = [
            site._replace(gaps=tuple(gap for gap in site.gaps if gap.name.lower() != "hostregexp"))
            for site in general
        ]
    elif named:
        chosen = max(named, key=likeness).route.host
    exact = [site for site in named if site.route.host == chosen]
    if general and not routes.best_host(host, {chosen}) and not any(site.is_guarded for site in exact):
        return exact + general
    wildcard = [site for site in named if site.route.host == f"*.{chosen.partition('.')[2]}"]
    return general + wildcard + exact


def has_own(route: Route, demand: Demand) -> bool:
    """Return whether the route has a protection that does not come from the labels."""
    return any(demand.options.get(key) != values for key, values in values_of(route).items())


def skip_command(service: str, names: Collection[str]) -> str:
    """Return the command that lets a service's routes go without the protections with these names."""
    choices = (f"{SKIP_PROTECTION.name}={name}" for name in dict.fromkeys(names))
    return shlex.join(["swarmpy", "set", service, *choices])

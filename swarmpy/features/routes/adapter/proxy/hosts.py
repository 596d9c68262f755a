"""The maps from a request's host and path to its backend. They change at run time, so a host that joins a
backend needs no reload.

An entry is ROUTE/BACKEND/REDIRECT: the route's name, its backend's name, and the host that it redirects to.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from swarmpy.features.routes.adapter.proxy import challenges, dashboard, runtime
from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.model.routes import ProxyConfig, route_name

ROUTES_FILE = "routes.map"
"""The entries by HOST/PATH/, of which the longest prefix counts."""
NAMES_FILE = "names.map"
"""The entries by the route's name. A request that an old worker passes on finds its backend here, which may
have another name by then.
"""
NO_ROUTE = "no-route"
COMMANDS_PER_LINE = 16
"""A line must fit into HAProxy's buffer, and a command can have 1 KiB."""

type Maps = Mapping[str, Mapping[str, str]]
"""The entries of each map, by file name."""


def maps(config: ProxyConfig) -> Maps:
    """Return the maps, in the order in which they are updated.

    A host with any route has an entry for /, so that its other paths do not fall to a wildcard.
    """
    by_address: dict[str, str] = {}
    by_name: dict[str, str] = {}
    if own := config.settings.dashboard_route:
        by_address[f"{word(own.host)}/"] = f"{dashboard.BACKEND}/{dashboard.BACKEND}/"
    for backend in config.backends:
        for route in backend.routes:
            name = route_name(backend.service, route)
            entry = word(f"{name}/{backend.name}/{route.redirect}")
            by_address.setdefault(f"{route.host}/", f"{NO_ROUTE}/{NO_ROUTE}/")
            by_address[word(f"{route.address}/")] = by_name[name] = entry
    return {NAMES_FILE: by_name, challenges.HOSTS_FILE: challenges.hosts(config), ROUTES_FILE: by_address}


def render(entries: Mapping[str, str]) -> str:
    """Return the content of a map's file."""
    return "".join(f"{key} {entries[key]}\n" for key in sorted(entries, reverse=True))


async def sync(socket: Path, directory: Path, wanted: Maps) -> bool:
    """Give the current worker these maps, and return whether it has them now. Raises ProxyError."""
    for name, entries in wanted.items():
        show = f"show map {directory / name}"
        changes = list(commands(directory / name, parse(await runtime.ask(socket, show)), entries))
        for start in range(0, len(changes), COMMANDS_PER_LINE):
            await runtime.ask(socket, "; ".join(changes[start : start + COMMANDS_PER_LINE]))
        if changes and parse(await runtime.ask(socket, show)) != entries:
            return False
    return True


def commands(path: Path, present: Mapping[str, str], wanted: Mapping[str, str]) -> Iterator[str]:
    """Yield the commands that change a map. A path is added before its parent, and deleted after it, so its
    requests never fall to a route without its protections.
    """
    for key in sorted((key for key in wanted if present.get(key) != wanted[key]), reverse=True):
        yield f"{'set' if key in present else 'add'} map {path} {key} {wanted[key]}"
    for key in sorted(present.keys() - wanted.keys()):
        yield f"del map {path} {word(key)}"


def parse(lines: Sequence[str]) -> dict[str, str]:
    """Parse `show map`."""
    matches = (re.fullmatch(r"0x\S+ (\S+) (\S+)", line) for line in lines)
    return {match[1]: match[2] for match in matches if match}

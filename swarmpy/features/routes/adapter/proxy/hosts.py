"""The maps from a request's host and path to its backend. They change at run time, so a host that joins a
backend needs no reload.

An entry is ROUTE/BACKEND/REDIRECT: the route's name, its backend's name, and the host that it redirects to.
On a host that has a route with `match=any-case`, each entry ends with /~HOST/LENGTH, where LENGTH is the
length of the route's path. A route with that option is also listed in lower case under ~HOST. If a request
matches there too, the route with the larger LENGTH gets it.
"""

import re
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

from swarmpy.features.routes.adapter.proxy import challenges, dashboard, runtime
from swarmpy.features.routes.adapter.proxy.syntax import word
from swarmpy.model.labels.routes import ANY_CASE, BELOW, PREFIX, Route
from swarmpy.model.routes import ProxyConfig, route_name

ROUTES_FILE = "routes.map"
"""The entries by HOST/PATH/, of which the longest prefix counts."""
NAMES_FILE = "names.map"
"""The entries by the route's name. A request that an old worker passes on finds its backend here, which may
have another name by then.
"""
END = "/./"
"""The suffix that a lookup appends to a request's path. No request's path contains it, so a key that ends
with it matches exactly one path.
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
    caseless = _caseless_hosts(config)
    passed_up = []
    for backend in config.backends:
        for route in backend.routes:
            name = route_name(backend.service, route)
            entry = by_name[name] = word(f"{name}/{backend.name}/{route.redirect}")
            no_route = f"{NO_ROUTE}/{NO_ROUTE}/"
            if route.host in caseless:
                entry += f"/~{route.host}/{len(route.path)}"
                no_route += f"/~{route.host}/0"
            for address in _spellings(route):
                by_address.setdefault(f"{address.partition('/')[0]}/", no_route)
                by_address[f"{address}/"] = entry
                if PREFIX in route.match and route.path != "/":
                    by_address[address] = entry
                if BELOW in route.match and route.path != "/":
                    passed_up.append(address)
    for address in passed_up:
        shorter = (address[:length] for length in reversed(range(len(address))))
        by_address[address + END] = next(by_address[key] for key in shorter if key in by_address)
    return {NAMES_FILE: by_name, challenges.HOSTS_FILE: challenges.hosts(config), ROUTES_FILE: by_address}


def _spellings(route: Route) -> Iterator[str]:
    yield word(route.address)
    if ANY_CASE in route.match:
        yield word(f"~{route.address.lower()}")


def _caseless_hosts(config: ProxyConfig) -> set[str]:
    return {route.host for one in config.backends if ANY_CASE in one.route.match for route in one.routes}


def any_case_rules(directory: str, config: ProxyConfig) -> Iterator[str]:
    """Yield the rules that look a request's path up again in lower case, for routes with `match=any-case`.
    They must follow the lookup of the path as it is spelled.
    """
    if not _caseless_hosts(config):
        return
    lookup = f"field(4,/),concat(,txn.path,{END}),lower,map_beg({directory}/{ROUTES_FILE})"
    yield " http-request set-var(txn.length) var(txn.entry),field(5,/)"
    yield f" http-request set-var(txn.caseless) var(txn.entry),{lookup}"
    yield (
        " http-request set-var(txn.route) var(txn.caseless),set-var(txn.entry),field(2,/)"
        " if { var(txn.caseless),field(5,/),sub(txn.length) -m int gt 0 }"
    )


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

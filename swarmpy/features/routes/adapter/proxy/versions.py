"""The rules and the map with which versions.lua gives a page the assets of its own version. Pure.

The map has an entry only while a route has several versions. It changes at run time, so an update needs no
reload, and at other times a request costs one lookup.
"""

from collections.abc import Iterator, Mapping
from importlib import resources

from swarmpy.features.routes.adapter.proxy.backends import server_name
from swarmpy.features.routes.adapter.proxy.syntax import with_lua, word
from swarmpy.model.routes import Backend, ProxyConfig

MAP_FILE, SCRIPT_FILE = "versions.map", "versions.lua"
SCRIPT = resources.files(__package__).joinpath(SCRIPT_FILE).read_text()
MAX_ENTRY_LENGTH = 15_000
"""An entry must fit into HAProxy's buffer. This is enough for 350 tasks; a larger route gets none."""


def entries(config: ProxyConfig) -> dict[str, str]:
    """Return the entries of MAP_FILE, by backend."""
    found = {word(backend.name): _entry(backend) for backend in config.backends if backend.versions}
    return {name: entry for name, entry in found.items() if len(entry) <= MAX_ENTRY_LENGTH}


def _entry(backend: Backend) -> str:
    """Return, for example, `v1=/t1.80,/t2.80|v2=.canary/t3.80`. Each item continues the backend's name."""
    listed: dict[str, list[str]] = {version: [] for version in backend.versions}
    for pool, servers in backend.pools_with_standby.items():
        for server in servers:
            if server.version in listed:
                listed[server.version].append(f"{pool.removeprefix(backend.name)}/{server_name(server)}")
    return "|".join(f"{word(version)}={','.join(names)}" for version, names in listed.items())


def commands(path: str, present: Mapping[str, str], wanted: Mapping[str, str]) -> Iterator[str]:
    """Yield the runtime commands that give the map at `path` the wanted entries."""
    for name, entry in wanted.items():
        if name not in present:
            yield f"add map {path} {name} {entry}"
        elif present[name] != entry:
            yield f"set map {path} {name} {entry}"
    for name in sorted(present.keys() - wanted.keys()):
        yield f"del map {path} {word(name)}"


def global_lines(directory: str) -> list[str]:
    """Return the lines that load the script."""
    return with_lua([f" setenv VERSIONS_FILE {directory}/{MAP_FILE}", f" lua-load {directory}/{SCRIPT_FILE}"])


def request_rules(directory: str) -> list[str]:
    """Return the rules that may set `txn.server` and `txn.version` for an asset, given `txn.route`."""
    has_versions = f"{{ var(txn.route),map_str({directory}/{MAP_FILE}) -m found }}"
    restore = " http-request set-pathq %[var(txn.original)] if { var(txn.original) -m found }"
    return with_lua([f" http-request lua.choose_version if {has_versions}", restore])


def response_rules() -> list[str]:
    """Return the rules that give a page its cookie, and redirect the request for a missing asset."""
    redirect = (
        " http-response return status 307 hdr Location %[var(txn.elsewhere)] hdr Cache-Control no-store"
        " hdr Access-Control-Allow-Origin * if { var(txn.elsewhere) -m found }"
    )
    return with_lua([" http-response lua.note_version if { var(txn.versioned) -m found }", redirect])

"""The structure of what a running cluster shows, to compare it before and after an upgrade."""

import json
import re
from collections.abc import Iterator
from contextlib import closing

from prometheus_client.parser import text_string_to_metric_families

from swarmpy.client.unixhttp import UnixHTTPConnection
from swarmpy.lab import nodes
from tests.e2e.cluster import Cluster
from tests.e2e.monitoring import scrape_all

DOCKER_PATHS = "info swarm swarm/unlockkey nodes services?status=true tasks networks secrets configs"
OWN_PATHS = """
acme ca doctor explain?ref=shop_web explain?ref=m1 grants images internal-ca listener net/doctor net/peers
nodes/w1/progress permissions receivers restores routes services/shop_web/progress services/yearly/runs
snapshot-settings snapshots stacks/shop/diff stacks/shop/releases stacks/shop/releases/1 stats status summary
system/df system/usage targets/notes traffic underlay users users/ci volumes
"""
PATHS = [f"/{path}" for path in DOCKER_PATHS.split()] + [f"/swarmpy/v1/{path}" for path in OWN_PATHS.split()]
LISTS = [
    *(
        f"{group} ls"
        for group in ("config", "context", "grant", "image", "network", "node", "notify", "route")
    ),
    *(f"{group} ls" for group in ("secret", "service", "snapshot", "stack", "user", "volume")),
    *(f"stack {verb} shop" for verb in ("history", "ps", "services")),
    "net peers",
    "node ps m1",
    "service ps shop_web",
    "stats --no-stream",
]
Fields = set[tuple[tuple[str, ...], str]]
"""The path and the type of each value."""


def fields(value: object, *path: str) -> Iterator[tuple[tuple[str, ...], str]]:
    """Yield the fields of a JSON value. The items of a list, and rows by ID, count as one."""
    yield path, "number" if type(value) in (int, float) else type(value).__name__
    if isinstance(value, dict):
        for key, item in value.items():
            yield from fields(item, *path, "{}" if re.search("[a-z0-9]{25}", key) else key)
    elif isinstance(value, list):
        for item in value:
            yield from fields(item, *path, "[]")


def get(cluster: Cluster, path: str):
    socket = str(nodes.swarmpy_socket(cluster.lab, cluster.lab.node("m1")))
    with closing(UnixHTTPConnection(socket, 60, "lab")) as connection:
        connection.request("GET", path)
        reply = connection.getresponse()
        body = reply.read()
    assert reply.status == 200, (path, body)
    return json.loads(body)


def of_api(cluster: Cluster, paths: list[str] = PATHS) -> Fields:
    """Return the fields of the API's replies, and the labels of each metric."""
    found = set()
    for path in paths:
        found.update(fields(get(cluster, path), path))
    for family in text_string_to_metric_families(scrape_all(cluster)):
        for sample in family.samples:
            found.update(fields(sample.labels, sample.name))
    return found


def of_cli(cluster: Cluster, commands: list[str] = LISTS) -> Fields:
    """Return the JSON fields of the commands that list something, and their columns by position."""
    found = set()
    for command in commands:
        for line in cluster.swarmpy(*command.split(), "--format", "json").stdout.splitlines():
            found.update(fields(json.loads(line), f"{command} --format json"))
        header = cluster.swarmpy(*command.split()).stdout.splitlines()[0]
        columns = {f"{index} {name}": "" for index, name in enumerate(re.split(" {2,}", header.strip()))}
        found.update(fields(columns, command))
    return found


def lost(before: Fields, after: Fields) -> list[str]:
    """Return the fields that are gone or have another type. A list may have become empty, and a value null."""
    paths = {path for path, _ in after}
    return sorted(
        f"{' > '.join(path)}: {kind}"
        for path, kind in before - after
        if (path[:-1], "dict") in after and path[-1] != "{}"
        if path not in paths or (kind != "NoneType" and (path, "NoneType") not in after)
    )

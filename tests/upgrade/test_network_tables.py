"""This version and the previous release agree on the network tables, and the tables on any release's disk open."""

import json
import subprocess
import sys

import pytest
from msgspec.structs import replace

from swarmpy.adapters.disk import FileDisk
from swarmpy.agent import journal
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import codec
from swarmpy.model.labels.routes import parse
from swarmpy.model.network.tables import NetworkTable, digest
from swarmpy.plan.levels import PREVIOUS_LEVEL, VERSIONS
from swarmpy.state import serialization
from swarmpy.state.changes import Put
from tests.features.routes.plan_harness import Cluster
from tests.plan.harness import make_node
from tests.upgrade.release import STATES, STORED_ROUTE, check_out, since

ROUTES = {
    "plain": "a.test,port=80",
    "options": "b.test,port=80,health=/up,hold-timeout=5s,compress=true,hsts=1h,rate-limit=5/s",
    "tls": "c.test,port=443,protocol=https;*,port=80",
    "kept": "d.test,port=80,eject=false;e.test,port=80,after=plain",
    "limited": "f.test,port=80,max-requests=4,deny=192.0.2.7,eject=false;g.test,port=80",
}
WANTED = {route._replace(after="") for text in ROUTES.values() for route in parse(text)}
AS_LEADER_AND_AGENT = """
import json, sys
import swarmpy
from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model import codec
from swarmpy.model.labels.routes import format_routes
from swarmpy.model.network.tables import NetworkTable, digest
from swarmpy.plan.network.tables import build_table
from swarmpy.state import serialization

image, sent = map(bytes.fromhex, json.load(sys.stdin))
state, held = serialization.load(image), codec.decode(NetworkTable, sent)
built = codec.encode(build_table(state, state.ingress_network()))
served = format_routes(backend.route for backend in proxy_config(held, None).backends)
print(json.dumps([swarmpy.__version__, built.hex(), digest(held), served]))
"""


def routes_in(table):
    return {backend.route for backend in proxy_config(table, None).backends}


def as_previous_release(tmp_path, state, table):
    """Return the table that it builds from `state`, and its digest of and routes in `table`."""
    previous = VERSIONS[PREVIOUS_LEVEL]
    given = json.dumps([serialization.save(state).hex(), codec.encode(table).hex()])
    command = [*check_out(tmp_path, previous), sys.executable, "-c", AS_LEADER_AND_AGENT]
    version, built, held, served = json.loads(subprocess.check_output(command, input=given, text=True))
    assert version == previous
    return bytes.fromhex(built), held, set(parse(served))


@pytest.fixture(scope="module")
def cluster():
    cluster = Cluster(*(make_node(name, feature_level=PREVIOUS_LEVEL) for name in "ab"))
    cluster.put(Put(replace(cluster.state.cluster, feature_level=PREVIOUS_LEVEL)))
    cluster.configure(trusted_proxies="192.0.2.0/24", trusted_hops="2", forwarded_host="true")
    for name, routes in ROUTES.items():
        cluster.deploy(name, routes, 2)
    cluster.run_agents()
    cluster.deploy("plain", ROUTES["plain"], 2, image="app:2")  # so that its tasks have versions
    assert any(one.version for one in cluster.table().endpoints)
    return cluster


def test_the_previous_release_builds_the_same_table_and_serves_the_same_routes(tmp_path, cluster):
    table = cluster.table()
    built, held, served = as_previous_release(tmp_path, cluster.state, table)
    assert (built, held, served) == (codec.encode(table), digest(table), routes_in(table))
    assert {route._replace(after="") for route in served} == WANTED


def test_the_routes_of_a_leader_whose_own_upgrade_is_not_complete_keep_their_options(tmp_path, cluster):
    """A manager of 0.8.0 that is down keeps a leader of 0.9.0 in that state, unknown to a worker."""
    held_up = replace(cluster.state.cluster, feature_level=PREVIOUS_LEVEL - 1)
    built, _, _ = as_previous_release(tmp_path, cluster.state.with_changes([Put(held_up)]), cluster.table())
    table = codec.decode(NetworkTable, built)
    assert any(one.limited_routes for one in table.services)
    assert (routes_in(table), codec.encode(table)) == (WANTED, built)


@pytest.mark.parametrize("version", since("0.3.0"))
def test_the_routes_on_an_agents_disk_are_served(tmp_path, version):
    extract = ["tar", "-xzf", STATES[version], "--no-same-owner", "-C", tmp_path, journal.NETWORKS_FILE]
    subprocess.run(extract, check=True)
    disk = FileDisk(tmp_path)
    [ingress] = [table for table in journal.load_networks(disk).tables.values() if table.ingress]
    disk.close()
    routes = {route.host: route for route in routes_in(ingress)}
    assert (routes["shop.test"].tls, routes["secure.test"].tls) == ("off", "internal")
    if version in since("0.6.0"):
        assert routes["blog.test"]._replace(port=0) == parse(STORED_ROUTE)[0]

"""A DNS name follows real nodes, as BIND's answers show. Run it with -s to see the times."""

import json
import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from swarmpy.lab import lab as labs
from tests.dns_servers import SECRET, ZONE, bind
from tests.e2e.cluster import WEB_1, wait_until
from tests.e2e.route_requests import wait_served
from tests.features.maintenance.lab_upgrades import node
from tests.features.maintenance.machines import Machines
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.bind, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(600)]
NAME = f"edge.{ZONE}"
TTL = 45
ALL = {"m1", "m2", "m3"}


@pytest.fixture
def machines(tmp_path, monkeypatch):
    lab = labs.up(f"dns-{os.getpid()}", print, managers=3, workers=0, with_cluster=False, owned=True)
    server = lab.node("c1")
    try:
        with (
            bind(server.address, 53, labs.node_command(lab, server, [])),
            closing(Machines(release.form(lab, ()), tmp_path, ())) as made,
        ):
            monkeypatch.setenv("PATH", made.ssh.path)
            yield made
    finally:
        labs.down(lab.name, print)


def leads_to(cluster, names):
    """Return whether BIND answers with exactly these nodes, in both IP versions."""
    query = ("busybox", "nslookup", f"{NAME}.", cluster.lab.node("c1").address)
    words = cluster.exec_on("c1", *query).stdout.split()
    return all(
        (one.address in words) == (one.address6 in words) == (one.name in names)
        for one in cluster.lab.members
    )


def add_name(cluster):
    options = {"auth_token": f"hmac-sha256:writer:{SECRET}", "ddns_server": cluster.lab.node("c1").address}
    secret = {"provider": "ddns", "zones": [ZONE], "options": options, "propagation_seconds": 0}
    cluster.swarmpy("secret", "create", "dns", "-", stdin=json.dumps(secret))
    cluster.swarmpy("swarm", "update", "--acme-dns-secret", "dns")
    assert "only on request" in cluster.swarmpy("address", "add", "--dns", NAME, check=False).stderr
    for one in cluster.lab.members:
        label = f"io.swarmpy.public-address={one.address},{one.address6}"
        cluster.swarmpy("node", "update", "--label-add", label, one.name)
    assert "leads to m1, m2, m3" in cluster.swarmpy("address", "add", "--dns", "--ttl", str(TTL), NAME).stdout


def test_dead_and_rebooting_nodes_are_withdrawn(machines):
    cluster, lab = machines.cluster, machines.cluster.lab
    cluster.swarmpy(
        "service", "create", "--name", "shop", "--route", "shop.test,tls=off", "--replicas", "2", WEB_1
    )
    wait_served(cluster)
    add_name(cluster)
    assert leads_to(cluster, ALL)

    for role in ("follower", "leader"):
        leader = cluster.leader()
        victim = leader if role == "leader" else min(ALL - {leader})
        labs.set_packet_loss(lab, [victim], 100)
        seconds = wait_until(
            lambda victim=victim: leads_to(cluster, ALL - {victim}), 60, f"{victim} is withdrawn"
        )
        labs.heal(lab)
        back = wait_until(lambda: leads_to(cluster, ALL), 90, f"{victim} returns")
        print(f"silent {role}: withdrawn after {seconds:.1f} s, back after {back:.1f} s")

    with ThreadPoolExecutor() as pool:
        reboot = pool.submit(node, cluster, "reboot", "m3")
        last_published = time.monotonic()
        while not (machines.events or reboot.done()):
            asked = time.monotonic()
            if not leads_to(cluster, ALL - {"m3"}):
                last_published = asked
            time.sleep(0.3)
        ahead = time.monotonic() - last_published
        print(f"reboot: withdrawn {ahead:.1f} s ahead")
    assert (reboot.result()[0], machines.events) == (0, ["reboot m3"])
    assert "for its DNS records to expire" in reboot.result()[1]
    assert ahead >= TTL

"""Routed replicas and a worker with one directory of uploads, on a real cluster."""

import json

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.route_requests import get
from tests.e2e.stacks import BUSYBOX, deploy, nodes_of

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

SERVER = r"""
mkdir -p /www/cgi-bin && cd /www/cgi-bin
printf '#!/bin/sh\necho; echo saved > /media/$$QUERY_STRING\n' > upload
printf '#!/bin/sh\necho; hostname; ls /media\n' > list
chmod +x upload list
trap 'exit 0' TERM
httpd -f -p 8000 -h /www & wait
"""
WORKER = "trap 'exit 0' TERM; touch /media/thumbnail; sleep 3600 & wait"


def stack(volume, *, worker=True, **web_settings):
    common = {"image": BUSYBOX, "volumes": [f"{volume}:/media"]}
    web = {
        "command": ["sh", "-c", SERVER],
        "x-routes": ["shop.test,port=8000,tls=off"],
        "deploy": web_settings,
    }
    services = {"web": common | web} | (
        {"worker": common | {"command": ["sh", "-c", WORKER]}} if worker else {}
    )
    return {"services": services, "volumes": {volume: None}}


def upload(cluster, name):
    assert get(cluster, "m1", f"/cgi-bin/upload?{name}").endswith("200")


def files_by_replica(cluster, count):
    """Read the directory through the route until `count` replicas have answered."""
    seen = {}

    def all_answered():
        reply = get(cluster, "m1", "/cgi-bin/list")
        if reply.endswith("200"):
            replica, *files = reply.removesuffix("200").split()
            seen[replica] = files
        return len(seen) >= count

    wait_until(all_answered, 60, f"{count} replicas answer")
    return list(seen.values())


def diverged(cluster):
    report = cluster.swarmpy("doctor", "--cluster", check=False, seconds=90)
    return "Diverged copies" in report.stdout + report.stderr


def test_uploads_are_read_from_every_replica_through_a_drain(cluster, tmp_path):
    output = deploy(cluster, tmp_path, stack("media"))
    assert "service s_web gets the affinity shared for volume s_media" in output.stdout + output.stderr
    [shown] = json.loads(cluster.swarmpy("service", "inspect", "s_web").stdout)
    assert (shown["SharedVolumes"], shown["Spec"]["UpdateConfig"]["Order"]) == (["s_media"], "start-first")
    files_by_replica(cluster, 1)
    upload(cluster, "first")

    deploy(cluster, tmp_path, stack("media", replicas=3))
    upload(cluster, "second")
    assert files_by_replica(cluster, 3) == [["first", "second", "thumbnail"]] * 3
    [home] = nodes_of(cluster, "s_web") | nodes_of(cluster, "s_worker")

    cluster.swarmpy("node", "update", "--availability", "drain", "--wait", home, seconds=180)
    cluster.wait_running("s_web", 3)
    cluster.wait_running("s_worker", 1)
    [target] = nodes_of(cluster, "s_web") | nodes_of(cluster, "s_worker")
    assert target != home
    upload(cluster, "third")
    assert files_by_replica(cluster, 3) == [["first", "second", "third", "thumbnail"]] * 3
    cluster.swarmpy("stack", "rm", "s")


def test_diverged_copies_are_reported_until_one_is_chosen(cluster, tmp_path):
    labels = {"io.swarmpy.volume-affinity": "preferred"}
    deploy(cluster, tmp_path, stack("split", worker=False, replicas=3, labels=labels))
    chosen = min(nodes_of(cluster, "s_web"))
    [container] = cluster.container_ids("s_web", chosen)
    cluster.engine("exec", container, "touch", "/media/kept", node=chosen)
    assert sorted(files_by_replica(cluster, 3)) == [[], [], ["kept"]]
    assert diverged(cluster)

    cluster.swarmpy("service", "update", "-d", "--volume-affinity", "shared", "s_web")
    cluster.swarmpy("volume", "use", "--node", chosen, "s_split", seconds=120)
    cluster.wait_running("s_web", 3)
    assert (nodes_of(cluster, "s_web"), diverged(cluster)) == ({chosen}, False)
    assert files_by_replica(cluster, 3) == [["kept"]] * 3
    cluster.swarmpy("stack", "rm", "s")

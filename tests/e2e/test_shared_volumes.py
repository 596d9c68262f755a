"""Routed replicas and a worker with one directory of uploads, on a real cluster."""

import json
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer
from tests.e2e.route_requests import get, wait_served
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
    deploy(cluster, tmp_path, stack("media"))
    [shown] = json.loads(cluster.swarmpy("service", "inspect", "s_web").stdout)
    assert (shown["SharedVolumes"], shown["Spec"]["UpdateConfig"]["Order"]) == (["s_media"], "stop-first")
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


def logging(script="", **keys):
    """Return a service that logs its start and its slow end in the volume."""
    end = "sleep 2; echo end $$NAME >>/data/log; exit 0"
    script = f"trap '{end}' TERM; echo start $$NAME >>/data/log; {script or 'sleep 3600'} & wait"
    return {"image": BUSYBOX, "command": ["sh", "-c", script], "volumes": ["data:/data"], **keys}


def test_one_name_is_one_folder_and_a_single_replica_never_overlaps(cluster, tmp_path):
    user = Deployer(cluster, tmp_path, "one", "host=one.test")
    quick = {"update_config": {"monitor": "1s", "order": "start-first"}}

    def release(version, twin, *flags):
        site = logging("echo hi >/tmp/index.html; httpd -f -p 8000 -h /tmp", environment={"NAME": version})
        services = {
            "site": site | {"x-routes": ["one.test,port=8000,tls=off"], "deploy": quick},
            "workers": logging(environment={"NAME": "worker"}, scale=2),
            "backup": logging(environment={"NAME": "twin"}),
            twin: logging(environment={"NAME": "twin"}),
        }
        said = user.deploy(services, {"data": None}, *flags)
        assert len(set().union(*(nodes_of(cluster, f"one_{name}") for name in services))) == 1
        return said

    def log(*names):
        lines = user.shell("backup", "cat /data/log").splitlines()
        return [line for line in lines if line.split()[1] in names]

    assert "separate copies" not in release("v1", "before")
    assert log("worker") == ["start worker"] * 2
    wait_served(cluster, "m1", host="one.test")
    replies = []
    with ThreadPoolExecutor() as pool:
        releasing = pool.submit(release, "v2", "after", "--prune")
        while not releasing.done():  # this client waits for as long as the route holds a request
            replies.append(get(cluster, "m1", host="one.test"))
    releasing.result()
    assert set(replies) == {"hi\n200"}, cluster.swarmpy("route", "logs", "--tail", "200").stdout
    assert log("v1", "v2") == ["start v1", "end v1", "start v2"]
    assert log("twin") == ["start twin", "start twin", "end twin", "start twin"]

    assert "--volume-affinity shared" in user.run("service", "scale", "one_site=2", code=1)
    database = logging(volumes=["rows:/var/lib/mysql"], scale=2)
    assert "swarmpy set one_db one-folder" in user.deploy({"db": database}, {"rows": None}, code=1)
    user.run("set", "one_db", "one-folder")
    user.deploy({"db": database}, {"rows": None}, "--plan")
    user.run("stack", "rm", "one")

"""A failed migration of a replicated volume undoes itself, on both copies. Run by `make test-replication`."""

import json

import pytest

from tests.applications import base_images
from tests.replication import cluster as machines
from tests.replication.cluster import Cluster, Node, on_each, wait_for
from tests.replication.site_cases import request

pytestmark = [pytest.mark.root, pytest.mark.uml, pytest.mark.drbd, pytest.mark.timeout(1500)]

DATA = "/var/lib/docker/volumes/shop_data/_data"


def deploy(cluster: Cluster, image: str, script: str) -> None:
    web = {
        "image": image,
        "command": ["sh", "-c", script],
        "stop_signal": "SIGKILL",
        "x-routes": ["shop.test,port=80,tls=off,hold-timeout=120s"],  # processes start slowly on these nodes
        "volumes": ["data:/data"],
    }
    stack = json.dumps({"services": {"web": web}, "volumes": {"data": {"x-replicated": {"size": "64M"}}}})
    cluster.nodes[0].run(f"echo '{stack}' | swarmpy stack deploy -d --resolve-image never -c - shop")


def test_the_restored_data_survives_the_loss_of_its_node(tmp_path):
    base_images.build_missing()
    with machines.cluster(tmp_path) as cluster:
        on_each(cluster.nodes, Node.boot)
        cluster.load(base_images.REDIS.archive.read_bytes())
        on_each(cluster.nodes, lambda node: node.run("docker tag redis:7 redis:8"))
        cluster.form()
        first = cluster.nodes[0]
        deploy(cluster, "redis:7", "test -e /data/v3 && exit 1; exec httpd -f -h /data")
        wait_for("the site to answer", lambda: first.api("/tasks")[-1]["Status"]["State"] == "running", 300)
        [primary] = [
            one for one in cluster.nodes if "is a mountpoint" in one.run(f"mountpoint {DATA} || true")
        ]
        primary.run(f"echo kept >{DATA}/note")

        def update() -> dict[str, str]:
            return first.api("/services/shop_web").get("UpdateStatus") or {"State": "updating"}

        deploy(cluster, "redis:8", "rm /data/note; touch /data/v3; exit 1")
        wait_for("the update to fail", lambda: update()["State"] != "updating", 300)
        assert "its data was put back too" in update()["Message"], first.run("swarmpy explain shop_web")
        assert "what it replaced is in snapshot" in first.run("swarmpy explain shop_web")
        survivor = next(node for node in cluster.nodes if node is not primary)

        def serves() -> bool:
            return request(cluster, "/note", address=survivor.address) == (200, b"kept\n")

        wait_for("the old version to serve", serves, 120)
        with primary.powered_off():
            wait_for("the other copy to serve", serves, 300)

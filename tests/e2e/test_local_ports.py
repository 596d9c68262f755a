"""A database's port from `docker stack deploy` answers real nodes, and other hosts only once it is granted."""

import json

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.private_labs import pair
from tests.e2e.traffic import http_get

__all__ = ["pair"]

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]


def test_only_nodes_reach_it_until_it_is_granted(pair: Cluster) -> None:
    def answers(client: str, address: str, port: int) -> bool:
        host = f"[{address}]" if ":" in address else address
        return bool(http_get(pair, client, f"{host}:{port}", 2))

    image = "registry:5000/redis:1"  # only the name counts
    pair.engine("pull", "-q", WEB_1, node="m1")
    pair.engine("tag", WEB_1, image, node="m1")
    pair.engine("push", "-q", image, node="m1")
    db = {
        "image": image,
        "ports": ["127.0.0.1:6379:80", {"target": 80, "published": 6380, "mode": "host"}],
        "deploy": {"placement": {"constraints": ["node.hostname==w1"]}},
    }
    text = json.dumps({"services": {"db": db}})
    pair.docker("stack", "deploy", "--detach=false", "-c", "-", "shop", stdin=text, seconds=150)
    for node, port in (("m1", 6379), ("w1", 6379), ("w1", 6380)):
        wait_until(
            lambda node=node, port=port: answers(node, "127.0.0.1", port), 30, f"{node} reaches {port}"
        )
    worker = pair.lab.node("w1")
    outside = [(worker.address, 6379), (pair.lab.node("m1").address, 6379), (worker.address, 6380)]
    assert not any(
        answers("c1", *one) for one in (*outside, (worker.address6, 6379), (worker.address6, 6380))
    )

    pair.swarmpy("grant", "add", "shop", "port=6379", "host-port=6380")
    wait_until(lambda: answers("c1", *outside[0]), 30, "the grant opens the routing mesh")
    pair.swarmpy("service", "update", "--force", "shop_db", seconds=120)
    wait_until(lambda: all(answers("c1", *one) for one in outside), 30, "the new container is open")

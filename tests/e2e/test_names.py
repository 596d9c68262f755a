"""What names mean inside real containers of two stacks, and servers that listen on their hostname."""

import json
import os
import re
from collections.abc import Iterator

import pytest

from swarmpy.lab import lab as labs
from tests.applications import base_images
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.route_requests import get, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.engines, pytest.mark.timeout(600)]
NODES = ("m1", "w1")
NEXT_SERVER = "require('http').createServer((_, r) => r.end('next')).listen(3000, process.env.HOSTNAME)"
"""How a standalone Next.js server listens."""


@pytest.fixture(scope="module")
def pair() -> Iterator[Cluster]:
    name = f"names-{os.getpid()}"
    yield Cluster(labs.up(name, print, managers=1, workers=1, owned=True))
    labs.down(name, print)


def service(node: str = "", **keys: object) -> dict[str, object]:
    """Return a service with a task on `node`, or on both nodes."""
    deploy = {"placement": {"constraints": [f"node.hostname=={node}"]}} if node else {"mode": "global"}
    return {"image": WEB_1, "stop_grace_period": "1s", "deploy": deploy, **keys}


def deploy(cluster: Cluster, stack: str, services: dict[str, object], **networks: object) -> None:
    text = json.dumps({"services": services, "networks": networks})
    cluster.swarmpy("stack", "deploy", "--detach=false", "-c", "-", stack, stdin=text, seconds=90)


def inside(cluster: Cluster, name: str, node: str, script: str) -> str:
    [container] = cluster.container_ids(name, node)
    return cluster.engine("exec", container, "sh", "-c", script, node=node, check=False).stdout


def inspect(cluster: Cluster, name: str, node: str, via: str = "") -> dict:
    [container] = cluster.container_ids(name, node)
    return json.loads(cluster.docker("container", "inspect", container, node=via or node).stdout)[0]


def address(container: dict, network: str) -> str:
    return container["NetworkSettings"]["Networks"][network]["IPAddress"]


def resolve(cluster: Cluster, node: str, names: list[str]) -> dict[str, list[str]]:
    """Ask from shop_web. Return the addresses for each name, and the names for each address."""
    script = "; echo =====; ".join(f"nslookup -timeout=2 {name}" for name in names)
    replies = inside(cluster, "shop_web", node, script).split("=====")
    found = (re.findall(r"(?:Address: |name = )(\S+)", reply) for reply in replies)
    return dict(zip(names, found, strict=True))


def test_names_mean_the_own_stacks_services(pair: Cluster) -> None:
    """blog runs on m1, and shop asks from there and from w1."""
    pair.swarmpy("network", "create", "-d", "overlay", "common")
    both, common = ["default", "common"], {"external": True}
    shop = {
        "web": service(networks=both, **{"x-routes": ["shop.test,port=80,tls=off"]}),
        "api": service("w1", environment={"VERSION": "shop"}),
        "admin": service("m1", ports=["8080:80"]),
    }
    blog = {
        "api": service("m1", hostname="api", ports=["8081:80"], networks=both),
        "pay": service("m1", hostname="api.payments.test", ports=["8082:80"]),
    }
    deploy(pair, "shop", shop, common=common)
    deploy(pair, "blog", blog, common=common)
    pay, admin = inspect(pair, "blog_pay", "m1"), inspect(pair, "shop_admin", "m1")
    foreign = ["api.payments.test", "api.ingress", pay["Name"][1:], pay["Id"][:12], address(pay, "ingress")]
    expected = {name: [] for name in foreign}
    expected |= {name: [address(admin, "shop_default")] for name in (admin["Name"][1:], admin["Id"][:12])}
    expected["tasks.api"] = [address(inspect(pair, "shop_api", "w1"), "shop_default")]
    assert {node: resolve(pair, node, list(expected)) for node in NODES} == dict.fromkeys(NODES, expected)
    for node in NODES:
        replies = inside(
            pair, "shop_web", node, "for _ in 1 2 3 4 5; do timeout 5 wget -qO- http://api/; done"
        )
        assert replies.count("version=shop ") == 5
        assert "host=api " in inside(pair, "shop_web", node, "timeout 5 wget -qO- http://blog_api/")
        assert "host=api " in get(pair, node, port=8081)
    assert "host=api.payments.test " in inside(
        pair, "blog_api", "m1", "timeout 5 wget -qO- api.payments.test"
    )
    wait_served(pair)

    check_api_shows_cluster_networks(pair)
    pair.engine("network", "prune", "-f", node="m1")
    pair.swarmpy("net", "doctor")
    pair.swarmpy("stack", "rm", "shop", "blog")
    listing = ("network", "ls", "--filter", "driver=swarmpy", "--format", "{{.Name}}")
    wait_until(
        lambda: all(set(pair.engine(*listing, node=node).stdout.split()) <= {"ingress"} for node in NODES),
        60,
        "the tasks' Engine networks are removed",
    )


def check_api_shows_cluster_networks(pair: Cluster) -> None:
    assert inspect(pair, "blog_pay", "m1")["HostConfig"]["NetworkMode"] == "blog_default"
    for node in NODES:
        web = inspect(pair, "shop_web", node, via="m1")
        assert set(web["NetworkSettings"]["Networks"]) == {"common", "ingress", "shop_default"}
        assert web["Id"] in pair.docker("network", "inspect", "ingress", node=node).stdout
        assert web["Id"][:12] in pair.docker("ps", "-q", "--filter", "network=ingress", node=node).stdout
        assert pair.docker("network", "ls", node=node).stdout.count("ingress") == 1


def test_server_on_its_hostname_is_reached_whichever_address_comes_first(pair: Cluster) -> None:
    services = {}
    for link in ("eth0", "ing0"):
        own = f"$$(ip -4 -o address show {link} | awk -F'[ /]+' '{{print $$4}}')"
        route = {"x-routes": [f"{link}.test,port=3000,tls=off"]}
        services[link] = service("w1", command=["sh", "-c", f"PORT={own}:3000 exec serve"], **route)
    deploy(pair, "site", {**services, "client": service("m1")})
    for link in services:
        wait_served(pair, host=f"{link}.test")
        assert "version=1" in inside(pair, "site_client", "m1", f"timeout 5 wget -qO- http://{link}:3000/")
    pair.swarmpy("stack", "rm", "site")


def test_eth0_is_on_the_stacks_network_in_every_task(pair: Cluster) -> None:
    """Engine 28 joins a container's networks in a varying order, so one task would prove little."""
    many = {"replicas": 12, "placement": {"constraints": ["node.hostname==w1"]}}
    routed = service(deploy=many) | {"x-routes": ["eth0.test,port=80,tls=off"]}
    deploy(pair, "many", {"routed": routed, "published": service(deploy=many, ports=["3005:80"])})
    for name in ("many_routed", "many_published"):
        containers = pair.container_ids(name, "w1")
        assert len(containers) == 12
        for container in containers:
            routes = pair.engine("exec", container, "ip", "-4", "route", node="w1").stdout
            assert re.search(r"^10\.0\.\S+ dev eth0 ", routes, re.MULTILINE), routes
            assert re.search(r"^default via \S+ dev eth1", routes, re.MULTILINE), routes
    pair.swarmpy("stack", "rm", "many")


def test_nodejs_on_its_hostname_serves_its_route_or_is_told_what_to_set(pair: Cluster) -> None:
    """RESOLV_MULTI stands for the /etc/host.conf of Debian's images, with which glibc prefers IPv6."""
    base_images.build_missing()
    pair.engine("load", "-i", str(base_images.NODE.archive), node="w1", seconds=120)
    pair.swarmpy("network", "create", "-d", "overlay", "app")

    def create(name: str, *flags: str) -> None:
        flags += ("--route", f"{name}.test,port=3000,tls=off", "--network", "app", "-e", "RESOLV_MULTI=on")
        flags += ("--constraint", "node.hostname==w1", "--no-resolve-image", "--init")
        pair.create(name, *flags, image=base_images.NODE.reference, command=("node", "-e", NEXT_SERVER))

    create("routed", "--replicas", "4")
    create("published", "-p", "3001:3000")
    create(
        "checked",
        "-p",
        "3003:3000",
        "--health-cmd",
        "netstat -ltn | grep :3000",
        "--health-interval",
        "2s",
        "--health-retries",
        "30",
    )
    create("advised", "-p", "3002:3000", "-e", "HOSTNAME=0.0.0.0")
    pair.wait_running("routed", 4, seconds=60)
    wait_served(pair, host="routed.test")
    wait_served(pair, host="advised.test")
    wait_until(
        lambda: all(
            "HOSTNAME=0.0.0.0" in pair.swarmpy("service", "ps", "--no-trunc", name).stdout
            for name in ("published", "checked")
        ),
        60,
        "the tasks that listen on an IPv6 address fail",
    )
    pair.swarmpy("service", "rm", "routed", "published", "checked", "advised")


def test_an_imported_hostname_answers_only_its_own_stack(pair: Cluster, tmp_path) -> None:
    """copy gets the data of mail, and with it the hostname. shop asks beside copy, and from the other node."""
    pair.swarmpy("network", "create", "-d", "overlay", "bus")
    archive = str(tmp_path / "data.tar")

    def deploy_queue(stack: str) -> str:
        queue = service("m1", volumes=["data:/data"], networks=["bus"], restart="always")
        services = {"mq": queue, "web": service("m1", networks=["bus"])}
        text = json.dumps(
            {"services": services, "networks": {"bus": {"external": True}}, "volumes": {"data": {}}}
        )
        pair.swarmpy("stack", "deploy", "-c", "-", stack, stdin=text, seconds=120)
        return inside(pair, f"{stack}_mq", "m1", "echo x >/data/row; hostname").strip()

    def check_copy() -> None:
        for node in NODES:
            assert not any(resolve(pair, node, [name, f"{name}.bus"]).values())
        own = address(inspect(pair, "copy_mq", "m1"), "bus")
        wait_until(
            lambda: own in inside(pair, "copy_web", "m1", f"nslookup {name}"), 30, "its stack finds it"
        )

    deploy(pair, "shop", {"web": service(networks=["bus"])}, bus={"external": True})
    name = deploy_queue("mail")
    assert resolve(pair, "w1", [name]) == {name: [address(inspect(pair, "mail_mq", "m1"), "bus")]}
    pair.swarmpy("stack", "rm", "mail", seconds=90)
    pair.swarmpy("volume", "export", "mail_data", archive)
    pair.swarmpy("volume", "import", "--node", "m1", "copy_data", archive)
    assert deploy_queue("copy") == name
    check_copy()

    [container] = pair.container_ids("copy_mq", "m1")
    [before] = pair.tasks("copy_mq")
    pair.engine("kill", container, node="m1")
    wait_until(
        lambda: [task["ID"] != before["ID"] for task in pair.tasks("copy_mq")] == [True], 60, "it runs again"
    )
    assert pair.container_ids("copy_mq", "m1") == [container]
    check_copy()
    pair.swarmpy("stack", "rm", "shop", "copy", seconds=90)

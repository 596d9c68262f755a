"""Overlay networks on real Engines: DNS, VIPs, the routing mesh and zero-downtime changes."""

import json
import re
from functools import partial

import pytest

from swarmpy.adapters.overlay.naming import namespace_name
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.route_requests import wait_served
from tests.e2e.task_commands import inside, request_loop
from tests.e2e.traffic import http_get, traffic, wait_for_response, wait_until_balanced

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]
PORT = 8080


def address(cluster: Cluster, node: str) -> str:
    return cluster.lab.node(node).address


def field(answer: str, key: str) -> str:
    found = re.search(rf"{key}=(\S+)", answer)
    return found.group(1) if found else ""


@pytest.fixture
def front(cluster: Cluster) -> str:
    cluster.docker("network", "create", "-d", "overlay", "--attachable", "front")
    return "front"


def test_service_discovery_and_load_balancing(cluster: Cluster, front: str) -> None:
    cluster.docker("service", "create", "-d", "--name", "web", "--network", front, "--replicas", "3", WEB_1)
    cluster.docker("service", "create", "-d", "--name", "client", "--network", front, "registry:5000/sleeper")
    cluster.wait_running("web", 3)
    cluster.wait_running("client", 1)
    answers = wait_until_balanced(lambda: inside(cluster, "client", *request_loop(6)), 6, 3)
    own = inside(cluster, "client", "hostname", "-i").split()
    assert set(re.findall(r"client=(\S+)", answers)) <= set(own), "the client's own address is seen"
    tasks = inside(cluster, "client", "nslookup", "tasks.web")
    assert len(set(re.findall(r"10\.\d+\.\d+\.\d+", tasks))) == 3, tasks
    assert re.search(r"10\.\d", inside(cluster, "client", "nslookup", "1.web"))
    # A task can reach its own service, including itself.
    wait_until_balanced(lambda: inside(cluster, "web", *request_loop(3)), 3, 3)


def test_service_names_resolve_on_an_internal_network(cluster: Cluster) -> None:
    """Each client looks the name up as it starts, as nginx does. Some Engines forward no query here."""
    cluster.docker("network", "create", "-d", "overlay", "--internal", "--attachable", "back")
    cluster.docker("service", "create", "-d", "--name", "web", "--network", "back", WEB_1)
    cluster.wait_running("web", 1)
    script = "nslookup web >/first; nslookup example.org >/outside; touch /done; exec sleep 600"
    words = ["--name", "client", "--network", "back", "--entrypoint", "sh", WEB_1, "-c", script]
    cluster.docker("service", "create", "-d", *words)
    cluster.wait_running("client", 1)
    wait_until(lambda: inside(cluster, "client", "ls", "/done"), 30, "the lookups have ended")
    assert re.search(r"Address: 10\.\d", inside(cluster, "client", "cat", "/first"))
    assert "NXDOMAIN" in inside(cluster, "client", "cat", "/outside")
    wait_until_balanced(lambda: inside(cluster, "client", *request_loop(1)), 1, 1)
    words = ["--rm", "--network", "back", "--entrypoint", "nslookup", WEB_1, "web"]
    assert re.search(r"Address: 10\.\d", cluster.docker("run", *words).stdout)


@pytest.mark.full
def test_network_and_service_options(cluster: Cluster, front: str) -> None:
    """Covers egress, internal networks, aliases, names with several addresses, and host-mode ports."""
    outside = f"http://{cluster.lab.node('r1').address}:5000/v2/"
    cluster.docker("network", "create", "-d", "overlay", "--internal", "closed")
    words = ["--network", f"name={front},alias=www", "--endpoint-mode", "dnsrr", "--replicas", "2"]
    cluster.create("web", *words)
    host = ["--network", front, "--constraint", "node.hostname==w1"]
    host += ["--publish", "published=8088,target=80,mode=host"]
    cluster.create("host", *host)
    for name, network in (("open", front), ("shut", "closed")):
        cluster.create(name, "--network", network)
    for name, count in (("web", 2), ("host", 1), ("open", 1), ("shut", 1)):
        cluster.wait_running(name, count)
    assert "{}" in inside(cluster, "open", "timeout", "9", "wget", "-qO-", outside)
    assert not inside(cluster, "shut", "timeout", "3", "wget", "-qO-", outside)
    assert "default" not in inside(cluster, "shut", "ip", "route")
    assert len(set(re.findall(r"10\.\d+\.\d+\.\d+", inside(cluster, "open", "nslookup", "www")))) == 2
    assert field(wait_for_response(cluster, "c1", f"{address(cluster, 'w1')}:8088"), "version") == "1"
    assert not http_get(cluster, "c1", f"{address(cluster, 'w2')}:8088", seconds=2)
    cluster.swarmpy("service", "rm", "shut")
    wait_until(
        lambda: cluster.docker("network", "rm", "closed", check=False).returncode == 0, 30, "it is removed"
    )


@pytest.mark.full
def test_dual_stack_discovery_and_load_balancing(cluster: Cluster) -> None:
    cluster.docker("network", "create", "-d", "overlay", "--ipv6", "both")
    for name, replicas in (("web", 3), ("client", 1)):
        words = ["--name", name, "--network", "both", "--replicas", str(replicas)]
        cluster.docker("service", "create", "-d", *words, WEB_1)
        cluster.wait_running(name, replicas)
    shown = cluster.docker("service", "inspect", "--format", "{{json .Endpoint.VirtualIPs}}", "web").stdout
    vips = [load["Addr"].partition("/")[0] for load in json.loads(shown)]
    assert [":" in vip for vip in vips] == [False, True]
    answers = inside(cluster, "client", "nslookup", "web")
    assert all(vip in answers for vip in vips), answers
    for vip in vips:
        words = request_loop(6, f"[{vip}]" if ":" in vip else vip)
        wait_until_balanced(partial(inside, cluster, "client", *words), 6, 3)


@pytest.mark.full
def test_tasks_in_different_subnets_reach_each_other(cluster: Cluster) -> None:
    """The first subnet has addresses for three tasks and the VIP."""
    subnets = ("--subnet", "10.211.0.0/29", "--subnet", "10.211.1.0/29")
    cluster.swarmpy("network", "create", "-d", "overlay", *subnets, "split")
    cluster.create("web", "--network", "split", "--replicas", "6")
    cluster.wait_running("web", 6)
    for node in {task["Node"] for task in cluster.tasks("web")}:
        for container in cluster.containers("web", node):
            run = partial(cluster.engine, "exec", container, *request_loop(6), node=node, check=False)
            answers = wait_until_balanced(lambda run=run: run().stdout, 6, 6)
            assert len(set(re.findall(r"client=(10\.211\.\S+)", answers))) == 1, answers


@pytest.mark.full
def test_every_node_serves_published_port_and_preserves_client_address(cluster: Cluster) -> None:
    cluster.docker("service", "create", "-d", "--name", "web", "-p", f"{PORT}:80", "--replicas", "2", WEB_1)
    cluster.wait_running("web", 2)
    client = cluster.lab.node("c1").address
    for node in ("m1", "m2", "m3", "w1", "w2"):
        target = f"{address(cluster, node)}:{PORT}"
        wait_for_response(cluster, "c1", target)
        four = partial(map, partial(http_get, cluster, "c1"), [target] * 4)
        answers = wait_until_balanced(lambda four=four: "".join(four()), 4, 2)
        assert set(re.findall(r"client=(\S+)", answers)) == {client}, answers
        assert field(http_get(cluster, node, f"127.0.0.1:{PORT}"), "version") == "1"
        fetched = inside(cluster, "web", "timeout", "5", "wget", "-qO-", f"http://{target}/")
        assert field(fetched, "version") == "1", f"a container asks {node}: {fetched}"
    listed = cluster.docker("service", "ls", "--format", "{{.Ports}}").stdout.strip()
    assert listed == f"*:{PORT}->80/tcp"
    refused = cluster.docker("service", "create", "-d", "-p", f"{PORT}:80", WEB_1, check=False)
    assert f"port '{PORT}' is already in use by service 'web'" in refused.stderr


@pytest.mark.full
def test_local_only_and_interface_bound_ports(cluster: Cluster) -> None:
    words = ["-p", f"published={PORT},target=80,source=local", "-p", f"eth0:{PORT + 1}:80"]
    cluster.create("web", *words, "--constraint", "node.hostname==w1")
    cluster.wait_running("web", 1)
    client = cluster.lab.node("c1").address
    for node in ("w1", "w2"):
        target = address(cluster, node)
        wait_for_response(cluster, "c1", f"{target}:{PORT + 1}")
        local = http_get(cluster, "c1", f"{target}:{PORT}", seconds=2)
        assert field(local, "client") == (client if node == "w1" else ""), local
        assert not http_get(cluster, node, f"127.0.0.1:{PORT + 1}", seconds=2), "not by another interface"


@pytest.mark.full
def test_mesh_serves_ipv6_and_preserves_client_address(cluster: Cluster) -> None:
    """The default ingress network is dual-stack. One port is published on a single address."""
    alone = cluster.lab.node("w2").address6
    words = ["-p", f"{PORT}:80", "-p", f"[{alone}]:{PORT + 1}:80", "--replicas", "2"]
    cluster.swarmpy("service", "create", "-d", "--name", "web", *words, WEB_1)
    cluster.wait_running("web", 2)
    client = cluster.lab.node("c1").address6
    for name in ("m1", "w1", "w2"):
        node = cluster.lab.node(name).address6
        wait_for_response(cluster, "c1", f"[{node}]:{PORT}")
        three = partial(map, partial(http_get, cluster, "c1"), [f"[{node}]:{PORT}"] * 3)
        answers = wait_until_balanced(lambda three=three: "".join(three()), 3, 2)
        assert set(re.findall(r"client=(\S+)", answers)) == {client}, answers
        assert field(http_get(cluster, name, f"[::1]:{PORT}"), "version") == "1"
        there = http_get(cluster, "c1", f"[{node}]:{PORT + 1}", seconds=2)
        assert field(there, "client") == (client if node == alone else ""), there


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
@pytest.mark.full
def test_no_request_fails_during_update(cluster: Cluster, order: str) -> None:
    words = ["-p", f"{PORT}:80", "--replicas", "3", "--update-order", order, "--update-parallelism", "1"]
    cluster.docker("service", "create", "-d", "--name", "web", *words, WEB_1)
    cluster.wait_running("web", 3)
    targets = [f"{address(cluster, node)}:{PORT}" for node in ("m1", "w1", "w2")]
    targets += [f"[{cluster.lab.node(node).address6}]:{PORT}" for node in ("m1", "w2")]
    for target in targets:
        wait_for_response(cluster, "c1", target)
    with traffic(cluster, *targets) as load:
        cluster.docker("service", "update", "-d", "--image", WEB_2, "web")

        def updated() -> bool:
            running = cluster.tasks("web")
            return len(running) == 3 and all(task["Image"].startswith(WEB_2) for task in running)

        wait_until(updated, 90, "all tasks run the new image")
        wait_until(lambda: cluster.stopping_count("web") == 0, 60, "and all old ones have ended")
    load.assert_no_failures(min_requests=40)
    assert set(load.result["seen"]["version"]) == {"1", "2"}


def test_no_request_fails_during_scale_and_drain(cluster: Cluster) -> None:
    cluster.docker("service", "create", "-d", "--name", "web", "-p", f"{PORT}:80", "--replicas", "4", WEB_1)
    cluster.wait_running("web", 4)
    targets = [f"{address(cluster, node)}:{PORT}" for node in ("m1", "w1")]
    for target in targets:
        wait_for_response(cluster, "c1", target)
    with traffic(cluster, *targets) as load:
        cluster.swarmpy("service", "scale", "-d", "web=6")
        cluster.wait_running("web", 6)
        cluster.swarmpy("service", "scale", "-d", "web=2")
        cluster.wait_running("web", 2)
        gone = cluster.tasks("web")[0]["Node"]
        cluster.swarmpy("node", "update", "--availability", "drain", gone)
        wait_until(
            lambda: gone not in {task["Node"] for task in cluster.wait_running("web", 2)}, 60, "drained"
        )
    load.assert_no_failures(min_requests=40)


@pytest.mark.destructive
@pytest.mark.full
def test_no_request_fails_when_daemons_and_leader_are_killed(cluster: Cluster) -> None:
    cluster.docker("service", "create", "-d", "--name", "web", "-p", f"{PORT}:80", "--replicas", "4", WEB_1)
    cluster.wait_running("web", 4)
    targets = [f"{address(cluster, node)}:{PORT}" for node in ("m1", "w1", "w2")]
    for target in targets:
        wait_for_response(cluster, "c1", target)
    leader = cluster.leader()
    other = next(name for name in cluster.managers if name != leader)
    with traffic(cluster, *targets) as load:
        for node in ("w1", leader):
            cluster.kill(node, "daemon")
            cluster.start(node, "daemon")
        # A new leader first marks all nodes unknown, so Ready is stale until it has written something.
        write = ["service", "update", "-d", "--label-add", "leader=new", "web"]
        wait_until(
            lambda: cluster.swarmpy(*write, node=other, check=False).returncode == 0, 30, "a write works"
        )
        wait_until(
            lambda: all(row["Status"] == "Ready" for row in cluster.nodes(other).values()),
            60,
            "all are Ready",
        )
    load.assert_no_failures(min_requests=40)


DNS_LOOP_SCRIPT = """
while [ ! -e /tmp/enough ]; do
  if timeout 9 nslookup web > /tmp/said 2>&1 && grep -q "Address.*: *VIP" /tmp/said; then echo good
  else echo bad; cat /tmp/said; fi >> /tmp/asked
done
"""


@pytest.mark.usefixtures("patience_with_nodes")
@pytest.mark.destructive
@pytest.mark.full
def test_dns_works_across_daemon_restart(cluster: Cluster, front: str) -> None:
    cluster.create("web", "--network", front, "--replicas", "2")
    cluster.create(
        "client", "--network", front, "--constraint", "node.hostname==w1", image="registry:5000/sleeper"
    )
    cluster.wait_running("web", 2)
    cluster.wait_running("client", 1)
    shown = cluster.docker("service", "inspect", "--format", "{{json .Endpoint.VirtualIPs}}", "web").stdout
    vip = json.loads(shown)[0]["Addr"].partition("/")[0]
    container = next(iter(cluster.containers("client", "w1")))

    def run(*words: str, detach: bool = False) -> str:
        flags = ["-d"] if detach else []
        return cluster.engine("exec", *flags, container, *words, node="w1", check=False).stdout

    def asked() -> int:
        return run("cat", "/tmp/asked").split().count("good")

    def goes_on(what: str) -> None:
        before = asked()
        wait_until(lambda: asked() > before + 5, 20, f"DNS responds {what}")

    run("sh", "-c", DNS_LOOP_SCRIPT.replace("VIP", vip.replace(".", "[.]")), detach=True)
    goes_on("at first")
    for _ in range(3):
        cluster.kill("w1", "daemon")
        goes_on("while the daemon is away")
        assert cluster.exec_on("w1", "pgrep", "-fc", "swarmpy[.]standin").stdout.strip() == "1"
        cluster.start("w1", "daemon")
        goes_on("after it came back")
        wait_until(lambda: cluster.nodes()["w1"]["Status"] == "Ready", 60, "w1 is Ready")
    # A new name proves that the daemon answers, not the saved tables.
    cluster.create("late", "--network", front)
    wait_until(lambda: "Name:" in run("nslookup", "late"), 30, "the daemon answers")
    run("touch", "/tmp/enough")
    told = run("cat", "/tmp/asked")
    print(f"{asked()} queries were answered")
    assert "bad" not in told, told


@pytest.mark.destructive
@pytest.mark.full
def test_container_is_replaced_after_link_removal(cluster: Cluster, front: str) -> None:
    cluster.create("web", "--network", front)
    [before] = cluster.wait_running("web", 1)
    node = before["Node"]
    key = cluster.docker("network", "inspect", "-f", "{{.Id}}", front).stdout.strip()
    space = f"--net=/run/netns/{namespace_name(key)}"
    listed = cluster.exec_on(node, "nsenter", space, "ip", "-o", "link").stdout
    [port] = re.findall(r"(sp\w+)@", listed)
    cluster.exec_on(node, "nsenter", space, "ip", "link", "del", port)
    wait_until(
        lambda: [task["ID"] for task in cluster.tasks("web")] not in ([], [before["ID"]]),
        60,
        "another one runs",
    )
    words = ["--no-trunc", "--filter", "desired-state=shutdown", "--format", "json"]
    [row] = map(json.loads, cluster.swarmpy("service", "ps", "web", *words).stdout.splitlines())
    assert row["CurrentState"].startswith("Failed")
    assert f"the container lost its link to network {front};" in row["Error"]


def test_network_in_use_cannot_be_removed_and_lists_users(cluster: Cluster, front: str) -> None:
    cluster.docker("service", "create", "-d", "--name", "web", "--network", front, WEB_1)
    [task] = cluster.wait_running("web", 1)
    refused = cluster.docker("network", "rm", front, check=False)
    assert "is in use by service" in refused.stderr
    [shown] = json.loads(cluster.docker("network", "inspect", "-v", front).stdout)
    assert (shown["Driver"], shown["Scope"], shown["Attachable"]) == ("overlay", "swarm", True)
    assert [item["Name"].split(".")[0] for item in shown["Services"]["web"]["Tasks"]] == ["web"]
    assert [item["IP"] for item in shown["Peers"]] == [address(cluster, task["Node"])]


@pytest.mark.full
def test_only_the_mesh_and_the_proxies_reach_a_task_over_the_ingress_network(cluster: Cluster) -> None:
    cluster.create(
        "shop", "--route", "shop.test,tls=off", "-p", f"{PORT}:80", "--constraint", "node.hostname==w1"
    )
    cluster.create("other", "-p", f"{PORT + 1}:80", "--constraint", "node.hostname==w2")
    for name in ("shop", "other"):
        cluster.wait_running(name, 1)
    shop = re.findall(r"inet ([0-9.]+)", inside(cluster, "shop", "ip", "address", "show", "ing0"))[0]
    targets = [f"{address(cluster, node)}:{PORT}" for node in ("m1", "w1", "w2")]
    targets.append(f"[{cluster.lab.node('m1').address6}]:{PORT}")
    proxies = [f"{address(cluster, node)}:80" for node in ("m1", "w1")]
    for target in targets:
        wait_for_response(cluster, "c1", target)
    wait_served(cluster, "m1", "w1")

    def is_open() -> bool:
        return "version=" in inside(cluster, "other", "timeout", "5", "wget", "-qO-", f"http://{shop}/")

    assert not is_open(), "a new cluster is isolated"
    with (
        traffic(cluster, *targets) as published,
        traffic(cluster, *proxies, keep_alive=True, host="shop.test") as routed,
    ):
        try:
            cluster.swarmpy("swarm", "update", "--ingress-isolation", "off")
            wait_until(is_open, 30, "tasks reach each other")
            assert "--ingress-isolation on" in cluster.swarmpy("doctor", check=False).stdout
        finally:
            cluster.swarmpy("swarm", "update", "--ingress-isolation", "on")
        wait_until(lambda: not is_open(), 30, "tasks are isolated again")
        cluster.swarmpy("service", "update", "--update-order", "start-first", "--image", WEB_2, "shop")
    published.assert_no_failures(min_requests=20)
    routed.assert_no_failures(min_requests=20)
    cluster.swarmpy("net", "doctor")

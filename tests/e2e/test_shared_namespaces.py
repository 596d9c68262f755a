"""`network_mode`, `pid` and `ipc` with `service:NAME`, on real Engines."""

import json

import pytest
import yaml

from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import BUSYBOX, deploy, get, nodes_of, shell

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

VPN = """
trap 'ip route del unreachable $$OUTSIDE; sleep 1; exit 0' TERM
rm -f /tmp/up; sleep 1; timeout 2 wget -q -O - http://$$OUTSIDE/by-vpn
for net in $$(ip route | awk '/scope link/ {print $$1}'); do ip rule add to $$net lookup main pref 98; done
ip route add default dev lo table 100 && ip rule add lookup 100 pref 101 &&
ip route add unreachable $$OUTSIDE && touch /tmp/up
sleep 3600 & wait
"""
"""Like a VPN client, it closes the direct path a moment after its start, and opens it before its exit.
Like gluetun with WireGuard, it has routing rules that send all but the local subnets into its tunnel.
"""
APP = """
hostname >> /data/index.html; httpd -p 8080 -h /data
while true; do timeout 2 wget -q -O - http://$$OUTSIDE/by-app 2>/dev/null; sleep 0.1; done
"""
"""It tries the direct path all the time, also during its grace period."""


def container(cluster, service):
    """Return the node and the ID of the service's one running container, or None."""
    found = [
        (node, key) for node in nodes_of(cluster, service) for key in cluster.container_ids(service, node)
    ]
    return found[0] if len(found) == 1 else None


def namespace(cluster, service, kind="net"):
    result = cluster.swarmpy("exec", service, "readlink", f"/proc/self/ns/{kind}", check=False)
    return result.stdout.strip() if result.returncode == 0 else ""


def await_joined(cluster, before):
    """Wait until the VPN has other tasks than `before`, and the sharers are in its namespace."""

    def has_joined():
        if not (tasks := cluster.tasks("s_vpn")) or tasks[0]["ID"] == before:
            return False
        found = {namespace(cluster, service) for service in ("s_vpn", "s_app", "s_tool")}
        return len(found) == 1 and found != {""} and bool(get(cluster, 8080))

    wait_until(has_joined, 90, "the sharers are in the VPN's new namespace")
    return cluster.tasks("s_vpn")[0]["ID"]


@pytest.mark.destructive
def test_a_sharer_follows_its_vpn_and_never_sends_past_it(cluster, tmp_path):
    on_manager = {"placement": {"constraints": ["node.hostname==m1"]}}
    services = {"outside": shell("httpd -f -vv -h /etc & true", deploy=on_manager)}
    stack = {"services": services, "volumes": {"data": None, "state": None}}
    deploy(cluster, tmp_path, stack)
    [outside] = json.loads(cluster.swarmpy("service", "inspect", "s_outside").stdout)
    variables = {"OUTSIDE": outside["Endpoint"]["VirtualIPs"][0]["Addr"].partition("/")[0]}
    common = {"image": BUSYBOX, "environment": variables, "restart": "unless-stopped"}
    services["vpn"] = common | {
        "command": ["sh", "-c", VPN],
        "container_name": "gluetun",
        "cap_add": ["NET_ADMIN"],
        "healthcheck": {"test": "test -f /tmp/up", "interval": "1s", "start_period": "30s"},
        "ports": ["8080:8080"],
        "volumes": ["state:/state"],
    }
    services["app"] = common | {
        "command": ["sh", "-c", APP],
        "network_mode": "service:vpn",
        "stop_grace_period": "2s",
        "volumes": ["data:/data"],
        "deploy": {"placement": {"constraints": ["node.role==worker"]}},
    }
    services["tool"] = shell("true", network_mode="container:gluetun", pid="service:vpn", ipc="service:vpn")
    seed = {"image": BUSYBOX, "network_mode": "service:vpn", "command": "sleep 2"}
    services |= {"seed": seed, "once": seed | {"profiles": ["tools"]}}
    deploy(cluster, tmp_path, stack)
    task = await_joined(cluster, "")
    for kind in ("pid", "ipc"):
        assert (
            namespace(cluster, "s_tool", kind)
            == namespace(cluster, "s_vpn", kind)
            != namespace(cluster, "s_app", kind)
        )
    first = get(cluster, 8080)
    assert cluster.swarmpy("exec", "s_outside", "wget", "-qO-", "http://vpn:8080").stdout == first
    for service in ("s_tool", "s_once"):
        words = ["-c", str(tmp_path / "compose.yaml"), service, "wget", "-qO-", "http://127.0.0.1:8080"]
        assert cluster.swarmpy("run", *words).stdout == first
    wait_until(
        lambda: "Complete" in cluster.swarmpy("service", "ps", "s_seed").stdout, 30, "the step has ended"
    )
    assert variables["OUTSIDE"] in cluster.swarmpy("exec", "s_app", "nslookup", "-type=a", "outside.").stdout

    node, key = container(cluster, "s_vpn")
    before = container(cluster, "s_app")
    started = cluster.containers("s_app", node)
    cluster.kill(node, "daemon")
    cluster.start(node, "daemon")
    await_joined(cluster, "")
    assert cluster.containers("s_app", node) == started

    cluster.engine("kill", key, node=node)
    task = await_joined(cluster, task)
    assert container(cluster, "s_app") == before, "it has restarted in place, as its owner has"

    services["vpn"]["environment"] = variables | {"SERVER": "other"}
    deploy(cluster, tmp_path, stack)
    task = await_joined(cluster, task)

    (tmp_path / "docker.json").write_text(
        json.dumps({"version": "3.8", "services": {"tool": shell("true", network_mode="service:vpn")}})
    )
    dockers = cluster.docker("stack", "deploy", "-c", str(tmp_path / "docker.json"), "s", check=False)
    assert "would send past s_vpn" in dockers.stderr

    cluster.swarmpy("node", "update", "--availability", "drain", "--wait", node, seconds=120)
    await_joined(cluster, task)
    assert nodes_of(cluster, "s_app") == {"w1", "w2"} - {node}
    assert get(cluster, 8080).startswith(first), "its data has moved with it"

    node, key = container(cluster, "s_app")
    cluster.swarmpy("service", "rm", "s_vpn")
    wait_until(
        lambda: "waiting for service s_vpn" in cluster.swarmpy("service", "ps", "--no-trunc", "s_app").stdout,
        60,
        "the sharer waits",
    )
    assert not cluster.engine("ps", "-q", "--filter", f"id={key}", node=node).stdout
    runs = cluster.swarmpy("service", "ps", "-q", "s_seed").stdout.split()
    assert len(runs) == 1, "the listeners of the others do not make it a server"
    logs = cluster.swarmpy("service", "logs", "s_outside")
    requests = logs.stdout + logs.stderr
    assert requests.count("/by-vpn") >= 4, "the direct path was open at each start"
    assert "/by-app" not in requests
    cluster.swarmpy("stack", "rm", "s")


def test_a_route_of_the_owner_leads_to_the_sharer_through_the_updates_of_both(cluster, tmp_path):
    def app(text):
        return shell(
            f"sleep 1; echo {text} > /tmp/index.html; httpd -p 8080 -h /tmp",
            network_mode="service:vpn",
            depends_on=["vpn"],
        )

    def vpn(server):
        return shell(
            "true", environment={"SERVER": server}, **{"x-routes": ["whoami.localhost,port=8080,tls=off"]}
        )

    deploy(cluster, tmp_path, {"services": {"vpn": vpn("a"), "app": app("one")}})
    assert get(cluster, 80) == "one\n"
    url = f"http://{cluster.lab.node('w2').address}/"
    request = f"timeout 40 wget -q -O - --header 'Host: whoami.localhost' {url} 2>&1"
    loop = f"for i in $(seq 1000); do {request}; sleep 0.2; done"
    cluster.engine("run", "-d", "--name", "client", "--network", "host", BUSYBOX, "sh", "-c", loop, node="m1")
    try:
        deploy(cluster, tmp_path, {"services": {"vpn": vpn("b"), "app": app("one")}})
        deploy(cluster, tmp_path, {"services": {"vpn": vpn("b"), "app": app("two")}})
        wait_until(
            lambda: "two" in cluster.engine("logs", "client", node="m1").stdout, 30, "the new version answers"
        )
        assert set(cluster.engine("logs", "client", node="m1").stdout.splitlines()) == {"one", "two"}
    finally:
        cluster.engine("rm", "-f", "client", node="m1")
    cluster.swarmpy("stack", "rm", "s")


def test_a_deployers_vpn_keeps_its_address_and_its_sharers_through_a_reboot(tmp_path):
    def on(node):
        return {"placement": {"constraints": [f"node.hostname=={node}"]}}

    def await_starts(count):
        """The sharer adds a line to its page at each start."""
        for client, host in (("s_peer", "10.78.0.2"), ("proxy", "s_vpn")):
            words = ("exec", client, "timeout", "2", "wget", "-qO-", f"http://{host}:8080")
            wait_until(
                lambda words=words: cluster.swarmpy(*words, check=False).stdout.count("\n") == count,
                90,
                f"{client} reaches the sharer",
            )
        url = f"http://{cluster.lab.node('m1').address}:8080"
        words = ("timeout", "2", "busybox", "wget", "-qO-", url)
        wait_until(lambda: cluster.exec_on("c1", *words, check=False).stdout, 15, "the port answers")

    common = {"image": BUSYBOX, "environment": {"OUTSIDE": "10.78.0.9"}, "restart": "unless-stopped"}
    vpn = {
        "command": ["sh", "-c", VPN],
        "cap_add": ["NET_ADMIN"],
        "healthcheck": {"test": "test -f /tmp/up", "interval": "1s", "start_period": "30s"},
        "networks": {"lan": {"ipv4_address": "10.78.0.2"}, "proxy": None},
        "ports": ["8080:8080"],
    }
    app = {"command": ["sh", "-c", f"mkdir -p /data; {APP}"], "network_mode": "service:vpn"}
    services = {
        "outside": shell(
            "httpd -f -vv -h /etc & true", deploy=on("m1"), networks={"lan": {"ipv4_address": "10.78.0.9"}}
        ),
        "peer": shell("true", deploy=on("m1"), networks=["lan"]),
        "vpn": common | vpn,
        "app": common | app | {"stop_grace_period": "2s", "deploy": on("w1")},
    }
    networks = {"lan": {"ipam": {"config": [{"subnet": "10.78.0.0/24"}]}}, "proxy": {"external": True}}
    with new_lab("sharers", workers=1) as cluster:
        cluster.destructive = True
        cluster.swarmpy("network", "create", "-d", "overlay", "proxy")
        cluster.create(
            "proxy",
            "--network=proxy",
            "--constraint=node.hostname==m1",
            image=BUSYBOX,
            command=("sleep", "999"),
        )
        grants = ("subnet=10.78.0.0/24", "capability=NET_ADMIN", "network=proxy", "port=8080", "managers")
        deployer = Deployer(cluster, tmp_path, "s", *grants)
        file = deployer.folder / "compose.yaml"
        file.write_text(yaml.safe_dump({"services": services, "networks": networks}))
        deployer.run("stack", "deploy", "--detach=false", "-c", str(file), "s")
        await_starts(1)
        before = [container(cluster, name) for name in ("s_vpn", "s_app")]

        cluster.kill("w1", "node")
        cluster.start("w1", "node")
        await_starts(2)
        assert [container(cluster, name) for name in ("s_vpn", "s_app")] == before

        logs = cluster.swarmpy("service", "logs", "s_outside")
        requests = logs.stdout + logs.stderr
        assert requests.count("/by-vpn") >= 2, "the direct path was open at each start"
        assert "/by-app" not in requests

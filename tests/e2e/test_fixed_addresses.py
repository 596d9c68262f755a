"""A service has its `ipv4_address` and `ipv6_address` wherever it runs, as a DNS server and its clients need."""

import sys

import pytest
import yaml

from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import inside_task, shell

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(340)]

# The allocator would give these to the first VIP and task.
SERVER, SERVER6, TRUSTED = "10.77.0.2", "fd77::2", "10.77.0.3"
SERVE = f"""
mkdir /www; hostname >/www/index.html; printf 'A:{TRUSTED}\\nD:*\\n' >/allowed
httpd -p {SERVER}:80 -h /www -c /allowed; httpd -p '[{SERVER6}]:81' -h /www; httpd -p 82 -h /www
true"""
DNS_SERVER = f"""
import os, select, socket, sys
server = socket.socket(type=socket.SOCK_DGRAM)
server.bind(("{SERVER}", 53))
if not os.fork():
    os.setsid()
    os.closerange(0, 3)
    while os.path.exists("/proc/" + sys.argv[1]):
        if not select.select([server], [], [], 0.2)[0]:
            continue
        query, client = server.recvfrom(512)
        question = query[12 : query.index(0, 12) + 5]
        record = bytes.fromhex("c00c 0001 0001 00000000 0004 c0000207")
        server.sendto(query[:2] + bytes.fromhex("8180 0001 0001 0000 0000") + question + record, client)
"""
"""Answers 192.0.2.7 in a task's network namespace until the task ends. The lab's images have no DNS server."""
CHECK = f"""
nslookup -type=a printer.lan. | grep -o 192.0.2.7
ping -c 1 -W 2 {SERVER} | grep -o '1 packets received'
timeout 3 wget -q -O - 'http://[{SERVER6}]:81/'
timeout 3 wget -q -O - http://by-hosts/ 2>&1
timeout 3 wget -q -O - http://server:82/
true"""


def project():
    def client(node, **attachment):
        keys = {"dns": SERVER, "extra_hosts": [f"by-hosts:{SERVER}"], "networks": {"lan": attachment}}
        placement = {"constraints": [f"node.hostname=={node}"]}
        return shell("true", cap_add=["NET_RAW"], deploy={"placement": placement}, **keys)

    server = shell(SERVE, networks={"lan": {"ipv4_address": SERVER, "ipv6_address": SERVER6}})
    server["deploy"] |= {"placement": {"constraints": ["node.labels.dns==true"]}}
    subnets = [{"subnet": "10.77.0.0/24"}, {"subnet": "fd77::/64"}]
    return {
        "services": {"any": client("w2"), "peer": client("m1", ipv4_address=TRUSTED), "server": server},
        "networks": {"lan": {"enable_ipv6": True, "ipam": {"config": subnets}}},
    }


def wait_for_answers(cluster, node):
    """Both clients reach the task on `node`."""
    wait_until(
        lambda: {row["Node"] for row in cluster.tasks("s_server")} == {node}, 60, f"a server on {node}"
    )
    (container,) = cluster.container_ids("s_server", node)
    template = "{{.State.Pid}} {{.Config.Hostname}}"
    pid, hostname = cluster.engine("inspect", "-f", template, container, node=node).stdout.split()
    cluster.exec_on(node, "nsenter", "-t", pid, "-n", sys.executable, "-c", DNS_SERVER, pid)
    check_answers(cluster, hostname)


def check_answers(cluster, hostname):
    """The server gives port 80 only to the client with the trusted address."""
    refused = "wget: server returned error: HTTP/1.1 403 Forbidden"
    for client, page in (("s_peer", hostname), ("s_any", refused)):
        wanted = ["192.0.2.7", "1 packets received", hostname, page, hostname]

        def answers(client=client, wanted=wanted):
            lines = inside_task(cluster, client, "sh", "-c", CHECK).splitlines()
            print(client, lines)
            return lines == wanted

        wait_until(answers, 30, f"the answers to {client}")


def test_a_server_keeps_its_address_through_moves_and_a_lost_node(tmp_path):
    with new_lab("fixed", workers=2) as cluster:
        cluster.destructive = True
        deployer = Deployer(cluster, tmp_path, "s", "subnet=10.77.0.0/24", "subnet=fd77::/64")
        cluster.swarmpy("grant", "add", "s", "managers", "capability=NET_RAW")
        cluster.swarmpy("node", "update", "--label-add", "dns=true", "w1")
        file = deployer.folder / "compose.yaml"
        file.write_text(yaml.safe_dump(project()))
        deployer.run("stack", "deploy", "--detach=false", "-c", str(file), "s")
        wait_for_answers(cluster, "w1")
        assert "only one task at a time" in deployer.run("service", "scale", "s_server=2", code=1)

        # After a crash, the container starts again.
        (container,) = cluster.container_ids("s_peer", "m1")
        cluster.engine("kill", container, node="m1")
        wait_until(lambda: cluster.container_ids("s_peer", "m1") and cluster.tasks("s_peer"), 60, "a restart")

        # Docker's CLI keeps the addresses, and the task moves to the node of a client.
        move = ("--constraint-rm", "node.labels.dns==true", "--constraint-add", "node.hostname==w2")
        cluster.docker("service", "update", "--detach", *move, "s_server")
        wait_for_answers(cluster, "w2")
        deployer.run("stack", "deploy", "--detach=false", "-c", str(file), "s")
        wait_for_answers(cluster, "w1")

        # Only the daemon is lost, so the old container goes on sending from the address.
        chatter = f"(for i in $(seq 600); do nc -w 1 {TRUSTED} 9; sleep 0.2; done) >/dev/null 2>&1 &"
        inside_task(cluster, "s_server", "sh", "-c", chatter)
        cluster.swarmpy("node", "update", "--label-add", "dns=true", "m1")
        cluster.kill("w1", "daemon")
        wait_for_answers(cluster, "m1")
        hostname = inside_task(cluster, "s_server", "hostname").strip()
        cluster.start("w1", "daemon")
        wait_until(lambda: not cluster.container_ids("s_server", "w1"), 60, "the old task to stop")
        check_answers(cluster, hostname)

"""Long-lived flows and logs on real Engines: UDP senders, half-closed connections, the order of log lines."""

import subprocess
import sys
from contextlib import ExitStack

import pytest

from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]
BUSYBOX, SLEEPER = "registry:5000/busybox", "registry:5000/sleeper"
SENDER = """
import select, socket, sys
sender = socket.socket(type=socket.SOCK_DGRAM)
while not select.select([sys.stdin], [], [], 0.02)[0]:
    for port in sys.argv[2:]:
        sender.sendto(port.encode(), (sys.argv[1], int(port)))
"""
HALF_CLOSING_CLIENT = """
import socket, sys
client = socket.create_connection((sys.argv[1], 9100), 100)
client.shutdown(socket.SHUT_WR)
print(client.recv(100).decode())
"""


def start_on_client(cluster: Cluster, script: str, *args: str) -> subprocess.Popen[str]:
    command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, "c1", "--"]
    return subprocess.Popen(
        [*command, sys.executable, "-c", script, *args],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )


def test_udp_sender_is_heard_by_each_new_task(cluster: Cluster) -> None:
    """The sender keeps its socket, and starts before the ports are published."""
    ports = ["-p", "published=9001,target=9001,protocol=udp,mode=host", "-p", "9002:9002/udp"]

    def assert_both_ports_are_heard() -> None:
        cluster.wait_running("sink", 1)
        [container] = cluster.container_ids("sink", "w1")

        def heard() -> bool:
            flows = cluster.engine("exec", container, "cat", "/proc/net/nf_conntrack", node="w1").stdout
            return "dport=9001 " in flows and "dport=9002 " in flows

        wait_until(heard, 20, "datagrams for both ports reach the container")

    with start_on_client(cluster, SENDER, cluster.lab.node("w1").address, "9001", "9002"):
        cluster.create("sink", "--constraint", "node.hostname==w1", *ports, image=SLEEPER)
        assert_both_ports_are_heard()
        cluster.swarmpy("service", "update", "--force", "--update-monitor", "1ms", "sink")
        assert_both_ports_are_heard()


@pytest.mark.full
def test_late_answer_reaches_half_closed_client(cluster: Cluster) -> None:
    """Through the task's address, the VIP and the routing mesh, after conntrack's default of 60 s."""
    cluster.swarmpy("network", "create", "-d", "overlay", "front")
    flags = ["--network", "front", "-p", "9100:9100", "--constraint", "node.hostname==w1"]
    cluster.create(
        "slow",
        *flags,
        image=BUSYBOX,
        command=("nc", "-ll", "-p", "9100", "-e", "sh", "-c", "cat; sleep 70; echo late"),
    )
    cluster.create("client", "--network", "front", "--constraint", "node.hostname==w2", image=SLEEPER)
    cluster.wait_running("slow", 1)
    cluster.wait_running("client", 1)
    [client] = cluster.container_ids("client", "w2")
    inside = ["docker", "-H", cluster.socket("w2", "ENGINE_HOST"), "exec", client]
    probe = ["exec", client, "sh", "-c", "nslookup tasks.slow | grep -q 'Address: 10[.]'"]
    wait_until(
        lambda: not cluster.engine(*probe, node="w2", check=False).returncode, 30, "the task is in rotation"
    )
    with ExitStack() as stack:
        clients = {
            name: subprocess.Popen(
                [*inside, "timeout", "100", "nc", name, "9100"], stdout=subprocess.PIPE, text=True
            )
            for name in ("tasks.slow", "slow")
        }
        clients["mesh"] = start_on_client(cluster, HALF_CLOSING_CLIENT, cluster.lab.node("w2").address)
        answers = {name: stack.enter_context(one).communicate()[0].strip() for name, one in clients.items()}
    assert answers == dict.fromkeys(clients, "late")


@pytest.mark.full
@pytest.mark.full
@pytest.mark.destructive
def test_connection_to_a_dead_machine_ends(cluster: Cluster) -> None:
    """The client only waits, so TCP itself would never notice."""
    cluster.swarmpy("network", "create", "-d", "overlay", "front")
    server = ("nc", "-ll", "-p", "9100", "-e", "sh", "-c", "echo hello; sleep 600")
    cluster.create(
        "db", "--network", "front", "--constraint", "node.role==worker", image=BUSYBOX, command=server
    )
    [task] = cluster.wait_running("db", 1)
    client = (
        "sh",
        "-c",
        "while true; do sleep 600 | nc db 9100 & while pidof nc >/dev/null; do sleep 1; done; sleep 1; done",
    )
    cluster.create(
        "web", "--network", "front", "--constraint", "node.hostname==m1", image=BUSYBOX, command=client
    )
    cluster.wait_running("web", 1)
    [container] = cluster.container_ids("web", "m1")

    def greetings() -> int:
        return cluster.engine("logs", container, node="m1").stdout.count("hello")

    wait_until(lambda: greetings() == 1, 30, "the client is connected")
    with cluster.cut_off(task["Node"]):
        wait_until(lambda: greetings() == 2, 60, "the client is connected to the new task")


def test_logs_are_in_timestamp_order(cluster: Cluster) -> None:
    script = "trap exit TERM; for i in $(seq 20); do echo line $i; usleep 30000; done; sleep 999 & wait"
    cluster.create("talk", "--replicas", "7", image=BUSYBOX, command=("sh", "-c", script))
    cluster.wait_running("talk", 7)

    def lines(*flags: str) -> list[str]:
        return cluster.swarmpy("service", "logs", "--raw", "-t", *flags, "talk").stdout.splitlines()

    wait_until(lambda: len(lines()) == 140, 30, "all lines are written")
    everything, tails = lines(), lines("--tail", "2")
    assert everything == sorted(everything)
    assert tails == [line for line in everything if line.endswith((" 19", " 20"))]
    command = [
        "docker",
        "-H",
        cluster.socket("m2", "SWARMPY_HOST"),
        "service",
        "logs",
        "--raw",
        "-t",
        "-f",
        "talk",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as follower:
        try:
            assert [follower.stdout.readline().rstrip("\n") for _ in everything] == everything
        finally:
            follower.terminate()

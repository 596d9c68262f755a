"""Throughput and latency through a VIP on the WireGuard underlay, compared with a bare WireGuard tunnel.

python -m tests.bench.wireguard [--rounds 10] [--seconds 2] [--requests 1000]        (as root)

Both tunnels join the same two lab nodes, with the same implementation and MTU. The bare one carries TCP from
host to host. The other carries it from a container through a VIP and VXLAN to a container.
"""

import argparse
import json
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.model.network.tunnels import DEFAULT_MTU
from tests.bench.results import OURS, Samples, table
from tests.bench.throughput import MEASURES, PORT, REQUESTS, connect
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
from tests.report import Report

BARE, BARE_PORT = "bare tunnel", 51999
BARE_ADDRESSES = {"m1": "192.0.2.1", "w1": "192.0.2.2"}
SET_UP = """
wg set bare listen-port {port} private-key /run/bare.key peer {key} endpoint {endpoint}:{port} allowed-ips {peer}
ip addr add {own}/24 dev bare
ip link set bare mtu {mtu} up
"""


def create_device(cluster: Cluster, node: str) -> None:
    """wireguard-go runs in the node's cgroup, so that it has the same share of the CPU as swarmpy's."""
    if cluster.exec_on(node, "ip", "link", "add", "bare", "type", "wireguard", check=False).returncode:
        nodes.start_program(cluster.lab, cluster.lab.node(node), "bare", ["wireguard-go", "-f", "bare"], None)
        wait_until(
            lambda: not cluster.exec_on(node, "wg", "show", "bare", check=False).returncode, 30, "a device"
        )


def create_bare_tunnel(cluster: Cluster) -> None:
    generate = "umask 077; wg genkey | tee /run/bare.key | wg pubkey"
    keys = {node: cluster.exec_on(node, "sh", "-ec", generate).stdout.strip() for node in BARE_ADDRESSES}
    for own, peer in (("m1", "w1"), ("w1", "m1")):
        create_device(cluster, own)
        script = SET_UP.format(
            port=BARE_PORT, key=keys[peer], endpoint=cluster.lab.node(peer).address,
            own=BARE_ADDRESSES[own], peer=BARE_ADDRESSES[peer], mtu=DEFAULT_MTU,
        )  # fmt: skip
        cluster.exec_on(own, "sh", "-ec", script)


def namespace(cluster: Cluster, node: str, service: str = "") -> str:
    """Return the path of the network namespace of the node, or of the service's container on it."""
    pid = "1"
    if service:
        (container,) = cluster.container_ids(service, node)
        pid = cluster.engine("inspect", "-f", "{{.State.Pid}}", container, node=node).stdout.strip()
    return f"/proc/{nodes.require_running(cluster.lab, cluster.lab.node(node)).pid}/root/proc/{pid}/ns/net"


@contextmanager
def server(netns: str) -> Iterator[None]:
    command = [
        "nsenter",
        f"--net={netns}",
        sys.executable,
        "-m",
        "tests.bench.throughput",
        "--serve",
        str(PORT),
    ]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout.readline() == b"ready\n"
        yield  # it exits when its stdin is closed


def is_reachable(netns: str, address: str) -> bool:
    try:
        run_in_netns(netns, lambda: connect(address, PORT, REQUESTS).close())
    except OSError:
        return False
    return True


def measure(cluster: Cluster, options: argparse.Namespace, samples: Samples) -> None:
    create_bare_tunnel(cluster)
    cluster.swarmpy("network", "create", "--driver", "overlay", "bench")
    for service, node in (("client", "m1"), ("server", "w1")):
        flags = ("--network", "bench", "--constraint", f"node.hostname=={node}")
        cluster.create(service, *flags, image="registry:5000/sleeper")
        cluster.wait_running(service, 1)
    (service,) = json.loads(cluster.swarmpy("service", "inspect", "server").stdout)
    vip = service["Endpoint"]["VirtualIPs"][0]["Addr"].partition("/")[0]
    paths = {
        BARE: (namespace(cluster, "m1"), BARE_ADDRESSES["w1"]),
        OURS: (namespace(cluster, "m1", "client"), vip),
    }
    with server(namespace(cluster, "w1")), server(namespace(cluster, "w1", "server")):
        for who, path in paths.items():
            wait_until(partial(is_reachable, *path), 60, f"{who} carries traffic")
        for _ in range(options.rounds):
            for what, sample in MEASURES.items():
                for who, (netns, address) in random.sample(list(paths.items()), len(paths)):
                    samples.add(what, who, run_in_netns(netns, partial(sample, address, PORT, options)))


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.wireguard", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--seconds", type=float, default=2)
    parser.add_argument("--requests", type=int, default=1000)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.wireguard") as report:
        with temporary_lab(f"wireguard-{os.getpid()}", managers=1, workers=1, underlay="wireguard") as lab:
            measure(Cluster(lab), options, samples)
            in_user_space = (
                labs.run_on_node(lab, "m1", ["test", "-S", "/run/wireguard/bare.sock"]).returncode == 0
            )
        report.add(f"Both tunnels use {'wireguard-go' if in_user_space else 'the kernel'}.")
        report.add(*table(samples.figures, BARE))


if __name__ == "__main__":
    main()

"""Idle CPU usage of a node's networks, by component. Needs root.

    python -m tests.bench.idle_network [--endpoints 13] [--peers 4] [--seconds 20]

The node's containers are attached to one overlay network and to the ingress network, with one published port.
The network reconciler and the peer probes run in private namespaces on the real kernel, without the Engine.
The peers run in a separate process. Reports the CPU time of this process and its subprocesses as a percentage
of one core.
"""

import argparse
import asyncio
import multiprocessing
import os
from collections.abc import Coroutine
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from swarmpy.adapters.clock import SystemEntropy
from swarmpy.adapters.nftables import NftBalancer, NftFirewall, NftMesh
from swarmpy.adapters.prober import UdpProber
from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.observed import Sandbox
from swarmpy.model.network.tables import IngressNode, NetworkTable, PublishedPort
from swarmpy.ports import NetworkPorts, VethPort
from tests.agent.stubs import StubState, make_reconciler
from tests.bench.adoption import (
    LOCAL,
    MTU,
    NETWORK,
    NODE,
    Machine,
    NoopPorts,
    address,
    mac,
    make_table,
    make_updates,
    run_in_lab,
)
from tests.bench.results import OURS, Samples, table
from tests.contracts.netlab import Lab, ip
from tests.report import Report

KEY = b"k" * 32
INGRESS = "ingress"


def ingress_address(one: str) -> str:
    """Return the ingress address that corresponds to overlay address `one`."""
    return one.replace("10.60.", "10.61.")


def underlay(number: int) -> str:
    return f"10.99.0.{number + 1}"


def ingress_of(endpoints: int, peers: int) -> NetworkTable:
    """Return the table of the ingress network, with all containers attached."""
    base = make_table(endpoints, 1)
    moved = (
        msgspec.structs.replace(endpoint, addresses=(ingress_address(endpoint.addresses[0]),))
        for endpoint in base.endpoints
    )
    nodes = tuple(IngressNode(id=f"n{number + 1}", number=number + 1, vtep=underlay(number), mac=f"02:00:00:01:00:{number:02x}",
                              addresses=(f"10.61.0.{number + 10}",)) for number in range(peers + 1))  # fmt: skip
    return NetworkTable(
        id=INGRESS, name=INGRESS, ingress=True, vni=5001, mtu=MTU, subnets=("10.61.0.0/16",), gateways=("10.61.0.1/16",),
        peers=tuple(node.vtep for node in nodes), endpoints=tuple(moved), nodes=nodes,
        services=base.services, ports=(PublishedPort(service_id="s00000", protocol="tcp", published=8080, target=80),),
    )  # fmt: skip


async def add_container(machine: Machine, number: int) -> None:
    """Create a container's network namespace on both networks, without a process."""
    space, ends = machine.lab.space(f"c{number}"), []
    name = Lab.name(space)
    for link, network, own in (
        ("eth0", NETWORK, address(number)),
        ("eth1", INGRESS, ingress_address(address(number))),
    ):
        ends.append(f"t{number:05}{link}")
        free = await machine.overlay.add_veth(VethPort(ends[-1], network, mac(number), MTU))
        ip(f"-n {Lab.name(machine.home)} link set {free} netns {name} name {link}")
        ip(f"-n {name} address add {own}/16 dev {link}")
        ip(f"-n {name} link set {link} up")
    machine.sandboxes[f"t{number:05}"] = Sandbox(space, tuple(ends))


def peer_monitor(home: str, number: int, tables: dict[str, NetworkTable]) -> PeerMonitor:
    """Return a peer monitor that probes from namespace `home`."""
    probing = PeerMonitor(
        UdpProber(home), SystemEntropy(), lambda: underlay(number), lambda: tables, lambda _lost: None
    )
    probing.set_key(KEY)
    return probing


def run_peers(homes: list[str], tables: dict[str, NetworkTable]) -> None:
    """Run the peers' monitors until the process is terminated."""

    async def work() -> None:
        await asyncio.gather(*(peer_monitor(home, one, tables).run() for one, home in enumerate(homes, 1)))

    uvloop.run(work())


async def cost(seconds: float, *work: Coroutine[Any, Any, None]) -> float:
    """Return the steady-state CPU usage of `work`, in percent of one core."""
    running = [asyncio.create_task(item) for item in work]
    await asyncio.sleep(5.0)
    before = sum(os.times()[:4])
    await asyncio.sleep(seconds)
    spent = sum(os.times()[:4]) - before
    for task in running:
        task.cancel()
    await asyncio.gather(*running, return_exceptions=True)
    return spent / seconds * 100


async def measure(machine: Machine, homes: list[str], options: argparse.Namespace) -> dict[str, list[float]]:
    tables = {
        NETWORK: make_table(options.endpoints, 5),
        INGRESS: ingress_of(options.endpoints, options.peers),
    }
    still = NoopPorts()
    ports = NetworkPorts(
        overlay=machine.overlay, sandboxes=still, balancer=NftBalancer(), firewall=NftFirewall(machine.home), ipsec=still,
        mesh=NftMesh(machine.overlay.namespace, machine.home), dns=still, driver=still, prober=still, path_prober=still,
        connections=still,
    )  # fmt: skip
    agent = make_reconciler(NODE, LOCAL, ports, machine.disk, StubState(lambda: machine.sandboxes))
    for seq, one in enumerate(tables.values(), 1):
        agent.update_tables(msgspec.structs.replace(make_updates(one, seq), full=False))
        await agent.ensure_network(one.id)
    for number in range(options.endpoints):
        await add_container(machine, number)
    peers = multiprocessing.get_context("spawn").Process(target=run_peers, args=(homes, tables), daemon=True)
    peers.start()
    try:
        found = {
            "process alone": await cost(options.seconds),
            "peer probes": await cost(options.seconds, peer_monitor(machine.home, 0, tables).run()),
            "network reconciler": await cost(options.seconds, agent.run()),
        }
        if len(agent._ready_sandboxes) != options.endpoints or agent.problems:
            raise SystemExit(f"the network did not converge: {agent.problems}")
    finally:
        peers.terminate()
        peers.join()
        await ports.mesh.clear()
    return {f"{name} (% of a core)": [value] for name, value in found.items()}


async def bench(lab: Lab, directory: Path, options: argparse.Namespace) -> dict[str, list[float]]:
    machine = Machine(lab, directory)
    (directory / "spaces").mkdir()
    lab.bridge("under")
    homes = [machine.home, *(lab.space(f"peer{number}") for number in range(options.peers))]
    for number, home in enumerate(homes):
        lab.plug(home, "eth0", "under", f"{underlay(number)}/24")
    try:
        return await measure(machine, homes[1:], options)
    finally:
        await machine.close()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--endpoints", type=int, default=13)
    parser.add_argument("--peers", type=int, default=4)
    parser.add_argument("--seconds", type=float, default=20.0)
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.idle_network") as report:
        figures = run_in_lab(lambda lab, directory: bench(lab, directory, options))
        for name, (value,) in figures.items():
            notes.add(name, OURS, value)
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()

"""Time for a restarted agent to adopt existing containers. Needs root.

    python -m tests.bench.adoption [--endpoints 1000] [--services 100] [--rounds 3]

One network has the given number of services and local endpoints, each endpoint in its own namespace. The
network reconciler programs them from scratch, using the real overlay, load balancer and DNS servers in
private namespaces. It then restarts from its journal, as after a daemon restart. Measured: the time to verify
all containers, and the time for one service change to reach them all.

The routing mesh, firewall and encryption are excluded because their cost does not depend on the number of
endpoints. The Engine is excluded too; reading 1,000 containers from it takes additional time.
"""

import argparse
import asyncio
import subprocess
import tempfile
import time
from collections.abc import Callable, Coroutine
from pathlib import Path
from typing import Any

import msgspec
import uvloop

from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.dns import NetworkDnsServers
from swarmpy.adapters.nftables import NftBalancer
from swarmpy.adapters.overlay import KernelOverlay
from swarmpy.agent import journal
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.observed import Sandbox
from swarmpy.model.messages import NetworkUpdates
from swarmpy.model.network.tables import Endpoint, NetworkTable, ServiceEntry, compute_delta
from swarmpy.ports import NetworkPorts, VethPort
from tests.agent.stubs import NullPorts, StubState, make_reconciler
from tests.bench.results import OURS, Samples, table
from tests.contracts.netlab import Lab, ip
from tests.report import Report

NODE, LOCAL, NETWORK, MTU = "n1", "10.99.0.1", "net1", 1450


class NoopPorts(NullPorts):
    """No-op routing mesh, firewall and IPsec."""

    async def observe(self) -> str:
        return "applied"

    async def apply(self, *_: object) -> str:
        return "applied"

    async def clear(self) -> None: ...


def make_table(endpoints: int, services: int) -> NetworkTable:
    ends = [Endpoint(id=f"t{number:05}", name=f"t{number:05}", node_id=NODE, service_id=f"s{number % services:05}",
                     vtep=LOCAL, mac=mac(number), addresses=(address(number),), serving=True)
            for number in range(endpoints)]  # fmt: skip
    entries = [ServiceEntry(id=f"s{number:05}", name=f"web{number}", vips=(f"10.60.{200 + number // 250}.{number % 250 + 1}",))
               for number in range(services)]  # fmt: skip
    return NetworkTable(
        id=NETWORK, name="net", vni=5000, mtu=MTU, subnets=("10.60.0.0/16",), gateways=("10.60.0.1/16",),
        peers=(LOCAL,), endpoints=tuple(ends), services=tuple(entries),
    )  # fmt: skip


def address(number: int) -> str:
    return f"10.60.{number // 250 + 1}.{number % 250 + 1}"


def mac(number: int) -> str:
    return f"02:00:00:00:{number >> 8:02x}:{number & 255:02x}"


class Machine:
    """A node whose kernel state persists across agent restarts."""

    def __init__(self, lab: Lab, folder: Path) -> None:
        self.lab, self.directory = lab, folder
        self.disk = FileDisk(folder / "state")
        self.home = lab.space("node")
        self.sandboxes: dict[str, Sandbox] = {}
        self.overlay = self.fresh_overlay()

    def fresh_overlay(self) -> KernelOverlay:
        return KernelOverlay(str(self.directory / "spaces"), self.home)

    def agent(self) -> NetworkReconciler:
        """Return a new network reconciler."""
        still = NoopPorts()
        ports = NetworkPorts(
            overlay=self.overlay, sandboxes=still, balancer=NftBalancer(), mesh=still, firewall=still, ipsec=still,
            dns=NetworkDnsServers(), driver=still, prober=still, path_prober=still, connections=still,
        )  # fmt: skip
        return make_reconciler(NODE, LOCAL, ports, self.disk, StubState(lambda: self.sandboxes))

    async def contain(self, number: int) -> None:
        """Create a container's network namespace and endpoint, without a process."""
        key = f"t{number:05}"
        end = await self.overlay.add_veth(VethPort(key, NETWORK, mac(number), MTU))
        space = self.lab.space(f"c{number}")
        ip(f"-n {Lab.name(self.home)} link set {end} netns {Lab.name(space)} name eth0")
        ip(f"-n {Lab.name(space)} address add {address(number)}/16 dev eth0")
        ip(f"-n {Lab.name(space)} link set eth0 up")
        self.sandboxes[key] = Sandbox(space, (key,))

    async def close(self) -> None:
        """Release all resources."""
        await self.overlay.clear()
        self.overlay.close()
        self.disk.close()


def make_updates(table: NetworkTable, seq: int, before: NetworkTable | None = None) -> NetworkUpdates:
    return NetworkUpdates(seq=seq, full=before is None, deltas=(compute_delta(before, table),), removed=())


async def wait_programmed(agent: NetworkReconciler, count: int, vips: int) -> None:
    """Wait until every container namespace is programmed and DNS is being served."""
    while True:
        programmed = agent._rules.tables()
        whole = len(programmed) == count and all(len(item.services) == vips for item in programmed.values())
        if whole and agent._rules.dns_addresses and len(agent._ready_sandboxes) == count:
            return
        await asyncio.sleep(0.02)


async def time_agent(agent: NetworkReconciler, work: Callable[[], asyncio.Future[None]]) -> float:
    """Run `agent` until `work` completes and return the elapsed seconds."""
    running = asyncio.create_task(agent.run())
    started = time.perf_counter()
    await work()
    spent = time.perf_counter() - started
    running.cancel()
    await asyncio.gather(running, return_exceptions=True)
    await agent.ports.dns.stop()
    return spent


async def measure(machine: Machine, options: argparse.Namespace, notes: Samples) -> None:
    count, services = options.endpoints, options.services
    table = make_table(count, services)
    first = machine.agent()
    first.update_tables(make_updates(table, 1))
    await first.ensure_network(NETWORK)
    started = time.perf_counter()
    for number in range(count):
        await machine.contain(number)
    print(f"{count} namespaces created in {time.perf_counter() - started:.1f} s", flush=True)
    notes.add(
        "initial programming of all containers (s)",
        OURS,
        await time_agent(first, lambda: wait_programmed(first, count, services)),
    )
    whole = journal.SavedNetworks(tables={NETWORK: table})
    for turn in range(options.rounds):
        machine.overlay.close()
        machine.overlay = machine.fresh_overlay()
        await machine.disk.run_blocking(lambda: journal.save_networks(machine.disk, whole))
        again = machine.agent()
        again.restore(journal.load_networks(machine.disk))
        notes.add(
            "restarted agent verifies all containers (s)",
            OURS,
            await time_agent(again, lambda again=again: wait_programmed(again, count, services)),
        )
        more = msgspec.structs.replace(
            table,
            services=(
                *table.services,
                ServiceEntry(id=f"z{turn}", name=f"late{turn}", vips=("10.60.250.1",)),
            ),
        )
        again.update_tables(make_updates(more, 2, table))
        notes.add(
            "one service change reaches all containers (s)",
            OURS,
            await time_agent(again, lambda again=again: wait_programmed(again, count, services + 1)),
        )
        again.update_tables(make_updates(table, 3, more))
        await time_agent(again, lambda again=again: wait_programmed(again, count, services))


async def bench(lab: Lab, directory: Path, options: argparse.Namespace, notes: Samples) -> None:
    machine = Machine(lab, directory)
    (directory / "spaces").mkdir()
    lab.bridge("under")
    lab.plug(machine.home, "eth0", "under", f"{LOCAL}/24")
    try:
        await measure(machine, options, notes)
    finally:
        await machine.close()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--endpoints", type=int, default=1000)
    parser.add_argument("--services", type=int, default=100)
    parser.add_argument("--rounds", type=int, default=3)
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.adoption") as report:
        run_in_lab(lambda lab, directory: bench(lab, directory, options, notes))
        report.add(*table(notes.figures))


def run_in_lab[T](work: Callable[[Lab, Path], Coroutine[Any, Any, T]]) -> T:
    """Run `work` with temporary namespaces and a temporary directory."""
    lab = Lab()
    with tempfile.TemporaryDirectory() as directory:
        try:
            return uvloop.run(work(lab, Path(directory)))
        finally:
            lab.close()
            # The overlay bind-mounts its directory onto itself when it creates its first namespace.
            subprocess.run(["umount", f"{directory}/spaces"], capture_output=True, check=False)


if __name__ == "__main__":
    main()

"""A client and three backends on one bridge, and the fixture `balancer` on the real kernel."""

import os
import re
import socket
import subprocess
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from unittest.mock import patch

import pytest

from swarmpy.adapters.ipvs import IpvsBalancer
from swarmpy.adapters.ipvs.fwmark_nftables import NftMarker
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, libnftables
from swarmpy.ports import Balancer, SandboxTable, VirtualService
from tests.contracts.netlab import Lab, call

VIP, VIP6 = "10.50.0.2", "fd50::2"
BACKENDS = ("10.50.0.11", "10.50.0.12", "10.50.0.13")
BACKENDS6 = ("fd50::11", "fd50::12", "fd50::13")
CLIENT, CLIENT6 = "10.50.0.21", "fd50::21"
FACTORIES: dict[str, Callable[[], Balancer]] = {
    "nftables": NftBalancer,
    "ipvs": IpvsBalancer,
    "ipvs-nftables": lambda: IpvsBalancer((NftMarker,)),
}
REAL = [os.environ.get("SWARMPY_BALANCER", "nftables")]
"""The balancer to test. tests/uml runs the suite again on a kernel with IPVS."""


def table(*backends: str, vip: str = VIP) -> SandboxTable:
    return SandboxTable(services=(VirtualService(vip, backends),))


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    made = Lab()
    try:
        made.bridge("br0")
        made.client = made.space("client")
        made.plug(made.client, "eth0", "br0", f"{CLIENT}/24", f"{CLIENT6}/64")
        made.backends = {}
        for number, (address, address6) in enumerate(zip(BACKENDS, BACKENDS6, strict=True), 1):
            space = made.space(f"b{number}")
            made.plug(space, "eth0", "br0", f"{address}/24", f"{address6}/64")
            made.backends[address] = space
            for port in (80, 8080):
                made.server.listen(space, address, port)
                made.server.listen(space, address6, port, family=socket.AF_INET6)
        yield made
    finally:
        made.close()


@pytest.fixture(params=REAL)
async def balancer(request: pytest.FixtureRequest, lab: Lab) -> AsyncIterator[Balancer]:
    made = FACTORIES[request.param]()
    assert await made.probe()
    with patch.object(made, "apply", wraps=made.apply) as applied:
        yield made
    used = {one.args[0] for one in applied.call_args_list}
    for space in (lab.client, *used.intersection(lab.backends.values())):
        await made.clear(space)
        assert await made.observe(space) == ""
        assert "swarmpy" not in leftovers(request.param, space).lower()


def rules(space: str) -> str:
    return run_in_netns(space, libnftables.run, "list ruleset\n")


def leftovers(name: str, space: str) -> str:
    return rules(space) if name == "nftables" else run_in_netns(space, ipvs_rules)


def ipvs_rules() -> str:
    """Return the namespace's rules, without counters, and its IPVS services."""
    shown = ""
    for family in ("ip", "ip6"):
        if Path(f"/proc/thread-self/net/{family}_tables_names").read_text():
            program = f"{family}tables-legacy-save"
            shown += subprocess.run([program], capture_output=True, text=True, check=True).stdout
    lines = [re.sub(r"\[\d+:\d+\]", "", line) for line in shown.splitlines() if line[:1] != "#"]
    services = Path("/proc/thread-self/net/ip_vs").read_text().replace("FWM", "swarmpy")
    return "\n".join([*lines, *services.splitlines()])


def answers(space: str, vip: str, count: int = 6, port: int = 80) -> Counter[str]:
    return Counter(call(space, vip, port)[0] for _ in range(count))


def large_table(changed: int = -1) -> SandboxTable:
    return SandboxTable(services=tuple(
        VirtualService(f"10.51.{number // 250}.{number % 250 + 1}",
                       tuple(f"10.52.{number % 250}.{slot + (number == changed)}" for slot in range(10)))
        for number in range(1000)
    ))  # fmt: skip

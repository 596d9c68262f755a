"""Crash recovery of the routing mesh.

The agent is killed before each kernel change while it creates, updates or clears the mesh. After a restart it
must detect the partial state, and repair or remove it. Uses the first node of test_mesh_ipv6.py, with
Docker's iptables rules.
"""

import asyncio
import re
from collections import Counter
from collections.abc import Iterator

import pytest

from swarmpy.adapters.linux import ip_config
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftMesh, libnftables
from swarmpy.ports import MeshPort, MeshTable
from tests.contracts.crash_points import crash_at_every_step
from tests.contracts.mesh_ipv6_lab import BACKENDS, OLD, PORT, Node, build_lab, forwarding, repair, run_in
from tests.contracts.netlab import Lab, call, ip, udp_socket

pytestmark = pytest.mark.root

HOST, FORMER_OWN = "10.99.0.1", "10.60.0.99"
FORMER_PORT = 8090


@pytest.fixture(scope="module")
def lab() -> Iterator[Lab]:
    with build_lab() as made:
        node = made.nodes[0]
        asyncio.run(repair(made))
        ip(f"-n {made.name(node.ingress)} address add {FORMER_OWN}/24 dev br0")
        for program in ("iptables", "ip6tables"):
            for rule in ("-N DOCKER-USER", "-A FORWARD -j DOCKER-USER", "-P FORWARD DROP"):
                run_in(made, node.space, f"{program} {rule}")
        yield made


async def apply_as_new_agent(node: Node, table: MeshTable | None, before: MeshTable | None = None) -> str:
    """Apply `table`, or clear the mesh, as a newly started agent."""
    mesh = NftMesh(lambda _: node.ingress, node.space, libnftables.run)  # patched during crash injection
    if table:
        return await mesh.apply(table, before)
    await mesh.clear()
    return ""


def rules(node: Node) -> Counter[str]:
    """Count the words in the ruleset, because rule order and marker names change with an update."""
    text = "".join(
        run_in_netns(space, libnftables.run, "list ruleset\n") for space in (node.space, node.ingress)
    )
    return Counter(re.split(r"[\s,]+", re.sub(r"seal_\w+|packets \d+ bytes \d+", "", text)))


def leftovers(lab: Lab, node: Node) -> list[str]:
    links = "".join(ip(f"-n {lab.name(space)} -o link") for space in (node.space, node.ingress))
    found = [word for word in (*rules(node), *links.split()) if re.search("swarmpy|gwi|gw0", word)]
    return found + ["forwarding"] * (forwarding(lab, node) == "1")


@pytest.mark.parametrize(
    ("what", "steps", "then"),
    [
        ("make", 20, "mend"),
        ("make", 20, "clear"),
        ("change", 4, "mend"),
        ("clear", 8, "mend"),
        ("clear", 8, "clear"),
    ],
)
@pytest.mark.full
async def test_crash_at_every_step(lab: Lab, what: str, steps: int, then: str) -> None:
    node, client = lab.nodes[0], lab.outside
    former = MeshTable(
        "ingress", (FORMER_OWN, node.own),
        (MeshPort("tcp", FORMER_PORT, 80, OLD), MeshPort("udp", PORT, 80, OLD[:1])),
        (("tcp", FORMER_PORT, ""), ("udp", PORT, "")),
    )  # fmt: skip
    wanted = MeshTable(
        "ingress", (node.old, node.own),
        tuple(MeshPort(protocol, PORT, 80, (OLD[1], BACKENDS[1])) for protocol in ("tcp", "udp")),
        (("tcp", PORT, ""), ("udp", PORT, "")),
    )  # fmt: skip
    start, end = {"make": (None, wanted), "change": (former, wanted), "clear": (wanted, None)}[what]
    await apply_as_new_agent(node, None)
    mark, right = await apply_as_new_agent(node, wanted), rules(node)
    flow = udp_socket(client, HOST, PORT)

    def backend() -> str:
        flow.send(b"x")
        return flow.recv(100).decode().split()[0]

    async def before() -> None:
        await apply_as_new_agent(node, start)
        if start:
            assert backend() == (OLD[0] if start == former else OLD[1])
            return
        for space in (node.space, node.ingress):
            for switch in ("ipv4/ip_forward", "ipv6/conf/all/forwarding"):
                run_in_netns(space, ip_config.write_sysctl, switch, "0")

    async def after() -> None:
        next_life = NftMesh(lambda _: node.ingress, node.space)
        assert await next_life.observe() != mark or rules(node) == right
        if then == "clear":
            await next_life.clear()
            assert leftovers(lab, node) == []
            return
        assert await next_life.apply(wanted, None) == mark == await next_life.observe()
        assert rules(node) == right
        assert backend() == call(client, HOST, PORT)[0] == OLD[1]
        if what == "change":  # IPv6 on a new link takes a second or two
            assert call(client, node.address, PORT)[0] == BACKENDS[1]
        with pytest.raises(ConnectionRefusedError):
            call(client, HOST, FORMER_PORT)

    with flow:
        assert await crash_at_every_step(before, lambda: apply_as_new_agent(node, end, start), after) >= steps

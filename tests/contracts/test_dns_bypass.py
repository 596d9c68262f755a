"""Who gets a query for 127.0.0.11 while the Engine's resolver runs, is gone, hangs or refuses, on the real kernel."""

import select
import socket
import time
from collections.abc import AsyncIterator
from contextlib import ExitStack, closing
from dataclasses import replace

import dns.message
import dns.rcode
import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import NftBalancer, libnftables
from swarmpy.adapters.nftables.dns_bypass import DnsBypassBalancer
from swarmpy.model.network.dataplane import DnsPath
from swarmpy.ports import SandboxTable, VirtualService
from tests.contracts.netlab import Lab, call, connect, exchange, without_syn_retransmits

pytestmark = pytest.mark.root

CLIENT, SERVER, RESOLVER = "10.0.1.5", "10.0.1.1", ("127.0.0.11", 53)
TABLE = SandboxTable(dns=DnsPath(CLIENT, SERVER))
ENGINE_PORT = 4053
ENGINE_RULES = f"""table ip nat {{
 chain out {{
  type nat hook output priority -100
  ip daddr 127.0.0.11 meta l4proto {{ tcp, udp }} th dport 53 dnat to 127.0.0.11:{ENGINE_PORT}
 }}
}}
"""


class Site:
    """A container with the Engine's rules but no resolver, and a server that replies "ours"."""

    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup, self.lab = cleanup, cleanup.enter_context(closing(Lab()))
        self.task, network = self.lab.space("task"), self.lab.space("net")
        self.lab.bridge("br0")
        self.lab.plug(self.task, "eth0", "br0", f"{CLIENT}/24")
        self.lab.plug(network, "eth0", "br0", f"{SERVER}/24")
        self.lab.server.listen(network, "ours", 53)
        self.nft(ENGINE_RULES)

    def nft(self, commands: str) -> str:
        return run_in_netns(self.task, libnftables.run, commands)

    def udp(self, address: str = "", port: int = 0) -> socket.socket:
        made = run_in_netns(self.task, socket.socket, socket.AF_INET, socket.SOCK_DGRAM)
        made.bind((address, port))
        made.settimeout(10)
        return self.cleanup.enter_context(made)


@pytest.fixture
async def site() -> AsyncIterator[Site]:
    with ExitStack() as cleanup:
        made = Site(cleanup)
        await DnsBypassBalancer(NftBalancer()).apply(made.task, TABLE, None)
        yield made


def ask(client: socket.socket, server: tuple[str, int] = RESOLVER) -> list[str]:
    client.sendto(b"?", server)
    reply, source = client.recvfrom(100)
    assert source == server
    return reply.decode().split()


def test_first_query_reaches_our_server_from_the_containers_address(site: Site) -> None:
    assert ask(site.udp()) == ["ours", CLIENT]
    with without_syn_retransmits(site.task):
        assert call(site.task, *RESOLVER) == ("ours", CLIENT)


def test_resolver_takes_over_again_and_open_connections_stay(site: Site) -> None:
    client = site.udp()
    assert ask(client)[0] == "ours"
    with connect(site.task, *RESOLVER)[0] as connection:
        site.lab.server.listen(site.task, "engine", ENGINE_PORT)
        assert call(site.task, *RESOLVER)[0] == "engine"
        assert exchange(connection) == "ours"
    assert ask(client, (SERVER, 53))[0] == "ours"  # the resolver may forward from a port that a client had


def test_containers_own_servers_and_other_ports_are_left_alone(site: Site) -> None:
    site.lab.server.listen(site.task, "own", 53)
    assert call(site.task, *RESOLVER)[0] == ask(site.udp())[0] == "ours"
    assert call(site.task, "127.0.0.1", 53)[0] == "own"
    with pytest.raises(ConnectionRefusedError):
        call(site.task, RESOLVER[0], 54)


def test_hung_resolver_is_bypassed_until_it_replies(site: Site) -> None:
    engine, client = site.udp(RESOLVER[0], ENGINE_PORT), site.udp()
    client.sendto(b"?", RESOLVER)
    assert select.select([client], [], [], 1.2)[0] == []
    assert ask(client)[0] == "ours"
    with run_in_netns(site.task, socket.create_server, (RESOLVER[0], ENGINE_PORT)):
        assert call(site.task, *RESOLVER)[0] == "ours"
    engine.sendto(b"engine", engine.recvfrom(100)[1])
    assert client.recv(100) == b"engine"
    client.sendto(b"?", RESOLVER)
    assert select.select([client], [], [], 0.2)[0] == []


def test_resolver_that_waits_for_an_upstream_server_does_not_hang(site: Site) -> None:
    site.udp(RESOLVER[0], ENGINE_PORT)
    client = site.udp()
    client.sendto(b"?", RESOLVER)
    ask(site.udp(), (SERVER, 53))
    time.sleep(1.2)
    client.sendto(b"?", RESOLVER)
    assert select.select([client], [], [], 0.2)[0] == []


def refuse(client: socket.socket, engine: socket.socket, rcode: dns.rcode.Rcode) -> None:
    """Send a query, and have the resolver answer it with `rcode`."""
    client.sendto(dns.message.make_query("web", "A").to_wire(), RESOLVER)
    query, source = engine.recvfrom(100)
    reply = dns.message.make_response(dns.message.from_wire(query))
    reply.set_rcode(rcode)
    engine.sendto(reply.to_wire(), source)


async def test_servfail_on_internal_networks_is_retried_at_our_server(site: Site) -> None:
    engine, client = site.udp(RESOLVER[0], ENGINE_PORT), site.udp()
    refuse(client, engine, dns.rcode.SERVFAIL)
    assert dns.message.from_wire(client.recv(100)).rcode() == dns.rcode.SERVFAIL
    internal = SandboxTable(dns=DnsPath(CLIENT, SERVER, internal=True))
    await DnsBypassBalancer(NftBalancer()).apply(site.task, internal, TABLE)
    refuse(client, engine, dns.rcode.NXDOMAIN)
    assert dns.message.from_wire(client.recv(100)).rcode() == dns.rcode.NXDOMAIN
    refuse(client, engine, dns.rcode.SERVFAIL)
    reply, source = client.recvfrom(100)
    assert (reply.decode().split(), source) == (["ours", CLIENT], RESOLVER)
    engine.close()
    site.lab.server.listen(site.task, "engine", ENGINE_PORT)
    assert call(site.task, *RESOLVER)[0] == "ours"
    ask(site.udp(), (SERVER, 53))  # as a resolver that forwards
    assert call(site.task, *RESOLVER)[0] == "engine"


async def test_rules_are_adopted_replaced_and_removed(site: Site) -> None:
    balancer, client = DnsBypassBalancer(NftBalancer()), site.udp()
    ask(client)
    await balancer.apply(site.task, TABLE, None)
    assert f"udp . {client.getsockname()[1]}" in site.nft("list ruleset")
    moved = SandboxTable((VirtualService("10.0.2.9", ()),), dns=DnsPath("10.0.2.5", "10.0.2.1"))
    assert await balancer.apply(site.task, moved, TABLE) == await balancer.observe(site.task)
    assert SERVER not in site.nft("list ruleset")
    await balancer.apply(site.task, replace(moved, dns=None), moved)
    assert "swarmpy_dns" not in site.nft("list ruleset")

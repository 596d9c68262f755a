"""Serving in real network namespaces, with the client in another namespace behind a bridge."""

import asyncio
import os
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from queue import Queue

import pytest

from swarmpy.adapters.dns import NetworkDnsServers, sockets
from swarmpy.adapters.dns.sockets import namespace_id
from swarmpy.model.network.dataplane import DnsAnswer
from swarmpy.ports.network import NetworkError
from tests.adapters.dns.servers import OWN_NETNS, PORT, Table, address, ask, texts

ASK = """
import socket, sys
import dns.message, dns.query, dns.rcode
for server in sys.argv[2:]:
    for how in (dns.query.udp, dns.query.tcp):
        reply = how(dns.message.make_query(sys.argv[1], "A"), server, timeout=5)
        print([str(data) for rrset in reply.answer for data in rrset])
"""


def run(*command: str) -> str:
    done = subprocess.run(command, check=False, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)
    assert done.returncode == 0, f"{command}: {done.stdout}"
    return done.stdout


class Net:
    """A network's namespace with a bridge, and a client namespace attached to it."""

    def __init__(self, tag: str) -> None:
        self.name, self.client = f"swdns{tag}", f"swdnsc{tag}"
        for name in (self.name, self.client):
            run("ip", "netns", "add", name)
        run("ip", "-n", self.name, "link", "add", "br0", "type", "bridge")
        run("ip", "-n", self.name, "addr", "add", "10.66.0.1/24", "dev", "br0")
        peer = ["peer", "name", "eth0", "netns", self.client]
        run("ip", "-n", self.name, "link", "add", "v0", "type", "veth", *peer)
        run("ip", "-n", self.name, "link", "set", "v0", "master", "br0", "up")
        run("ip", "-n", self.name, "link", "set", "br0", "up")
        run("ip", "-n", self.client, "addr", "add", "10.66.0.9/24", "dev", "eth0")
        run("ip", "-n", self.client, "addr", "add", "fd66::9/64", "dev", "eth0", "nodad")
        run("ip", "-n", self.client, "link", "set", "eth0", "up")

    @property
    def path(self) -> str:
        return f"/run/netns/{self.name}"

    async def ask(self, name: str, *servers: str) -> list[str]:
        command = ["ip", "netns", "exec", self.client, sys.executable, "-c", ASK, name, *servers]
        return (await asyncio.to_thread(run, *command)).splitlines()

    def remove(self) -> None:
        for name in (self.name, self.client):
            run("ip", "netns", "del", name)


@pytest.fixture
def nets() -> Iterator[list[Net]]:
    made = [Net(f"{os.getpid()}{letter}") for letter in "ab"]
    yield made
    for net in made:
        net.remove()


@pytest.mark.root
async def test_two_networks_with_the_same_addresses(nets, table) -> None:
    one, two = nets
    own = namespace_id("/proc/thread-self/ns/net")
    names = NetworkDnsServers(table)
    # Add the IPv6 address after the server starts, to test binding before it exists.
    for net in nets:
        await names.serve(net.name, net.path, ["10.66.0.1", "fd66::1"])
        run("ip", "-n", net.name, "addr", "add", "fd66::1/64", "dev", "br0", "nodad")
    assert await one.ask("web", "10.66.0.1", "fd66::1") == ["['10.0.1.2']"] * 4
    assert await two.ask("web", "10.66.0.1") == ["['10.0.1.2']"] * 2
    asked = {(query.network_id, query.client) for query in table.asked}
    assert asked == {(one.name, "10.66.0.9"), (one.name, "fd66::9"), (two.name, "10.66.0.9")}
    await names.withdraw(one.name)
    await names.withdraw(one.name)
    await names.serve(one.name, one.path, ["10.66.0.1"])
    assert await one.ask("web", "10.66.0.1") == ["['10.0.1.2']"] * 2
    # No thread of this process remains in another namespace.
    tasks = [f"/proc/self/task/{thread.native_id}/ns/net" for thread in threading.enumerate()]
    assert {namespace_id(path) for path in tasks} == {own}
    assert not [thread for thread in threading.enumerate() if thread.name == "namespace"]
    await names.stop()


@pytest.mark.root
async def test_recreated_namespace_is_served_again(nets, table) -> None:
    one, two = nets
    names = NetworkDnsServers(table)
    path = Path(f"/run/netns/{one.name}x")
    path.touch()
    run("mount", "--bind", one.path, str(path))
    try:
        await names.serve("n", str(path), ["10.66.0.1"])
        run("umount", str(path))
        run("mount", "--bind", two.path, str(path))
        await names.serve("n", str(path), ["10.66.0.1"])
        assert await two.ask("web", "10.66.0.1") == ["['10.0.1.2']"] * 2
    finally:
        run("umount", str(path))
        path.unlink()
        await names.stop()


async def test_serve_at_same_location_is_a_noop(names, server, table) -> None:
    await ask(server, "web")
    zone = names._served["net1"].zone
    await names.serve("net1", OWN_NETNS, [server])
    assert names._served["net1"].zone is zone
    other = address()
    await names.serve("net1", OWN_NETNS, [other])
    assert texts(await ask(other, "web")) == ["10.0.1.2"]
    with pytest.raises(ConnectionRefusedError):
        await ask(server, "web", tcp=True)


async def test_bind_failure_has_clear_error(names, server, table) -> None:
    second = NetworkDnsServers(table, port=PORT)
    with pytest.raises(
        NetworkError, match=f"cannot start a DNS server on {server} port {PORT} .*another server is listening"
    ):
        await second.serve("n", OWN_NETNS, [address(), server])
    with pytest.raises(NetworkError, match="No such file"):
        await second.serve("n", "/run/netns/there-is-none", ["10.0.0.1"])
    with pytest.raises(NetworkError, match="does not appear to be an IPv4 or IPv6 address"):
        await second.serve("n", OWN_NETNS, ["nonsense"])
    with pytest.raises(NetworkError, match="cannot enter network namespace"):
        await second.serve("n", "/etc/passwd", [address()])
    assert not second._served
    # The failure left nothing bound, so the address is available again.
    await names.stop()
    await second.serve("n", OWN_NETNS, [server])
    assert texts(await ask(server, "web")) == ["10.0.1.2"]
    await second.stop()


async def test_deleted_namespace_is_no_longer_served(names, server, tmp_path) -> None:
    with pytest.raises(NetworkError):
        await names.serve("net1", str(tmp_path / "gone"), [server])
    with pytest.raises(ConnectionRefusedError):
        await ask(server, "web", tcp=True)


async def test_cancelled_bind_leaves_nothing_bound(table) -> None:
    where = address()
    for turns in range(4):  # cancel before, during and after the thread's work
        names = NetworkDnsServers(table, port=PORT)
        serving = asyncio.create_task(names.serve("n", OWN_NETNS, [where]))
        for _ in range(turns):
            await asyncio.sleep(0)
        serving.cancel()
        await asyncio.gather(serving, return_exceptions=True)
        await names.stop()
    again = NetworkDnsServers(table, port=PORT)
    async with asyncio.timeout(10):
        while True:
            try:
                await again.serve("n", OWN_NETNS, [where])
            except NetworkError:
                await asyncio.sleep(0.01)  # let the abandoned thread finish
            else:
                break
    assert texts(await ask(where, "web")) == ["10.0.1.2"]
    await again.stop()


def test_cancelled_bind_closes_sockets_after_loop_exits(monkeypatch) -> None:
    """The binding thread outlives its event loop."""
    begun, ended, made, bind = (
        threading.Event(),
        threading.Event(),
        Queue[sockets.ListenSockets](),
        sockets._bind,
    )

    def slow(where: str, port: int) -> sockets.ListenSockets:
        begun.set()
        assert ended.wait(30)
        made.put(pair := bind(where, port))
        return pair

    async def give_up() -> None:
        binding = asyncio.create_task(sockets.bind_sockets(OWN_NETNS, [address()], PORT))
        await asyncio.to_thread(begun.wait)
        binding.cancel()
        await asyncio.gather(binding, return_exceptions=True)

    monkeypatch.setattr(sockets, "_bind", slow)
    loop = asyncio.new_event_loop()
    loop.run_until_complete(give_up())
    loop.close()
    ended.set()
    pair, timeout = made.get(timeout=30), time.monotonic() + 10
    while (pair.udp.fileno(), pair.tcp.fileno()) != (-1, -1):
        assert time.monotonic() < timeout, "they stay open"
        time.sleep(0.01)


async def test_after_stop_nothing_is_open(table, resolv_conf) -> None:
    def fds() -> int:
        return len(os.listdir("/proc/self/fd"))

    await asyncio.sleep(0)
    before = fds()
    names = NetworkDnsServers(
        Table(web=DnsAnswer(addresses=("10.0.0.1",))), resolv_conf=resolv_conf, port=PORT
    )
    for number in range(10):
        where = address()
        await names.serve(f"n{number}", OWN_NETNS, [where])
        assert texts(await ask(where, "web")) == ["10.0.0.1"]
    async with asyncio.timeout(5):
        while fds() != before + 20:  # the clients' sockets close asynchronously
            await asyncio.sleep(0.01)
        await names.stop()
        while fds() != before:
            await asyncio.sleep(0.01)

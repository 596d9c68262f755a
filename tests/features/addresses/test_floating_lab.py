"""A floating address in a real cluster, used from the lab's outside client."""

import asyncio
import json
import shutil
import socket
import time
from collections.abc import Iterator
from contextlib import ExitStack
from functools import partial
from urllib.parse import urlsplit

import pytest
from playwright.async_api import async_playwright

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from tests.cli.ssh.server import write_script
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.private_labs import new_lab
from tests.features.addresses.lab_addresses import holders
from tests.web.browser import CHROMIUM_FLAGS

pytestmark = [pytest.mark.lab, pytest.mark.keepalived, pytest.mark.timeout(600)]


def visit(cluster: Cluster, target: str) -> bool:
    curl = ["curl", "-fsg", "--noproxy", "*", "-m", "1", "-H", "Host: shop.test", f"http://{target}/"]
    return labs.run_on_node(cluster.lab, CLIENT, curl).returncode == 0


def begin_request(cluster: Cluster, target: str) -> socket.socket:
    client = nodes.require_running(cluster.lab, cluster.lab.node(CLIENT)).pid
    url = urlsplit(f"http://{target}")
    peer = (url.hostname, url.port or 80)
    connection = run_in_netns(f"/proc/{client}/ns/net", socket.create_connection, peer, 30)
    connection.sendall(b"GET / HTTP/1.1\r\nHost: shop.test\r\n")
    return connection


def finish_request(connection: socket.socket) -> int:
    connection.sendall(b"\r\n")
    return int(connection.recv(1024).split()[1])


def listing(cluster: Cluster, via: str = "m1") -> list[tuple[str, str]]:
    rows = cluster.swarmpy("address", "ls", "--format", "json", node=via, check=False).stdout.splitlines()
    return [(row["Status"], row["Nodes"]) for row in map(json.loads, rows)]


def test_routes_and_ports_follow_the_address_through_a_drain(cluster: Cluster) -> None:
    lab = cluster.lab
    ipv4 = lab.floating_address
    ipv6 = f"fd99:0:0:{lab.subnet}::252"
    targets = [ipv4, f"{ipv4}:8080", f"[{ipv6}]", f"[{ipv6}]:8080"]
    placement = ["--constraint", "node.hostname==m1", "--stop-grace-period", "1s"]
    cluster.create("shop", "--route", "shop.test,tls=off,port=80", "--publish", "8080:80", *placement)
    for refused, reason in ((lab.node(CLIENT).address, "is in use by"), ("192.0.2.1", "no eligible node's")):
        assert reason in cluster.swarmpy("address", "add", refused, check=False).stderr
    add = ["address", "add", "--constraint", "node.role==worker"]
    cluster.swarmpy(*add, "--detach", ipv6)
    said = cluster.swarmpy(*add, ipv4).stdout
    [holder] = holders(cluster, ipv4, cluster.managers + cluster.workers)
    assert said == f"{ipv4} leads to {holder}\n"
    wait_until(lambda: all(visit(cluster, target) for target in targets), 30, "all targets answer")
    wait_until(lambda: [status for status, _ in listing(cluster)] == ["ok"] * 2, 30, "the elections are over")

    [other] = set(cluster.workers) - {holder}
    with ExitStack() as stack:
        connections = [stack.enter_context(begin_request(cluster, target)) for target in targets]
        cluster.swarmpy("node", "update", "--availability", "drain", holder)
        wait_until(lambda: listing(cluster) == [("ok", other)] * 2, 30, "both addresses have moved")
        assert [finish_request(connection) for connection in connections] == [200] * 4
    assert [target for target in targets if not visit(cluster, target)] == []

    cluster.swarmpy("address", "rm", ipv4, ipv6)
    for address in (ipv4, ipv6):
        wait_until(lambda one=address: not holders(cluster, one, cluster.workers), 30, "it is released")


@pytest.fixture(scope="module")
def shared_trio() -> Iterator[Cluster]:
    with new_lab("floating", managers=3, workers=0) as cluster:
        yield cluster


@pytest.fixture
def trio(shared_trio: Cluster) -> Cluster:
    """Three running managers, without the services and addresses of an earlier case."""
    shared_trio.reset()
    for address in shared_trio.swarmpy("address", "ls", "--format", "{{.Address}}").stdout.split():
        shared_trio.swarmpy("address", "rm", address)
        holding = partial(holders, shared_trio, address, shared_trio.managers)
        wait_until(lambda holding=holding: not holding(), 30, "it is released")
    return shared_trio


@pytest.mark.full
@pytest.mark.parametrize("version", [4, 6])
def test_a_drained_holder_keeps_its_connections_and_those_of_a_dead_one_are_reset(trio: Cluster, version):
    address = target = trio.lab.floating_address
    if version == 6:
        address = f"fd99:0:0:{trio.lab.subnet}::252"
        target = f"[{address}]"
    trio.create("shop", "--mode", "global", "--route", "shop.test,tls=off,port=80")
    trio.wait_running("shop", 3)
    trio.swarmpy("address", "add", address)
    [drained] = holders(trio, address, trio.managers)
    with begin_request(trio, target) as first, begin_request(trio, target) as second:
        trio.swarmpy("node", "update", "--availability", "drain", drained)
        wait_until(lambda: not holders(trio, address, [drained]), 30, "the address has moved")
        assert finish_request(first) == 200
        [dead] = holders(trio, address, trio.managers)
        [last] = set(trio.managers) - {drained, dead}
        with begin_request(trio, target) as third:
            trio.kill(dead, "node")
            with pytest.raises(ConnectionResetError):
                finish_request(third)
        assert finish_request(second) == 200
    wait_until(lambda: listing(trio, last), 30, "there is a leader")
    trio.swarmpy("address", "rm", address, node=last)
    for name in (drained, last):
        tables = partial(trio.exec_on, name, "nft", "list", "tables")
        wait_until(lambda show=tables: "swarmpy_address" not in show().stdout, 30, "the rules are removed")


@pytest.mark.full
@pytest.mark.browser
async def test_an_open_tab_outlives_two_holders_and_the_quorum(trio: Cluster, tmp_path) -> None:
    address = trio.lab.floating_address
    alive = list(trio.managers)
    trio.create("shop", "--mode", "global", "--route", "shop.test,tls=internal,port=80")
    trio.wait_running("shop", 3)
    trio.swarmpy("address", "add", address)
    client = nodes.require_running(trio.lab, trio.lab.node(CLIENT)).pid
    write_script(tmp_path / "chromium", f'exec nsenter -n -t {client} {shutil.which("chromium")} "$@"')
    flags = [*CHROMIUM_FLAGS, f"--host-resolver-rules=MAP shop.test {address}", "--no-proxy-server"]
    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=tmp_path / "chromium", args=flags)
        page = await browser.new_page(ignore_https_errors=True)
        await page.goto("https://shop.test/")
        assert await page.evaluate("performance.getEntriesByType('navigation')[0].nextHopProtocol") == "h2"
        while len(alive) > 1:
            [holder] = holders(trio, address, alive)
            alive.remove(holder)
            struck = time.monotonic()
            trio.kill(holder, "node")
            reply = await page.reload(timeout=120_000)  # on the connection to the dead node
            print(f"the tab was answered {time.monotonic() - struck:.1f} s after {holder} lost power")
            assert reply.status == 200
            await asyncio.sleep(1)
        await browser.close()

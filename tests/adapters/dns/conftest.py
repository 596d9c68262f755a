"""Fixtures for a DNS server with a table of answers, on its own loopback address."""

from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmpy.adapters.dns import NetworkDnsServers
from swarmpy.adapters.dns.upstream import Forwarder
from swarmpy.model.network.dataplane import DnsAnswer
from tests.adapters.dns.servers import OWN_NETNS, PORT, Table, address


@pytest.fixture
def table() -> Table:
    return Table(
        web=DnsAnswer(addresses=("10.0.1.2",)),
        many=DnsAnswer(addresses=tuple(f"10.0.2.{number}" for number in range(1, 9))),
        gone=DnsAnswer(refused=True),
        **{"probe.test": DnsAnswer(addresses=("10.9.9.9",))},
    )


@pytest.fixture
def resolv_conf(tmp_path: Path) -> Path:
    return tmp_path / "resolv.conf"


@pytest.fixture
def upstream() -> Forwarder:
    return Forwarder(port=PORT, deadline=4.0, stagger=0.2)


@pytest.fixture
async def names(table: Table, resolv_conf: Path, upstream: Forwarder) -> AsyncIterator[NetworkDnsServers]:
    names = NetworkDnsServers(table, resolv_conf=resolv_conf, port=PORT, upstream=upstream)
    yield names
    await names.stop()


@pytest.fixture
async def server(names: NetworkDnsServers) -> str:
    where = address()
    await names.serve("net1", OWN_NETNS, [where])
    return where

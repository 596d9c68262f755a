"""A TCP probe distinguishes a live host from an unresponsive one, whatever the state of its daemon."""

import asyncio
import socket
import time

import pytest

from tests.adapters.wire.conftest import NodeFactory


@pytest.mark.parametrize("listens", [True, False])
async def test_probe_succeeds_for_hung_or_stopped_daemon(town: NodeFactory, listens: bool) -> None:
    with socket.socket() as door:
        door.bind(("127.0.0.1", 0))
        if listens:
            door.listen()
        assert await town.transport("m1", "manager").tcp_probe(*door.getsockname(), timeout=30)


async def test_probe_fails_when_packets_are_dropped(town: NodeFactory) -> None:
    """The kernel drops SYNs for a listener whose backlog is full."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as door,
        socket.create_connection(door.getsockname()),
    ):
        assert not await town.transport("m1", "manager").tcp_probe(*door.getsockname(), timeout=0.2)


async def test_an_answer_counts_even_if_the_process_stalls_beyond_the_timeout(town: NodeFactory) -> None:
    transport = town.transport("m1", "manager")
    with socket.create_server(("127.0.0.1", 0)) as door:
        asyncio.get_running_loop().call_soon(time.sleep, 0.2)
        assert await transport.tcp_probe(*door.getsockname(), timeout=0.05)


@pytest.mark.parametrize("host", ["", "localhost"])
async def test_invalid_address_is_not_treated_as_localhost(town: NodeFactory, host: str) -> None:
    assert not await town.transport("m1", "manager").tcp_probe(host, 2377, timeout=30)

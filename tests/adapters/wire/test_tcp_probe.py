"""Knocking tells a machine that is there from one that says nothing, whatever its programs do."""

from __future__ import annotations

import socket

import pytest

from tests.adapters.wire.conftest import Town


@pytest.mark.parametrize("listens", [True, False])
async def test_a_kernel_answers_for_a_daemon_that_hangs_or_is_gone(town: Town, listens: bool) -> None:
    with socket.socket() as door:
        door.bind(("127.0.0.1", 0))
        if listens:
            door.listen()
        assert await town.transport("m1", "manager").tcp_probe(*door.getsockname(), timeout=30)


async def test_where_packets_vanish_nobody_is_there(town: Town) -> None:
    """The kernel drops what comes for a listener whose backlog is full."""
    with (
        socket.create_server(("127.0.0.1", 0), backlog=0) as door,
        socket.create_connection(door.getsockname()),
    ):
        assert not await town.transport("m1", "manager").tcp_probe(*door.getsockname(), timeout=0.2)


@pytest.mark.parametrize("host", ["", "localhost"])
async def test_what_is_no_address_is_not_taken_for_this_machine(town: Town, host: str) -> None:
    assert not await town.transport("m1", "manager").tcp_probe(host, 2377, timeout=30)

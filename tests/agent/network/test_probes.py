"""Peer liveness and path MTU probes, in virtual time."""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Coroutine
from contextlib import asynccontextmanager
from typing import Any

import pytest
from msgspec.structs import replace as with_

from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.model.network.tables import PROBE_PORT, NetworkTable
from swarmpy.plan.agent.network.probes import PROBE_INTERVAL
from swarmpy.sim.fakes.prober import SimProber, Underlay
from swarmpy.sim.runtime.clock import SimEntropy
from swarmpy.sim.runtime.loop import SimLoop
from tests.plan.agent.network_harness import table

KEY = b"k" * 32
ADDRESSES = ("10.0.0.1", "10.0.0.2", "10.0.0.3")


def in_virtual_time(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    loop = SimLoop()
    try:
        loop.run_until_complete(work())
    finally:
        loop.close()


class Node:
    """A node that sends and answers probes."""

    def __init__(self, underlay: Underlay, address: str, *, key: bytes = KEY) -> None:
        self.tables: dict[str, NetworkTable] = {"n1": table(peers=ADDRESSES)}
        self.lost: list[frozenset[str]] = []
        self.prober = SimProber(underlay)
        self._address, self._key = address, key
        self.task: asyncio.Task[None] | None = None

    def start(self) -> None:
        """Start a new agent process."""
        self.probing = PeerMonitor(
            self.prober,
            SimEntropy(int(self._address[-1])),
            lambda: self._address,
            lambda: self.tables,
            self.lost.append,
        )
        self.probing.set_key(self._key)
        self.task = asyncio.ensure_future(self.probing.run())

    async def die(self) -> None:
        assert self.task is not None
        self.task.cancel()
        await asyncio.gather(self.task, return_exceptions=True)
        await self.prober.stop()


@asynccontextmanager
async def start_three_nodes(
    underlay: Underlay, *, keys: tuple[bytes, ...] = (KEY, KEY, KEY)
) -> AsyncGenerator[list[Node]]:
    nodes = [Node(underlay, one, key=key) for one, key in zip(ADDRESSES, keys, strict=True)]
    for node in nodes:
        node.start()
    try:
        await asyncio.sleep(3)
        yield nodes
    finally:
        for node in nodes:
            await node.die()


def test_dead_peer_is_lost_and_recovers() -> None:
    async def work() -> None:
        async with start_three_nodes(Underlay()) as nodes:
            assert nodes[0].lost == []
            await nodes[2].die()
            await asyncio.sleep(1.0)
            assert [item.lost for item in nodes[:2]] == [[frozenset({ADDRESSES[2]})]] * 2
            assert nodes[0].probing.lost == (ADDRESSES[2],)
            nodes[2].start()
            await asyncio.sleep(2.5)
            assert nodes[0].lost[-1] == frozenset()
            assert nodes[2].lost == []

    in_virtual_time(work)


def test_isolated_node_loses_no_peers() -> None:
    async def work() -> None:
        cut = False
        underlay = Underlay(lambda source, target: not (cut and ADDRESSES[0] in (source, target)))
        async with start_three_nodes(underlay) as nodes:
            cut = True
            await asyncio.sleep(5)
            assert nodes[0].lost == []
            assert nodes[1].lost == [frozenset({ADDRESSES[0]})]

    in_virtual_time(work)


def test_one_way_partition_counts_as_loss() -> None:
    """The peer's keepalives still arrive, but acknowledge an old sequence number."""

    async def work() -> None:
        cut = False
        underlay = Underlay(
            lambda source, target: not (cut and (source, target) == (ADDRESSES[0], ADDRESSES[2]))
        )
        async with start_three_nodes(underlay) as nodes:
            cut = True
            await asyncio.sleep(1.0)
            assert nodes[0].lost == [frozenset({ADDRESSES[2]})]
            assert nodes[2].lost == [frozenset({ADDRESSES[0]})]

    in_virtual_time(work)


def test_healthy_peers_exchange_one_small_packet_per_interval() -> None:
    async def work() -> None:
        underlay = Underlay()
        async with start_three_nodes(underlay) as nodes:
            before = underlay.sent
            await asyncio.sleep(60)
            ways = len(nodes) * (len(nodes) - 1)
            assert (
                ways * 60 / PROBE_INTERVAL * 0.95
                <= underlay.sent - before
                <= ways * 60 / PROBE_INTERVAL * 1.05
            )

    in_virtual_time(work)


def test_peer_with_wrong_key_is_never_lost() -> None:
    async def work() -> None:
        async with start_three_nodes(Underlay(), keys=(KEY, KEY, b"x" * 32)) as nodes:
            await nodes[2].die()
            await asyncio.sleep(5)
            assert nodes[0].lost == []

    in_virtual_time(work)


def test_only_peers_in_tables_are_probed() -> None:
    async def work() -> None:
        underlay = Underlay()
        async with start_three_nodes(underlay) as nodes:
            for node in nodes:
                node.tables = {}
                node.probing.wake_up()
            await asyncio.sleep(3)  # let running path probes finish
            sent = underlay.sent
            await asyncio.sleep(60)
            assert underlay.sent == sent

    in_virtual_time(work)


def test_bind_failure_is_reported_and_retried() -> None:
    async def work() -> None:
        underlay = Underlay()
        squatter = SimProber(underlay)
        await squatter.serve(ADDRESSES[0], PROBE_PORT, KEY)
        async with start_three_nodes(underlay) as nodes:
            assert "probes" in nodes[0].probing.problems
            assert not nodes[0].probing.is_bound
            await squatter.stop()
            await asyncio.sleep(6)
            assert nodes[0].probing.problems == {}
            assert nodes[0].probing.is_bound

    in_virtual_time(work)


def test_mtu_problem_is_logged_once_and_cleared(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def work() -> None:
        underlay = Underlay()
        underlay.mtu = 1400
        async with start_three_nodes(underlay) as nodes:
            await asyncio.sleep(120)
            [first, second] = [text for key, text in nodes[0].probing.problems.items()]
            assert "10.0.0.2 passes small packets but drops packets of 1500 bytes" in first
            assert "10.0.0.3" in second
            assert (
                sum("10.0.0.2 passes small" in record.getMessage() for record in caplog.records) == 2
            )  # two nodes log it
            assert nodes[0].lost == []
            assert nodes[0].tables["n1"].mtu == 1450
            underlay.mtu = 1500
            await asyncio.sleep(65)
            assert nodes[0].probing.problems == {}

    with caplog.at_level(logging.WARNING):
        in_virtual_time(work)


def test_larger_mtu_reprobes_paths() -> None:
    async def work() -> None:
        async with start_three_nodes(Underlay()) as nodes:
            assert nodes[0].probing.problems == {}
            nodes[0].tables = {"n1": with_(nodes[0].tables["n1"], mtu=8950)}
            await asyncio.sleep(4)
            assert "9000 bytes" in nodes[0].probing.problems["path 10.0.0.2"]

    in_virtual_time(work)


def test_on_demand_path_probes_tolerate_loss() -> None:
    async def work() -> None:
        count = 0

        def passes(_source: str, _target: str) -> bool:
            nonlocal count
            count += 1
            return count % 3 != 0

        async with start_three_nodes(Underlay(passes)) as nodes:
            [two, nobody] = await nodes[0].probing.probe_paths({"10.0.0.2": 1472, "10.0.0.9": 1472}, 2.0)
            assert (two.small, two.full) == (True, True)
            assert (nobody.small, nobody.full) == (False, False)

    in_virtual_time(work)

"""Mixed versions: when some managers cannot decode newer data, the others make progress."""

import asyncio
from typing import Any

from swarmpy.adapters.raft.consensus.messages import validate
from swarmpy.ports import RaftRole, SnapshotData, UnreadableEntryError
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import run_virtual
from tests.adapters.raft.stragglers import Tap, with_a_straggler


def test_managers_with_unreadable_entry_still_store_and_vote() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        old = [name for name in "abc" if name != leader.self_id]

        def outdated(index: int, entry: bytes) -> Any:
            raise UnreadableEntryError(f"{index} is of another version: {entry!r}")

        for name in old:
            cluster.machines[name].apply = outdated  # type: ignore[method-assign]
        await leader.propose(b"new")
        for name in old:
            await asyncio.wait_for(cluster.logs[name].failed.wait(), 5)
            assert "of another version" in str(cluster.logs[name].failure)
            assert cluster.logs[name].outdated
        await asyncio.sleep(5)
        await leader.propose(b"after", timeout=2.0)
        for name in old:  # as an operator would
            await cluster.logs[name].stop()
            await cluster.logs[name].start()
        await leader.propose(b"after that", timeout=5.0)
        assert leader.status().role is RaftRole.LEADER
        await cluster.kill(leader.self_id)
        await asyncio.sleep(10)
        assert all(cluster.logs[name].status().role is not RaftRole.LEADER for name in old)

    run_virtual(main())


def test_unreadable_snapshot_is_not_resent_in_tight_loop() -> None:
    async def main() -> None:
        cluster, _, lost = await with_a_straggler(4)
        tap = Tap(cluster, lost)
        await cluster.start(lost)

        def load(image: SnapshotData) -> Any:
            raise ValueError(f"{len(image)} bytes of another version")

        cluster.machines[lost].load = load  # type: ignore[method-assign]
        await asyncio.sleep(60)
        assert 4_000_000 < tap.sent < 60_000_000

    run_virtual(main())


def test_unknown_message_type_keeps_connection() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        assert leader._driver is not None
        transport = leader._driver.transport
        before = {peer: link.channel() for peer, link in transport._links.items()}
        for peer in before:
            transport.send(peer, {"type": "yawn", "mood": 3})
        await asyncio.sleep(2)
        assert {peer: link.channel() for peer, link in transport._links.items()} == before
        assert leader.status().role is RaftRole.LEADER

    run_virtual(main())


def test_unknown_field_is_dropped() -> None:
    told = {"type": "timeout_now", "term": 3}
    assert validate({**told, "mood": "fine"}) == told
    assert validate({"type": "timeout_now", "mood": "fine"}) is None

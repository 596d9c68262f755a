"""The contract of `Replicas`. It runs here on the model, and in tests/uml/test_drbd.py on the kernel's DRBD."""

import asyncio

import pytest

from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import Connection, DiskState
from tests.contracts.drbd_pair import (
    A_WHILE,
    ID,
    SIZE,
    VOLUME,
    blocked_write,
    formatted,
    in_sync,
    join,
    pair,
    serving,
    state,
    switch,
    until,
)

__all__ = ["pair"]


async def test_failover_keeps_confirmed_writes_and_confirms_no_other(pair):
    a, b = pair
    await serving(a, b)
    await a.start_container()
    await b.replicas.disconnect(ID)
    await until(a, lambda device: device.frozen)
    write = await blocked_write(a, b"lost")
    with pytest.raises(ReplicaError, match="not in sync"):
        await b.replicas.promote(ID)
    await b.replicas.promote(ID, alone=True)
    await b.replicas.mount(ID, {})
    assert await b.write(b"2")
    assert b.read() == b"12"

    await a.replicas.abandon(ID)
    assert not await write
    assert await a.container_ends()
    device = await state(a)
    assert (device.primary, device.mounted, device.failed, device.link) == (False, False, False, None)
    assert device.disk is DiskState.DISKLESS
    assert a.read() == b""

    await b.replicas.connect(ID, b.link("new"))
    await join(a, "new", discard=True)
    await in_sync(a, b)
    await switch(b, a)
    assert a.read() == b"12"


async def test_primary_that_loses_its_peer_waits_for_resume_each_time(pair):
    a, b = pair
    await serving(a, b)
    for data in (b"2", b"3"):
        await b.replicas.disconnect(ID)
        await until(a, lambda device: device.frozen)
        write = await blocked_write(a, data)
        await a.restart_daemon()
        assert (await state(a)).link == a.link()
        for refused in (a.replicas.resume, a.replicas.demote):
            with pytest.raises(ReplicaError):
                await refused(ID)
        await a.replicas.disconnect(ID)
        await a.replicas.resume(ID)
        assert await write
        await join(a)
        await join(b)
        await in_sync(a, b)
    await switch(a, b)
    assert b.read() == b"123"


async def test_frozen_primary_continues_when_its_peer_returns(pair):
    a, b = pair
    await serving(a, b)
    await b.replicas.disconnect(ID)
    await until(a, lambda device: device.frozen)
    write = await blocked_write(a, b"2")
    await join(b)
    assert await write
    await in_sync(a, b)
    await switch(a, b)
    assert b.read() == b"12"


async def test_silent_peer_freezes_the_primary(pair):
    a, b = pair
    await serving(a, b)
    b.isolate()
    write = await blocked_write(a, b"2")
    device = await until(a, lambda device: device.frozen)
    assert (device.connection, device.peer_disk) == (Connection.CONNECTING, DiskState.UNKNOWN)
    await a.replicas.disconnect(ID)
    assert not write.done()
    await a.replicas.resume(ID)
    assert await write


async def test_removing_the_secondary_freezes_the_primary_and_a_new_copy_is_filled(pair):
    a, b = pair
    await serving(a, b)
    with pytest.raises(ReplicaError, match="primary"):
        await a.replicas.remove(ID)
    await b.replicas.remove(ID)
    await b.replicas.remove(ID)
    assert await b.replicas.observe() == {}
    await until(a, lambda device: device.frozen)
    await a.replicas.disconnect(ID)
    await a.replicas.resume(ID)
    await b.replicas.create(ID, VOLUME, SIZE)
    await b.replicas.attach(ID)
    with pytest.raises(ReplicaError, match="Inconsistent"):
        await b.replicas.promote(ID, alone=True, force=True)
    await join(a)
    await join(b)
    await in_sync(a, b)
    await switch(a, b)
    assert b.read() == b"1"


async def test_failed_secondary_does_not_freeze_the_primary_and_is_not_promoted(pair):
    a, b = pair
    await serving(a, b)
    b.break_disk()
    assert await a.write(b"2")
    assert not (await until(a, lambda device: device.peer_disk is DiskState.DISKLESS)).frozen
    await until(b, lambda device: device.failed)
    assert await a.write(b"3")
    await b.replicas.abandon(ID)
    await b.restart_daemon()
    b.repair_disk()
    await b.replicas.attach(ID)
    assert (await state(b)).disk is DiskState.CONSISTENT  # DRBD itself has forgotten
    with pytest.raises(ReplicaError, match="has failed"):
        await b.replicas.promote(ID, alone=True)
    await join(b)
    await in_sync(a, b)
    assert not (await state(b)).failed
    await switch(a, b)
    assert b.read() == b"123"


async def test_primary_with_a_failed_disk_goes_on_with_its_peers(pair):
    a, b = pair
    await serving(a, b)
    a.break_disk()
    assert await a.write(b"2")
    device = await until(a, lambda device: device.failed)
    assert (device.primary, device.frozen, device.disk) == (True, False, DiskState.DISKLESS)
    await b.replicas.disconnect(ID)
    await until(a, lambda device: device.frozen)
    write = await blocked_write(a, b"lost")
    await b.replicas.promote(ID, alone=True)
    await b.replicas.mount(ID, {})
    assert b.read() == b"12"
    await a.replicas.abandon(ID)
    assert not await write


@pytest.mark.parametrize("failing", [None, 0, 1])
async def test_metadata_tells_which_copy_outlived_the_others_disk(pair, failing):
    a, b = pair
    await serving(a, b)
    if failing is not None:
        pair[failing].break_disk()
        assert await a.write(b"2")
        await until(pair[1 - failing], lambda device: device.peer_disk is DiskState.DISKLESS)
    for side in pair:
        await side.replicas.abandon(ID)
    for index, side in enumerate(pair):
        side.repair_disk()
        await side.replicas.attach(ID)
        await side.restart_daemon()
        device = await state(side)
        assert (device.disk, device.ahead) == (DiskState.CONSISTENT, failing == 1 - index)


async def test_split_brain_ends_only_by_discarding(pair):
    a, b = pair
    await serving(a, b)
    await a.replicas.disconnect(ID)
    await a.replicas.resume(ID)
    assert await a.write(b"a")
    await a.replicas.demote(ID)
    await until(b, lambda device: not device.connected)
    await b.replicas.promote(ID, alone=True)
    await b.replicas.mount(ID, {})
    assert await b.write(b"b")
    await join(a)
    await join(b)
    await any_standalone(a, b)
    await a.replicas.disconnect(ID)
    await b.replicas.disconnect(ID)
    await join(a, discard=True)
    await join(b)
    await in_sync(a, b)
    await switch(b, a)
    assert a.read() == b"1b"


async def any_standalone(*sides):
    """Wait until one side gives up. The other may go on trying."""
    async with asyncio.timeout(60):
        while all([(await state(side)).link for side in sides]):
            await asyncio.sleep(A_WHILE / 10)


async def test_wrong_secret_does_not_connect(pair):
    a, b = pair
    await join(a, "one")
    await join(b, "other")
    await any_standalone(a, b)
    with pytest.raises(ReplicaError, match="connected"):
        await a.replicas.initialize(ID)


async def test_both_copies_can_be_promoted_after_being_down(pair):
    a, b = pair
    await serving(a, b)
    await a.replicas.abandon(ID)
    await b.replicas.abandon(ID)
    with pytest.raises(ReplicaError, match="Diskless"):
        await b.replicas.promote(ID, alone=True)
    for side in pair:
        await side.replicas.attach(ID)
        assert (await state(side)).disk is DiskState.CONSISTENT
    await b.replicas.promote(ID, alone=True)
    await b.replicas.format(ID)
    await b.replicas.mount(ID, {})
    assert await b.write(b"2")
    assert b.read() == b"12"


async def test_one_primary_at_a_time_and_none_is_demoted_in_use(pair):
    a, b = pair
    await serving(a, b)
    await a.replicas.initialize(ID)
    await a.replicas.promote(ID)
    await a.replicas.mount(ID, {})
    await until(b, lambda device: device.peer_primary)
    with pytest.raises(ReplicaError, match="other copy is primary"):
        await b.replicas.promote(ID, alone=True)
    with pytest.raises(ReplicaError, match="not primary"):
        await b.replicas.mount(ID, {})
    await a.start_container()
    with pytest.raises(ReplicaError, match="in use"):
        await a.replicas.demote(ID)
    assert (await state(a)).mounted
    await a.replicas.abandon(ID)
    assert await a.container_ends()


async def test_grows_in_use_to_what_both_have_reserved(pair):
    a, b = pair
    await serving(a, b)
    await a.start_container()
    before = await state(a)
    with pytest.raises(ReplicaError, match="free some space"):
        await a.replicas.create(ID, VOLUME, await a.host.room() + 2 * SIZE)
    await a.replicas.create(ID, VOLUME, 3 * SIZE)
    await a.replicas.grow(ID)
    assert (await state(a)).size == before.size == SIZE
    await b.replicas.create(ID, VOLUME, 3 * SIZE)
    await a.replicas.grow(ID)
    after = await state(a)
    assert (after.reserved, after.size, after.in_sync) == (3 * SIZE, 3 * SIZE, True)
    assert after.available > before.available + SIZE
    await a.replicas.abandon(ID)
    assert await a.container_ends()
    await until(b, lambda device: not device.connected)
    await b.replicas.promote(ID, alone=True)
    await b.replicas.mount(ID, {})
    assert ((await state(b)).size, b.read()) == (3 * SIZE, b"1")


async def test_converts_in_both_directions(pair):
    a, b = pair
    await formatted(a, b)
    for content in (b"old", b"new"):
        a.put_plain(content)
        await a.replicas.copy_in(ID)
    await a.replicas.mount(ID, {})
    assert (await state(a)).has_plain
    await a.replicas.remove_plain(ID)
    assert not (await state(a)).has_plain
    assert await a.write(b"er")
    await a.replicas.demote(ID)
    await until(b, lambda device: not device.peer_primary)
    await b.replicas.promote(ID)
    b.put_plain(b"unrelated")
    with pytest.raises(ReplicaError, match="replicated already"):
        await b.replicas.copy_in(ID)
    await b.replicas.mount(ID, {})
    with pytest.raises(ReplicaError, match="not been copied"):
        await b.replicas.make_plain(ID)
    await b.replicas.copy_out(ID)
    await b.replicas.make_plain(ID)
    await b.replicas.make_plain(ID)
    await b.replicas.demote(ID)
    await b.replicas.remove(ID)
    assert b.read() == b"newer"


async def test_a_test_write_waits_while_the_copy_is_frozen_and_leaves_the_volume_alone(pair):
    a, b = pair
    await serving(a, b)
    await a.replicas.test_write(ID)
    await b.replicas.disconnect(ID)
    await until(a, lambda device: device.frozen)
    write = asyncio.create_task(a.replicas.test_write(ID))
    await asyncio.wait([write], timeout=A_WHILE)
    assert not write.done()
    await a.replicas.disconnect(ID)
    await a.replicas.resume(ID)
    await write
    assert a.read() == b"1"
    await a.replicas.demote(ID)

"""A stack's volumes in one snapshot, and rollbacks to a time, on whole nodes in virtual time."""

import asyncio
import re

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.plan import moments
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, NotFound
from swarmpy.model.objects import Snapshot, SnapshotScope
from swarmpy.model.specs import SECOND
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.saved import data_of
from tests.features.data_rollback.shop import Shop


@pytest.fixture
def shop(monkeypatch):
    return Shop(monkeypatch)


async def now(shop):
    await asyncio.sleep(2)
    seconds = shop.box(shop.server).clock.now() // SECOND
    await asyncio.sleep(2)
    return seconds


async def snapshot_of(shop, *names):
    keys = tuple(key for key in data_of(await shop.state(), {"shop_db", "shop_web"}) if key[0] in names)
    run = Snapshot(id=f"part{next(shop.ids):021}", scope=SnapshotScope(reason="request", volumes=keys))
    await shop.call(lambda context: context.submit(c.StartSnapshot(snapshot=run)))
    while not (run := (await shop.state()).snapshots[run.id]).ended:
        await asyncio.sleep(0.5)
    return run


def times(reply):
    return {one["taken_at"] for one in reply["data"]["volumes"]}


def test_volumes_without_a_common_writer_are_of_one_instant(shop):
    async def scenario():
        key = await shop.snapshot()
        for run in ((await shop.state()).snapshots[key], await snapshot_of(shop, "data", "files")):
            first, second = (one for one in run.volumes if one.name in ("data", "files"))
            assert first.taken_at == second.taken_at >= run.started_at
            assert first.method == second.method == "freeze"

    shop.after_two_releases(scenario)


def test_a_time_brings_back_its_data_and_its_release_and_has_a_way_forward(shop):
    async def scenario():
        shop.is_watching = False
        await shop.snapshot()
        at = await now(shop)
        then = shop.content()
        await shop.deploy(3)
        await shop.snapshot()
        present = shop.content()
        reply = await shop.roll_back(at=at)
        assert (reply["target"]["number"], len(times(reply))) == (2, 1)
        assert (await shop.ended()).state == "succeeded"
        assert [tag for _, _, tag in shop.containers()] == [b"2"] * 3
        for name, data in shop.content().items():  # the shop's release 3 writes "1"
            assert data.rstrip(b"2") == then[name].rstrip(b"2") != present[name].rstrip(b"2")
        assert reply["data"]["undo"] == "swarmpy stack rollback --data --to 3 shop"
        await shop.roll_back(to=3)
        await shop.ended()
        assert all(data.startswith(present[name]) for name, data in shop.content().items())

    shop.after_two_releases(scenario)


def test_the_snapshot_before_a_release_belongs_to_the_release_before(shop):
    async def scenario():
        plan = await shop.roll_back(dry_run=True, at=await now(shop))
        assert plan["target"]["number"] == 1
        with pytest.raises(NotFound, match="no snapshot is that old"):
            await shop.roll_back(at=1)

    shop.after_two_releases(scenario)


def test_a_newer_copy_of_one_volume_is_named_and_never_mixed_with_an_older_one(shop, monkeypatch):
    async def scenario():
        await shop.snapshot()
        newer = await snapshot_of(shop, "data")
        plan = await shop.roll_back(dry_run=True, at=await now(shop))
        assert len(times(plan)) == 1
        assert re.search(
            f"volume data has a newer copy, .* snapshot {newer.id[:12]}", plan["data"]["notes"][0]
        )
        monkeypatch.setattr(moments, "MAX_STEP_BACK", 0)
        with pytest.raises(FailedPrecondition, match=r"has all the volumes(.|\n)*of the whole cluster"):
            await shop.roll_back(at=await now(shop))
        plan = await shop.roll_back(dry_run=True, at=await now(shop), volumes=("data",))
        assert plan["data"]["snapshot"] == newer.id

    shop.after_two_releases(scenario)


def test_a_snapshot_has_its_release_after_that_has_expired(shop, monkeypatch):
    def with_pruned_images(*arguments, read=history.specs_of):
        return {name: replace(spec, pushed_image="pruned") for name, spec in read(*arguments).items()}

    async def scenario():
        shop.is_watching = False
        key = await shop.snapshot()
        monkeypatch.setattr(history, "limit", lambda _state: 2)
        for version in (3, 4, 5):
            await shop.deploy(version)
        assert history.releases_of(await shop.state(), "shop")[0].number > 2
        with monkeypatch.context() as patch:
            patch.setattr(history, "specs_of", with_pruned_images)
            with pytest.raises(FailedPrecondition, match="was pruned, so nothing was changed"):
                await shop.roll_back(snapshot=key[:12])
        assert (await shop.roll_back(snapshot=key[:12]))["target"]["number"] == 2
        assert (await shop.ended()).state == "succeeded"
        assert [tag for _, _, tag in shop.containers()] == [b"2"] * 3

    shop.after_two_releases(scenario)


def test_for_an_older_snapshot_without_its_release_the_data_returns_alone(shop, monkeypatch):
    monkeypatch.setattr(moments, "releases_in", lambda *_: ())

    async def scenario():
        shop.is_watching = False
        key = await shop.snapshot()
        at = await now(shop)
        monkeypatch.setattr(history, "limit", lambda _state: 2)
        for version in (3, 4):
            await shop.deploy(version)
        with pytest.raises(FailedPrecondition, match="is not on record, so nothing was changed") as refusal:
            await shop.roll_back(at=at)
        assert refusal.value.message.endswith(f"'swarmpy stack rollback --data --at {key[:12]} shop --to 4'")
        reply = await shop.roll_back(snapshot=key[:12], to=4)
        assert (await shop.ended()).restores == 4
        assert [one["name"] for one in reply["data"]["volumes"]] == ["data", "files"]

    shop.after_two_releases(scenario)

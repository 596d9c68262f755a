"""Interrupted restores and imports on whole nodes in virtual time: what they say, and their ways back."""

import asyncio
import re
from itertools import product

import pytest

from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.model.errors import ClusterError, Unavailable
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.sim.fakes.volumes import _Staging
from tests.features.data_rollback.shop import Shop, slow_commits
from tests.sim.selection import sample

PRINTED = re.compile(r"swarmpy snapshot restore --overwrite --at (\w{12}) --from w1 data")
MARK = b"<after the snapshot>"


@pytest.fixture
def shop(monkeypatch):
    return Shop(monkeypatch)


def writers(shop):
    return [one for _, one, _ in shop.containers() if "data" in one.written_volumes]


async def is_committing(shop):
    return any(one.restore.phase == "committing" for one in (await shop.state()).restoring_volumes())


async def has_reached(shop, moment):
    if moment == "reading":
        return bool(shop.box("w1").volumes.staging)
    if moment == "stopped":
        return not writers(shop)
    if moment == "committing":
        return await is_committing(shop)
    return MARK not in shop.content()["data"]


async def interrupt(shop, fault):
    action, _, victim = fault.partition(" ")
    name = {"leader": shop.leader, "server": shop.server}.get(victim, victim)
    if action == "kill":
        shop.box(name).kill()
        await asyncio.sleep(50)
        shop.box(name).start()
    else:
        heal = shop.stage.net.partition([name], shop.stage.machines)
        await asyncio.sleep(50)
        heal()


FAULTS = ("kill leader", "kill w1", "cut leader", "cut w1", "cut server")
MOMENTS = ("reading", "stopped", "committing", "replaced")


@pytest.mark.parametrize(
    ("fault", "moment"), sample(product(FAULTS, MOMENTS), ("kill leader", "replaced"), ("cut w1", "replaced"))
)
def test_an_interrupted_restore_says_whether_the_data_changed_and_prints_one_way_back(
    monkeypatch, fault, moment
):
    shop = Shop(monkeypatch, managers=1 if fault.endswith("w1") else 3)

    async def scenario():
        shop.is_watching = False
        snapshot = await shop.snapshot()
        shop.box("w1").volumes.content["data"] += MARK
        slow_commits(shop.monkeypatch)
        events = []
        restoring = asyncio.create_task(shop.restore("data", snapshot, events))
        while not await has_reached(shop, moment):
            await asyncio.sleep(0.02)
        await interrupt(shop, fault)
        (error,) = await asyncio.gather(restoring, return_exceptions=True)
        while any(map(is_restoring, (await shop.state()).restoring_volumes())):
            await asyncio.sleep(1)
        await shop.until(lambda: writers(shop), 90)
        printed = PRINTED.findall(f"{events} {error}")
        assert error is None or isinstance(error, ClusterError)
        if MARK in shop.content()["data"]:
            assert "The data of volume data has not changed" in error.message
            return
        assert error is None or "its data is being replaced" in error.message
        assert len(printed) == 1
        await shop.restore("data", printed[0])
        assert shop.content()["data"].startswith(present)

    def remember(commit):
        async def remembering(self, target):
            nonlocal present
            if MARK in shop.content()["data"]:
                present = shop.content()["data"]
            await commit(self, target)

        return remembering

    present = b"never replaced"
    shop.monkeypatch.setattr(_Staging, "commit", remember(_Staging.commit))
    shop.after_two_releases(scenario)


def test_a_commit_that_the_node_refuses_changes_nothing(shop):
    async def scenario():
        snapshot = await shop.snapshot()
        shop.box("w1").volumes.content["data"] += MARK
        slow_commits(shop.monkeypatch, lambda _: True)
        with pytest.raises(
            ClusterError, match=r"Input/output error\. The data of volume data has not changed"
        ):
            await shop.restore("data", snapshot)
        await shop.until(lambda: writers(shop))
        assert MARK in shop.content()["data"]

    shop.after_two_releases(scenario)


def test_an_import_that_is_interrupted_in_its_commit_prints_the_way_back(shop):
    async def archive():
        yield b"imported"

    async def scenario():
        shop.is_watching = False
        shop.box("w1").volumes.content["data"] += MARK
        slow_commits(shop.monkeypatch)
        node = next(one for one in (await shop.state()).nodes if one.hostname == "w1")
        operations = VolumeOperations(shop.control(shop.server), lambda: "import", None)
        params = ImportParams(name="data", overwrite=True)
        importing = asyncio.create_task(
            shop.call(lambda _: operations.import_(params, node, archive(), stop=True))
        )
        while not await has_reached(shop, "replaced"):
            await asyncio.sleep(0.02)
        await interrupt(shop, "kill w1")
        with pytest.raises(Unavailable, match="either unchanged or wholly imported") as failure:
            await importing
        await shop.until(lambda: writers(shop), 90)
        (printed,) = PRINTED.findall(failure.value.message)
        await shop.restore("data", printed)
        assert MARK in shop.content()["data"]

    shop.after_two_releases(scenario)

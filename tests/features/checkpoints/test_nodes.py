"""A checkpoint and the snapshot before its release share one copy, on whole nodes in virtual time."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmpy.api.render import timestamp
from swarmpy.features.checkpoints.plan.admission import restore_command
from swarmpy.features.snapshots.plan.problems import lost_copies
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes import checkpoints
from tests.features.clones.scripted import SHOP, run
from tests.features.data_rollback.shop import Shop


class RoutedShop(Shop):
    """`shop_web` has a route, and the volume `files`."""

    async def submit(self, name, pid, image, **options):
        if name == "shop_web":
            options["labels"] = {ROUTES_LABEL: "shop.test,port=80,tls=off"}
        await super().submit(name, pid, image, **options)

    def break_repository(self):
        async def refuse(*_, **__):
            raise ResticError("connection refused")

        self.monkeypatch.setattr(type(self.stage.restic), "snapshots", refuse)

    async def checkpoint(self):
        return checkpoints.of_service(await self.state(), "shop_web")

    async def restore_service(self):
        state = await self.state()
        await self.call(
            lambda context: context.submit(restore_command(state, state.service_named("shop_web")))
        )
        async with asyncio.timeout(60):
            while (await self.checkpoint()).phase != "restored":
                await asyncio.sleep(0.5)

    def after_a_new_image(self, scenario, *, is_broken):
        """Run a scenario that must bring back every write of version 1, and none of version 2."""

        async def main():
            self.server = self.leader
            writing = asyncio.create_task(self._write())
            await self.deploy(1)
            if is_broken:
                self.break_repository()
            await self.deploy(2)
            await asyncio.sleep(15)
            old, _, _ = self.content()["files"].partition(b"2")
            restored = []
            for box in self.stage.machines.values():
                box.dockerd.on_start = lambda container: restored.extend(
                    self.content()[name] for name in container.written_volumes if name == "files"
                )
            await scenario()
            assert (restored[0], b"2" in self.content()["files"]) == (old, False)
            state = await self.state()
            assert not list(lost_copies(SimpleNamespace(state=state, now=state.at, wall=state.at)))
            writing.cancel()

        self.run(main)


@pytest.fixture
def shop(monkeypatch):
    return RoutedShop(monkeypatch)


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_rollback_with_data_has_the_old_versions_last_write(shop, is_broken):
    async def scenario():
        await shop.roll_back(no_snapshot=is_broken)
        assert (await shop.ended()).state == "succeeded"

    shop.after_a_new_image(scenario, is_broken=is_broken)


@pytest.mark.parametrize("is_broken", [False, True])
def test_after_a_job_all_volumes_go_back_to_before_it(shop, is_broken):
    async def main():
        shop.server = shop.leader
        writing = asyncio.create_task(shop._write())
        await shop.deploy(1)
        if is_broken:
            shop.break_repository()
        await shop.submit("shop_migrate", 2, "job:2", job=True)
        await shop.deploy(2)
        await asyncio.sleep(15)
        assert bool((await shop.checkpoint()).stored) != is_broken
        volumes = (await shop.roll_back(dry_run=True, no_snapshot=is_broken))["data"]["volumes"]
        started = min(task.created_at for task in (await shop.state()).tasks if task.job)
        assert [one["name"] for one in volumes] == ["data", "files"]
        assert max(one["taken_at"] for one in volumes) < timestamp(started + SECOND)
        assert "service restore" not in str(shop.steps), "that would return one volume to another time"
        await shop.roll_back(no_snapshot=is_broken)
        assert (await shop.ended()).state == "succeeded"
        assert b"2" not in b"".join(shop.content().values())
        writing.cancel()

    shop.run(main)


@pytest.mark.parametrize("is_broken", [False, True])
def test_a_later_snapshot_overwrites_the_copy_only_once_it_is_stored(shop, is_broken):
    async def scenario():
        await shop.snapshot()
        assert (b"2" in shop.stage.restic.directories["/w2/files"]) != is_broken
        await shop.restore_service()
        await asyncio.sleep(15)

    shop.after_a_new_image(scenario, is_broken=is_broken)


def test_without_a_job_a_service_goes_back_to_the_same_instant_as_its_database():
    def file(version):
        services = {name: SHOP["services"][name] for name in ("db", "web")}
        services["web"] = services["web"] | {"image": f"app:{version}", "depends_on": ["db"]}
        return SHOP | {"services": services}

    async def script(cluster):
        await cluster.deploy("shop", file(1))
        cluster.write(b"early")
        for machine in cluster.sim.machines.values():  # the old version's last request
            machine.dockerd.on_signal = lambda _: cluster.write(b"late")
        await cluster.deploy("shop", file(2))
        assert checkpoints.of_service(cluster.state, "shop_web").stored
        await cluster.cli("stack rollback -q --data shop")
        assert cluster.content("shop") == {"data": b"early", "uploads": b"early"}

    run(script)

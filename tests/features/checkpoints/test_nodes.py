"""A checkpoint and the snapshot before its release share one copy, on whole nodes in virtual time."""

import asyncio
import re
from functools import partial
from types import SimpleNamespace

import pytest

from swarmpy.api.render import timestamp
from swarmpy.features.data_rollback.api import DataRollbackApi
from swarmpy.features.snapshots.plan.problems import lost_copies
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.stacks.api.releases import last_return
from swarmpy.features.stacks.plan.releases import coverage
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import DAY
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
        service = (await self.state()).service_named("shop_web")

        async def request(context):
            api = DataRollbackApi(context, lambda: self.stage.restic.in_cluster(context.control))
            await api.start_restore(service.id, "", False)

        await self.call(request)
        assert (await self.ended()).state == "succeeded"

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
def test_a_restore_has_the_old_versions_last_write_and_stops_no_other_service(shop, is_broken):
    async def scenario():
        others = [one.id for _, one, _ in shop.containers() if "shop_web" not in one.name]
        await shop.restore_service()
        assert others == [one.id for _, one, _ in shop.containers() if "shop_web" not in one.name]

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
        await shop.roll_back()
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


def forge(image, *volumes, **services):
    web = {"image": image, "volumes": ["data:/data", *volumes], "x-routes": ["shop.test,port=80,tls=off"]}
    return {"services": {"web": web, **services}, "volumes": {"data": None, "shared": None}}


async def migrate(cluster, deploy, code=0):
    """Deploy a second image, which writes to the data as soon as it starts."""
    cluster.write(b"old")
    for machine in cluster.sim.machines.values():
        machine.dockerd.on_start = lambda one: one.image.endswith(":2") and cluster.write(b"new")
    return await deploy(code=code)


@pytest.mark.parametrize("is_disabled", [False, True])
def test_an_automatic_return_keeps_the_replaced_data_in_a_snapshot_and_ends_the_failure(is_disabled):
    async def script(cluster):
        if is_disabled:
            await cluster.cli("snapshot configure --disable")
        await cluster.deploy("shop", forge("app:1"))
        await migrate(cluster, partial(cluster.deploy, "shop", forge("misconfigured:2")), code=1)
        await cluster.released("shop")
        assert cluster.content("shop") == {"data": b"old"}
        key = re.search(r"replaced is in snapshot (\w+)", await cluster.cli("explain shop_web"))[1]
        assert "has failed" not in await cluster.deploy("shop", forge("app:3"))
        assert checkpoints.of_service(cluster.state, "shop_web").has_copy
        assert key in await cluster.cli("snapshot ls")
        await cluster.cli("snapshot restore --overwrite shop_data", code=int(is_disabled))
        assert cluster.content("shop") == {"data": b"old"}
        await cluster.cli(f"snapshot restore --overwrite --at {key} shop_data")
        assert cluster.content("shop") == {"data": b"new"}

    run(script)


@pytest.mark.parametrize("is_disabled", [False, True])
def test_a_restore_prints_its_undo_and_data_that_is_not_stored_lasts_a_week(is_disabled):
    async def script(cluster):
        if is_disabled:
            await cluster.cli("snapshot configure --disable")
        await cluster.deploy("shop", forge("app:1"))
        await migrate(cluster, partial(cluster.deploy, "shop", forge("app:2")))
        cluster.write(b"rows")
        output = await cluster.cli("service restore shop_web")
        assert cluster.content("shop") == {"data": b"old"}
        assert "Nothing was changed" in await cluster.cli("service restore shop_web", code=1)
        await cluster.deploy("shop", forge("app:3"))
        for machine in cluster.sim.machines.values():
            machine.dockerd.on_start = lambda _: None
        await cluster.cli(re.search("To return to the present: (.*)", output)[1])
        assert cluster.content("shop") == {"data": b"rows"}
        assert [one.image for _, one in cluster.containers("shop", "web")] == ["app:2"]
        assert any("@" in path for path in cluster.sim.restic.directories) == is_disabled
        for machine in cluster.sim.machines.values():
            machine.clock.jump(8 * DAY)
        await asyncio.sleep(150)
        assert not any("@" in path for path in cluster.sim.restic.directories)

    run(script)


def test_a_service_with_data_that_no_checkpoint_can_have_returns_whole_from_its_releases_snapshot():
    def file(image):
        return forge(image, "shared:/shared", side={"image": "side:1", "volumes": ["shared:/shared"]})

    async def script(cluster):
        await cluster.deploy("shop", file("app:1"))
        await migrate(cluster, partial(cluster.deploy, "shop", file("app:2")))
        assert checkpoints.of_service(cluster.state, "shop_web") is None
        await cluster.cli("service restore shop_web")
        assert cluster.content("shop") == {"data": b"old", "shared": b"old"}
        assert [one.image for _, one in cluster.containers("shop", "web")] == ["app:1"]

    run(script)


def test_a_service_outside_a_stack_returns_too_and_leaves_no_history():
    async def script(cluster):
        route = "--route shop.test,port=80,tls=off"
        await cluster.cli(f"service create -q --name web --mount src=shop_data,dst=/data {route} app:1")
        await migrate(cluster, partial(cluster.cli, "service update -q --image app:2 web"))
        output = await cluster.cli("service restore web")
        assert cluster.content("shop") == {"data": b"old"}
        assert "service:" not in await cluster.cli("status") + await cluster.cli("stack ls")
        await cluster.cli(re.search("earlier data back: (.*)", output)[1])
        assert cluster.content("shop") == {"data": b"new"}
        await cluster.cli("service rm web")
        assert (cluster.state.releases.rows, cluster.state.stack_settings.rows) == ({}, {})

    run(script)


def test_a_checkpoint_is_not_listed_as_a_snapshot_of_its_stack():
    async def script(cluster):
        await cluster.deploy("shop")
        await cluster.deploy("shop", SHOP | {"services": SHOP["services"] | {"web": newer}})
        key = checkpoints.of_service(cluster.state, "shop_web").snapshot_id
        listing = await cluster.get("root", "/swarmpy/v1/stacks/shop/snapshots")
        [item] = [one for one in listing["snapshots"] if one["id"] == key]
        assert (item["scope"]["stack"], item["release"], item["returnable"]) == ("", 1, False)

    newer = SHOP["services"]["web"] | {"image": "app:2"}
    run(script)


def quiet(cluster):
    for machine in cluster.sim.machines.values():
        machine.dockerd.on_start = lambda _: None


def test_a_volumes_restore_keeps_what_it_replaces_with_snapshots_turned_off():
    async def script(cluster):
        await cluster.cli("snapshot configure --disable")
        route = "--route shop.test,port=80,tls=off"
        await cluster.cli(f"service create -q --name web --mount src=shop_data,dst=/data {route} app:1")
        await migrate(cluster, partial(cluster.cli, "service update -q --image app:2 web"))
        output = await cluster.cli("service restore web")
        cluster.write(b"rows")
        for expected in (b"new", b"rows"):
            output = await cluster.cli(re.search("earlier data back: (.*)", output)[1])
            assert cluster.content("shop") == {"data": expected}

    run(script)


def test_the_undo_of_a_restore_that_is_not_stored_works_once_the_volume_has_moved_back():
    async def script(cluster):
        await cluster.cli("snapshot configure --disable")
        await cluster.deploy("shop", forge("app:1"))
        await migrate(cluster, partial(cluster.deploy, "shop", forge("app:2")))
        quiet(cluster)
        undo = re.search("the present: (.*)", await cluster.cli("service restore shop_web"))[1]
        [home] = cluster.state.volumes_named("shop_data")
        await cluster.cli(f"volume move shop_data --to {'w1' if home.node_name == 'm1' else 'm1'}")
        await cluster.cli(re.search("run '(.*?)'", await cluster.cli(undo, code=1))[1])
        await cluster.cli(undo)
        assert cluster.sim.machines[home.node_name].volumes.content["shop_data"] == b"new"

    run(script)


def test_a_restore_after_a_service_rollback_does_not_bring_the_new_image_back():
    def file(image):
        return forge(image, "shared:/shared", side={"image": "side:1", "volumes": ["shared:/shared"]})

    async def script(cluster):
        await cluster.deploy("shop", file("app:1"))
        await migrate(cluster, partial(cluster.deploy, "shop", file("app:2")))
        await cluster.cli("service rollback -q shop_web")
        await cluster.cli("service restore shop_web")
        assert cluster.content("shop") == {"data": b"old", "shared": b"old"}
        assert [one.image for _, one in cluster.containers("shop", "web")] == ["app:1"]

    run(script)


def test_the_undo_of_a_restore_runs_no_old_code_on_data_that_was_migrated_since():
    def file(web, side):
        return forge(web, side={"image": side, "volumes": ["shared:/shared"]})

    async def script(cluster):
        await cluster.deploy("shop", file("app:1", "side:1"))
        await migrate(cluster, partial(cluster.deploy, "shop", file("app:2", "side:1")))
        quiet(cluster)
        undo = re.search("the present: (.*)", await cluster.cli("service restore shop_web"))[1]
        await cluster.cli(f"{undo} --plan")
        assert last_return(cluster.state.at, cluster.state, "shop")["command"] == undo
        await cluster.deploy("shop", file("app:1", "side:3"))
        assert not last_return(cluster.state.at, cluster.state, "shop")["command"]
        for command in (undo, f"{undo} shop_data", "stack rollback --data --to 2 shop"):
            assert "may have migrated the other data" in await cluster.cli(command, code=1)
        assert [one.image for _, one in cluster.containers("shop", "side")] == ["side:3"]

    run(script)


def test_the_undo_of_named_volumes_returns_only_their_data_after_a_migration():
    def file(side):
        return forge("app:1", side={"image": side, "volumes": ["shared:/shared"]})

    async def script(cluster):
        await cluster.deploy("shop", file("side:1"))
        cluster.write(b"old")
        await cluster.deploy("shop", file("side:2"))
        cluster.write(b"present")
        output = await cluster.cli("stack rollback --data --to 1 shop shop_data")
        undo = re.search("the present: (.*)", output)[1]
        await cluster.cli(f"{undo} --plan")
        await cluster.deploy("shop", file("side:3"))
        await cluster.cli(re.search("alone with '(.*)'", await cluster.cli(undo, code=1))[1])
        assert cluster.content("shop") == {"data": b"present", "shared": b"present"}
        assert [one.image for _, one in cluster.containers("shop", "side")] == ["side:3"]

    run(script)


def test_an_earlier_releases_checkpoint_of_some_of_the_data_returns_if_no_snapshot_has_all(monkeypatch):
    def file(image):
        return forge(image, "shared:/shared", side={"image": "side:1", "volumes": ["shared:/shared"]})

    async def script(cluster):
        await cluster.cli("snapshot configure --disable")
        await cluster.deploy("shop", file("app:1"))
        with monkeypatch.context() as earlier:  # 0.9.0 took one whatever else the service wrote to
            earlier.setattr(coverage, "of_service", lambda *_: {})
            await migrate(cluster, partial(cluster.deploy, "shop", file("app:2")))
        assert "shop_shared stays as it is" in await cluster.cli("service restore shop_web")
        assert cluster.content("shop") == {"data": b"old", "shared": b"new"}

    run(script)


def test_a_first_release_on_existing_data_prints_its_snapshot():
    async def script(cluster):
        assert "--data" not in await cluster.deploy("shop", forge("app:1"))
        await cluster.cli("stack rm shop")
        await asyncio.sleep(30)
        output = await migrate(cluster, partial(cluster.deploy, "shop", forge("app:2")))
        quiet(cluster)
        await cluster.cli(re.search("swarmpy stack rollback --data --at .*", output)[0])
        assert cluster.content("shop") == {"data": b"old"}

    run(script)


def test_an_overwritten_clone_prints_the_snapshot_of_its_data():
    async def script(cluster):
        await cluster.deploy("shop", forge("app:1"))
        cluster.write(b"rows")
        await cluster.cli("stack clone -q shop trial")
        cluster.write(b"own", "trial")
        output = await cluster.cli("stack clone -q --overwrite shop trial")
        assert cluster.content("trial") == {"data": b"rows"}
        await cluster.cli(re.search("swarmpy stack rollback --data --at .*", output)[0])
        assert cluster.content("trial") == {"data": b"own"}

    run(script)

"""`stack clone` through the real CLI, on whole nodes in virtual time."""

import asyncio
import re

import pytest

from swarmpy.features.clones.api.data import DataSource
from swarmpy.features.clones.plan import copies
from swarmpy.features.clones.plan.copies import Copy
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import ISOLATED_LABEL
from swarmpy.model.objects import VolumeUser
from swarmpy.model.streams.bind_sources import Source
from swarmpy.model.streams.disks import DiskUsage
from swarmpy.plan.releases import history
from swarmpy.sim.fakes.containers import BEHAVIOURS, Behaviour
from swarmpy.sim.fakes.volumes import SimVolumes
from swarmpy.sim.workloads.owner import DEPLOYER
from tests.features.clones.scripted import SHOP, run, shop
from tests.features.data_rollback.shop import slow_commits
from tests.sim.selection import sample

CLONE = "stack clone -q --route staging.test,tls=off shop staging"


def both(text):
    return {"data": text, "uploads": text}


async def cloned(cluster, file=SHOP):
    await cluster.deploy("shop", file)
    cluster.write(b"one")
    return await cluster.cli(CLONE)


def assert_nothing_is_left(cluster):
    state = cluster.state
    objects = (*state.services, *state.networks, *state.secrets, *state.configs, *state.volumes)
    assert [one.name for one in objects if one.name.startswith("staging")] == []
    assert not any(
        "staging" in table for table in (state.clones, state.stack_settings, state.compose_readings)
    )
    assert cluster.content("staging") == {}


def test_a_clone_has_the_data_and_runs_a_migration_only_when_that_changes():
    async def script(cluster):
        output = await cloned(cluster)
        assert cluster.content("staging") == both(b"one")
        assert sorted(cluster.started) == ["shop_db", "shop_migrate", "shop_web", "staging_db", "staging_web"]
        assert "Address: http://staging.test" in output
        assert "staging" in cluster.state.compose_readings
        assert cluster.view("staging_web").task_template.container.env == ("URL=http://staging.test/",)
        assert "reach only each other" in await cluster.cli("explain staging_web")
        await cluster.deploy("staging")
        assert len(cluster.started) == 5
        await cluster.deploy("staging", shop(migrate={"image": "job:2"}, web={"image": "app:2"}))
        assert cluster.started[5:] == ["staging_migrate", "staging_web"]
        await cluster.cli("stack rollback -q staging")
        (route,) = cluster.view("staging_web").routes
        assert (route.host, route.basic_auth) == (
            "staging.test",
            (cluster.state.clones["staging"].basic_auth,),
        )

    run(script)


def test_a_clone_has_the_protections_that_an_update_gave_its_source():
    async def script(cluster):
        await cluster.deploy("shop")
        for text in (",deny=192.0.2.1", "/admin,port=80,tls=off,allow=192.0.2.0/24,match=prefix"):
            await cluster.cli(f"service update --route-add shop.test{text} shop_web")
        await cluster.cli(CLONE)
        for _ in range(2):
            found = cluster.view("staging_web").routes
            assert {one.path: (one.deny, one.allow, one.match, len(one.basic_auth)) for one in found} == {
                "/": (("192.0.2.1/32",), (), (), 1),
                "/admin": (("192.0.2.1/32",), ("192.0.2.0/24",), ("prefix",), 1),
            }
            await cluster.deploy("staging")

    run(script)


def test_a_cloned_service_lives_and_is_read_as_its_source():
    async def script(cluster):
        await cloned(cluster, shop(admin={"image": "app:1", "ports": ["8080:80"]}))
        source, clone = (
            {key for key in cluster.view(name).labels if key.startswith("io.swarmpy.")}
            for name in ("shop_admin", "staging_admin")
        )
        assert "io.swarmpy.compose" in source
        assert clone == source

    run(script)


def test_a_clone_reads_the_override_file_that_its_source_has_chosen(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "compose.yaml").write_text("services: {web: {image: 'app:1', environment: [PW=default]}}")
    (tmp_path / "compose.override.yaml").write_text("services: {web: {environment: [PW=real]}}")

    async def script(cluster):
        deploy = "stack deploy -q --resolve-image=never"
        await cluster.cli(f"{deploy} -c compose.yaml -c compose.override.yaml shop")
        await cluster.cli("stack clone -q shop staging")
        await cluster.cli(f"{deploy} staging")
        assert cluster.view("staging_web").task_template.container.env == ("PW=real",)

    run(script)


def test_overwrite_keeps_the_clones_code_and_prints_a_way_back():
    async def script(cluster):
        await cloned(cluster)
        await cluster.deploy("staging", shop(web={"image": "app:2"}))
        cluster.write(b"rehearsed", "staging")
        cluster.write(b"two")
        assert "add --overwrite" in await cluster.cli(CLONE, code=1)
        assert "is not a clone of staging" in await cluster.cli(
            "stack clone --overwrite staging shop", code=1
        )
        output = await cluster.cli("stack clone -q --overwrite shop staging")
        assert "password" not in output
        assert cluster.content("staging") == both(b"two")
        assert cluster.view("staging_web").task_template.container.image == "app:2"
        await cluster.cli(re.search("swarmpy stack rollback .*", output)[0])
        assert (cluster.content("staging"), cluster.content("shop")) == (both(b"rehearsed"), both(b"two"))

    run(script)


def test_at_takes_the_data_and_the_release_of_that_time():
    async def script(cluster):
        await cluster.deploy("shop")
        cluster.write(b"one")
        await cluster.cli("snapshot create")
        await asyncio.sleep(120)
        cluster.write(b"two")
        await cluster.deploy("shop", shop(web={"image": "app:2"}))
        await cluster.cli("stack clone -q --at 1m shop staging")
        assert cluster.content("staging") == both(b"one")
        assert cluster.view("staging_web").task_template.container.image == "app:1"
        assert cluster.view("staging_web").routes == ()

    run(script)


def test_a_bare_host_leads_to_the_port_that_the_source_publishes():
    async def script(cluster):
        await cloned(cluster, shop(web={"x-routes": [], "ports": ["8080:8000"]}))
        view = cluster.view("staging_web")
        assert ([(one.host, one.port) for one in view.routes], view.ports) == ([("staging.test", 8000)], ())

    run(script)


def test_volumes_without_a_name_in_the_file_are_copied_too(monkeypatch):
    monkeypatch.setitem(BEHAVIOURS, "mariadb", Behaviour(volumes=("/var/lib/mysql",)))

    async def script(cluster):
        await cluster.deploy("shop", shop(sql={"image": "mariadb:1"}, web={"volumes": ["/anonymous"]}))

        def mounts(stack):
            running = (one for name in ("sql", "web") for one in cluster.containers(stack, name))
            return {
                mount["Target"]: (machine.volumes.content, mount["Source"])
                for machine, container in running
                for mount in container.mounts
            }

        for command, text in ((CLONE, b"one"), ("stack clone -q --overwrite shop staging", b"two")):
            for content, name in mounts("shop").values():
                content[name] = text
            await cluster.cli(command)
            copied = {path: content[name] for path, (content, name) in mounts("staging").items()}
            assert copied == {"/anonymous": text, "/var/lib/mysql": text}
        assert not {name for _, name in mounts("shop").values()} & {
            name for _, name in mounts("staging").values()
        }

    run(script)


@pytest.mark.parametrize(
    ("found", "has_files"),
    [
        (None, True),
        (Source(), False),
        (Source(kind="directory", empty=True), False),
        (Source(kind="file"), None),
    ],
)
def test_a_bind_source_is_copied_if_it_may_have_files_and_refused_if_it_is_one(found, has_files):
    user = VolumeUser("shop_web", 1)
    copy = Copy(
        source="/srv/a", user=user, node_id="n", name="a", labels={}, services=set(), is_scratch=False
    )
    if has_files is None:
        with pytest.raises(FailedPrecondition, match="/srv/a of service shop_web cannot be copied"):
            copies.has_files(copy, found)
    else:
        assert copies.has_files(copy, found) is has_files


def test_a_stack_is_a_clone_until_its_volumes_are_gone():
    async def script(cluster):
        await cloned(cluster)
        await cluster.cli("stack rm staging")
        assert "volume rm" in await cluster.cli(CLONE, code=1)
        await cluster.deploy("staging")
        assert ISOLATED_LABEL in cluster.view("staging_web").task_template.container.labels
        await cluster.cli("stack rm staging")
        await cluster.cli("volume rm --force staging_data staging_uploads")
        assert "staging" not in cluster.state.clones
        await cluster.cli(CLONE)

    run(script)


def test_the_flag_lifts_the_isolation_and_nothing_else():
    async def script(cluster):
        await cloned(cluster)
        refusal = await cluster.cli(
            f"service update --container-label-rm {ISOLATED_LABEL} staging_db", code=1
        )
        await cluster.cli(re.search("'swarmpy (stack clone.*)'", refusal)[1])
        await cluster.deploy("staging")
        for name in ("staging_db", "staging_web"):
            assert ISOLATED_LABEL not in cluster.view(name).task_template.container.labels
        assert cluster.view("staging_web").routes[0].basic_auth
        assert "no ports" in await cluster.cli("service update --publish-add 81:80 staging_web", code=1)

    run(script)


def test_a_sharer_joins_the_clones_own_service():
    async def script(cluster):
        await cluster.deploy(
            "shop", shop(vpn={"image": "app:1"}, probe={"image": "app:1", "network_mode": "service:vpn"})
        )
        await cluster.cli(CLONE)
        template = cluster.view("staging_probe").task_template
        assert template.container.labels["io.swarmpy.namespaces-from"] == "staging_vpn:network"
        assert [network.target for network in template.networks] == ["none"]

    run(script)


NFS = {"data": {"driver_opts": {"type": "nfs", "o": "addr=192.0.2.1", "device": ":/data"}}, "uploads": None}
EXCLUDED = {"data": {"labels": {"io.swarmpy.snapshot": "false"}}, "uploads": None}


@pytest.mark.parametrize(
    ("file", "named"),
    [
        (SHOP | {"volumes": NFS}, "shop_data of service shop_db cannot be copied"),
        (SHOP | {"volumes": EXCLUDED}, "shop_data of service shop_db cannot be copied"),
        (shop(probe={"image": "app:1", "network_mode": "host"}), "staging_probe.*network host"),
    ],
)
def test_what_cannot_be_cloned_is_named_and_nothing_is_made(file, named):
    async def script(cluster):
        await cluster.deploy("shop", file)
        assert re.search(named, await cluster.cli(CLONE, code=1))
        assert_nothing_is_left(cluster)

    run(script)


def test_a_clone_needs_the_room_that_its_source_has_preallocated(monkeypatch):
    async def disks(_self, state):
        usage = DiskUsage(owner="engine", path="/", used_bytes=0, free_bytes=100 << 20)
        return {node.id: usage for node in state.nodes}

    async def size(_self, _volume):
        return 126 << 20

    monkeypatch.setattr(DataSource, "disks", disks)

    async def script(cluster):
        await cluster.deploy("shop")
        cluster.write(b"one")
        monkeypatch.setattr(SimVolumes, "size", size)
        assert "has 95 MiB to spare, of 126 MiB" in await cluster.cli(CLONE, code=1)

    run(script)


def test_a_clone_goes_where_there_is_room_or_is_refused(monkeypatch):
    free = {"m1": 0, "w1": 0}

    async def disks(_self, state):
        usage = {"owner": "engine", "path": "/", "used_bytes": 1 << 30}
        return {node.id: DiskUsage(free_bytes=free[node.hostname], **usage) for node in state.nodes}

    monkeypatch.setattr(DataSource, "disks", disks)

    async def script(cluster):
        await cluster.deploy("shop")
        cluster.write(b"one")
        assert "there is no room" in await cluster.cli(CLONE, code=1)
        assert_nothing_is_left(cluster)
        (other,) = free.keys() - {cluster.state.volumes_named("shop_data")[0].node_name}
        free[other] = 1 << 30
        await cluster.cli(CLONE)
        assert cluster.sim.machines[other].volumes.content["staging_data"] == b"one"
        assert [machine.name for machine, _ in cluster.containers("staging", "db")] == [other]

    run(script)


def test_a_clone_whose_reservations_do_not_fit_is_refused():
    async def script(cluster):
        memory = next(iter(cluster.state.nodes)).description.memory_bytes * 2 // 3
        await cluster.deploy("shop", shop(db={"deploy": {"resources": {"reservations": {"memory": memory}}}}))
        assert "no room for staging_db: node m1 lacks the reserved memory" in await cluster.cli(CLONE, code=1)
        assert_nothing_is_left(cluster)

    run(script, workers=0)


@pytest.mark.parametrize("broken", sample(["staging_data", "staging_uploads"], "staging_uploads"))
def test_a_volume_that_cannot_be_written_leaves_nothing_behind(monkeypatch, broken):
    failing = {broken}
    slow_commits(monkeypatch, failing.__contains__)

    async def script(cluster):
        await cluster.deploy("shop")
        cluster.write(b"one")
        assert "nothing was made" in await cluster.cli(CLONE, code=1)
        assert_nothing_is_left(cluster)
        failing.clear()
        await cluster.cli(CLONE)
        assert [one.number for one in history.releases_of(cluster.state, "staging")] == [1]

    run(script)


@pytest.mark.parametrize("written", [0, 1, 2])
def test_stack_rm_cancels_a_clone_that_is_copying(monkeypatch, written):
    slow_commits(monkeypatch)

    async def script(cluster):
        await cluster.create_deployer()
        await cluster.cli(f"user update --stack-add staging {DEPLOYER}")
        await cluster.deploy("shop")
        cluster.write(b"one")
        assert (await cluster.run_cli("root", f"swarmpy {CLONE} --detach")).code == 0
        while len(cluster.content("staging")) < written:
            await asyncio.sleep(0.05)
        assert "Cancelling release 1 of staging" in await cluster.cli("stack rm staging", user=DEPLOYER)
        assert_nothing_is_left(cluster)
        await asyncio.sleep(30)
        assert_nothing_is_left(cluster)
        assert not [name for name in cluster.started if name.startswith("staging_")]
        await cluster.cli(CLONE)
        assert cluster.content("staging") == both(b"one")

    run(script, workers=0)


def test_a_new_leader_finishes_a_clone(monkeypatch):
    slow_commits(monkeypatch)

    async def script(cluster):
        await cluster.deploy("shop")
        cluster.write(b"one")
        cloning = asyncio.create_task(cluster.run_cli("root", f"swarmpy {CLONE} --detach"))
        while not cluster.content("staging"):
            await asyncio.sleep(0.05)
        next(one for one in cluster.sim.machines.values() if one.is_leader()).kill()
        await cloning
        assert (await cluster.released("staging")).state == "succeeded"
        assert cluster.content("staging") == both(b"one")

    run(script, managers=3, workers=0)


def test_a_deployer_needs_both_stacks_and_gets_nothing_that_an_admin_gave_the_source():
    async def script(cluster):
        await cluster.create_deployer()
        await cluster.cli("secret create payments -", "key")
        plain = shop(web={"x-routes": []})
        await cluster.deploy("shop", plain)
        await cluster.deploy("acme", plain, user=DEPLOYER)
        for words in ("shop acme", "acme staging"):
            assert "--stack-add" in await cluster.cli(f"stack clone {words}", code=1, user=DEPLOYER)
        await cluster.cli(f"user update --stack-add staging {DEPLOYER}")
        await cluster.cli("service update -q --secret-add payments acme_web")
        assert "cannot clone it" in await cluster.cli("stack clone acme staging", code=1, user=DEPLOYER)
        await cluster.cli("grant add acme secret=payments")
        routed = "stack clone -q --route web=staging.test,port=80,tls=off acme staging"
        assert "grant add staging host=staging.test" in await cluster.cli(routed, code=1, user=DEPLOYER)
        assert_nothing_is_left(cluster)
        assert f"{DEPLOYER} (deployer)" in await cluster.cli("stack clone -q acme staging", user=DEPLOYER)
        (file,) = cluster.view("staging_web").task_template.container.secrets
        assert (file.name, file.path) == ("staging_payments", "/run/secrets/payments")
        assert cluster.state.secrets[file.id].data == b'"key"'

    run(script)

"""Take-overs through the real CLI, on whole nodes in virtual time."""

import asyncio
import re

import pytest

from swarmpy.agent import host_monitor
from swarmpy.features.snapshots.plan import retention
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.takeover.plan import phases
from swarmpy.model.specs import SECOND
from swarmpy.plan.releases import history
from swarmpy.sim.faults.base import take_down
from swarmpy.sim.workloads.owner import DEPLOYER
from tests.features.clones.scripted import run
from tests.features.takeover.project import FILE, SERVING, STOPPED, UPLOADS, Project, changed
from tests.sim.selection import sample

BEFORE = (b"rows", b"files")
EVERY = {"io.swarmpy.schedule": "* * * * *"}
NEVER_READY = changed(web={"image": "misconfigured:2"})


async def running(site):
    project = Project(site)
    await asyncio.sleep(3)
    return project


async def begun(site, project, phase, file=FILE):
    """Return the command of a take-over that has reached the phase."""
    command = asyncio.create_task(site.deploy("shop", file, "--take-over", code=1))
    await reached(project, phase)
    return command


async def reached(project, phase):
    while project.takeover is None or project.takeover.phase != phase:
        await asyncio.sleep(0.005)


def test_a_project_is_refused_then_taken_over_and_its_containers_expire(monkeypatch):
    monkeypatch.setattr(phases, "LIFETIME", 60 * SECOND)

    async def script(site):
        project = await running(site)
        assert "--take-over" in await site.deploy("shop", FILE, code=1)
        plan = await site.deploy("shop", FILE, "--take-over --plan")
        assert "volume shop_data: its data stays in place, for shop_db at /data" in plan
        assert (project.old(), project.takeover) == (SERVING, None)

        assert "the site was down for" in await site.deploy("shop", FILE, "--take-over")
        assert project.events == ["stop shop-web-1", "stop shop-db-1", "start shop_db", "start shop_web"]
        assert (project.old(), project.data()) == (STOPPED, (b"rows migrated", b"files migrated"))
        assert "is deployed already" in await site.deploy("shop", FILE, "--take-over", code=1)
        await site.until(lambda: project.takeover is None)
        assert (project.old(), project.data()) == ({}, (b"rows migrated", b"files migrated"))

    run(script)


def test_one_refusal_names_each_difference_and_no_value():
    async def script(site):
        project = await running(site)
        project.add("worker", "app:1", {})
        db = {"volumes": ["other:/data"], "environment": {"KEY": "secret", "NEW": "secret"}}
        web = {"deploy": {"placement": {"constraints": ["node.role==manager"]}}}
        file = changed(db=db, web=web) | {"volumes": {"other": None}}
        refusal = await site.deploy("shop", file, "--take-over", code=1)
        for text in (
            "KEY, NEW would differ from container shop-db-1",
            "has volume shop_data at /data, and the service would have volume shop_other",
            "its data is on node w1, where it would not run",
            "the stack has no service worker",
        ):
            assert text in refusal
        assert not re.search("secret|hidden", refusal)
        await site.create_deployer()
        assert "admin" in await site.deploy("acme", FILE, "--take-over", code=1, user=DEPLOYER)
        assert "name the stack as its project (shop)" in await site.deploy(
            "store", FILE, "--take-over", code=1
        )
        assert (project.old(), project.takeover, list(site.state.services)) == (SERVING, None, [])

    run(script)


def test_a_release_that_no_client_reached_is_undone_with_its_data():
    async def script(site):
        project = await running(site)
        output = await site.deploy("shop", NEVER_READY, "--take-over", code=1)
        assert "Compose runs project shop as before" in output
        assert project.events[-2:] == ["start shop-db-1", "start shop-web-1"]
        assert (project.old(), project.data(), list(site.state.services)) == (SERVING, BEFORE, [])

        await project.stop()
        for command in re.findall("swarmpy snapshot restore .*", output):
            assert "To get the earlier data back" in await site.cli(command)
        assert all(b"migrated" in one for one in project.data())
        project.content |= dict(zip(("shop_data", UPLOADS), BEFORE, strict=True))
        await project.start()
        await site.deploy("shop", FILE, "--take-over")
        assert project.data() == (b"rows migrated", b"files migrated")

    run(script)


def test_routes_get_the_old_proxys_port_before_the_node_reports_it_as_free(monkeypatch):
    monkeypatch.setattr(host_monitor, "POLL_INTERVAL", 20.0)

    async def script(site):
        project = Project(site)
        project.machine.dockerd.containers[project.ids["web"]].ports = (("tcp", 80, 80),)
        await site.until(lambda: any(node.host_usage.ports for node in site.state.nodes))
        await site.deploy("shop", FILE, "--take-over")
        assert project.old() == STOPPED

    run(script)


def with_adminer(job):
    """Return a file in which only `web` waits for the migration."""
    after = {"migrate": {"condition": "service_completed_successfully"}}
    return changed(
        migrate={"image": job, "restart": "no", "depends_on": ["db"]},
        web={"depends_on": after},
        adminer={"image": "app:1", "depends_on": ["db"], "x-routes": ["db.test,port=80,tls=off"]},
    )


def test_a_failed_migration_is_undone_although_a_route_does_not_depend_on_it():
    async def script(site):
        project = await running(site)
        output = await site.deploy("shop", with_adminer("misconfigured:2"), "--take-over", code=1)
        assert "Compose runs project shop as before" in output
        assert "may need longer to serve" in output
        assert (project.old(), project.data()) == (SERVING, BEFORE)

        output = await site.deploy("shop", with_adminer("job:1"), "--take-over")
        assert output.count("this time it starts after shop_migrate") == 1
        tasks = site.containers("shop", "adminer")
        await site.deploy("shop", with_adminer("job:1"))
        assert site.containers("shop", "adminer") == tasks != []

    run(script)


def test_https_is_not_taken_over_while_no_certificate_can_be_ordered():
    async def script(site):
        project = await running(site)
        await site.cli("swarm update --acme-agree=false")
        file = changed(web={"x-routes": ["shop.test,port=80"]})
        refusal = await site.deploy("shop", file, "--take-over", code=1)
        assert "shop.test would have no certificate" in refusal
        assert "--acme-agree" in refusal
        assert (project.old(), project.takeover) == (SERVING, None)
        await site.deploy(
            "shop", changed(web={"x-routes": ["shop.test,port=80,tls=internal"]}), "--take-over"
        )

    run(script)


@pytest.mark.parametrize("flag", ["", "--data"])
def test_after_traffic_the_data_stays_until_the_printed_command(flag):
    async def script(site):
        project = await running(site)
        output = await site.deploy("shop", changed(worker={"image": "crash:1"}), "--take-over", code=1)
        assert (project.old(), project.data()) == (STOPPED, (b"rows migrated", b"files migrated"))
        assert "Take-over failed" in await site.cli("status", code=1)
        [command] = re.findall(rf"swarmpy stack hand-back {flag} ?shop", output)
        await site.cli(command)
        assert (project.old(), list(site.state.services)) == (SERVING, [])
        assert (project.data() == BEFORE) == bool(flag)
        assert not history.releases_of(site.state, "shop")

    run(script)


@pytest.mark.parametrize("cause", ["image", "repository"])
def test_nothing_stops_unless_the_images_and_a_snapshot_can_be_had(cause, monkeypatch):
    async def refuse(*_, **__):
        raise ResticError("connection refused")

    async def script(site):
        project = await running(site)
        if cause == "repository":
            monkeypatch.setattr(type(site.sim.restic), "snapshots", refuse)
        file = changed(web={"image": "missing:2"}) if cause == "image" else FILE
        assert "were not stopped" in await site.deploy("shop", file, "--take-over", code=1)
        assert (project.old(), project.events) == (SERVING, [])

    run(script)


def test_without_snapshots_no_old_container_starts_on_migrated_data():
    async def script(site):
        project = await running(site)
        await site.cli("snapshot configure --disable")
        output = await site.deploy("shop", NEVER_READY, "--take-over", code=1)
        assert f"because no snapshot has {UPLOADS}, shop_data" in output
        assert ("--data" in output, project.old()) == (False, STOPPED)

    run(script)


@pytest.mark.parametrize("way", ["worker", "schedule", "neighbour"])
def test_writes_that_cannot_be_observed_count_as_a_clients(way):
    async def script(site):
        project = await running(site)
        services = {
            "worker": {"worker": {"image": "app:1", "depends_on": ["db"]}},
            "schedule": {"report": {"image": "job:1", "deploy": {"mode": "replicated-job", "labels": EVERY}}},
        }
        file = changed(web=NEVER_READY["services"]["web"], **services.get(way, {}))
        command = await begun(site, project, "trial", file)
        if way == "neighbour":
            await site.cli("service create -d --name other --mount src=shop_data,dst=/data app:1")
        assert "the data stays as it is" in await command
        assert (project.old(), b"migrated" in project.data()[0]) == (STOPPED, True)

    run(script)


def test_data_is_not_replaced_unless_it_is_stored():
    async def script(site):
        project = await running(site)
        await site.deploy("shop", FILE, "--take-over")
        await site.cli("snapshot configure --disable")
        assert "leave out --data" in await site.cli("stack hand-back --data shop", code=1)
        assert (project.takeover.phase, project.data()) == ("done", (b"rows migrated", b"files migrated"))

    run(script)


def test_the_snapshot_outlasts_later_releases(monkeypatch):
    monkeypatch.setattr(retention, "MAX_PER_STACK", 1)

    async def script(site):
        project = await running(site)
        await site.deploy("shop", FILE, "--take-over")
        for version in (2, 3):
            await site.deploy("shop", changed(db={"image": f"store:{version}"}))
        await site.cli("snapshot create")
        await asyncio.sleep(30)
        async with asyncio.timeout(120):
            await site.cli("stack hand-back --data shop")
        assert (project.old(), project.data()) == (SERVING, BEFORE)

    run(script)


@pytest.mark.parametrize("phase", ["preparing", "stopping"])
def test_stack_rm_calls_a_take_over_off(phase):
    async def script(site):
        project = await running(site)
        command = await begun(site, project, phase)
        assert "Cancelling release" in await site.cli("stack rm shop")
        await site.until(lambda: project.takeover.has_ended)
        assert (project.old(), project.data(), list(site.state.services)) == (SERVING, BEFORE, [])
        assert "Compose runs project shop as before" in await command

    run(script)


def test_after_stack_rm_compose_gets_its_restart_policies_but_never_beside_the_stack(monkeypatch):
    monkeypatch.setattr(phases, "LIFETIME", 120 * SECOND)

    async def script(site):
        project = await running(site)
        await site.deploy("shop", FILE, "--take-over")
        await site.cli("stack rm shop")
        assert (project.takeover.phase, project.old()) == ("removed", STOPPED)
        await site.deploy("shop", FILE)
        assert (project.takeover.phase, project.old()) == ("done", STOPPED)
        await site.cli("stack rm shop")
        await asyncio.sleep(130)
        await project.start()
        assert (project.takeover.phase, project.old()) == ("returned", SERVING)

    run(script)


def test_a_failed_stack_stays_if_the_old_containers_were_pruned():
    async def script(site):
        project = await running(site)
        command = await begun(site, project, "trial", NEVER_READY)
        project.machine.dockerd.delete(project.ids["db"], keep_volumes=True)
        output = await command
        assert ("old container of service db was removed" in output, "hand-back" in output) == (True, False)
        assert len(site.containers("shop", "db")) == 1

    run(script)


def test_a_return_does_not_claim_that_a_container_runs_which_has_exited():
    async def script(site):
        project = await running(site)
        project.add("worker", "app:1", {})
        await site.deploy("shop", changed(worker={"image": "app:1"}), "--take-over")
        [old] = [one for one in project.machine.dockerd.all_containers if one.name == "shop-worker-1"]
        old.image = "crash:1"
        assert "worker does not run" in await site.cli("stack hand-back shop", code=1)

    run(script)


def test_no_hand_back_to_a_volume_that_the_stack_has_left():
    async def script(site):
        project = await running(site)
        await site.deploy("shop", FILE, "--take-over")
        await site.cli("service rm shop_db")
        await site.deploy("shop", changed(db={"volumes": ["new:/data"]}) | {"volumes": {"new": None}})
        assert "shop_new" in await site.cli("stack hand-back shop", code=1)
        assert project.old() == STOPPED

    run(script)


def test_a_return_does_not_wait_for_a_lost_node_without_the_projects_data():
    async def script(site):
        project = await running(site)
        placement = {"placement": {"constraints": ["node.hostname==w2"]}}
        file = changed(cache={"image": "app:1", "volumes": ["/cache"], "deploy": placement})
        await site.deploy("shop", file, "--take-over")
        take_down(site.sim.machines["w2"], power=True)
        async with asyncio.timeout(120):
            await site.cli("stack hand-back shop")
        assert project.old() == SERVING

    run(script, workers=2)


@pytest.mark.parametrize("content", [b"rows", b""])
def test_another_nodes_folder_of_the_same_name_is_no_obstacle(content):
    async def script(site):
        project = Project(site)
        project.add("files", "app:1", {"/files": "/srv/files"})
        project.machine.volumes.folders["/srv/files"] = content
        site.sim.machines["m1"].volumes.folders["/srv/files"] = b"unrelated"
        await asyncio.sleep(3)
        file = changed(files={"image": "app:1", "volumes": ["/srv/files:/files"]})
        await site.deploy("shop", file, "--take-over")
        [task] = site.state.tasks_of(site.state.service_named("shop_files").id)
        assert task.node_id == project.takeover.node_id
        assert "is up to date" in await site.deploy("shop", file)

    run(script)


def test_a_cluster_that_keeps_no_task_with_its_volumes_is_refused():
    async def script(site):
        await running(site)
        await site.cli("swarm update --volume-affinity none")
        assert "--volume-affinity auto" in await site.deploy("shop", FILE, "--take-over", code=1)

    run(script)


PHASES = ("preparing", "stopping", "saving", "trial", "returning", "restarting")
CASES = [
    (phase, victim, fails) for phase in PHASES for victim in ("leader", "node") for fails in (True, False)
]


@pytest.mark.parametrize(
    ("phase", "victim", "fails"),
    sample(
        [case for case in CASES if case[2] or case[0] not in ("returning", "restarting")],
        ("stopping", "leader", False),
        ("returning", "leader", True),
    ),
)
def test_exactly_one_of_the_two_runs_after_a_crash(phase, victim, fails):
    async def script(site):
        project = await running(site)
        command = asyncio.create_task(site.deploy("shop", NEVER_READY if fails else FILE, "--take-over -d"))
        while project.takeover is None or PHASES.index(project.takeover.phase) < PHASES.index(phase):
            await asyncio.sleep(0.005)
        command.cancel()
        leader = next(one for one in site.sim.running if one.is_leader())
        start = take_down(leader if victim == "leader" else project.machine, power=victim == "leader")
        await asyncio.sleep(8)
        start()
        await site.until(lambda: project.takeover.has_ended)
        if project.takeover.phase == "returned":
            assert (project.old(), project.data(), list(site.state.services)) == (SERVING, BEFORE, [])
        else:
            assert (fails, project.takeover.phase, project.old()) == (False, "done", STOPPED)
            assert len(site.containers("shop", "db")) == len(site.containers("shop", "web")) == 1
            assert project.data() == (b"rows migrated", b"files migrated")

    run(script, managers=3)

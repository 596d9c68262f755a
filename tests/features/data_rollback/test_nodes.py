"""Rollbacks with data on whole nodes in virtual time."""

import asyncio
import re
from functools import partial
from itertools import product

import pytest

from swarmpy.api.resources.services import ServicesApi
from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.features.data_rollback.plan import lookup
from swarmpy.features.history.plan.actions import action_events
from swarmpy.features.snapshots.leader.retention import Retention
from swarmpy.features.snapshots.plan import moments
from swarmpy.features.snapshots.plan.later_releases import changes_since
from swarmpy.features.snapshots.plan.selection import ROLLING_BACK
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.features.stacks.plan.deploy import Stack, services
from swarmpy.features.stacks.plan.deploy.draft import Draft
from swarmpy.features.stacks.plan.releases import recording, undo
from swarmpy.features.stacks.plan.releases.problems import release_problems
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.ids import derive_id
from swarmpy.model.labels import dependencies, routes
from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Declared, Release, Snapshot, VolumeRestore
from swarmpy.plan.access.admission import admit_step
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.orchestrator.update_failures import rollback_command
from swarmpy.plan.problem_types import DAY, Facts
from swarmpy.plan.releases import history
from swarmpy.plan.restore import restore as restore_state
from swarmpy.plan.settings.specs import with_routes, with_values
from swarmpy.plan.volumes.saved import return_command
from swarmpy.ports.audit import current_caller
from swarmpy.sim.fakes.snapshots.restic import SimLiveVolumes, SimRestic
from tests.features.data_rollback.shop import HOMES, SERVICES, Shop, slow_commits
from tests.features.rules import RULES
from tests.sim.selection import sample


@pytest.fixture
def shop(monkeypatch):
    return Shop(monkeypatch)


def undo_of(state, number):
    """Return the command that names the snapshot before a release."""
    return return_command("shop", history.numbered(state, "shop", number).snapshot)


def listed(refusal):
    """Return the IDs in a refusal's list of snapshots."""
    return re.findall(r"\n  (\w{12}) ", refusal.value.message)


async def edit(shop, name, change):
    """Do what `service update` does."""
    service = (await shop.state()).service_named(name)
    command = c.UpdateService(service=service.id, version=service.version, spec=change(service.spec))
    await shop.call(lambda context: ServicesApi(context)._submit_spec(command))


def test_code_and_data_go_back_together_and_forward_again_with_every_write(shop):
    async def scenario():
        plan = await shop.roll_back(dry_run=True)
        assert [one["name"] for one in plan["data"]["volumes"]] == ["data", "files"]
        assert (plan["target"]["number"], (await shop.latest()).number) == (1, 2)
        reply = await shop.roll_back()
        assert (await shop.ended()).state == "succeeded"
        shop.assert_version(b"1")
        present = dict(shop.written)
        await shop.roll_back()  # it undoes the same release, and not the rollback
        assert (await shop.ended()).restores == 1
        shop.assert_version(b"1")
        assert reply["data"]["undo"] == "swarmpy stack rollback --data --to 2 shop"
        state = await shop.state()
        first = history.numbered(state, "shop", 3)
        assert reply["data"]["snapshot"] == first.data.snapshot == history.numbered(state, "shop", 2).snapshot
        assert (await shop.roll_back(to=2, dry_run=True))["data"]["snapshot"] == first.snapshot
        await shop.roll_back(snapshot=first.snapshot[:12])
        await shop.ended()
        shop.assert_version(b"2")
        assert all(data.startswith(present[name]) for name, data in shop.content().items())

    shop.after_two_releases(scenario)


@pytest.mark.parametrize("to", sample([None, 3], None))
def test_a_service_that_failed_in_the_release_before_the_migration_gets_its_last_good_version(shop, to):
    async def scenario():
        shop.is_watching = False
        await shop.submit("shop_front", 3, "crash:3")
        while (await shop.latest()).state == "running":
            await asyncio.sleep(0.5)
        assert (await shop.latest()).failed == ("shop_front",)
        await shop.deploy(4)
        reply = await shop.roll_back(to=to)
        assert (reply["target"]["number"], (await shop.ended()).state) == (3, "succeeded")
        assert (await shop.state()).service_named("shop_front").view.task_template.container.image == "web:2"
        assert "service shop_front failed in release 3, so it returns to release 2" in reply["data"]["notes"]

    shop.after_two_releases(scenario)


def test_a_failed_services_last_good_version_comes_without_the_stop_that_has_ended_since(shop):
    async def scenario():
        shop.is_watching = False
        await edit(shop, "shop_front", lambda spec: with_values(spec, Declared(replicas=0)))
        await asyncio.sleep(40)
        await shop.submit("shop_front", 4, "crash:4")
        while (await shop.latest()).state == "running":
            await asyncio.sleep(0.5)
        await shop.deploy(5)
        await shop.roll_back(to=4)
        while (await shop.latest()).state == "running":
            await asyncio.sleep(0.5)
        view = (await shop.state()).service_named("shop_front").view
        assert (view.task_template.container.image, view.replicas) == ("web:2", 1)

    shop.after_two_releases(scenario)


MOMENTS = {
    "reading": lambda shop, data: data.phase == "reading",
    "stopping": lambda shop, data: data.phase == "stopping",
    "stopped": lambda shop, data: not any(shop.containers()),
    "replacing": lambda shop, data: data.phase == "replacing",
    "half": lambda shop, data: b"2" not in shop.content()["data"],
    "replaced": lambda shop, data: b"2" not in shop.content()["files"],
    "done": lambda shop, data: data.phase == "done",
}


@pytest.mark.parametrize(
    ("victim", "moment"),
    sample(
        product(["leader", "w1", "w2"], MOMENTS), ("leader", "half"), ("w1", "stopped"), ("w2", "replacing")
    ),
)
def test_a_kill_at_any_step_leaves_all_or_nothing(monkeypatch, victim, moment):
    shop = Shop(monkeypatch, managers=3 if victim == "leader" else 1)

    async def scenario():
        slow_commits(monkeypatch)
        await shop.roll_back()
        while not MOMENTS[moment](shop, (await shop.latest()).data):
            await asyncio.sleep(0.02)
        box = shop.box(shop.leader if victim == "leader" else victim)
        box.kill()
        await asyncio.sleep(45)
        box.start()
        release = await shop.ended()
        assert release.data.phase == "done" or victim != "leader"
        shop.assert_version(b"1" if release.data.phase == "done" else b"2")
        assert not (await shop.state()).halted_services()

    shop.after_two_releases(scenario)


@pytest.mark.parametrize("broken", sample(HOMES, "files"))
def test_a_volume_that_cannot_be_replaced_leaves_the_data_as_it_was(shop, monkeypatch, broken):
    async def scenario():
        slow_commits(monkeypatch, lambda name: name == broken)
        await shop.roll_back()
        release = await shop.ended()
        assert release.state == "failed"
        assert release.reason.startswith("the data is as it was: ")
        assert "Input/output error" in release.reason
        shop.assert_version(b"2")

    shop.after_two_releases(scenario)


def test_the_release_after_a_failed_rollback_prints_a_command_that_undoes_it(shop, monkeypatch):
    async def scenario():
        with monkeypatch.context() as broken:
            slow_commits(broken, lambda _: True)
            await shop.roll_back()
            assert (await shop.ended()).state == "failed"
        shop.is_watching = False
        await shop.deploy(3)
        state = await shop.state()
        await shop.roll_back(snapshot=undo.command(state, history.latest(state, "shop")).split()[-2])
        assert (await shop.ended()).state == "succeeded"
        shop.assert_version(b"2")

    shop.after_two_releases(scenario)


def test_the_command_that_undoes_an_update_names_the_service_once_another_release_has_followed(shop):
    async def scenario():
        state = await shop.state()
        assert rollback_command(state, state.service_named("shop_db")) == "swarmpy stack rollback shop"
        await shop.submit("shop_front", 3, "web:2", env=["A=1"])
        await shop.ended()
        state = await shop.state()
        assert rollback_command(state, state.service_named("shop_db")) == "swarmpy service rollback shop_db"

    shop.after_two_releases(scenario)


async def stall_halfway(shop, **fields):
    """Lose the node of `files` once `data` has gone back."""
    slow_commits(shop.monkeypatch)
    await shop.roll_back(**fields)
    while not MOMENTS["half"](shop, None):
        await asyncio.sleep(0.02)
    shop.box("w2").kill()
    await asyncio.sleep(45)


async def send(shop, command):
    await shop.call(lambda context: context.submit(command))


@pytest.mark.parametrize("scheduled", [True, False])
def test_a_snapshot_skips_a_stack_whose_data_is_of_two_times(shop, scheduled):
    async def scenario():
        await stall_halfway(shop)
        start = c.StartSnapshot(snapshot=Snapshot(id="stalled", scheduled=scheduled))
        await shop.call(lambda context: context.submit(start))
        while not (run := (await shop.state()).snapshots["stalled"]).ended:
            await asyncio.sleep(1)
        assert (bool(run.restic_id), run.stored) == (True, 0)
        assert any(ROLLING_BACK in error for error in run.errors) != scheduled

    shop.after_two_releases(scenario)


def test_no_service_is_removed_while_the_data_is_of_two_times(shop):
    async def scenario():
        await stall_halfway(shop)
        for name in SERVICES:
            with pytest.raises(FailedPrecondition, match="partly replaced"):
                await send(shop, c.RemoveService(service=derive_id(name)))
        with pytest.raises(FailedPrecondition, match="still being applied"):
            await shop.roll_back(volumes=("data",))
        shop.box("w2").start()
        assert (await shop.ended()).state == "succeeded"
        shop.assert_version(b"1")
        await send(shop, c.RemoveService(service=derive_id("shop_front")))

    shop.after_two_releases(scenario)


def test_a_stack_can_be_removed_once_its_replaced_volumes_are(shop):
    async def scenario():
        await stall_halfway(shop)
        shop.is_watching = False
        node = next(one for one in (await shop.state()).nodes if one.hostname == "w1")
        operations = VolumeOperations(shop.control(shop.server), lambda: derive_id("removal"), None)
        await shop.call(lambda _: operations.remove("data", node, force=True))
        lost = (await shop.state()).volumes_named("files")[0]
        await send(shop, c.ForgetVolume(name="files", node_id=lost.node_id))
        await send(shop, c.RemoveService(service=derive_id("shop_front")))
        assert (await shop.latest()).data is None

    shop.after_two_releases(scenario)


@pytest.mark.parametrize("no_snapshot", [False, True])
def test_after_a_node_is_removed_the_other_volumes_and_the_code_are_of_one_time(shop, no_snapshot):
    async def scenario():
        await stall_halfway(shop, no_snapshot=no_snapshot)
        shop.is_watching = False
        await send(shop, c.RemoveNode(node=(await shop.state()).volumes_named("files")[0].node_id))
        await asyncio.sleep(90)
        image = (await shop.state()).service_named("shop_db").view.task_template.container.image
        assert (image, b"2" in shop.content()["data"]) == (
            ("web:1", False) if no_snapshot else ("web:2", True)
        )

    shop.after_two_releases(scenario)


def test_a_restored_cluster_does_not_repeat_the_rollback_that_ran_during_its_backup(shop):
    async def scenario():
        await shop.roll_back()
        backup = await shop.state()
        assert history.latest(backup, "shop").awaits_data
        join = c.JoinNode(
            id="new", role=Role.MANAGER, address="192.0.2.99", certificate="", feature_level=FEATURE_LEVEL
        )
        state = restore_state(backup.at, backup, join, "192.0.2.99:2377", 0, RULES)
        release = history.latest(state, "shop")
        assert (release.state, release.steps) == ("failed", b"")

    shop.after_two_releases(scenario)


def test_named_volumes_alone_go_back_and_one_with_another_writer_must_be_named(shop):
    async def scenario():
        shop.is_watching = False
        with pytest.raises(InvalidArgument, match="no volume date: it has data, files"):
            await shop.roll_back(volumes=("date",))
        with pytest.raises(FailedPrecondition, match="no release after 2"):
            await shop.roll_back(to=2)
        await shop.submit("blog_web", 3, "blog:1", volume="files")
        await asyncio.sleep(10)
        with pytest.raises(FailedPrecondition, match="blog_web of another stack writes to volume files"):
            await shop.roll_back()
        reply = await shop.roll_back(volumes=("data",))
        await shop.ended()
        assert reply["data"]["undo"].endswith("--to 2 shop data")
        assert [b"2" in data for data in shop.content().values()] == [False, True]

    shop.after_two_releases(scenario)


def test_nothing_changes_unless_the_present_data_is_kept(shop, monkeypatch):
    async def refuse(*_, **__):
        raise ResticError("no space left")

    async def scenario():
        monkeypatch.setattr(shop.stage.restic, "backup", refuse)
        await shop.roll_back()
        release = await shop.ended()
        shop.assert_version(b"1")
        await shop.roll_back(snapshot=release.snapshot)  # the nodes have kept it
        await shop.ended()
        shop.assert_version(b"2")
        monkeypatch.setattr(SimLiveVolumes, "update_copy", refuse)
        await shop.roll_back()
        assert "--no-snapshot" in (await shop.ended()).reason
        shop.assert_version(b"2")
        assert not (await shop.roll_back(no_snapshot=True))["data"]["undo"]
        await shop.ended()
        shop.assert_version(b"1")

    shop.after_two_releases(scenario)


@pytest.mark.parametrize("victim", sample(["", "leader", "w1"], "w1"))
def test_a_rollback_uses_the_local_copies_while_the_repository_is_down(monkeypatch, victim):
    shop = Shop(monkeypatch, managers=3 if victim == "leader" else 1)

    async def refuse(*_, **__):
        raise ResticError("connection refused")

    async def scenario():
        shop.is_watching = False
        await shop.deploy(1)
        for name, node in HOMES.items():
            shop.box(node).volumes.content[name] = shop.early[name] = b"good"
        monkeypatch.setattr(type(shop.stage.restic), "snapshots", refuse)
        await shop.deploy(2)
        await shop.roll_back(to=3, no_snapshot=True)
        if victim:
            while shop.content()["data"].endswith(b"2"):
                await asyncio.sleep(0.02)
            box = shop.box(shop.leader if victim == "leader" else victim)
            box.kill()
            await asyncio.sleep(45)
            box.start()
        assert (await shop.ended()).state == "succeeded"
        shop.assert_version(b"1")

    shop.after_two_releases(scenario)


def test_retention_runs_between_the_attempts_of_an_upload_that_the_holders_refuse(shop, monkeypatch):
    async def backup(restic, *arguments, **options):
        if not retained:
            raise ResticError("no room")
        return await original(restic, *arguments, **options)

    async def make_room(retention):
        retained.append([(one.name, one.size > 0) for one in retention._run.volumes])

    async def scenario():
        shop.is_watching = False
        await asyncio.sleep(10)
        monkeypatch.setattr(SimRestic, "backup", backup)
        monkeypatch.setattr(Retention, "_make_room", make_room)
        await shop.submit("shop_migrate", 3, "migrate:3", job=True)
        await asyncio.sleep(30)
        assert sorted(retained[0]) == [("data", True), ("files", True)]
        assert {run.state for run in (await shop.state()).snapshots} == {"complete"}

    original, retained = SimRestic.backup, []
    shop.after_two_releases(scenario)


def test_a_job_that_keeps_trying_does_not_run_on_the_restored_data(shop):
    async def scenario():
        shop.is_watching = False
        await shop.submit("shop_migrate", 3, "migrate:3", job=True)
        await asyncio.sleep(5)
        state = await shop.state()
        assert undo.advice(state, history.latest(state, "shop")) == (
            "job shop_migrate has run, which a rollback does not undo: "
            f"'{undo_of(state, 3)}' brings the data back too"
        )
        await shop.roll_back()
        assert (await shop.ended()).state == "succeeded"
        assert (await shop.state()).service_named("shop_migrate") is None

    shop.after_two_releases(scenario)


def test_a_service_that_differs_only_in_a_setting_is_no_later_job(shop):
    async def scenario():
        shop.is_watching = False
        await shop.submit("shop_db", 3, "web:3")
        await shop.ended()
        await edit(shop, "shop_front", lambda spec: with_routes(spec, routes.parse("shop.test,port=80")))
        await shop.ended()
        await shop.roll_back(to=2)
        assert (await shop.ended()).state == "succeeded"
        assert (await shop.state()).service_named("shop_front").view.routes

    shop.after_two_releases(scenario)


def test_a_restore_names_a_later_change_of_a_password(shop):
    async def scenario():
        await shop.submit("shop_db", 3, "web:2", env=["PASSWORD=hunter2"])
        state = await shop.state()
        then = history.numbered(state, "shop", 2).created_at
        assert list(changes_since(state, {"shop_db"}, then)) == [
            "release 3 of stack shop is newer than this data, and changed PASSWORD of service shop_db"
        ]
        assert not list(changes_since(state, {"shop_web"}, then))

    shop.after_two_releases(scenario)


def test_the_timeline_says_who_has_removed_a_stack_and_its_volume(shop):
    async def scenario():
        shop.is_watching = False
        before = await shop.state()
        node_id = before.volumes_named("data")[0].node_id

        async def request(context):
            current_caller.set(Caller(uid=1000, user="ada"))
            await context.submit(c.RestoreVolumes(node_id=node_id, restores={"data": restore}))
            await asyncio.sleep(90)
            for name in SERVICES:
                await context.submit(c.RemoveService(service=derive_id(name)))
            await asyncio.sleep(20)
            await context.submit(c.ForgetVolume(name="data", node_id=node_id))

        restore = VolumeRestore(id="restore", snapshot="0" * 64, taken_at=0)
        await shop.call(request)
        found = sorted(action_events(before, await shop.state()), key=lambda event: event.at)
        assert [(one.subject.name, one.text, *one.details) for one in found] == [
            ("shop", "volume data on w1 had a restore requested, as of 1970-01-01T00:00:00Z", "by ada"),
            ("shop", "volume data on w1 was not restored: the request was refused, or has failed"),
            ("shop", "stack was removed", "by ada"),
            ("w1", "volume data on w1 was removed", "by ada"),
        ]

    shop.after_two_releases(scenario)


def test_a_job_whose_work_was_rolled_back_runs_again_when_it_is_deployed_again(shop):
    async def redeployment():
        state = await shop.state()
        stack = Stack("shop", services=((state.service_named("shop_migrate").spec, ""),))
        draft = Draft(state.at, state, stack, "seed", partial(admit_step, RULES))
        services.deploy(draft, {})
        return [(step.action, *step.notes) for step in draft.steps]

    async def scenario():
        shop.is_watching = False
        await shop.submit("shop_migrate", 3, "migrate:3", job=True)
        await asyncio.sleep(5)
        box, job, _ = next(one for one in shop.containers() if "migrate" in str(one[1].config))
        box.dockerd.exit_container(job, 0)
        await shop.ended()
        assert await redeployment() == [("keep",)]
        await shop.roll_back()
        await shop.ended()
        assert await redeployment() == [
            ("update", "its work was rolled back with the data, so it runs again")
        ]
        await shop.roll_back(to=3)
        await shop.ended()
        assert await redeployment() == [("keep",)]
        await shop.roll_back(to=4)  # the first rollback, which had left the job as it was
        await shop.ended()
        assert (await redeployment())[0][0] == "update"

    shop.after_two_releases(scenario)


async def fail_a_migration(shop, version):
    """Release a job that writes its version to the database's volume, and fails. Return the release."""
    shop.is_watching = False
    await shop.submit("shop_migrate", version, f"crash:{version}", job=True)
    shop.box("w1").volumes.content["data"] += b"<%d>" % version
    while (release := await shop.latest()).state == "running":
        await asyncio.sleep(0.5)
    assert release.state == "failed"
    await asyncio.sleep(40)
    return release


def fixes(state, now):
    facts = Facts(now=now, wall=now, state=state, leader=None, reachable=frozenset(), statuses={})
    return [one.fix for one in release_problems(facts) if not one.superseded]


@pytest.mark.parametrize("between", ["nothing", "rollback", "variable"])
def test_after_a_series_of_failed_releases_the_data_is_from_before_the_first(shop, between):
    async def scenario():
        await fail_a_migration(shop, 3)
        if between == "rollback":
            back = Release(id="undo", stack="shop", source="rollback", restores=2)
            await send(shop, c.StartRelease(release=back))
        elif between == "variable":
            await shop.submit("shop_front", 9, "web:2", env=["DEBUG=1"])
        await asyncio.sleep(40)
        last = await fail_a_migration(shop, 4)
        state = await shop.state()
        for text in (last.reason, *fixes(state, state.at)):
            assert re.findall("'(swarmpy stack rollback.*?)'", text) == [undo_of(state, 3)]
        [line] = undo.before_release(state, "shop", "next")
        assert line.endswith(undo_of(state, 3))
        assert (await shop.roll_back())["target"]["number"] == 2
        await shop.ended()
        assert b"<" not in shop.content()["data"]

    shop.after_two_releases(scenario)


def test_a_series_that_began_over_a_day_ago_offers_both_choices(shop):
    async def scenario():
        first = await fail_a_migration(shop, 3)
        last = await fail_a_migration(shop, 4)
        state = await shop.state()
        now = first.created_at + DAY + 1
        with pytest.raises(lookup.InDoubtError, match="release 3 is over a day old"):
            lookup.last_change(now, state, "shop")
        [fix] = fixes(state, now)
        assert re.findall("'(swarmpy .*?)'", fix) == [undo_of(state, 3), undo_of(state, 4)]
        lines = list(undo.before_release(state.with_changes([], at=now), "shop", "next"))
        assert [line.split()[-2] for line in lines] == ["next", first.snapshot[:12]]
        later = state.with_changes([], at=first.created_at + 7 * DAY)  # the first snapshot has expired
        lines = list(undo.before_release(later, "shop", "next"))
        assert [line.split()[-2] for line in lines] == ["next", last.snapshot[:12]]
        assert [(await shop.roll_back(to=to, dry_run=True))["data"]["snapshot"] for to in (2, 3)] == [
            first.snapshot,
            last.snapshot,
        ]

    shop.after_two_releases(scenario)


def test_a_long_series_of_failures_does_not_push_its_first_out_of_the_history(shop, monkeypatch):
    async def scenario():
        monkeypatch.setattr(history, "limit", lambda _: 2)
        for version in range(3, 8):
            await fail_a_migration(shop, version)
        assert (await shop.roll_back(dry_run=True))["target"]["number"] == 2
        with pytest.raises(FailedPrecondition, match="release 4 has expired") as refusal:
            await shop.roll_back(to=3)
        assert len(listed(refusal)) >= 5

    shop.after_two_releases(scenario)


def test_after_a_change_of_only_a_variable_the_release_must_be_named(shop):
    async def scenario():
        await shop.submit("shop_db", 3, "web:2", env=["DEBUG=1"])
        await shop.ended()
        with pytest.raises(FailedPrecondition, match="release 3 ran no job and no new image") as refusal:
            await shop.roll_back()
        key = history.numbered(await shop.state(), "shop", 2).snapshot[:12]
        assert key in listed(refusal)
        await shop.roll_back(snapshot=key)
        await shop.ended()
        shop.assert_version(b"1")

    shop.after_two_releases(scenario)


@pytest.mark.parametrize("use", ["mounts", "depends", "neither"])
def test_a_job_runs_again_after_a_restore_of_its_data_from_before_it(shop, use):
    async def runs_again():
        state = await shop.state()
        stack = Stack("shop", services=((state.service_named("shop_migrate").spec, ""),))
        draft = Draft(state.at, state, stack, "seed", partial(admit_step, RULES))
        services.deploy(draft, {})
        return draft.steps[0].action == "update"

    async def finish_job():
        await asyncio.sleep(10)
        box, job, _ = next(one for one in shop.containers() if "migrate" in str(one[1].config))
        box.dockerd.exit_container(job, 0)
        await shop.ended()

    async def scenario():
        shop.is_watching = False
        before = await shop.snapshot()
        options = {
            "mounts": {"volume": "data"},
            "depends": {"labels": {dependencies.LABEL: "shop_db:started"}},
            "neither": {},
        }
        await shop.submit("shop_migrate", 3, "migrate:3", job=True, **options[use])
        await finish_job()
        after = await shop.snapshot()
        await shop.restore("files", before)
        assert not await runs_again()
        await shop.restore("data", before)
        assert await runs_again() == (use != "neither")
        await shop.restore("data", after)
        assert not await runs_again()
        await shop.restore("data", before)
        await shop.submit("shop_migrate", 4, "migrate:4", job=True, **options[use])
        await finish_job()
        assert not await runs_again()

    shop.after_two_releases(scenario)


async def remove_stack(shop):
    shop.is_watching = False
    for service in list((await shop.state()).services):
        await send(shop, c.RemoveService(service=service.id))
    await asyncio.sleep(120)


def test_a_first_release_that_fails_on_existing_data_returns_the_data_alone(shop):
    async def scenario():
        await remove_stack(shop)
        await shop.submit("shop_db", 3, "web:3")
        first = await fail_a_migration(shop, 3)
        [command] = re.findall("'(swarmpy stack rollback .*?)'", first.reason)
        await asyncio.sleep(40)
        last = await fail_a_migration(shop, 4)
        state = await shop.state()
        for text in (last.reason, *undo.before_release(state, "shop", "next"), *fixes(state, state.at)):
            assert command in text
        assert (await shop.roll_back())["data"]["snapshot"].startswith(command.split()[-2])
        while (await shop.latest()).state == "running":
            await asyncio.sleep(0.5)
        assert shop.content()["data"].startswith(shop.written["data"])
        assert b"<" not in shop.content()["data"]

    shop.after_two_releases(scenario)


def test_a_rollback_that_was_printed_before_stack_rm_restores_no_later_data(shop):
    async def scenario():
        await remove_stack(shop)
        await shop.deploy(3)
        await shop.deploy(4)
        with pytest.raises(NotFound, match="stack shop has no release 1"):
            await shop.roll_back(to=1)
        first, _ = history.releases_of(await shop.state(), "shop")
        await shop.roll_back(to=first.number)
        assert (await shop.ended()).state == "succeeded"

    shop.after_two_releases(scenario)


def test_a_release_without_a_snapshot_on_record_still_goes_back_by_its_number(shop, monkeypatch):
    monkeypatch.setattr(undo, "with_snapshot", lambda _now, _state, release: release)
    monkeypatch.setattr(moments, "releases_in", lambda *_: ())

    async def scenario():
        state = await shop.state()
        assert undo.command(state, history.latest(state, "shop")).endswith("--data --to 1 shop")
        for to, tag in ((1, b"1"), (2, b"2"), (None, b"1")):
            await shop.roll_back(to=to)
            assert (await shop.ended()).snapshot is None
            shop.assert_version(tag)

    shop.after_two_releases(scenario)


def test_the_first_recorded_change_of_a_stack_without_history_goes_back_by_its_id(shop, monkeypatch):
    async def scenario():
        shop.is_watching = False
        await shop.roll_back(snapshot=(await shop.latest()).snapshot)
        assert (await shop.ended()).restores == 1
        shop.assert_version(b"1")

    async def deploy(version):
        if version == 2:
            await Shop.deploy(shop, version)
            return
        with monkeypatch.context() as earlier:
            earlier.setattr(recording, "changed_services", lambda *_: {})
            for name in SERVICES:
                await shop.submit(name, 1, "web:1")
        await asyncio.sleep(30)

    shop.deploy = deploy
    shop.after_two_releases(scenario)

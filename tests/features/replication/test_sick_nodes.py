"""A primary whose node stays ready, but cannot serve the volume or hand it over."""

import asyncio
import errno
import json

import pytest

from swarmpy.model.commands import PauseRepairs, UpdateNode, UpdateService
from swarmpy.model.conditions import DISK_FAILURE
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.plan.network.tables import serving_tasks
from swarmpy.sim.checkers.replication import FAILOVER_TIME, copies_on
from tests.features.replication.harness import play


async def update(cluster):
    service = cluster.state.service_named("db")
    spec = json.loads(service.spec)
    spec["TaskTemplate"]["ForceUpdate"] = service.version
    await cluster.submit(UpdateService(service=service.id, version=service.version, spec=json.dumps(spec)))


async def runs_on(cluster, machine, within=FAILOVER_TIME):
    def serving_nodes():
        return [
            cluster.state.tasks[key].node_id
            for key in serving_tasks(cluster.state, list(cluster.state.tasks))
        ]

    await cluster.until(lambda: serving_nodes() == [cluster.node(machine).id], within)
    await cluster.stage.expect_writes()


async def disk_hangs(cluster, primary):
    primary.break_disk()


async def disk_is_read_only(cluster, primary):
    cluster.checker.failed_disks.update(copies_on(primary))
    primary.break_disk(errno.EROFS)


async def last_volume_is_read_only(cluster, primary):
    max(copies_on(primary).values(), key=lambda copy: copy.volume).read_only = True


async def engine_hangs_in_a_drain(cluster, primary):
    primary.dockerd.hang()
    await cluster.drain(primary)


async def engine_hangs_in_an_update(cluster, primary):
    old = cluster.task()
    primary.dockerd.hang()
    await update(cluster)
    await cluster.until(lambda: cluster.state.tasks[old.id].desired > TaskState.RUNNING)


async def task_crashes_beside_a_failed_state_disk(cluster, primary):
    primary.storage.write_error = errno.EIO
    await cluster.until(lambda: cluster.node(primary).description.problem)
    primary.dockerd.exit_container(primary.dockerd.containers[cluster.task().status.container_id], 1)


@pytest.mark.parametrize(
    "fault",
    [
        pytest.param(disk_hangs, marks=pytest.mark.full),
        pytest.param(disk_is_read_only, marks=pytest.mark.full),
        last_volume_is_read_only,
        engine_hangs_in_a_drain,
        engine_hangs_in_an_update,
        task_crashes_beside_a_failed_state_disk,
    ],
)
def test_both_volumes_fail_over_and_the_service_can_be_updated_without_the_old_node(fault):
    async def story(cluster):
        primary, secondary = cluster.stage.machines
        old = cluster.task()
        await fault(cluster, primary)
        await runs_on(cluster, secondary)
        assert cluster.node(primary).status.state is NodeState.READY
        await update(cluster)
        await asyncio.sleep(1)
        await cluster.until(lambda: cluster.state.service_named("db").update.state == "completed", 60)
        cluster.sim.heal()
        await cluster.settle()
        await cluster.until(lambda: cluster.state.tasks[old.id].status.state > TaskState.RUNNING)
        await runs_on(cluster, secondary, 0)

    play(story, volumes=("data", "wal"))


@pytest.mark.parametrize("fault", [disk_hangs, pytest.param(disk_is_read_only, marks=pytest.mark.full)])
def test_the_disk_may_be_the_leaders(fault):
    async def story(cluster):
        primary, secondary = cluster.stage.machines
        while not primary.is_leader():
            for leader in [machine for machine in cluster.sim.running if machine.is_leader()]:
                leader.kill()
                leader.start()
            await asyncio.sleep(8)
        assert cluster.stage.machines == [primary, secondary]
        await fault(cluster, primary)
        await runs_on(cluster, secondary)
        assert cluster.node(primary).status.state is NodeState.READY

    play(story, workers=0)


def test_a_task_that_works_stays_beside_a_failed_state_disk_and_a_hung_engine():
    async def story(cluster):
        primary, _ = cluster.stage.machines
        before = (cluster.task().id, cluster.stage.volume.epoch)
        primary.storage.hangs = True
        primary.dockerd.hang()
        await asyncio.sleep(90)
        assert cluster.node(primary).description.condition(DISK_FAILURE)
        assert (cluster.task().id, cluster.stage.volume.epoch) == before
        await cluster.stage.expect_writes()

    play(story)


def test_a_pause_leaves_a_task_that_works_through_the_other_copy_but_never_delays_a_failover():
    async def story(cluster):
        primary, secondary = cluster.stage.machines
        old = cluster.task()
        await cluster.submit(PauseRepairs(duration=60 * SECOND))
        cluster.stage.fail_disk(primary)
        await asyncio.sleep(50)
        assert cluster.task().id == old.id
        assert "copy of volume data has failed" in cluster.task().withheld_repair
        await cluster.stage.expect_writes()
        await runs_on(cluster, secondary, 60)

    play(story)


def test_a_task_that_exits_under_a_hung_engine_starts_on_the_other_copy():
    async def story(cluster):
        primary, secondary = cluster.stage.machines
        primary.dockerd.hang()
        primary.dockerd.exit_container(primary.dockerd.containers[cluster.task().status.container_id], 1)
        await runs_on(cluster, secondary, 80)

    play(story)


def test_the_volume_stays_if_its_task_could_not_start_on_the_other_node():
    async def story(cluster):
        primary, secondary = cluster.stage.machines
        node = cluster.node(secondary)
        paused = json.dumps(json.loads(node.spec) | {"Availability": "pause"})
        await cluster.submit(UpdateNode(node=node.id, version=node.version, spec=paused))
        primary.break_disk()
        await asyncio.sleep(60)
        assert cluster.stage.machines == [primary, secondary]
        assert cluster.is_whole()

    play(story)


def test_a_volume_that_is_read_only_on_both_nodes_does_not_keep_failing_over():
    async def story(cluster):
        primary, secondary = cluster.stage.machines
        await last_volume_is_read_only(cluster, primary)
        await runs_on(cluster, secondary)
        await last_volume_is_read_only(cluster, secondary)
        await asyncio.sleep(90)
        assert cluster.is_whole()
        assert cluster.stage.machines == [secondary, primary]
        assert "Read-only" in cluster.stage.volume.copies[0].error

    play(story)


def test_a_primary_goes_on_alone_when_only_the_other_disk_hangs():
    async def story(cluster):
        task = cluster.task()
        cluster.stage.machines[1].break_disk()
        await cluster.stage.expect_writes(15)
        await asyncio.sleep(30)
        assert cluster.task().id == task.id

    play(story)

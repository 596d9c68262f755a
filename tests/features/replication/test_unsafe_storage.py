"""Where copies go if some nodes have a file system that loses writes, on whole daemons."""

import asyncio
import re

import pytest
from msgspec.structs import replace

from swarmpy.api.volumes import replicated
from swarmpy.features.replication.agent.part import EXAMINE_INTERVAL
from swarmpy.features.replication.plan import placement, problems
from swarmpy.features.replication.port import ReplicaError
from swarmpy.features.snapshots.plan.restore_planner import Targets
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.replication import LABEL, MIN_SIZE
from swarmpy.model.objects import ReplicatedVolume, VolumeRestore
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.state.changes import Put
from tests.features.replication.harness import labels, lose_the_current_copy, relabel, story


async def use_btrfs(*machines):
    for machine in machines:
        machine.replicas.file_system_type = "btrfs"
    await asyncio.sleep(EXAMINE_INTERVAL + 1)


def idle_workers(cluster):
    busy = cluster.task().node_id
    workers = cluster.sim.with_role("worker")
    return [one for one in workers if cluster.node(one).id != busy and not one.replicas.copies]


async def remove(cluster, machine):
    machine.kill(power=True)
    await cluster.stage.expect_down(machine)
    await cluster.submit(c.RemoveNode(node=cluster.node(machine).id))


async def assert_refused(cluster, reason):
    with pytest.raises(FailedPrecondition, match=reason):
        await relabel(cluster, "notes", {LABEL: "data=64M"})
    with pytest.raises(FailedPrecondition, match=reason):
        await cluster.submit(
            c.ReplicateVolume(id="v", name="data", size=MIN_SIZE, node_id=cluster.task().node_id)
        )
    assert not cluster.state.replicated_volumes.rows


@story(service="notes")
async def test_a_new_volume_needs_two_safe_nodes(cluster):
    first, second = idle_workers(cluster)
    await use_btrfs(first, second)
    await assert_refused(cluster, "a copy on btrfs may lose confirmed writes.*ext4 or XFS")
    second.replicas.file_system_type = "xfs"
    await asyncio.sleep(EXAMINE_INTERVAL + 1)
    await relabel(cluster, "notes", {LABEL: "data=64M"})
    await cluster.until(lambda: cluster.state.replicated_named("data") and cluster.is_whole())
    assert cluster.stage.machines[1] is second


@story(service="notes")
async def test_data_on_an_unsafe_node_must_move_before_it_is_replicated(cluster):
    await use_btrfs(cluster.sim.machines[cluster.state.nodes[cluster.task().node_id].hostname])
    await assert_refused(cluster, "btrfs.*swarmpy volume move")


@story(workers=4, volumes=("data", "wal"))
async def test_unsafe_copies_serve_until_the_advice_has_moved_them(cluster):
    old, task = cluster.stage.machines, cluster.task()
    await use_btrfs(*old)
    await cluster.stage.expect_writes()
    assert (cluster.stage.machines, cluster.task()) == (old, task)
    shown = replicated.render(cluster.state, "data", cluster.node(old[1]).id, "")
    assert (shown["unsafe"], shown["summary"]) == (True, "secondary, current, unsafe on btrfs")

    fewest = set()
    cluster._stores[0].watch(
        lambda _, new: fewest.update(
            sum(one.current for one in item.copies) for item in new.replicated_volumes
        )
    )
    for machine in reversed(old):
        assert labels(cluster) == ["Unsafe file system"] * 2
        advice = next(problems.volume_problems(cluster.facts())).fix
        assert re.search(f"drain {machine.name}', which moves", advice)
        assert cluster.task() == task
        await cluster.drain(machine)
        await cluster.until(
            lambda machine=machine: not machine.replicas.copies and "Down to one copy" not in labels(cluster)
        )
    await cluster.stage.expect_writes()
    assert (labels(cluster), min(fewest)) == ([], 1)


@story()
async def test_without_a_safe_node_a_copy_is_still_replaced_and_deployments_go_on(cluster):
    (primary, secondary), spare = cluster.stage.machines, cluster.spare()
    await use_btrfs(primary, secondary, spare)
    await cluster.drain(secondary)
    await asyncio.sleep(30)
    assert cluster.stage.machines == [primary, secondary], "nothing is gained by a move at once"
    await remove(cluster, secondary)
    await cluster.until(lambda: cluster.stage.machines == [primary, spare] and cluster.is_whole())
    [problem] = problems.volume_problems(cluster.facts())
    assert f"{spare.name} (btrfs)" in problem.detail
    assert problem.fix.startswith("add a node")
    await relabel(cluster, "db", {})
    await relabel(cluster, "db", {LABEL: "data=1G"})
    await cluster.until(lambda: cluster.stage.volume.capacity == 1 << 30)


@story(workers=4)
async def test_a_replacement_is_unsafe_only_after_the_safe_node_has_kept_failing(cluster):
    async def fail(copy_id, *_):
        attempts.add(copy_id)
        raise ReplicaError("Input/output error")

    attempts = set()
    unsafe, safe = idle_workers(cluster)
    safe.replicas.create = fail
    await use_btrfs(unsafe)
    await remove(cluster, cluster.stage.machines[1])
    await cluster.until(lambda: unsafe in cluster.stage.machines and cluster.is_whole(), within=120)
    assert len(attempts) == placement.MAX_ATTEMPTS


@story()
async def test_restored_data_is_replicated_again_without_a_safe_node(cluster):
    async def archive():
        yield b"backup "

    spare = cluster.spare()
    await use_btrfs(*cluster.sim.with_role("worker"))
    primary, secondary = await lose_the_current_copy(cluster)
    cluster.checker.confirmed["data"] = {b"backup"}
    await cluster.operate("import_", ImportParams(name="data"), cluster.node(spare), archive(), stop=True)
    await relabel(cluster, "db", {LABEL: "data=256M"})
    for machine in (primary, secondary):
        await cluster.submit(replicated.removal(cluster.state, "data", machine.name, force=True))
    await cluster.until(cluster.is_whole)
    await cluster.stage.expect_writes()
    assert labels(cluster) == ["Unsafe file system"]


@story()
async def test_an_unsafe_node_comes_last_and_one_that_has_not_reported_is_refused(cluster):
    def described(machine, file_system):
        node = cluster.node(machine)
        support = replace(node.description.replication, file_system=file_system)
        return Put(replace(node, description=replace(node.description, replication=support)))

    (safe, also_safe), unsafe = cluster.stage.machines, cluster.spare()
    starting = cluster.sim.machines["m1"]
    state = cluster.state.with_changes([described(unsafe, "btrfs"), described(starting, "")])
    volume = ReplicatedVolume(id="v", name="other", size=MIN_SIZE, phase="replicated")
    taken = []
    for _ in range(3):
        taken.append(placement.choose(state, volume, taken).id)
    assert set(taken[:2]) == {cluster.node(safe).id, cluster.node(also_safe).id}
    assert taken[2] == cluster.node(unsafe).id
    with pytest.raises(FailedPrecondition, match="has not reported its file system"):
        placement.choose(state, volume, taken)


@story(workers=4)
async def test_a_restore_prefers_a_safe_node_but_takes_any(cluster):
    def target():
        record = cluster.state.volume_on("data", cluster.stage.volume.node_id)
        restoring = replace(record, restore=VolumeRestore(id="r", snapshot="s", taken_at=1))
        return cluster.sim.machines[cluster.state.nodes[Targets(cluster.state).choose([restoring])].hostname]

    await lose_the_current_copy(cluster)
    first = target()
    await use_btrfs(first)
    assert target() is not first
    await use_btrfs(target())
    assert target() is first

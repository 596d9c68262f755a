"""What users do with a replicated volume, on whole daemons."""

import asyncio
import json
from unittest.mock import patch

import pytest

from swarmpy.api.volumes import catalog, replicated
from swarmpy.features.images.feature import Images
from swarmpy.features.images.manager.standby import keep_standby_images
from swarmpy.features.replication.agent.reconciler import Reconciler
from swarmpy.features.replication.plan import metrics, problems
from swarmpy.features.snapshots.plan import selection
from swarmpy.features.snapshots.plan.risks import unprotected_volumes
from swarmpy.manager.leader_loop import LeaderLoop
from swarmpy.manager.parts import ManagerPart
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import reboot
from swarmpy.model.labels.replication import LABEL, MIB
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Repository, SnapshotSettings
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.diagnostics.drain_progress import departures
from swarmpy.plan.problems import survival
from swarmpy.plan.types import run_to_completion
from swarmpy.plan.volumes import replica_notes
from swarmpy.plan.volumes.saved import volume_entries
from swarmpy.sim.workloads.replica_drills import secondary_loses_power
from tests.features.replication.harness import labels, lose_the_current_copy, play, relabel, story


@story(volumes=("data", "wal"))
async def test_a_drain_switches_all_volumes_of_the_task(cluster):
    primary, secondary = cluster.stage.machines
    warnings = await cluster.drain(primary)
    assert f"volume data switches to its copy on node {secondary.name}" in warnings[0]
    await cluster.until(lambda: cluster.stage.machines[0] is secondary, within=5)
    await cluster.stage.expect_writes(5)
    await cluster.until(cluster.is_whole)
    assert cluster.stage.machines == [secondary, primary]
    assert not departures(cluster.state, cluster.node(primary))


@story()
async def test_the_only_current_copy_serves_until_another_is_made(cluster):
    primary, spare = cluster.stage.machines[0], cluster.spare()
    await secondary_loses_power(cluster.stage)
    await cluster.stage.expect_down(cluster.stage.machines[1])
    assert labels(cluster) == ["Down to one copy"]
    spare.kill(power=True)
    await cluster.stage.expect_down(spare)
    task = cluster.task()
    assert any("has the only current copy" in warning for warning in await cluster.drain(primary))
    await asyncio.sleep(30)
    assert cluster.task() == task
    assert "no node can hold another copy" in departures(cluster.state, cluster.node(primary))[-1].error
    spare.start()
    await cluster.until(lambda: cluster.stage.machines[0] is spare)
    await cluster.stage.expect_writes()


@story()
async def test_a_copy_is_replaced_after_ten_minutes(cluster):
    (_, secondary), spare = cluster.stage.machines, cluster.spare()
    await secondary_loses_power(cluster.stage)
    await asyncio.sleep(580)
    assert cluster.stage.machines[1] is secondary
    await cluster.until(lambda: cluster.stage.machines[1] is spare and cluster.is_whole(), within=40)
    secondary.start()
    await cluster.until(lambda: not secondary.replicas.copies and not cluster.stage.volume.discarded)


@story()
async def test_the_copy_of_a_removed_node_is_made_again_where_there_is_room(cluster):
    (primary, secondary), spare = cluster.stage.machines, cluster.spare()
    spare.volumes.free_bytes = MIB
    primary.kill(power=True)
    await cluster.stage.expect_down(primary)
    await cluster.submit(c.RemoveNode(node=cluster.node(primary).id))
    await cluster.until(lambda: "free some space" in cluster.stage.volume.error)
    spare.volumes.free_bytes = 1 << 40
    await cluster.until(cluster.is_whole, within=60)
    assert cluster.stage.machines == [secondary, spare]


@story()
async def test_a_stale_copy_is_used_only_on_request_and_the_newer_one_is_kept(cluster):
    primary, secondary = await lose_the_current_copy(cluster)
    assert f"'swarmpy volume use --node {secondary.name} data'" in cluster.task().status.err
    assert "before the loss" in cluster.task().status.err
    assert labels(cluster) == ["No current copy"]
    cluster.checker.confirmed["data"].clear()
    await cluster.operate("use", "data", cluster.node(secondary))
    await cluster.stage.expect_writes()
    primary.start()
    await cluster.until(cluster.is_whole)
    node_id = cluster.node(primary).id
    assert replicated.render(cluster.state, "data", node_id, "")["state"] == "left behind"
    with pytest.raises(FailedPrecondition, match="may hold data that exists nowhere else"):
        await cluster.submit(replicated.removal(cluster.state, "data", primary.name, force=False))
    assert primary.replicas.copies
    await cluster.submit(replicated.removal(cluster.state, "data", primary.name, force=True))
    await cluster.until(lambda: not primary.replicas.copies and len(cluster.state.replicated_volumes) == 1)


@story()
async def test_an_import_replaces_lost_copies_and_is_replicated_again(cluster):
    async def archive():
        yield b"backup "

    spare = cluster.spare()
    with pytest.raises(FailedPrecondition, match="serves it"):
        await cluster.operate("import_", ImportParams(name="data"), cluster.node(spare), archive(), stop=True)
    _, secondary = await lose_the_current_copy(cluster)
    cluster.checker.confirmed["data"] = {b"backup"}
    await cluster.operate("import_", ImportParams(name="data"), cluster.node(spare), archive(), stop=True)
    await cluster.stage.expect_writes()
    await cluster.until(
        lambda: f"volume rm --force --node {secondary.name} data" in cluster.stage.volume.error
    )
    await cluster.submit(replicated.removal(cluster.state, "data", secondary.name, force=True))
    await cluster.until(cluster.is_whole)
    assert cluster.stage.machines == [spare, secondary]
    await cluster.stage.expect_writes()


@story()
async def test_a_forgotten_volume_does_not_start_empty_beside_a_copy_that_was_left_behind(cluster):
    primary, secondary = await lose_the_current_copy(cluster)
    await cluster.submit(replicated.removal(cluster.state, "data", primary.name, force=True))
    await cluster.until(lambda: "has a copy that was left behind" in cluster.task().status.err)
    primary.start()
    await cluster.until(lambda: not any(copy.mounted for copy in primary.replicas.copies.values()))
    await cluster.until(lambda: cluster.node(primary).status.state is NodeState.READY)
    await cluster.operate("use", "data", cluster.node(primary))
    await cluster.stage.expect_writes()
    await cluster.until(cluster.is_whole)
    assert secondary not in cluster.stage.machines


def test_the_secondary_has_the_image_before_it_is_needed(monkeypatch):
    """The simulator's managers have no store of pushed images, and so lack the part that runs this loop."""
    loop = LeaderLoop("standby-images", keep_standby_images)
    monkeypatch.setattr(Images, "manager_part", lambda *_: ManagerPart(loop))

    async def wait_for_image(cluster):
        await cluster.until(
            lambda: cluster.task().view.container.image in cluster.stage.machines[1].dockerd.images
        )

    play(wait_for_image)


@story(service="notes")
async def test_a_label_converts_a_volume_grows_it_online_and_a_command_converts_it_back(cluster):
    [risk] = [one for one in run_to_completion(survival.each_node(cluster.facts())) if one.name == "notes"]
    assert "swarmpy volume replicate" in risk.fix
    await relabel(cluster, "notes", {LABEL: "data=64M"})
    await cluster.until(lambda: (one := cluster.state.replicated_named("data")) and one.serving)
    await cluster.stage.expect_writes()
    assert "notes" not in [one.name for one in run_to_completion(survival.each_node(cluster.facts()))]
    assert [risk.label for risk in problems.risks(cluster.facts())] == ["Replication is not encrypted"]

    await cluster.until(lambda: cluster.task().status.state is TaskState.RUNNING)
    task = cluster.task().id
    await relabel(cluster, "notes", {LABEL: "data=1G"})
    await cluster.until(lambda: cluster.stage.volume.capacity == 1 << 30)
    assert cluster.task().id == task
    with pytest.raises(FailedPrecondition, match="cannot shrink"):
        await cluster.submit(c.ReplicateVolume(id="", name="data", size=64 * MIB))

    with pytest.raises(FailedPrecondition, match="first remove x-replicated"):
        await cluster.submit(c.ReplicateVolume(id="", name="data", size=0))
    assert "stays replicated" in (await relabel(cluster, "notes", {})).warnings[0]
    await cluster.submit(c.ReplicateVolume(id="", name="data", size=0))
    await cluster.until(lambda: not cluster.state.replicated_volumes.rows)
    await cluster.stage.expect_writes()
    assert not any(machine.replicas.copies for machine in cluster.sim.machines.values())


@story()
async def test_both_copies_are_shown_and_only_the_primary_is_saved_or_exported(cluster):
    old, new = cluster.stage.machines
    await cluster.operate("use", "data", cluster.node(new))
    await cluster.until(lambda: cluster.stage.machines[0] is new and cluster.is_whole())
    await cluster.stage.expect_writes()
    state = cluster.state
    listing = await cluster.call(lambda control: catalog.list_nodes(control, state.nodes))
    replicated.add_copies(state, listing, list(state.nodes), "")
    shown = {
        one.node.hostname: replicated.render(state, "data", one.node.id, "in use") for one in listing.copies
    }
    assert shown[old.name]["summary"] == "secondary, current"
    assert shown[new.name]["summary"].startswith("in use (primary, current, 0% of ")
    [note] = replica_notes.service_notes(0, state, state.service_named("db"))
    assert f"the primary on {new.name} is current and the secondary on {old.name} is current" in note
    gauges = {gauge.name: gauge.value for gauge in metrics.volume_gauges(0, state)}
    assert [value for _, value in gauges["replicated_volume_copy_current"]] == [1, 1]
    assert len({labels["node_id"] for labels, _ in gauges["replicated_volume_copy_current"]}) == 2

    settings = SnapshotSettings(repository=Repository(location="/r", password="p"))
    chosen = selection.select(state, settings, {one.node.id: [one.volume] for one in listing.copies})
    assert (list(chosen.volumes), chosen.errors) == ([("data", cluster.node(new).id)], {})
    with pytest.raises(FailedPrecondition, match="does not serve"):
        await cluster.operate("export", "data", cluster.node(old), None, stop=False)
    with pytest.raises(FailedPrecondition, match="is replicated"):
        await cluster.submit(
            c.MoveVolume(id="m", name="data", node_id=cluster.node(new).id, target=cluster.node(old).id)
        )


@story()
async def test_the_primary_gets_snapshots_before_and_after_a_failover(cluster):
    def is_stored_from(machine):
        entry = volume_entries(cluster.state).get(("data", cluster.node(machine).id))
        return entry is not None and entry.taken_at and not entry.error

    primary, secondary = cluster.stage.machines
    await cluster.until(lambda: is_stored_from(primary), within=200)
    primary.kill(power=True)
    await cluster.until(lambda: is_stored_from(secondary), within=300)
    assert not list(unprotected_volumes(cluster.facts()))


@story()
async def test_removal_needs_an_unused_volume_and_force(cluster):
    with pytest.raises(FailedPrecondition, match="in use by task"):
        await cluster.submit(replicated.removal(cluster.state, "data", "", force=True))
    machines = cluster.stage.machines
    await cluster.submit(c.RemoveService(service=cluster.state.service_named("db").id))
    await cluster.until(lambda: not cluster.state.tasks.rows)
    with pytest.raises(FailedPrecondition, match="use --force"):
        await cluster.submit(replicated.removal(cluster.state, "data", "", force=False))
    await cluster.submit(replicated.removal(cluster.state, "data", "", force=True))
    await cluster.until(lambda: not cluster.state.replicated_volumes.rows)
    assert not cluster.state.volumes.rows
    assert not any(machine.replicas.copies or machine.volumes.content for machine in machines)


@story()
async def test_a_backup_that_lists_a_stale_copy_as_current_promotes_nothing(cluster):
    cluster._backup = cluster.state
    primary, _ = await lose_the_current_copy(cluster)
    await cluster._lose_managers()
    await asyncio.sleep(120)
    assert cluster.stage.volume.unconfirmed
    primary.start()
    await cluster.until(lambda: not cluster.stage.volume.unconfirmed and cluster.is_whole())
    await cluster.stage.expect_writes(30)


async def move_and_make_plain_after_a_backup(cluster):
    """Return the ID of the node that then has the volume `notes`."""

    def volume():
        return cluster.state.replicated_named("notes")

    await cluster._attempt(cluster.convert)
    await cluster.settle()
    cluster._backup = cluster.state
    target = volume().secondary.node_id
    await cluster.operate("use", "notes", cluster.state.nodes[target])
    await cluster.until(lambda: volume().node_id == target)
    await cluster.settle()
    await cluster._attempt(cluster.convert)
    await cluster.until(lambda: not cluster.state.replicated_volumes)
    await cluster.settle()
    return target


@story(service="notes", volumes=("notes",))
async def test_a_volume_that_has_moved_and_become_plain_since_the_backup_is_found(cluster):
    target = await move_and_make_plain_after_a_backup(cluster)
    await cluster._lose_managers()
    await asyncio.sleep(30)
    assert [one.node_id for one in cluster.state.volumes_named("notes") if one.users] == [target]


@story(service="notes", volumes=("notes",))
async def test_a_volume_that_has_moved_and_become_plain_is_found_without_a_running_task(cluster):
    target = await move_and_make_plain_after_a_backup(cluster)
    await cluster.submit(c.RemoveService(service=cluster.state.service_named("notes").id))
    await asyncio.sleep(30)
    await cluster._lose_managers()
    await asyncio.sleep(90)
    assert [one.node_id for one in cluster.state.tasks if one.status.state is TaskState.RUNNING] == [target]


@story()
async def test_a_host_that_shuts_down_hands_over_with_everything_flushed(cluster):
    primary, secondary = cluster.stage.machines
    agent = primary.program_state["node"]._member._agent
    await cluster.sim.loop.spawn(primary.process, agent.stop_tasks())
    assert not any(copy.resource.primary for copy in primary.replicas.copies.values())
    primary.kill(power=True)
    await cluster.stage.expect_writes()
    assert cluster.stage.machines[0] is secondary


@story()
async def test_a_copy_that_returns_alone_after_a_power_cut_is_used_only_on_request(cluster):
    primary, secondary = cluster.stage.machines
    primary.kill(power=True)
    secondary.kill(power=True)
    secondary.start()
    await cluster.until(lambda: f"start node {primary.name}" in cluster.task().status.err)
    assert f"'swarmpy volume use --node {secondary.name} data'" in cluster.task().status.err
    assert labels(cluster) == ["No current copy"]
    await cluster.operate("use", "data", cluster.node(secondary))
    await cluster.stage.expect_writes()


@story()
async def test_a_task_that_was_placed_before_the_primary_reported_gets_the_advice_too(cluster):
    primary, secondary = cluster.stage.machines
    first = cluster.task().id
    primary.kill(power=True)
    secondary.kill(power=True)
    with patch.object(Reconciler, "_send_reports", lambda *_: asyncio.Event().wait()):
        primary.start()
        await cluster.until(lambda: cluster.task().id != first and cluster.task().node_id, 60)
    await cluster.until(lambda: f"start node {secondary.name}" in cluster.task().status.err, 60)
    secondary.start()
    await cluster.stage.expect_writes()


async def plan_reboot(cluster, machine):
    node = cluster.node(machine)
    planned = reboot.Reboot("a", cluster.state.at + 600 * 10**9, "active")
    spec = json.loads(node.spec) | {"Availability": "pause", "Labels": {reboot.LABEL: str(planned)}}
    await cluster.submit(c.UpdateNode(node=node.id, version=node.version, spec=json.dumps(spec)))


@story(volumes=("data", "wal"))
async def test_a_planned_reboot_switches_to_the_other_copy_first(cluster):
    primary, secondary = cluster.stage.machines
    await plan_reboot(cluster, primary)
    assert departures(cluster.state, cluster.node(primary))
    await cluster.until(lambda: cluster.stage.machines[0] is secondary, within=5)
    await cluster.stage.expect_writes(5)
    await cluster.until(lambda: not departures(cluster.state, cluster.node(primary)))
    primary.kill(power=True)
    await cluster.stage.expect_writes()


@story()
async def test_a_planned_reboot_leaves_the_task_with_the_only_current_copy(cluster):
    primary, _ = cluster.stage.machines
    await secondary_loses_power(cluster.stage)
    task = cluster.task()
    await plan_reboot(cluster, primary)
    await asyncio.sleep(30)
    assert cluster.task() == task
    assert not departures(cluster.state, cluster.node(primary))


@story()
async def test_growth_beyond_a_nodes_disk_is_refused(cluster):
    secondary = cluster.stage.machines[1]
    secondary.volumes.free_bytes = 1 << 30
    await asyncio.sleep(30)
    with pytest.raises(FailedPrecondition, match=f"cannot grow on node {secondary.name}: it has no room"):
        await relabel(cluster, "db", {LABEL: "data=2G"})
    with pytest.raises(FailedPrecondition, match="cannot grow"):
        await cluster.submit(c.ReplicateVolume(id="", name="data", size=2 << 30))

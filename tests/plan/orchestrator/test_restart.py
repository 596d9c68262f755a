"""Restart supervisor and task promotion."""

import msgspec
import pytest

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.network.draining import needs_drain
from swarmpy.plan.nodes.liveness import ORPHAN_TIMEOUT
from swarmpy.plan.orchestrator.drain_delay import DRAIN_LABEL
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, PlanHarness, make_node, spec


def started(text: str, *nodes, **options):
    stage = PlanHarness(*(nodes or (make_node("w1"), make_node("w2"))), **options)
    key = stage.create(text)
    stage.run_agents()
    return stage, key


def policy(**fields):
    return {"RestartPolicy": fields}


@pytest.mark.parametrize(
    ("condition", "end", "replaced"),
    [
        ("any", TaskState.COMPLETE, True),
        ("any", TaskState.FAILED, True),
        ("on-failure", TaskState.COMPLETE, False),
        ("on-failure", TaskState.FAILED, True),
        ("on-failure", TaskState.REJECTED, True),
        ("none", TaskState.FAILED, False),
    ],
)
def test_condition(condition, end, replaced):
    stage, key = started(spec("web", template=policy(Condition=condition)))
    [old] = stage.running(key)
    stage.report(old, end)
    assert stage.state.tasks[old.id].desired == TaskState.SHUTDOWN
    assert [task.replaces for task in stage.live(key)] == ([old.id] if replaced else [])


def test_terminated_slot_counts_as_filled_until_an_update():
    stage, key = started(spec("web", 2, template=policy(Condition="none")))
    stage.report(stage.running(key)[0], TaskState.COMPLETE)
    stage.advance(3600)
    assert len(stage.live(key)) == 1
    stage.update(key, spec("web", 2, image="app:2", template=policy(Condition="none")))
    assert len({task.slot for task in stage.tasks(key)}) == 2
    stage.run_agents()
    assert {task.slot for task in stage.running(key)} == {1, 2}


def crash(stage, key):
    """Fail the running task and run its replacement, if any."""
    stage.report(stage.running(key)[0], TaskState.FAILED)
    stage.run_agents()
    stage.advance(5)
    stage.run_agents()


def test_max_attempts_counts_replacements_of_one_spec_version():
    text = spec("web", template=policy(Condition="any", MaxAttempts=2))
    stage, key = started(text, history=1)
    for _ in range(2):
        crash(stage, key)
        assert len(stage.running(key)) == 1
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.live(key) == []
    assert len(stage.tasks(key)) == 3
    stage.update(key, spec("web", image="app:2", template=policy(Condition="any", MaxAttempts=2)))
    stage.run_agents()
    crash(stage, key)
    assert len(stage.running(key)) == 1


@pytest.mark.parametrize("history", [1, 5])
def test_task_that_survived_failed_update_counts_toward_attempts(history):
    """After the rollback, the old version's tasks form one run, because the failed new task ran alongside the
    first of them.
    """
    template, config = policy(MaxAttempts=2), {"Order": "start-first", "FailureAction": "pause"}
    text = spec("web", template=template, UpdateConfig=config)
    stage, key = started(text, history=history)
    first = stage.state.services[key]
    stage.update(key, spec("web", image="broken", template=template, UpdateConfig=config))
    [broken] = [task for task in stage.live(key) if task.spec_version != first.spec_version]
    stage.report(broken, TaskState.FAILED)
    back = {"spec": text, "spec_version": first.spec_version, "update": None}
    stage.put(Put(msgspec.structs.replace(stage.state.services[key], **back)))
    crashes = 0
    while stage.running(key):
        crash(stage, key)
        crashes += 1
    assert crashes == 3


def test_restarts_outside_window_are_not_counted():
    stage, key = started(spec("web", template=policy(MaxAttempts=1, Window=60 * SECOND)))
    crash(stage, key)
    stage.advance(120)
    crash(stage, key)
    assert len(stage.running(key)) == 1
    stage.advance(10)
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.live(key) == []


@pytest.mark.parametrize("replicas", [1, None])
def test_node_loss_and_drain_consume_no_attempts(replicas):
    """Otherwise a few reboots would permanently remove a service from its node."""
    stage, key = started(spec("web", replicas, template=policy(MaxAttempts=3)), make_node("w1"))
    for number in range(6):
        if number % 2:
            stage.set_node("w1", availability="drain")
            stage.run_agents()
            stage.set_node("w1", availability="active")
        else:
            stage.set_node("w1", state=NodeState.DOWN)
            stage.advance(60)
            stage.set_node("w1", state=NodeState.READY)
        stage.run_agents()
        stage.advance(10)
        stage.run_agents()
        assert len(stage.running(key)) == 1


def test_crashes_are_counted_across_drains():
    """Drained tasks must not push crashes out of the limited history."""
    stage, key = started(spec("web", template=policy(MaxAttempts=3)), make_node("w1"), history=1)
    for _ in range(3):
        crash(stage, key)
        for _ in range(4):
            stage.set_node("w1", availability="drain")
            stage.advance(12)
            stage.run_agents()
            stage.set_node("w1", availability="active")
            stage.run_agents()
    assert len(stage.tasks(key)) <= 5
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.live(key) == []


def test_task_that_crashed_at_start_is_rescheduled_on_node_loss():
    stage, key = started(spec("web", template=policy(MaxAttempts=3, Window=120 * SECOND)))
    for _ in range(3):
        crash(stage, key)
    stage.advance(30 * 24 * 3600)
    [task] = stage.running(key)
    stage.set_node(task.node_id.removeprefix("node-"), state=NodeState.DOWN)
    stage.run_agents()
    assert [item.node_id != task.node_id for item in stage.running(key)] == [True]


def test_drain_skips_restart_delay_but_waits_for_old_task():
    stage, key = started(spec("web", 1), make_node("w1"), make_node("w2"))
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), availability="drain")
    [new] = [task for task in stage.live(key) if task.node_id != old.node_id]
    assert (new.desired, new.not_before) == (TaskState.READY, 0)
    stage.report(new, TaskState.READY)
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.live(key)[0].desired == TaskState.RUNNING


def test_draining_the_last_node_leaves_tasks_pending():
    stage, key = started(spec("web", 1), make_node("w1"))
    stage.set_node("w1", availability="drain")
    stage.advance(12)
    stage.run_agents()
    [task] = stage.live(key)
    assert task.status.state == TaskState.PENDING
    assert task.status.err == "no suitable node (1 node not available for new tasks)"
    stage.set_node("w1", availability="active")
    stage.run_agents()
    assert len(stage.running(key)) == 1


def test_stop_timeout_is_one_minute():
    stage, key = started(spec("web", 1))
    stage.now += SECOND
    stage.update(key, spec("web", 1, image="app:2"))
    stage.advance(1)
    stage.pull_images()
    assert stage.plan().wake_at == stage.now + 60 * SECOND
    stage.advance(59)
    assert stage.live(key)[0].desired == TaskState.READY
    stage.advance(1)
    assert stage.live(key)[0].desired == TaskState.RUNNING


def test_stop_timeout_includes_long_grace_period():
    container = {"ContainerSpec": {"Image": "app:1", "StopGracePeriod": 300 * SECOND}}
    stage, key = started(spec("web", 1, template=container))
    stage.now += SECOND
    stage.update(key, spec("web", 1, template=container | {"ForceUpdate": 1}))
    assert stage.plan().wake_at == stage.now + (60 + 290) * SECOND


@pytest.mark.parametrize(("labels", "drain"), [({}, 1), ({DRAIN_LABEL: "600"}, 600)])
def test_stop_timeout_includes_drain_time(labels, drain):
    """The old task runs until all nodes acknowledge and the drain delay elapses; tasks must not overlap."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    networks = {"Networks": [{"Target": stage.create_network("front")}]}
    key = stage.create(spec("web", template=networks, Labels=labels))
    stage.run_agents()
    stage.now += SECOND
    stage.update(key, spec("web", image="app:2", template=networks, Labels=labels))
    stage.advance(1)
    stage.pull_images()
    [new] = stage.live(key)
    [told] = [task for task in explain(stage.state, "web").tasks if task.id == new.id]
    assert any(f"(at most {60 + 10 + drain} s)" in wait for wait in told.waits)
    stage.advance(60 + 10 + drain - 1)
    assert stage.state.tasks[new.id].desired == TaskState.READY
    stage.advance(1)
    assert stage.state.tasks[new.id].desired == TaskState.RUNNING


def test_stop_timeout_omits_drain_time_if_task_never_served():
    """Otherwise an update that fixes a hanging start could wait for an hour."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    networks = {"Networks": [{"Target": stage.create_network("front")}]}
    labels = {"io.swarmpy.drain-delay": "3600"}
    key = stage.create(spec("web", template=networks, Labels=labels))
    stage.now += SECOND
    stage.update(key, spec("web", image="app:2", template=networks, Labels=labels))
    [new] = stage.live(key)
    stage.advance(60)
    assert stage.state.tasks[new.id].desired == TaskState.RUNNING


def test_no_delay_when_the_node_is_down():
    stage, key = started(spec("web", 1, template=policy(Delay=60 * SECOND)))
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.DOWN)
    [new] = stage.live(key)
    assert (new.desired, new.status.state) == (TaskState.RUNNING, TaskState.ASSIGNED)
    stale = stage.state.tasks[old.id]
    assert (stale.desired, stale.status.state) == (TaskState.SHUTDOWN, TaskState.RUNNING)
    # When the node returns, the stale task is shut down and the new one stays in place.
    stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.READY)
    stage.run_agents()
    assert [task.id for task in stage.running(key)] == [new.id]


def test_tasks_are_orphaned_after_a_day_down():
    stage, key = started(spec("web", 1))
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.DOWN)
    stage.now += ORPHAN_TIMEOUT - 1
    assert stage.plan().wake_at == stage.now + 1
    stage.now += 1
    stage.plan()
    assert stage.state.tasks[old.id].status.state == TaskState.ORPHANED


def test_tasks_of_removed_node_are_orphaned_immediately():
    stage, key = started(spec("web", 1))
    [old] = stage.running(key)
    stage.remove_node(old.node_id.removeprefix("node-"))
    assert stage.state.tasks[old.id].status.state == TaskState.ORPHANED
    assert len(stage.live(key)) == 1


def test_nodes_get_one_heartbeat_period_after_leader_change():
    stage, key = started(spec("web", 1))
    [old] = stage.running(key)
    name = old.node_id.removeprefix("node-")
    stage.set_node(name, state=NodeState.UNKNOWN)
    stage.advance(4.9)
    assert stage.state.nodes[old.node_id].status.state == NodeState.UNKNOWN
    stage.advance(0.1)
    assert stage.state.nodes[old.node_id].status.state == NodeState.DOWN


def test_the_enforcer_moves_tasks_off_a_node_that_lost_its_label():
    placement = {"Placement": {"Constraints": ["node.labels.zone==a"]}}
    stage, key = started(
        spec("web", 1, template=placement), make_node("w1", labels={"zone": "a"}), make_node("w2")
    )
    [old] = stage.running(key)
    stage.set_node("w1", labels={})
    stage.advance(12)
    stage.run_agents()
    rejected = stage.state.tasks[old.id]
    assert (rejected.status.state, rejected.status.err) == (
        TaskState.REJECTED, "assigned node no longer meets constraints",
    )  # fmt: skip
    [new] = stage.live(key)
    assert new.not_before <= stage.now, "the restart delay is for crashes"
    assert new.status.err == "no suitable node (scheduling constraints not satisfied on 2 nodes)"


def test_evicted_task_is_drained_and_keeps_its_address_until_stopped():
    """Treating it as terminated would fail requests and could give its container's address to another
    task.
    """
    placement = {"Constraints": ["node.labels.zone==a"]}
    stage = PlanHarness(make_node("w1", labels={"zone": "a"}), make_node("w2", labels={"zone": "a"}))
    stage.create_network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/29"}]})
    networks = [{"Target": "network-small"}]
    key = stage.create(spec("web", 1, template={"Placement": placement, "Networks": networks}))
    stage.run_agents()
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), labels={})
    stage.report(next(task for task in stage.live(key) if task.id != old.id), TaskState.READY)
    going = stage.state.tasks[old.id]
    assert needs_drain(going, TaskState.RUNNING)
    assert going.status.err == "assigned node no longer meets constraints"
    stage.create(spec("greedy", 9, template={"Networks": networks}))
    address = old.networks[0].addresses[0]
    holders = [task.id for task in stage.tasks() if task.networks and address in task.networks[0].addresses]
    assert holders == [old.id]
    stage.advance(6)
    [new] = stage.live(key)
    assert new.desired == TaskState.READY, "it waits for the old one to stop"
    # Status reports do not overwrite the eviction reason.
    stage.report(old, TaskState.RUNNING, "unhealthy")
    assert stage.state.tasks[old.id].status.err == "assigned node no longer meets constraints"
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.state.tasks[old.id].status.state == TaskState.REJECTED
    assert stage.live(key)[0].desired == TaskState.RUNNING


def test_enforcer_evicts_newest_tasks_when_node_shrinks():
    reserve = {"Resources": {"Reservations": {"NanoCPUs": 10**9}}}
    stage, key = started(spec("web", 3, template=reserve), make_node("w1", cpus=4))
    stage.set_node("w1", about={"nano_cpus": 2 * 10**9})
    stage.advance(12)
    stage.run_agents()
    states = sorted(task.status.state.api_name for task in stage.tasks(key))
    assert states == ["pending", "rejected", "running", "running"]


def test_new_constraints_are_applied_by_update_not_enforcer():
    stage, key = started(spec("web", 2), make_node("w1", labels={"zone": "a"}), make_node("w2"))
    tight = spec("web", 2, template={"Placement": {"Constraints": ["node.labels.zone==a"]}})
    stage.update(key, tight)
    assert not [task for task in stage.tasks(key) if task.status.state == TaskState.REJECTED]
    stage.run_agents()
    assert stage.tasks_per_node(key) == {"w1": 2}

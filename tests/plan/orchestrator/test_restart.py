"""The restart supervisor and promotion, case by case."""

from __future__ import annotations

import msgspec
import pytest

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.explain import explain
from swarmpy.plan.liveness import ORPHAN_TIMEOUT
from swarmpy.plan.network.draining import DRAIN_LABEL, needs_drain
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


def test_an_ended_slot_counts_as_filled_until_an_update():
    stage, key = started(spec("web", 2, template=policy(Condition="none")))
    stage.report(stage.running(key)[0], TaskState.COMPLETE)
    stage.advance(3600)
    assert len(stage.live(key)) == 1
    stage.update(key, spec("web", 2, image="app:2", template=policy(Condition="none")))
    assert len({task.slot for task in stage.tasks(key)}) == 2
    stage.run_agents()
    assert {task.slot for task in stage.running(key)} == {1, 2}


def crash(stage, key):
    """Let the running task fail and its replacement run, if there is one."""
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
def test_a_task_that_outlived_a_failing_update_counts_among_those_after_it(history):
    """The update was taken back, and all of the old version's tasks are one run: the failing one between them ran
    beside the first."""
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


def test_a_window_forgets_old_restarts():
    stage, key = started(spec("web", template=policy(MaxAttempts=1, Window=60 * SECOND)))
    crash(stage, key)
    stage.advance(120)
    crash(stage, key)
    assert len(stage.running(key)) == 1
    stage.advance(10)
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.live(key) == []


@pytest.mark.parametrize("replicas", [1, None])
def test_nodes_that_are_lost_or_drained_use_up_no_attempts(replicas):
    """After some reboots a service was gone from its node for good."""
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


def test_drains_between_them_hide_no_crashes():
    """The reaper keeps so many tasks only."""
    stage, key = started(spec("web", template=policy(MaxAttempts=3)), make_node("w1"), history=1)
    for _ in range(3):
        crash(stage, key)
        for _ in range(4):
            stage.set_node("w1", availability="drain")
            stage.run_agents()
            stage.set_node("w1", availability="active")
            stage.run_agents()
    assert len(stage.tasks(key)) <= 5
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.live(key) == []


def test_a_task_that_crashed_at_its_start_is_moved_when_its_node_is_lost():
    stage, key = started(spec("web", template=policy(MaxAttempts=3, Window=120 * SECOND)))
    for _ in range(3):
        crash(stage, key)
    stage.advance(30 * 24 * 3600)
    [task] = stage.running(key)
    stage.set_node(task.node_id.removeprefix("node-"), state=NodeState.DOWN)
    stage.run_agents()
    assert [item.node_id != task.node_id for item in stage.running(key)] == [True]


def test_a_drained_node_is_left_without_delay_but_not_before_the_old_task_stopped():
    stage, key = started(spec("web", 1), make_node("w1"), make_node("w2"))
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), availability="drain")
    [new] = stage.live(key)
    assert new.node_id != old.node_id
    assert (new.desired, new.not_before) == (TaskState.READY, 0)
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.live(key)[0].desired == TaskState.RUNNING


def test_draining_the_last_node_leaves_tasks_pending():
    stage, key = started(spec("web", 1), make_node("w1"))
    stage.set_node("w1", availability="drain")
    stage.run_agents()
    [task] = stage.live(key)
    assert task.status.state == TaskState.PENDING
    assert task.status.err == "no suitable node (1 node not available for new tasks)"
    stage.set_node("w1", availability="active")
    stage.run_agents()
    assert len(stage.running(key)) == 1


def test_a_task_that_does_not_stop_is_waited_for_one_minute():
    stage, key = started(spec("web", 1))
    [old] = stage.running(key)
    stage.now += SECOND
    stage.set_node(old.node_id.removeprefix("node-"), availability="drain")
    assert stage.plan().wake_at == stage.now + 60 * SECOND
    stage.advance(59)
    assert stage.live(key)[0].desired == TaskState.READY
    stage.advance(1)
    assert stage.live(key)[0].desired == TaskState.RUNNING


def test_a_long_grace_period_is_waited_for():
    container = {"ContainerSpec": {"Image": "app:1", "StopGracePeriod": 300 * SECOND}}
    stage, key = started(spec("web", 1, template=container))
    [old] = stage.running(key)
    stage.now += SECOND
    stage.set_node(old.node_id.removeprefix("node-"), availability="drain")
    assert stage.plan().wake_at == stage.now + (60 + 290) * SECOND


@pytest.mark.parametrize(("labels", "drain"), [({}, 1), ({DRAIN_LABEL: "600"}, 600)])
def test_a_task_that_leaves_traffic_first_is_waited_for(labels, drain):
    """It runs on until all balancers know, and then for the drain delay: two tasks ran in one slot."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    networks = {"Networks": [{"Target": stage.create_network("front")}]}
    key = stage.create(spec("web", template=networks, Labels=labels))
    stage.run_agents()
    stage.now += SECOND
    stage.update(key, spec("web", image="app:2", template=networks, Labels=labels))
    [new] = stage.live(key)
    [told] = [task for task in explain(stage.state, "web").tasks if task.id == new.id]
    assert any(f"(at most {60 + 10 + drain} s)" in wait for wait in told.waits)
    stage.advance(60 + 10 + drain - 1)
    assert stage.state.tasks[new.id].desired == TaskState.READY
    stage.advance(1)
    assert stage.state.tasks[new.id].desired == TaskState.RUNNING


def test_a_task_that_never_was_in_traffic_need_not_leave_it():
    """An update that was to mend a start that hangs waited for an hour."""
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
    # The node comes back: the stale task is told to stop, the new one stays where it is.
    stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.READY)
    stage.run_agents()
    assert [task.id for task in stage.running(key)] == [new.id]


def test_a_node_lost_for_a_day_orphans_its_tasks():
    stage, key = started(spec("web", 1))
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.DOWN)
    stage.now += ORPHAN_TIMEOUT - 1
    assert stage.plan().wake_at == stage.now + 1
    stage.now += 1
    stage.plan()
    assert stage.state.tasks[old.id].status.state == TaskState.ORPHANED


def test_a_removed_node_orphans_its_tasks_at_once():
    stage, key = started(spec("web", 1))
    [old] = stage.running(key)
    stage.remove_node(old.node_id.removeprefix("node-"))
    assert stage.state.tasks[old.id].status.state == TaskState.ORPHANED
    assert len(stage.live(key)) == 1


def test_after_a_change_of_leader_nodes_have_one_period():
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
    stage.run_agents()
    rejected = stage.state.tasks[old.id]
    assert (rejected.status.state, rejected.status.err) == (
        TaskState.REJECTED, "assigned node no longer meets constraints",
    )  # fmt: skip
    [new] = stage.live(key)
    assert new.not_before == stage.now + 5 * SECOND
    assert new.status.err == "no suitable node (scheduling constraints not satisfied on 2 nodes)"


def test_a_task_that_the_enforcer_moves_leaves_traffic_before_it_stops_and_keeps_its_address_until_then():
    """It counted as over at once: requests failed, and another task could get the address of its container."""
    placement = {"Constraints": ["node.labels.zone==a"]}
    stage = PlanHarness(make_node("w1", labels={"zone": "a"}), make_node("w2", labels={"zone": "a"}))
    stage.create_network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/29"}]})
    networks = [{"Target": "network-small"}]
    key = stage.create(spec("web", 1, template={"Placement": placement, "Networks": networks}))
    stage.run_agents()
    [old] = stage.running(key)
    stage.set_node(old.node_id.removeprefix("node-"), labels={})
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
    # What the node says meanwhile does not take the reason away.
    stage.report(old, TaskState.RUNNING, "unhealthy")
    assert stage.state.tasks[old.id].status.err == "assigned node no longer meets constraints"
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.state.tasks[old.id].status.state == TaskState.REJECTED
    assert stage.live(key)[0].desired == TaskState.RUNNING


def test_the_enforcer_moves_the_youngest_tasks_off_a_node_that_shrank():
    reserve = {"Resources": {"Reservations": {"NanoCPUs": 10**9}}}
    stage, key = started(spec("web", 3, template=reserve), make_node("w1", cpus=4))
    stage.set_node("w1", about={"nano_cpus": 2 * 10**9})
    stage.run_agents()
    states = sorted(task.status.state.api_name for task in stage.tasks(key))
    assert states == ["pending", "rejected", "running", "running"]


def test_a_tightened_service_moves_by_its_update_not_by_the_enforcer():
    stage, key = started(spec("web", 2), make_node("w1", labels={"zone": "a"}), make_node("w2"))
    tight = spec("web", 2, template={"Placement": {"Constraints": ["node.labels.zone==a"]}})
    stage.update(key, tight)
    assert not [task for task in stage.tasks(key) if task.status.state == TaskState.REJECTED]
    stage.run_agents()
    assert stage.tasks_per_node(key) == {"w1": 2}

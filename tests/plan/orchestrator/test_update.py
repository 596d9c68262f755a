"""Rolling updates, step by step."""

import json

import msgspec
import pytest

from swarmpy.model.commands import UpdateService
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import UpdateStatus
from swarmpy.plan.admission import service as admission
from swarmpy.plan.orchestrator.slots import new_task, retire, with_state
from swarmpy.plan.types import EMPTY_PLAN
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, START, PlanHarness, make_node, spec


def updating(replicas=4, *, nodes=None, to="app:2", **config):
    """Return a running service and its next spec."""
    stage = PlanHarness(*(nodes or (make_node("w1"), make_node("w2"))))
    key = stage.create(spec("web", replicas, UpdateConfig=config))
    stage.run_agents()
    return stage, key, spec("web", replicas, image=to, UpdateConfig=config)


def images(stage, key, state=TaskState.RUNNING):
    return sorted(
        task.view.container.image for task in stage.tasks(key)
        if task.status.state == state and task.desired == TaskState.RUNNING
    )  # fmt: skip


def updated_slots(stage, key):
    """Return the slots that have a task with the current spec."""
    version = stage.state.services[key].spec_version
    return {task.slot for task in stage.live(key) if task.spec_version == version}


def step(stage, key):
    """Report one round of state transitions from the agents."""
    for task in stage.tasks(key):
        state = stage._next_state(stage.state.tasks[task.id]) if task.id in stage.state.tasks else None
        if state is not None:
            stage.report(task, state)


@pytest.mark.parametrize(("parallelism", "first"), [(1, 1), (2, 2), (0, 4)])
def test_parallelism(parallelism, first):
    stage, key, text = updating(Parallelism=parallelism)
    stage.update(key, text)
    assert len(updated_slots(stage, key)) == first
    least = 4
    while images(stage, key) != ["app:2"] * 4:
        least = min(least, len(stage.running(key)))
        step(stage, key)
    assert least == 4 - first


def test_stop_first_starts_the_new_task_only_when_the_old_one_stopped():
    stage, key, text = updating(1, Parallelism=1)
    [old] = stage.running(key)
    stage.update(key, text)
    stage.pull_images()
    [new] = stage.live(key)
    assert (new.desired, new.replaces, new.status.state) == (TaskState.READY, old.id, TaskState.ASSIGNED)
    assert stage.state.tasks[old.id].desired == TaskState.SHUTDOWN
    stage.report(new, TaskState.READY)
    assert stage.state.tasks[new.id].desired == TaskState.READY
    stage.report(old, TaskState.SHUTDOWN)
    assert stage.state.tasks[new.id].desired == TaskState.RUNNING


def test_start_first_keeps_the_old_task_until_the_new_one_runs():
    stage, key, text = updating(2, Parallelism=1, Order="start-first")
    stage.update(key, text)
    assert images(stage, key) == ["app:1", "app:1"]
    [new] = [task for task in stage.live(key) if task.replaces]
    assert new.desired == TaskState.RUNNING
    stage.report(new, TaskState.RUNNING)
    assert stage.state.tasks[new.replaces].desired == TaskState.SHUTDOWN
    assert len(stage.running(key)) == 2
    stage.run_agents()
    assert images(stage, key) == ["app:2", "app:2"]


def test_start_first_survives_a_new_task_that_fails():
    stage, key, text = updating(1, Parallelism=1, Order="start-first", FailureAction="continue")
    [old] = stage.running(key)
    stage.update(key, text)
    [new] = [task for task in stage.live(key) if task.replaces]
    stage.report(new, TaskState.REJECTED, "No such image: app:2")
    assert [task.id for task in stage.running(key)] == [old.id]
    stage.advance(5)
    stage.run_agents()
    assert images(stage, key) == ["app:2"]


def test_start_first_retries_failing_version_after_restart_delay():
    """Without the delay, a nonexistent image would be pulled five times a second indefinitely."""
    stage, key, text = updating(1, Parallelism=1, Order="start-first", FailureAction="continue")
    stage.update(key, text)
    for tries in range(1, 4):
        [new] = [task for task in stage.live(key) if task.replaces]
        stage.report(new, TaskState.REJECTED, "No such image: app:2")
        made = [task for task in stage.tasks(key) if task.replaces]
        assert len(made) == tries
        assert images(stage, key) == ["app:1"]
        assert stage.plan().wake_at == stage.now + 5 * SECOND
        assert not [task for task in stage.live(key) if task.replaces]
        stage.advance(5)
        assert len([task for task in stage.tasks(key) if task.replaces]) == tries + 1
    stage.run_agents()
    assert images(stage, key) == ["app:2"]
    stage.advance(5)
    assert stage.state.services[key].update.state == "completed"


def test_start_first_without_restart_keeps_old_task():
    never = {"RestartPolicy": {"Condition": "none"}}
    config = {"Parallelism": 1, "Order": "start-first", "FailureAction": "continue"}
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 2, template=never, UpdateConfig=config))
    stage.run_agents()
    stage.update(key, spec("web", 2, image="app:2", template=never, UpdateConfig=config))
    [new] = [task for task in stage.live(key) if task.replaces]
    stage.report(new, TaskState.REJECTED, "No such image: app:2")
    stage.advance(60)
    stage.run_agents()
    assert [task.id for task in stage.tasks(key) if task.slot == new.slot and task.replaces] == [new.id]
    assert images(stage, key) == ["app:1", "app:2"]
    stage.advance(60)
    assert stage.state.services[key].update.state == "completed"


def test_delay_is_applied_between_batches():
    stage, key, text = updating(2, Parallelism=1, Delay=10 * SECOND)
    stage.update(key, text)
    stage.run_agents()
    assert images(stage, key) == ["app:1", "app:2"]
    assert stage.plan().wake_at == stage.now + 10 * SECOND
    stage.advance(10)
    stage.run_agents()
    assert images(stage, key) == ["app:2", "app:2"]


def test_status_and_its_messages():
    stage, key, text = updating(1, Parallelism=1)
    assert stage.state.services[key].update is None
    stage.update(key, text)
    status = stage.state.services[key].update
    assert status == UpdateStatus(state="updating", started_at=stage.now, message="update in progress")
    stage.run_agents()
    stage.advance(5)
    status = stage.state.services[key].update
    assert (status.state, status.message) == ("completed", "update completed")
    assert status.completed_at == stage.now


@pytest.mark.parametrize(("delay", "watched"), [(0, 7), (3, 7), (7, 8), (20, 21)])
def test_update_completes_after_last_monitor_period(delay, watched):
    """A waiting client must not see the update complete before the last tasks are running."""
    stage, key, text = updating(2, Parallelism=0, Delay=delay * SECOND, Monitor=7 * SECOND)
    stage.update(key, text)
    stage.run_agents()
    assert images(stage, key) == ["app:2", "app:2"]
    assert stage.state.services[key].update.state == "updating"
    started = stage.now
    while (wake_at := stage.plan().wake_at) is not None:
        assert stage.state.services[key].update.state == "updating"
        stage.now = wake_at
    assert stage.state.services[key].update.state == "completed"
    assert stage.now - started == watched * SECOND


def test_rollback_has_its_own_messages_and_config():
    stage, key, text = updating(3, Parallelism=0)
    first = stage.state.services[key]
    stage.update(key, text)
    stage.run_agents()
    present = stage.state.services[key]
    stage.put(Put(msgspec.structs.replace(
        present, spec=first.spec, spec_version=first.spec_version, previous_spec=present.spec,
        update=UpdateStatus(state="rollback_started", started_at=stage.now, message="manually requested rollback"),
    )))  # fmt: skip
    stage.plan()
    assert len(updated_slots(stage, key)) == 1
    stage.run_agents()
    assert images(stage, key) == ["app:1"] * 3
    stage.advance(5)
    status = stage.state.services[key].update
    assert (status.state, status.message) == ("rollback_completed", "rollback completed")


def test_update_config_applies_after_rollback_completes():
    """A node that was paused during a global service's rollback is later updated with the update config."""
    stage, key, text = updating(1, Order="start-first")
    service = stage.state.services[key]
    done = UpdateStatus(state="rollback_completed", started_at=stage.now, message="rollback completed")
    stage.put(Put(msgspec.structs.replace(service, spec=text, spec_version=99, update=done)))
    stage.plan()
    assert [task.desired for task in stage.live(key)] == 2 * [TaskState.RUNNING]


@pytest.mark.parametrize("both", [False, True])
def test_failed_task_on_paused_node_does_not_block_update(both):
    """The update must not wait for a terminated new task that remains next to the old one."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    config = {"Parallelism": 1, "Order": "start-first", "FailureAction": "continue"}
    key = stage.create(spec("web", None, UpdateConfig=config))
    stage.run_agents()
    stage.update(key, spec("web", None, image="app:2", UpdateConfig=config))
    [new] = [task for task in stage.live(key) if task.replaces]
    name = new.node_id.removeprefix("node-")
    stage.set_node(name, availability="pause")
    here = [task for task in stage.live(key) if task.node_id == new.node_id]
    ended = here if both else [new]  # as after an Engine restart: one report covers both
    stage.put(*(Put(with_state(task, stage.now, TaskState.FAILED, "ended")) for task in ended))
    for _ in range(3):
        stage.advance(10)
        stage.run_agents()
    assert images(stage, key) == (["app:2"] if both else ["app:1", "app:2"])
    assert stage.state.services[key].update.state == "completed"
    stage.set_node(name, availability="active")
    stage.advance(10)  # the restart policy's delay
    stage.run_agents()
    assert images(stage, key) == ["app:2", "app:2"]


def test_lost_task_on_paused_node_does_not_block_update():
    """The task was lost with its host before it ran, and cannot be replaced there."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    config = {"Parallelism": 1}
    key = stage.create(spec("web", None, UpdateConfig=config))
    stage.run_agents()
    stage.update(key, spec("web", None, image="app:2", UpdateConfig=config))
    [new] = [task for task in stage.live(key) if task.replaces]
    name = new.node_id.removeprefix("node-")
    old = stage.state.tasks[new.replaces]
    stage.set_node(name, availability="pause")
    stage.put(*(Put(with_state(task, stage.now, TaskState.SHUTDOWN, "shutdown")) for task in (old, new)))
    for _ in range(3):
        stage.advance(10)
        stage.run_agents()
    assert images(stage, key) == ["app:2"]
    assert stage.state.services[key].update.state == "completed"
    stage.set_node(name, availability="active")
    stage.advance(10)
    stage.run_agents()
    assert images(stage, key) == ["app:2", "app:2"]


def test_attempt_from_earlier_update_is_ignored():
    """After a rollback and a new update, an earlier failure of that version must not mark the in-flight slot
    as done and let the next slot start.
    """
    stage, key, text = updating(2, Parallelism=1)
    [old] = [task for task in stage.live(key) if task.slot == 1]
    status = UpdateStatus(state="updating", started_at=stage.now + SECOND, message="update in progress")
    service = msgspec.structs.replace(stage.state.services[key], spec=text, spec_version=99, update=status)
    made = [
        new_task(stage.now, stage.state, service, 1, origin=reason, replaces=old.id)
        for reason in ("then", "now")
    ]
    tried, present = (
        msgspec.structs.replace(task, node_id=old.node_id, created_at=stage.now + count)
        for count, task in enumerate(made, 1)
    )
    tried = retire(with_state(tried, stage.now, TaskState.FAILED, "ended"), stage.now)
    ended = retire(with_state(old, stage.now, TaskState.SHUTDOWN, "shutdown"), stage.now)
    present = with_state(present, stage.now, TaskState.STARTING, "starting")
    stage.put(*map(Put, (service, ended, tried, present)))
    stage.advance(2)
    assert updated_slots(stage, key) == {1}
    stage.run_agents()
    assert images(stage, key) == ["app:2"] * 2


def test_paused_update_does_not_proceed():
    stage, key, text = updating(2, Parallelism=1)
    stage.update(key, text)
    stage.pull_images()
    present = stage.state.services[key]
    paused = msgspec.structs.replace(present.update, state="paused", message="update paused")
    stage.put(Put(msgspec.structs.replace(present, update=paused)))
    stage.run_agents()
    assert images(stage, key) == ["app:1", "app:2"]


def fail(stage, key, *others, seconds=0.0):
    """Fail the new tasks of app:2 and `others`, running ones after `seconds`. Other tasks proceed
    normally.
    """
    for _ in range(40):
        moves = [(task, stage._next_state(task)) for task in stage.tasks(key)]
        moves = [(task, state) for task, state in moves if state is not None]
        if not moves:
            return
        for task, state in moves:
            present = stage.state.tasks.get(task.id)
            if present is None or stage._next_state(present) != state:
                continue
            if state != TaskState.RUNNING or present.view.container.image not in ("app:2", *others):
                stage.report(task, state)
                continue
            if seconds:
                stage.report(task, TaskState.RUNNING)
                stage.advance(seconds)
            stage.report(task, TaskState.FAILED, "task: non-zero exit (1)")
    raise AssertionError("the update does not converge")


@pytest.mark.parametrize("seconds", [0.0, 1.0])
def test_failing_update_pauses_at_first_failure(seconds):
    """Otherwise a wrong tag would take down the whole service slot by slot, and the update would complete."""
    stage, key, text = updating(6, Parallelism=1, Delay=10 * SECOND)
    stage.update(key, text)
    fail(stage, key, seconds=seconds)
    for _ in range(20):
        stage.advance(20)
        fail(stage, key, seconds=seconds)
    assert len(stage.running(key)) == 5
    status = stage.state.services[key].update
    assert status.state == "paused"
    assert status.message.startswith("update paused due to failure or early termination of task ")
    stage.update(key, spec("web", 6, image="app:3", UpdateConfig={"Parallelism": 2}))
    stage.run_agents()
    assert images(stage, key) == ["app:3"] * 6


def test_repeating_a_paused_update_starts_over():
    """The failure that paused it must not pause it again after each slot."""
    stage, key, text = updating(6, Parallelism=1)
    stage.update(key, text)
    fail(stage, key)
    assert stage.state.services[key].update.state == "paused"
    stage.run_agents()
    stage.advance(10)
    stage.run_agents()
    stage.update(key, text)
    stage.run_agents()
    stage.advance(10)
    assert images(stage, key) == ["app:2"] * 6
    assert stage.state.services[key].update.state == "completed"


@pytest.mark.parametrize("attempts", [0, 1])
def test_repeated_update_counts_only_its_own_failures(attempts):
    """With old tasks still running, a failure before the pause must neither mask later failures nor use up
    the restart attempts of the repeated update.
    """
    template = {"RestartPolicy": {"MaxAttempts": attempts}}
    config = {"Parallelism": 1, "Order": "start-first"}
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 2, template=template, UpdateConfig=config))
    stage.run_agents()
    for times in range(1, 5):
        stage.update(key, spec("web", 2, image="app:2", template=template, UpdateConfig=config))
        [new] = [task for task in stage.live(key) if task.replaces]
        stage.advance(10)
        assert [task.id for task in stage.live(key) if task.replaces] == [new.id], "one at a time"
        stage.report(new, TaskState.REJECTED, "No such image: app:2")
        stage.advance(10)
        assert images(stage, key) == ["app:1", "app:1"]
        assert stage.state.services[key].update.state == "paused", times


def rolled_back(stage, key):
    """Roll back the last change manually."""
    service = stage.state.services[key]
    command = UpdateService(service=key, version=service.version, spec=service.spec, rollback="previous")
    changes, _ = admission.update(stage.now, stage.state, command)
    stage.put(*changes)
    stage.now += SECOND // 10
    stage.plan()


def test_reused_version_is_paced_by_its_new_tasks():
    """With a short history, the version's earlier tasks must not count as updated slots, or the whole service
    would be updated at once.
    """
    stage = PlanHarness(make_node("w1"), make_node("w2"), history=1)
    config = {"Parallelism": 1}
    key = stage.create(spec("web", 3, UpdateConfig=config, RollbackConfig=config))
    stage.run_agents()
    stage.update(key, spec("web", 3, image="app:2", UpdateConfig=config, RollbackConfig=config))
    stage.pull_images()
    [first] = [task for task in stage.live(key) if task.replaces]
    rolled_back(stage, key)
    [between] = [task for task in stage.live(key) if task.replaces]
    rolled_back(stage, key)
    stage.report(between, TaskState.SHUTDOWN)
    stage.report(first, TaskState.SHUTDOWN)
    assert updated_slots(stage, key) == {first.slot}
    stage.run_agents()
    assert images(stage, key) == ["app:2"] * 3


def test_old_crashes_do_not_fail_a_rollback():
    stage, key, text = updating(3, Parallelism=1, FailureAction="rollback")
    for _ in range(6):
        for task in stage.running(key):
            stage.report(task, TaskState.FAILED)
        stage.run_agents()
        stage.advance(5)
        stage.run_agents()
    stage.advance(30 * 24 * 3600)
    stage.update(key, text)
    fail(stage, key)
    stage.run_agents()
    stage.advance(10)
    assert images(stage, key) == ["app:1"] * 3
    assert stage.state.services[key].update.state == "rollback_completed"


def test_node_loss_does_not_fail_an_update():
    """When the node returns, it reports the container that died with it as failed."""
    stage, key, text = updating(4, nodes=(make_node("w1"), make_node("w2"), make_node("w3")), Parallelism=1)
    stage.update(key, text)
    while not (begun := [task for task in stage.live(key) if task.view.container.image == "app:2"
                         and task.status.state >= TaskState.ASSIGNED]):  # fmt: skip
        step(stage, key)
    name = begun[0].node_id.removeprefix("node-")
    stage.set_node(name, state=NodeState.DOWN)
    stage.run_agents()
    stage.set_node(name, state=NodeState.READY)
    stage.report(begun[0], TaskState.FAILED, "task: non-zero exit (255)")
    stage.run_agents()
    stage.advance(10)
    assert images(stage, key) == ["app:2"] * 4
    assert stage.state.services[key].update.state == "completed"


def test_failure_after_monitor_period_does_not_fail_the_update():
    stage, key, text = updating(2, Parallelism=1, Monitor=5 * SECOND)
    stage.update(key, text)
    stage.run_agents()
    stage.advance(5)
    for task in stage.running(key):
        stage.report(task, TaskState.FAILED)
    assert stage.state.services[key].update.state == "completed"
    stage.update(key, spec("web", 2, image="app:3", UpdateConfig={"Delay": 60 * SECOND, "Parallelism": 1}))
    stage.run_agents()
    stage.advance(6)
    [task] = [item for item in stage.running(key) if item.view.container.image == "app:3"]
    stage.report(task, TaskState.FAILED)
    assert stage.state.services[key].update.state == "updating"


def test_max_failure_ratio():
    stage, key, text = updating(4, Parallelism=1, MaxFailureRatio=0.25)
    stage.update(key, text)
    fail(stage, key)
    assert len(stage.running(key)) == 2
    assert stage.state.services[key].update.state == "paused"


def test_failure_action_continue():
    stage, key, text = updating(3, Parallelism=1, FailureAction="continue")
    stage.update(key, text)
    fail(stage, key)
    assert images(stage, key) == []
    assert stage.state.services[key].update.state == "updating"


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
@pytest.mark.parametrize("attempts", [0, 2])
@pytest.mark.parametrize("replicas", [4, None])
def test_failing_slot_does_not_block_others(order, attempts, replicas):
    """With failure action `continue`, the update must pass a failed task whose old task still runs."""
    template = {"RestartPolicy": {"MaxAttempts": attempts}}
    config = {"Parallelism": 1, "Order": order, "FailureAction": "continue"}
    stage = PlanHarness(*(make_node(name) for name in ("w1", "w2", "w3", "w4")))
    key = stage.create(spec("web", replicas, template=template, UpdateConfig=config))
    stage.run_agents()
    bad = min((task.slot, task.node_id) for task in stage.running(key))[1]
    stage.update(key, spec("web", replicas, image="app:2", template=template, UpdateConfig=config))
    for _ in range(60):
        for task in stage.live(key):
            if task.spec_version == stage.state.services[key].spec_version and task.node_id == bad:
                stage.report(task, TaskState.REJECTED, "No such image: app:2")
        step(stage, key)
        stage.advance(1)
    assert images(stage, key).count("app:2") >= 3


def test_update_retains_each_slots_completion_time():
    """A crash loop must not push a slot's first new task out of the history. That would roll back a service
    that fails after two minutes, and restart the update delay with each crash.
    """
    config = {"Parallelism": 1, "Delay": 60 * SECOND, "FailureAction": "rollback"}
    stage, key, text = updating(4, **config)
    stage.update(key, text)
    for second in range(300):
        stage.run_agents()
        for task in stage.running(key):
            if second > 120 and task.slot == 1:
                stage.report(task, TaskState.FAILED, "task: non-zero exit (1)")
        stage.advance(1)
    status = stage.state.services[key].update
    assert (status.state, updated_slots(stage, key)) == ("completed", {1, 2, 3, 4}), status.message


def test_failure_action_rollback():
    stage, key, text = updating(4, Parallelism=1, FailureAction="rollback")
    stage.update(key, text)
    fail(stage, key)
    stage.run_agents()
    stage.advance(10)
    stage.run_agents()
    stage.advance(10)
    service = stage.state.services[key]
    assert images(stage, key) == ["app:1"] * 4
    assert service.view.task_template.container.image == "app:1"
    assert (service.update.state, service.previous_spec) == ("rollback_completed", "")


@pytest.mark.parametrize("event", ["exit", "node down", "drain"])
def test_failure_action_applies_if_the_old_task_is_replaced_as_the_update_arrives(event):
    stage, key, text = updating(1, FailureAction="rollback")
    [old] = stage.running(key)
    planner, stage.planner = stage.planner, lambda *_: EMPTY_PLAN  # one plan sees both
    stage.update(key, text)
    if event == "exit":
        stage.report(old, TaskState.FAILED, "task: non-zero exit (1)")
    else:
        change = {"availability": "drain"} if event == "drain" else {"state": NodeState.DOWN}
        stage.set_node(old.node_id.removeprefix("node-"), **change)
    stage.planner = planner
    stage.plan()
    stage.advance(5)
    stage.run_agents()
    [new] = stage.running(key)
    assert new.view.container.image == "app:2"
    stage.report(new, TaskState.FAILED, "task: non-zero exit (1)")
    stage.advance(5)
    stage.run_agents()
    assert images(stage, key) == ["app:1"]


def test_rollback_proceeds_without_further_events():
    never = {"RestartPolicy": {"Condition": "none"}}
    stage = PlanHarness(make_node("w1"))
    config = {"FailureAction": "rollback"}
    key = stage.create(spec("web", 2, template=never, UpdateConfig=config))
    stage.run_agents()
    stage.update(key, spec("web", 1, image="app:2", template=never, UpdateConfig=config))
    stage.run_agents()
    [new] = stage.live(key)
    assert stage.report(new, TaskState.FAILED, "task: non-zero exit (1)").wake_at == stage.now
    assert stage.state.services[key].update.state == "rollback_started"
    stage.plan()
    assert len(stage.live(key)) == 2


def test_failing_rollback_pauses():
    stage, key, text = updating(2, Parallelism=1, FailureAction="rollback")
    stage.update(key, text)
    fail(stage, key, "app:1")
    status = stage.state.services[key].update
    assert status.state == "rollback_paused"
    assert status.message.startswith("rollback paused due to failure or early termination of task ")


def test_drain_does_not_fail_an_update():
    stage, key, text = updating(2, Parallelism=1)
    stage.update(key, text)
    step(stage, key)
    stage.set_node("w1", availability="drain")
    stage.run_agents()
    assert images(stage, key) == ["app:2"] * 2
    assert stage.state.services[key].update.state == "updating"


def test_scale_up_tasks_are_outside_the_update():
    stage, key, _ = updating(2, Parallelism=1)
    stage.update(key, spec("web", 4, image="app:2", UpdateConfig={"Parallelism": 1}))
    fresh = [task for task in stage.live(key) if task.slot in (3, 4)]
    assert [task.view.container.image for task in fresh] == ["app:2", "app:2"]
    assert len(updated_slots(stage, key) & {1, 2}) == 1
    stage.run_agents()
    assert images(stage, key) == ["app:2"] * 4


@pytest.mark.parametrize(
    "change",
    [
        {"UpdateConfig": {"Parallelism": 3}},
        {"Labels": {"a": "b"}},
        {"RollbackConfig": {"Parallelism": 3}},
    ],
)
def test_changes_outside_template_restart_nothing(change):
    stage, key, _ = updating(2)
    before = {task.id for task in stage.running(key)}
    raw = json.loads(stage.state.services[key].spec) | change
    stage.update(key, json.dumps(raw))
    assert {task.id for task in stage.running(key)} == before
    assert stage.state.services[key].update is None


def test_port_change_restarts_every_task():
    stage, key, _ = updating(2)
    before = {task.id for task in stage.running(key)}
    raw = json.loads(stage.state.services[key].spec) | {"EndpointSpec": {"Ports": [{"TargetPort": 80}]}}
    stage.update(key, json.dumps(raw))
    stage.run_agents()
    assert not before & {task.id for task in stage.running(key)}


def test_placement_change_moves_only_tasks_that_no_longer_fit():
    stage, key, _ = updating(2, nodes=(make_node("w1", labels={"zone": "a"}), make_node("w2")))
    stays = {task.id for task in stage.running(key) if task.node_id == "node-w1"}
    stage.update(key, spec("web", 2, template={"Placement": {"Constraints": ["node.labels.zone==a"]}}))
    stage.run_agents()
    assert stays < {task.id for task in stage.running(key)}
    assert stage.tasks_per_node(key) == {"w1": 2}


def test_nulls_in_a_spec_are_no_change():
    stage, key, _ = updating(1)
    [old] = stage.running(key)
    raw = json.loads(stage.state.services[key].spec)
    raw["TaskTemplate"]["Networks"] = None
    stage.update(key, json.dumps(raw))
    assert [task.id for task in stage.running(key)] == [old.id]


def test_equivalent_spec_encodings_are_no_change():
    """Go clients omit empty fields and others send them; scaling must not restart tasks because of that."""
    template = {
        "ContainerSpec": {"Image": "app:1", "Mounts": [], "Env": []},
        "Placement": {"Constraints": []},
    }
    stage = PlanHarness(make_node("w1"))
    key = stage.create(spec("web", 2, template=template))
    stage.run_agents()
    before = {task.id for task in stage.running(key)}
    stage.update(key, spec("web", 3, template={"ContainerSpec": {"Image": "app:1"}, "Placement": {}}))
    stage.run_agents()
    assert before < {task.id for task in stage.running(key)}
    assert stage.state.services[key].update is None


def test_update_replaces_pending_tasks():
    reserve = {"Resources": {"Reservations": {"NanoCPUs": 9 * 10**9}}}
    stage = PlanHarness(make_node("w1"))
    key = stage.create(spec("web", 1, template=reserve))
    [waiting] = stage.live(key)
    stage.update(key, spec("web", 1))
    [new] = stage.live(key)
    assert stage.state.tasks[waiting.id].status.state == TaskState.SHUTDOWN
    assert (new.status.state, new.desired) == (TaskState.ASSIGNED, TaskState.RUNNING)


def test_global_service_rolling_update():
    stage = PlanHarness(make_node("w1"), make_node("w2"), make_node("w3"))
    key = stage.create(spec("agent", None, UpdateConfig={"Parallelism": 1}))
    stage.run_agents()
    stage.update(key, spec("agent", None, image="app:2", UpdateConfig={"Parallelism": 1}))
    assert len([task for task in stage.live(key) if task.replaces]) == 1
    stage.run_agents()
    assert images(stage, key) == ["app:2"] * 3
    assert stage.tasks_per_node(key) == {"w1": 1, "w2": 1, "w3": 1}


def test_a_second_update_cancels_the_first():
    stage, key, text = updating(3, Parallelism=1)
    stage.update(key, text)
    stage.now = START + SECOND
    stage.update(key, spec("web", 3, image="app:3", UpdateConfig={"Parallelism": 1}))
    stage.run_agents()
    assert images(stage, key) == ["app:3"] * 3
    assert all(len([task for task in stage.live(key) if task.slot == slot]) == 1 for slot in (1, 2, 3))


def test_superseded_start_first_update_leaves_no_extra_task():
    stage, key, text = updating(2, Parallelism=1, Order="start-first")
    stage.update(key, text)
    [new] = [task for task in stage.live(key) if task.replaces]
    stage.update(key, spec("web", 2, image="app:3", UpdateConfig={"Parallelism": 1}))
    [third] = [task for task in stage.live(key) if task.view.container.image == "app:3"]
    other = next(task for task in stage.live(key) if task.slot != third.slot)
    stage.run_agents()
    assert images(stage, key) == ["app:3", "app:3"]
    assert stage.state.tasks[new.id].desired == TaskState.SHUTDOWN
    assert stage.state.tasks[other.id].desired == TaskState.SHUTDOWN


@pytest.mark.parametrize("lost", ["w1", "w2", "w3"])
def test_update_proceeds_with_one_unschedulable_replica(lost):
    """Capacity released by the update must go to the new task, not the pending old one, or the update
    stalls.
    """
    one_each = {"Placement": {"MaxReplicas": 1}}
    stage = PlanHarness(make_node("w1"), make_node("w2"), make_node("w3"))
    key = stage.create(spec("web", 3, template=one_each))
    stage.run_agents()
    stage.set_node(lost, state=NodeState.DOWN)
    stage.advance(10)
    stage.update(key, spec("web", 3, image="app:2", template=one_each))
    stage.run_agents()
    assert [task.view.container.image for task in stage.running(key)] == ["app:2"] * 2
    stage.set_node(lost, state=NodeState.READY)
    stage.run_agents()
    assert [task.view.container.image for task in stage.running(key)] == ["app:2"] * 3


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_node_without_engine_does_not_block_global_update(order):
    stage = PlanHarness(*map(make_node, ("w1", "w2", "w3", "w4")))
    key = stage.create(spec("agent", None))
    stage.run_agents()
    for name in ("w1", "w2", "w3", "w4"):
        stage.set_node(name, about={"problem": "the container engine has not answered"})
        stage.update(
            key, spec("agent", None, image=f"app:{name}", UpdateConfig={"Parallelism": 1, "Order": order})
        )
        stage.run_agents()
        new = [task for task in stage.running(key) if task.view.container.image == f"app:{name}"]
        assert {task.node_id for task in new} == {
            f"node-{item}" for item in ("w1", "w2", "w3", "w4") if item != name
        }
        stage.set_node(name, about={"problem": ""})
        stage.run_agents()
        assert {task.view.container.image for task in stage.running(key)} == {f"app:{name}"}

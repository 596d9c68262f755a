"""When a checkpoint is taken, put back and given up, with the node's answers given by the test."""

import pytest

from swarmpy.features.checkpoints.plan import lifecycle, steps
from swarmpy.features.checkpoints.plan.problems import checkpoint_problems
from swarmpy.features.data_rollback.plan import services
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.disks import FILLING, FULL, DiskPressure
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.model.labels.checkpoints import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.pipeline.reconcile import Planner
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.releases import local_copies
from swarmpy.plan.volumes import checkpoints, replicas
from tests.features.rules import RULES
from tests.plan.harness import SECOND, spec
from tests.plan.orchestrator.routed_site import BIND, ROUTE, VOLUME, Site

DAY = 24 * 3600


class Forge(Site):
    def __init__(self, affinity="auto", **config):
        super().__init__(mount=VOLUME, affinity=affinity, **config)
        self.planner = Planner().plan
        self.node = self.newest().node_id.removeprefix("node-")

    def submit(self, command):
        self.now += 1000
        changes, result = admit(self.now, self.state, command, {}, RULES)
        self.put(*changes)
        self.advance(0)
        self.survey()
        return " ".join(result.warnings)

    def advance(self, seconds):
        super().advance(seconds)
        self.plan()
        for item in self.state.checkpoints:
            if lifecycle.advance(self.now, self.state, item):
                self.submit(c.AdvanceCheckpoint(id=item.id))
                return

    def report(self, task, state, err=""):
        self.submit(c.ReportTasks(node=task.node_id, statuses=((task.id, TaskStatus(state=state, err=err)),)))

    def push(self, image, labels=None):
        template = {"ContainerSpec": {"Image": image, "Mounts": self.mounts}}
        text = spec("web", template=template, Labels={ROUTES_LABEL: ROUTE} | (labels or {}), **self.config)
        return self.submit(c.UpdateService(service="web", version=self.service.version, spec=text))

    @property
    def checkpoint(self):
        return checkpoints.of_service(self.state, "web")

    @property
    def step(self):
        return steps.due(self.state, self.checkpoint)

    def answer(self, action, **outcome):
        assert self.step.action == action
        self.submit(c.AdvanceCheckpoint(id=self.checkpoint.id, step=self.step, **outcome))

    def startable(self):
        """Return the images that a node is told to run."""
        assigned = (one for one in self.live("web") if one.status.state >= TaskState.ASSIGNED)
        return [
            one.view.container.image
            for one in assigned
            if build_assignment(one, self.service, self.state).desired is TaskState.RUNNING
        ]

    def stop_retired(self):
        for task in self.tasks():
            if task.desired > TaskState.RUNNING >= task.status.state:
                self.report(task, TaskState.SHUTDOWN)

    def begin_trial(self, image="app:2"):
        old = self.startable()
        self.push(image)
        self.pull_images()
        assert self.startable() == old
        self.answer("precopy")
        self.report(self.newest(), TaskState.READY)
        assert self.step is None, "the old task has not stopped"
        self.stop_retired()
        assert self.startable() == []
        self.answer("complete")
        assert self.startable() == [image]
        return self

    def fail(self):
        self.crash(self.newest())
        self.stop_retired()
        return self

    def serve(self):
        self.advance(10)
        self.start(self.newest())
        self.advance(10)
        return self

    def problems(self):
        facts = Facts(self.now, self.now, self.state, None, frozenset(), {})
        return [problem.label for problem in checkpoint_problems(facts)]


@pytest.mark.parametrize(
    "settings", [{}, {"FailureAction": "rollback"}, {"Order": "start-first"}, {"affinity": "preferred"}]
)
def test_the_old_version_starts_only_once_its_data_is_back(settings):
    site = Forge(**settings).begin_trial().fail()
    site.advance(DAY * 2)
    assert (site.service.update.state, site.startable()) == ("updating", [])
    assert not site.step.requested
    site.answer("restore")
    assert (site.service.update.state, site.startable()) == ("rollback_started", ["app:1"])
    assert site.problems() == ["Data put back after a failed update"]


@pytest.mark.parametrize(("action", "state"), [("pause", "paused"), ("continue", "completed")])
def test_an_explicit_action_keeps_its_meaning_until_a_rollback(action, state):
    site = Forge(FailureAction=action).begin_trial().fail()
    site.advance(DAY * 2)
    assert (site.service.update.state, site.startable(), site.step) == (state, ["app:2"], None)
    site.push("app:1")
    site.stop_retired()
    assert site.startable() == []
    site.answer("restore")
    assert site.startable() == ["app:1"]


@pytest.mark.parametrize(("action", "state"), [("", "paused"), ("rollback", "rollback_started")])
def test_a_refusal_leaves_the_failure_action_and_names_the_command(action, state):
    site = Forge(FailureAction=action).begin_trial().fail()
    site.answer("restore", refusal="a client has connected")
    assert site.service.update.state == state
    assert "swarmpy service restore web" in site.service.update.message
    assert site.problems() == ["Data may have been migrated"]
    chosen, spec = services.from_checkpoint(site.state, site.service)
    assert ([one.copy for one in chosen.restores], checkpoints.image_of(spec)) == (
        [site.checkpoint.number],
        "app:1",
    )


def hold_briefly(site):
    node = site.checkpoint.node_id
    site.submit(c.HoldVolume(name="data", node_id=node, holder="import", ttl=SECOND))
    site.stop_retired()
    site.submit(c.ReleaseVolume(names=("data",), node_id=node, holder="import"))


@pytest.mark.parametrize(
    ("source", "is_undone"),
    [
        ("/etc/localtime", True),
        ("/usr/share/zoneinfo/Europe/Oslo", True),
        ("/etc", False),
        ("/var/log", False),
        ("/srv/app.db", False),
    ],
)
def test_only_a_system_file_may_be_writable_beside_the_copied_data(source, is_undone):
    site = Forge()
    site.mounts = [VOLUME, {"Type": "bind", "Source": source, "Target": "/etc/localtime"}]
    site.begin_trial().fail()
    assert (site.checkpoint.phase == "restoring") == is_undone


def add_a_bind(site):
    site.mounts = [VOLUME, BIND | {"Target": "/sockets"}]
    site.push("app:3")
    site.stop_retired()


@pytest.mark.parametrize("expose", [lambda site: site.start(site.newest()), hold_briefly, add_a_bind])
def test_the_node_is_not_even_asked_once_the_data_was_exposed(expose):
    site = Forge().begin_trial()
    expose(site)
    site.fail()
    assert (site.service.update.state, site.checkpoint.phase, site.step) == ("paused", "kept", None)


def test_a_failover_ends_the_restore():
    site = Forge().begin_trial().fail()
    stale = c.AdvanceCheckpoint(id=site.checkpoint.id, step=site.step)
    [other] = (node.id for node in site.state.nodes if node.id != site.checkpoint.node_id)
    site.put(*replicas.move_record(site.state, "data", site.checkpoint.node_id, other))
    site.submit(stale)
    assert (site.service.update.state, site.checkpoint.phase) == ("paused", "kept")
    with pytest.raises(FailedPrecondition, match=r"is only on node .*, which the volume has left"):
        services.from_checkpoint(site.state, site.service)


def test_what_an_abandoned_restore_has_replaced_is_held_until_a_snapshot_has_it():
    site = Forge().begin_trial().fail()
    node_id, number = site.checkpoint.node_id, int(site.checkpoint.suffix)
    [other] = (node.id for node in site.state.nodes if node.id != node_id)
    site.put(*replicas.move_record(site.state, "data", node_id, other))
    site.submit(c.AdvanceCheckpoint(id=site.checkpoint.id))
    assert ("data", number) in local_copies.on_node(site.state, node_id).copies
    site.put(lifecycle.enter(site.state.at, site.checkpoint, "discarding"))
    [checkpoint] = site.state.checkpoints
    site.submit(c.AdvanceCheckpoint(id=checkpoint.id, step=steps.due(site.state, checkpoint)))
    assert not site.state.checkpoints.rows
    assert site.state.snapshots[checkpoint.replaced_id].local_keys == [("data", node_id)]
    assert ("data", number) in local_copies.on_node(site.state, node_id).copies


def test_a_restore_of_unknown_outcome_keeps_tasks_off_the_volume():
    site = Forge().begin_trial().fail()
    site.answer("restore", error="no answer")
    site.set_node(site.node, state=NodeState.DOWN)
    site.advance(3600)
    site.set_node(site.node, state=NodeState.READY)
    assert (site.startable(), site.problems()) == ([], ["Data cannot be put back"])
    site.answer("restore")
    assert site.startable() == ["app:1"]


def test_an_image_that_arrives_during_a_restore_gets_its_own_checkpoint():
    site = Forge().begin_trial().fail()
    site.push("app:3")
    site.answer("restore")
    assert (site.checkpoint.phase, site.checkpoint.image, site.startable()) == ("copying", "app:1", [])
    assert site.newest().view.container.image == "app:3"


def test_the_copy_for_a_failed_release_stays_until_a_version_serves():
    site = Forge().begin_trial().fail()
    site.answer("restore", refusal="a client has connected")
    key = site.checkpoint.id
    site.advance(DAY * 7)
    assert "no new copy replaces" in site.push("app:3")
    site.stop_retired()
    site.serve().advance(DAY - 60)
    assert site.checkpoint.id == key
    site.advance(120)
    assert site.checkpoint is None


def test_the_copy_stays_for_a_version_that_crashes_after_its_monitor_period():
    site = Forge().begin_trial().serve()
    assert site.service.update.state == "completed"
    key = site.checkpoint.id
    site.fail().advance(DAY * 3)
    site.serve()  # no longer than before its crash
    assert "no new copy replaces" in site.push("app:3")
    site.stop_retired()
    assert "swarmpy service restore web" in site.fail().service.update.message
    assert site.checkpoint.id == key


def test_a_crash_after_a_long_run_does_not_keep_the_copy():
    site = Forge().begin_trial().serve()
    site.advance(3600)
    site.fail().advance(DAY)
    assert site.checkpoint is None


def test_a_good_release_replaces_the_copy_but_a_rollback_does_not():
    site = Forge().begin_trial().serve().begin_trial("app:3").serve()
    assert [item.image for item in site.state.checkpoints if item.has_copy] == ["app:2"]
    assert "swarmpy service restore web" in site.push("app:2")
    assert (site.checkpoint.image, site.checkpoint.phase) == ("app:2", "kept")


@pytest.mark.parametrize(
    ("serves", "level", "kept"), [(True, FILLING, False), (False, FILLING, True), (False, FULL, False)]
)
def test_a_copy_is_given_up_before_the_disk_fills(serves, level, kept):
    site = Forge().begin_trial()
    if serves:
        site.serve()
    site.set_node(site.node, about={"disk": DiskPressure(level)})
    site.advance(1)
    assert (site.checkpoint is not None) == kept


@pytest.mark.parametrize("outcome", ["refusal", "error"])
def test_without_a_copy_the_update_says_so_and_goes_on(outcome):
    site = Forge()
    site.push("app:2")
    site.pull_images()
    site.answer("precopy", **{outcome: "there is no room"})
    assert "because there is no room" in checkpoints.progress_note(site.state, site.service)
    assert site.problems() == ["Updated without a checkpoint"]
    site.stop_retired()
    assert site.fail().service.update.state == "paused"
    assert "service restore" not in site.service.update.message


def test_no_copy_is_made_with_the_label_or_of_a_volume_that_another_service_mounts():
    site = Forge()
    site.push("app:2", {LABEL: "false"})
    assert site.checkpoint is None
    site = Forge()
    site.deploy("reader", template={"ContainerSpec": {"Image": "a", "Mounts": [VOLUME | {"ReadOnly": True}]}})
    site.push("app:2")
    assert site.checkpoint is None


def test_a_crash_after_the_monitor_period_names_the_restore_until_the_service_recovers():
    site = Forge().begin_trial().serve()
    assert site.problems() == []
    site.fail().serve()
    [problem] = checkpoint_problems(Facts(site.now, site.now, site.state, None, frozenset(), {}))
    assert "swarmpy service restore web" in problem.fix
    site.advance(600)
    assert site.problems() == []


def test_a_sick_node_postpones_the_copy_and_the_new_image():
    site = Forge()
    site.push("app:2")
    site.pull_images()
    site.set_node(site.node, about={"problem": "it hangs"})
    site.advance(DAY)
    assert (site.step, site.startable()) == (None, ["app:1"])
    assert "it hangs" in checkpoints.progress_note(site.state, site.service)
    site.set_node(site.node, about={"problem": ""})
    site.stop_retired()
    site.pull_images()
    site.answer("precopy")

"""A service that exits with 0, from its Compose file to the verdict on its release."""

import json

import pytest
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack
from swarmpy.features.stacks.plan.releases.run_once import runs_once
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import decoding
from swarmpy.model.commands import CreateService, ReportTasks, UpdateService
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Release, TaskStatus
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, node, service


class Seed(StackHarness):
    def __init__(self, folder, level=FEATURE_LEVEL):
        super().__init__(node("m1", level))
        self.put(Put(replace(self.state.cluster, feature_level=level)))
        self.file = folder / "compose.yaml"

    def commit(self, *, is_docker=False, **keys):
        self.file.write_text(json.dumps({"services": {"seed": {"image": "seed"} | keys}}))
        found = compose.convert(compose.load([str(self.file)], environ={}), "s")
        stack = Stack(
            "s",
            networks=tuple(map(json.dumps, found.networks)),
            services=tuple((json.dumps(spec), "") for spec in found.services),
            optional={} if is_docker else decoding.convert(found.optional, dict[str, OptionalKeys]),
        )
        commands = [step.command for step in self.steps(stack) if step.command]
        for command in commands:
            self.submit(command)
        self.release = Release(id="r", stack="s", changed=("s_seed",), applied_at=self.now)
        return commands

    @property
    def service(self):
        return self.state.service_named("s_seed")

    def run(self, rounds=15, **status):
        """Let each task exit with 0 at once, and return how many ran."""
        count = 0
        for _ in range(rounds):
            self.run_agents()
            for task in self.running(self.service.id):
                ended = TaskStatus(state=TaskState.COMPLETE, **(status or {"is_own_exit": True}))
                self.submit(ReportTasks(node=task.node_id, statuses=((task.id, ended),)))
                count += 1
            self.advance(6)
        return count

    def listen(self):
        """Report that the running task listens, as its node does if it is told to watch."""
        self.run_agents()
        [task] = self.running(self.service.id)
        assert build_assignment(task, self.service, self.state).may_complete
        status = replace(task.status, has_listened=True)
        self.submit(ReportTasks(node=task.node_id, statuses=((task.id, status),)))

    def scale(self, count):
        spec = json.loads(self.service.spec) | {"Mode": {"Replicated": {"Replicas": count}}}
        self.submit(UpdateService(service=self.service.id, version=0, spec=json.dumps(spec)))
        self.settle()

    @property
    def verdict(self):
        return release_outcome.judge(self.now, self.state, self.release)


@pytest.mark.parametrize("keys", [{}, {"restart": "no"}, {"restart": "on-failure"}])
def test_it_runs_once_for_each_change_and_no_rollback_repeats_it(tmp_path, keys):
    h = Seed(tmp_path)
    for command in ("echo 1", "echo 2"):
        h.commit(command=command, **keys)
        assert (h.run(), h.verdict.state) == (1, "succeeded")
        assert h.commit(command=command, **keys) == []
    assert runs_once(h.state, h.release, h.service.view)


@pytest.mark.parametrize("keys", [{"restart": "always"}, {"deploy": {"replicas": 1}}])
def test_otherwise_it_is_restarted_and_the_error_names_the_key(tmp_path, keys):
    h = Seed(tmp_path)
    h.commit(**keys)
    assert h.run() == 15
    assert 'restart: "no"' in h.verdict.text


def test_the_length_of_its_run_does_not_matter(tmp_path):
    h = Seed(tmp_path)
    h.commit()
    h.run_agents()
    h.advance(3600)
    assert h.run() == 1


def test_an_exit_that_is_not_known_to_be_its_own_is_no_completion(tmp_path):
    h = Seed(tmp_path)
    h.commit()
    assert (h.run(2, is_own_exit=False), h.run()) == (2, 1)


def test_the_advice_keeps_a_completed_service_running(tmp_path):
    h = Seed(tmp_path)
    h.commit()
    h.run()
    h.commit(restart="always")
    assert h.run() == 15


def test_a_step_that_kept_restarting_completes_after_its_next_deployment(tmp_path):
    h = Seed(tmp_path)
    h.commit(is_docker=True)
    assert h.run() == 15
    h.commit()
    assert h.run() == 1


@pytest.mark.parametrize("levels_behind", [0, 1])
def test_a_server_that_gains_the_label_keeps_its_task_and_is_restarted(tmp_path, levels_behind):
    h = Seed(tmp_path, FEATURE_LEVEL - levels_behind)
    h.commit(is_docker=True)
    h.settle()
    before = h.running(h.service.id)
    h.commit()
    assert h.running(h.service.id) == before
    h.listen()
    assert (h.service.has_listened, h.run(1, has_listened=True), h.run(3)) == (not levels_behind, 1, 3)


def test_a_service_that_has_listened_once_is_always_restarted(tmp_path):
    h = Seed(tmp_path)
    h.commit()
    h.listen()
    h.scale(0)
    assert not list(h.state.tasks_of(h.service.id))
    h.scale(1)
    assert h.run() == 15
    h.commit(command="true")
    assert h.run() > 1
    assert h.verdict.state == "failed"
    assert not runs_once(h.state, h.release, h.service.view)


@pytest.mark.parametrize("keys", [{}, {"restart": "on-failure"}])
def test_a_failure_behind_a_route_does_not_run_the_earlier_version_again(tmp_path, keys):
    h = Seed(tmp_path)
    h.commit(command="migrate 1", **keys)
    spec, _ = service("s_web", labels={ROUTES_LABEL: "shop.test,port=80", dependencies.ORDER_LABEL: "s_seed"})
    h.submit(CreateService(id="web", spec=spec))
    h.run()
    h.commit(command="migrate 2", **keys)
    h.run_agents()
    h.report(h.running(h.service.id)[0], TaskState.FAILED, "task: non-zero exit (1)")
    assert (h.service.update.state, h.verdict.state) == ("paused", "failed")

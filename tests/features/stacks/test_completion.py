"""A service that exits with 0, from its Compose file to the verdict on its release."""

import json

import pytest

from swarmpy import compose
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack
from swarmpy.features.stacks.plan.releases.run_once import runs_once
from swarmpy.model import decoding
from swarmpy.model.commands import CreateService, ReportTasks
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Follow, Release, TaskStatus
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, node, service


class Seed(StackHarness):
    def __init__(self, folder):
        super().__init__(node("m1"))
        self.file = folder / "compose.yaml"
        self.others = {}

    def follow(self):
        self.put(Put(Follow(id="s", branch="main")))
        return self

    def commit(self, **keys):
        self.file.write_text(json.dumps({"services": {"seed": {"image": "seed"} | keys} | self.others}))
        found = compose.convert(compose.load([str(self.file)], environ={}), "s")
        stack = Stack(
            "s",
            networks=tuple(map(json.dumps, found.networks)),
            services=tuple((json.dumps(spec), "") for spec in found.services),
            optional=decoding.convert(found.optional, dict[str, OptionalKeys]),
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
                ended = TaskStatus(state=TaskState.COMPLETE, **(status or {"was_brief": True}))
                self.submit(ReportTasks(node=task.node_id, statuses=((task.id, ended),)))
                count += 1
            self.advance(6)
        return count

    @property
    def verdict(self):
        return release_outcome.judge(self.now, self.state, self.release)


@pytest.mark.parametrize("keys", [{}, {"restart": "no"}, {"restart": "on-failure"}])
def test_it_runs_once_for_each_change_and_no_rollback_repeats_it(tmp_path, keys):
    h = Seed(tmp_path).follow()
    for command in ("echo 1", "echo 2"):
        h.commit(command=command, **keys)
        assert (h.run(), h.verdict.state) == (1, "succeeded")
        assert h.commit(command=command, **keys) == []
    assert runs_once(h.state, h.release, h.service.view)


@pytest.mark.parametrize("keys", [{"restart": "always"}, {"deploy": {"replicas": 1}}])
def test_otherwise_it_is_restarted_and_the_error_names_the_key(tmp_path, keys):
    h = Seed(tmp_path).follow()
    h.commit(**keys)
    assert h.run() == 15
    assert 'restart: "no"' in h.verdict.text


def test_it_runs_once_in_a_routed_stack_that_is_deployed_by_hand(tmp_path):
    h = Seed(tmp_path)
    h.others = {"web": {"image": "web", "x-routes": ["shop.test,port=80"]}}
    h.commit()
    assert (h.run(), h.verdict.state, h.commit()) == (1, "succeeded", [])


def test_a_service_from_before_the_stack_had_a_route_is_unchanged(tmp_path):
    h = Seed(tmp_path)
    h.commit()
    h.others = {"web": {"image": "web", "x-routes": ["shop.test,port=80"]}}
    assert (len(h.commit()), h.run()) == (1, 15)


def test_a_service_from_before_the_stack_was_followed_is_unchanged(tmp_path):
    h = Seed(tmp_path)
    h.commit()
    assert (h.follow().commit(), h.run()) == ([], 15)


def test_a_service_that_has_stayed_up_once_is_always_restarted(tmp_path):
    h = Seed(tmp_path).follow()
    h.commit()
    assert (h.run(1, stays_up=True), h.run()) == (1, 15)
    h.commit(command="true")
    assert h.run() > 1
    assert h.verdict.state == "failed"
    assert not runs_once(h.state, h.release, h.service.view)


@pytest.mark.parametrize("keys", [{}, {"restart": "on-failure"}])
def test_a_failure_behind_a_route_does_not_run_the_earlier_version_again(tmp_path, keys):
    h = Seed(tmp_path).follow()
    h.commit(command="migrate 1", **keys)
    spec, _ = service("s_web", labels={ROUTES_LABEL: "shop.test,port=80", dependencies.ORDER_LABEL: "s_seed"})
    h.submit(CreateService(id="web", spec=spec))
    h.run()
    h.commit(command="migrate 2", **keys)
    h.run_agents()
    h.report(h.running(h.service.id)[0], TaskState.FAILED, "task: non-zero exit (1)")
    assert (h.service.update.state, h.verdict.state) == ("paused", "failed")

"""The labels by which the services of a Compose file live as under Compose."""

import json

import pytest
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack
from swarmpy.model import decoding
from swarmpy.model.labels.compose import IN_PLACE_LABEL, is_from_compose, restarts_in_place
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.lookup.predecessors import predecessors
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, node


class Shop(StackHarness):
    def __init__(self, folder):
        super().__init__(node("m1"))
        self.file = folder / "compose.yaml"

    def up(self, others=None, **keys):
        self.file.write_text(json.dumps({"services": {"app": {"image": "app"} | keys, **(others or {})}}))
        found = compose.convert(compose.load([str(self.file)], environ={}), "s")
        stack = Stack(
            "s",
            networks=tuple(map(json.dumps, found.networks)),
            services=tuple((json.dumps(spec), "") for spec in found.services),
            optional=decoding.convert(found.optional, dict[str, OptionalKeys]),
        )
        for step in self.steps(stack):
            if step.command:
                self.submit(step.command)
        self.run_agents()
        return self.state.service_named("s_app")

    def with_container(self, service):
        [task] = self.running(service.id)
        self.put(Put(replace(task, status=replace(task.status, container_id="c" * 64))))
        return task

    def offered(self, service):
        """For each task that runs, those whose container it may take over."""
        return [[old.id for old in predecessors(self.state, task)] for task in self.running(service.id)]

    def shift_level(self, by):
        cluster = self.state.cluster
        self.put(Put(replace(cluster, feature_level=cluster.feature_level + by)))


@pytest.mark.parametrize(
    ("keys", "in_place"),
    [
        ({}, True),
        ({"restart": "always", "deploy": {"replicas": 2}}, True),
        ({"deploy": {"mode": "global"}}, True),
        ({"deploy": {"restart_policy": {"condition": "any"}}}, False),
        ({"deploy": {"mode": "replicated-job"}}, False),
        ({"deploy": {"labels": {IN_PLACE_LABEL: "false"}}}, False),
    ],
)
def test_which_services_restart_in_place(tmp_path, keys, in_place):
    labels = Shop(tmp_path).up(**keys).view.labels
    assert (is_from_compose(labels), restarts_in_place(labels)) == (True, in_place)


def test_a_file_can_ask_for_swarms_behaviour(tmp_path):
    labels = Shop(tmp_path).up(deploy={"labels": {"io.swarmpy.compose": "false"}}).view.labels
    assert [key for key in labels if key.startswith("io.swarmpy.")] == ["io.swarmpy.compose"]
    assert not is_from_compose(labels)


@pytest.mark.parametrize("keys", [{"restart": "always"}, {"deploy": {"mode": "replicated-job"}}])
def test_the_first_deployment_after_an_upgrade_starts_no_task(tmp_path, keys):
    shop = Shop(tmp_path)
    shop.shift_level(-1)
    service = shop.up(**keys)
    assert not is_from_compose(service.view.labels)
    before = {task.id for task in shop.state.tasks_of(service.id)}
    shop.shift_level(1)
    assert is_from_compose(shop.up(**keys).view.labels)
    shop.advance(60)
    assert {task.id for task in shop.state.tasks_of(service.id)} == before
    assert len(before) == 1


@pytest.mark.parametrize(
    ("keys", "end", "starts"),
    [
        ({"restart": "no"}, TaskState.FAILED, True),
        ({"restart": "no"}, TaskState.COMPLETE, False),
        ({"restart": "on-failure", "ports": ["80:80"]}, TaskState.COMPLETE, True),
        ({"deploy": {"restart_policy": {"condition": "none"}}}, TaskState.FAILED, False),
    ],
)
def test_a_deployment_starts_a_stopped_service_in_its_container(tmp_path, keys, end, starts):
    shop = Shop(tmp_path)
    service = shop.up(**keys)
    old = shop.with_container(service)
    shop.report(old, end)
    shop.settle()
    assert shop.offered(service) == []
    shop.up(**keys)
    shop.settle()
    assert shop.offered(service) == ([[old.id]] if starts else [])
    running = shop.running(service.id)
    shop.up(**keys)
    shop.settle()
    assert shop.running(service.id) == running


def test_a_service_that_restarts_with_its_dependency_keeps_its_container(tmp_path):
    shop = Shop(tmp_path)
    keys = {"depends_on": {"db": {"condition": "service_started", "restart": True}}}
    service = shop.up({"db": {"image": "db:1"}}, **keys)
    shop.settle()
    old = shop.with_container(service)
    shop.up({"db": {"image": "db:2"}}, **keys)
    shop.settle()
    assert shop.offered(service) == [[old.id]]

"""A read-only mount of the Docker socket gives the read-only API, unless the service has another default."""

import json

import pytest

from swarmpy.features.stacks.plan.deploy import StackError
from swarmpy.model.commands import RestartService, UpdateService
from swarmpy.plan.api_socket import LABEL, access_mode
from tests.features.rules import ADMIT_STEP
from tests.features.stacks.harness import StackHarness, service

WRITABLE = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/api"}
READ_ONLY = WRITABLE | {"ReadOnly": True}
DEFAULT = "io.swarmpy.default.docker-socket"


def tool(*mounts, label="", image="app:1"):
    return service(
        "tool", mounts=mounts, container={"Image": image, "Labels": {LABEL: label} if label else {}}
    )


def with_default():
    h = StackHarness()
    h.deploy(service("tool", mounts=[READ_ONLY], labels={DEFAULT: "cluster"}))
    return h


def access(h):
    return access_mode(h.state.service_named("tool").view.task_template.container)


@pytest.mark.parametrize(
    ("versions", "expected", "warnings"),
    [
        ([tool(READ_ONLY)], "read-only", 1),
        ([tool(READ_ONLY | {"Source": "/run//docker.sock"})], "read-only", 1),
        ([tool(READ_ONLY), tool(READ_ONLY, image="app:2")], "read-only", 1),
        ([tool(), tool(READ_ONLY)], "read-only", 1),
        ([tool(WRITABLE), tool(READ_ONLY)], "read-only", 1),
        ([tool(READ_ONLY, label="cluster"), tool(READ_ONLY)], "read-only", 1),
        ([tool(READ_ONLY, label="read-only")], "read-only", 0),
        ([tool(READ_ONLY), tool(READ_ONLY, label="cluster")], "cluster", 1),
        ([tool(READ_ONLY, WRITABLE | {"Target": "/other"})], "cluster", 0),
        ([tool(READ_ONLY), tool(label="read-only")], "cluster", 1),  # as from `service update --mount-rm`
    ],
)
def test_which_api_a_service_gets(versions, expected, warnings):
    h = StackHarness()
    said = [text for version in versions for step in h.deploy(version) for text in step.warnings]
    assert (access(h), sum(f"{LABEL}=cluster" in text for text in said)) == (expected, warnings)


def test_the_same_file_changes_nothing():
    h = StackHarness()
    assert [h.deploy(tool(READ_ONLY))[0].action for _ in range(2)] == ["create", "keep"]


@pytest.mark.parametrize(
    ("versions", "expected", "has_default"),
    [
        ([tool(READ_ONLY)], "cluster", True),
        ([tool(READ_ONLY, image="app:2"), tool(READ_ONLY)], "cluster", True),
        ([tool(READ_ONLY, label="read-only"), tool(READ_ONLY)], "read-only", False),
        ([tool(READ_ONLY, label="cluster"), tool(READ_ONLY)], "read-only", False),
        ([tool(WRITABLE), tool(READ_ONLY)], "read-only", False),
        ([tool(), tool(READ_ONLY)], "read-only", False),
    ],
)
def test_another_default_lasts_until_a_file_chooses(versions, expected, has_default):
    h = with_default()
    for version in versions:
        h.deploy(version)
    assert access(h) == expected
    assert (DEFAULT in h.state.service_named("tool").view.labels) == has_default


def test_another_default_outlasts_the_same_file_a_restart_and_recreation():
    h = with_default()
    assert [(step.action, step.warnings) for step in h.deploy(tool(READ_ONLY))] == [("keep", ())]
    h.submit(RestartService(service=h.state.service_named("tool").id))
    steps = h.deploy(service("tool", None, mounts=[READ_ONLY]), recreate=True)
    assert ([step.action for step in steps], access(h)) == (["remove", "create"], "cluster")


def test_removing_the_default_by_hand_says_what_ends_it():
    h = with_default()
    stored = h.state.service_named("tool")
    spec = json.loads(stored.spec)
    del spec["Labels"][DEFAULT]
    command = UpdateService(service=stored.id, version=stored.version, spec=json.dumps(spec))
    _, result = ADMIT_STEP(h.now, h.state, command, None)
    assert any(f"--container-label-add {LABEL}=read-only tool" in text for text in result.warnings)


def test_the_default_has_one_value():
    with pytest.raises(StackError, match=f"its only value is cluster. For any other, set the label {LABEL}"):
        StackHarness().deploy(service("tool", mounts=[READ_ONLY], labels={DEFAULT: "engine"}))

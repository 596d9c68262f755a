"""A read-only mount of the Docker socket gives the read-only API, unless the service had more before."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import RestartService
from swarmpy.plan.api_socket import LABEL, access_mode
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, service

WRITABLE = {"Type": "bind", "Source": "/var/run/docker.sock", "Target": "/api"}
READ_ONLY = WRITABLE | {"ReadOnly": True}


def tool(*mounts, label="", image="app:1"):
    return service(
        "tool", mounts=mounts, container={"Image": image, "Labels": {LABEL: label} if label else {}}
    )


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


def test_a_service_from_an_earlier_version_keeps_the_whole_api():
    h = StackHarness()
    h.deploy(tool(READ_ONLY))
    stored = h.state.service_named("tool")
    spec = json.loads(stored.spec)
    spec["TaskTemplate"]["ContainerSpec"]["Labels"] = {}
    h.put(Put(replace(stored, spec=json.dumps(spec))))
    assert h.deploy(tool(READ_ONLY))[0].action == "keep"
    h.deploy(tool(READ_ONLY, image="app:2"))
    h.submit(RestartService(service=stored.id))
    assert access(h) == "cluster"

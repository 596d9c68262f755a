"""Which task a reference of exec, cp or port-forward means."""

import json

import pytest

from swarmpy.model.errors import InvalidArgument, NotFound, Unavailable
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, NodeDescription, NodeStatus, Service, Task, TaskStatus
from swarmpy.plan.lookup.task_targets import by_container, resolve
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


def task(key: str, service: str, slot: int, node: str = "n1", state: str = "RUNNING", **more) -> Task:
    container = more.pop("container", key.encode().hex().ljust(64, "0"))
    return Task(
        id=key.ljust(25, "x"), service_id=f"id-{service}", service_name=service, slot=slot, node_id=node,
        status=TaskStatus(state=TaskState[state], container_id=container), **more,
    )  # fmt: skip


def node(key: str, hostname: str, state: NodeState = NodeState.READY) -> Node:
    return Node(id=key, description=NodeDescription(hostname=hostname), status=NodeStatus(state=state))


OBJECTS = (
    node("n1", "w1"),
    node("n2", "w2.example.com"),
    node("n3", "w3", NodeState.DOWN),
    *(
        Service(id=f"id-{name}", name=name, spec=json.dumps({"Name": name}))
        for name in ("web", "web.2", "agent", "idle")
    ),
    task("lost", "web", 1, "n3"),
    task("second", "web", 2),
    task("leaving", "web", 3, desired=TaskState.SHUTDOWN),
    task("starting", "web", 3, state="STARTING"),
    task("failed", "web", 4, state="FAILED"),
    task("pending", "web", 4, state="PENDING", container=""),
    task("dotted", "web.2", 1),
    task("here", "agent", 0, container="c" * 64),
    task("there", "agent", 0, "n2", container="c" * 64),
)
STATE = ClusterState().with_changes(tuple(Put(item, "test") for item in OBJECTS), 1, 1)


@pytest.mark.parametrize(
    ("reference", "expected"),
    [
        ("web", "second"), ("web.3", "starting"), ("web.2", "dotted"), ("web.2.1", "dotted"),
        ("agent.w1", "here"), ("agent.w2.example.com", "there"), ("agent.n2", "there"), ("id-ag", "here"),
        ("fail", "failed"), (f"web.2.{'second'.ljust(25, 'x')}", "second"), (b"second".hex(), "second"),
    ],
)  # fmt: skip
def test_resolves(reference: str, expected: str) -> None:
    assert resolve(STATE, reference).id == expected.ljust(25, "x")


@pytest.mark.parametrize(
    ("reference", "error", "text"),
    [
        ("idle", Unavailable, "no running task"),
        ("web.1", Unavailable, "no running task"),
        ("web.4", Unavailable, "service ps web"),
        ("pending", Unavailable, "it is pending"),
        ("web.9", NotFound, "service ps web"),
        ("nothing", NotFound, "no service or task"),
        ("c" * 64, InvalidArgument, "ambiguous"),
    ],
)
def test_explains_what_it_cannot_resolve(reference: str, error: type[Exception], text: str) -> None:
    with pytest.raises(error, match=text):
        resolve(STATE, reference)


@pytest.mark.parametrize("reference", ["web", "web.2", "7365", "second", f"db.2.{'second'.ljust(25, 'x')}"])
def test_docker_routes_leave_short_and_foreign_names_alone(reference: str) -> None:
    assert by_container(STATE, reference) is None

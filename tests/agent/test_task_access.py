"""Who may reach into a container, and into which: the checks that come before any work on the agent."""

from types import SimpleNamespace
from typing import Any

import pytest

from swarmpy.agent.task_access import TaskStreams
from swarmpy.model.errors import InvalidArgument, PermissionDenied
from swarmpy.model.streams import task_access as ts
from swarmpy.pki.authorization import authorize
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, NODE_LABEL, TASK_LABEL
from swarmpy.ports import ObservedContainer, Peer

OWN = {CLUSTER_LABEL: "cluster", NODE_LABEL: "node", TASK_LABEL: "task"}
PARAMS = {
    ts.REQUEST.kind: {"operation": "archive.get"},
    ts.EXEC.kind: {"options": {}},
    ts.CONNECT.kind: {"port": 80},
}
pytestmark = pytest.mark.parametrize("kind", PARAMS)


class AdmittedError(Exception):
    """The request has passed the checks."""


class Host:
    """An Engine with the container "aa". The exec instance "e1" is in it, and all others are not."""

    def __init__(self, labels: dict[str, str]) -> None:
        self.labels = labels

    async def inspect(self, container_id: str) -> ObservedContainer:
        return ObservedContainer(container_id, "name", self.labels, "running")

    async def container_of_exec(self, exec_id: str) -> str:
        return "aa" if exec_id == "e1" else "bb"

    def request(self, *_: object) -> None:
        raise AdmittedError

    start_exec = connect = stopped_bind_sources = request


async def serve(kind: str, *, role: str = "manager", labels: dict[str, str] = OWN, **target: str) -> None:
    host: Any = Host(labels)
    channel: Any = SimpleNamespace(peer=Peer("peer", role, "cluster", "1"))
    params = {"target": {"task": "task", "container": "aa", "exec_id": "e1", **target}, **PARAMS[kind]}
    await dict(TaskStreams(host, host, host, "cluster", "node").handlers())[kind](channel, params)


async def test_a_manager_reaches_the_nodes_own_task(kind: str) -> None:
    with pytest.raises(AdmittedError):
        await serve(kind)


async def test_only_an_exec_waits_for_the_end_of_a_freeze(kind: str, monkeypatch) -> None:
    async def inspect(host, container_id):
        return ObservedContainer(container_id, "name", host.labels, states.pop(0))

    states = ["paused", "paused", "running"]
    monkeypatch.setattr(Host, "inspect", inspect)
    with pytest.raises(AdmittedError):
        await serve(kind)
    assert (not states) == (kind == ts.EXEC.kind)


async def test_a_worker_can_neither_request_nor_receive_a_stream(kind: str) -> None:
    assert authorize("stream.request", "call", "worker") is not None
    with pytest.raises(PermissionDenied, match="only a manager"):
        await serve(kind, role="worker")


@pytest.mark.parametrize("labels", [{}, *(OWN | {label: "other"} for label in OWN)])
async def test_other_containers_are_refused(kind: str, labels: dict[str, str]) -> None:
    with pytest.raises(PermissionDenied, match="does not belong"):
        await serve(kind, labels=labels)


async def test_exec_instances_of_other_containers_are_refused(kind: str) -> None:
    with pytest.raises(PermissionDenied, match="does not belong"):
        await serve(kind, exec_id="e2")


@pytest.mark.parametrize("field", ["container", "exec_id"])
async def test_an_id_cannot_select_another_engine_path(kind: str, field: str) -> None:
    with pytest.raises(InvalidArgument):
        await serve(kind, **{field: "aa/../bb"})

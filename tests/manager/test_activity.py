"""The leader's audit lines and counters, with the real writer, admission and planners."""

import asyncio
import json
import logging
import re

import pytest
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.manager.activity import TokenRefusals
from swarmpy.manager.store import Store
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import AlreadyExists, Ambiguous
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import Image, NodeDescription, RootRotation, TaskStatus
from swarmpy.model.specs.defaults import service_with_defaults
from swarmpy.plan.cluster.ca_rotation import step_id
from swarmpy.ports import AmbiguousError
from swarmpy.ports.metrics import LeaderCounters
from swarmpy.state.changes import Put
from tests.manager.writer_harness import WriterHarness, create
from tests.monitoring import ROOT
from tests.plan.leader import describe_command

ALICE = Caller(node="m2", uid=0, user="root", login="alice", pid=7)
BY_ALICE = "caller_node=m2 caller_uid=0 caller_user=root caller_login=alice caller_pid=7"
REFERENCE = (ROOT / "docs" / "reference" / "audit-log.md").read_text()


class Leader(WriterHarness):
    caplog: pytest.LogCaptureFixture

    def lines(self) -> list[str]:
        """Return the audit lines since the last call. Each one's phrase must be documented."""
        found = [record.getMessage() for record in self.caplog.records if record.name == "swarmpy.audit"]
        self.caplog.clear()
        assert all(f"`{line.partition(':')[0]}`" in REFERENCE for line in found), found
        return found

    async def do(self, command: c.AnyCommand, caller: Caller | None = None) -> list[str]:
        await self.writer.submit(command, caller)
        return self.lines()

    async def update_web(self, change, **more: str) -> list[str]:
        service = self.store.state.services["id-web"]
        spec = json.loads(service.spec)
        change(spec)
        return await self.do(
            c.UpdateService(service=service.id, version=service.version, spec=json.dumps(spec), **more)
        )

    async def report(self, status: TaskStatus) -> list[str]:
        """Report `status` for the live tasks of the current spec."""
        version = self.store.state.services["id-web"].spec_version
        tasks = [task for task in self.store.state.tasks if task.desired <= TaskState.RUNNING]
        statuses = tuple((task.id, status) for task in tasks if task.spec_version == version)
        return await self.do(c.ReportTasks(node="m1", statuses=statuses))


@pytest.fixture
async def leader(caplog):
    caplog.set_level(logging.INFO, "swarmpy.audit")
    made = Leader()
    made.caplog = caplog
    await made.begin()
    description = NodeDescription(hostname="m1", feature_level=1)
    await made.writer.submit(c.ObserveNode(node="m1", state=NodeState.READY, description=description))
    assert made.lines()[0] == "cluster created: id=c"
    yield made
    made.task.cancel()
    await asyncio.gather(made.task, return_exceptions=True)


async def test_a_change_is_logged_once_despite_retries_refusals_and_replay(leader: Leader) -> None:
    command = create("web", request_id="r1")
    assert await leader.do(command, ALICE) == [
        f"service created: service=web id=id-web mode=replicated image=web:1 replicas=3 {BY_ALICE}"
    ]
    assert await leader.do(command, ALICE) == []
    with pytest.raises(AlreadyExists):
        await leader.do(create("web"))
    follower = Store()
    for index, entry in enumerate(leader.log.entries, 2):
        follower.apply(index, entry)
    assert ("id-web" in follower.state.services, leader.lines()) == (True, [])


async def test_a_change_in_flight_when_leadership_is_lost_is_logged_as_unknown(
    leader: Leader, monkeypatch
) -> None:
    async def propose(_entry: bytes) -> None:
        raise AmbiguousError

    monkeypatch.setattr(leader.log, "propose", propose)
    with pytest.raises(Ambiguous):
        await leader.do(create("web"), ALICE)
    assert leader.lines()[0].endswith(f"{BY_ALICE} outcome=unknown")


async def test_service_changes_name_the_fields_but_not_their_values(leader: Leader) -> None:
    await leader.do(create("web", 0))
    lines = await leader.update_web(
        lambda spec: spec["TaskTemplate"]["ContainerSpec"].update(Image="web:2", Env=["PASSWORD=hunter2"])
    )
    changed = "TaskTemplate.ContainerSpec.Image,TaskTemplate.ContainerSpec.Env"
    assert lines[0] == f"service updated: service=web id=id-web changed={changed} image=web:2 old_image=web:1"
    assert (await leader.update_web(len, rollback="previous"))[0].startswith("service rolled back: ")
    assert (await leader.do(c.RestartService(service="id-web")))[
        0
    ] == "service restarted: service=web id=id-web"
    assert await leader.do(c.RemoveService(service="id-web")) == ["service removed: service=web id=id-web"]


async def test_a_failed_task_is_logged_and_counted_once_without_health_check_output(leader: Leader) -> None:
    await leader.do(create("web", 1))
    (task,) = leader.store.state.tasks
    error = "task: non-zero exit (1): unhealthy container: health check output: password=hunter2"
    status = TaskStatus(state=TaskState.FAILED, err=error, exit_code=1, container_id="a" * 64)
    report = c.ReportTasks(node="m1", statuses=((task.id, status),))
    assert await leader.do(report) == [
        f"task failed: service=web slot=1 task={task.id} node=m1 state=failed exit_code=1 "
        'error="task: non-zero exit (1): unhealthy container"'
    ]
    assert await leader.do(replace(report, statuses=((task.id, replace(status, message="again")),))) == []
    counters = leader.writer.counters
    assert (counters.failures, counters.restarts, counters.assignments) == ({"id-web": 1}, {"id-web": 1}, 2)
    await leader.do(c.RemoveService(service="id-web"))
    assert not counters.failures | counters.restarts


async def test_an_automatic_rollback_has_a_reason_and_no_caller(leader: Leader) -> None:
    await leader.do(create("web", 1))
    await leader.report(TaskStatus(state=TaskState.RUNNING))

    def change(spec) -> None:
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = "web:2"
        spec["UpdateConfig"] = {"FailureAction": "rollback", "Order": "start-first"}

    await leader.update_web(change)
    lines = await leader.report(TaskStatus(state=TaskState.REJECTED, err="no such image"))
    assert re.fullmatch(r'service rolled back: .* image=web:1 old_image=web:2 reason="update .*"', lines[1])


async def test_the_life_of_a_node_whose_name_imitates_a_field(leader: Leader) -> None:
    name = 'w" id=m1\nnode removed:'
    node = r'node="w\" id=m1\nnode removed:" id=w1'
    join = c.JoinNode(id="w1", role=Role.WORKER, address="192.0.2.2", certificate="", hostname=name)
    assert await leader.do(join) == [f"node joined: {node} role=worker address=192.0.2.2"]
    assert await leader.do(c.ObserveNode(node="w1", state=NodeState.READY)) == []
    down = c.ObserveNode(node="w1", state=NodeState.DOWN, message="heartbeat failure")
    assert await leader.do(down) == [f'node down: {node} reason="heartbeat failure"']
    assert await leader.do(down) == []
    assert await leader.do(c.ObserveNode(node="w1", state=NodeState.READY)) == [f"node ready again: {node}"]
    for spec, expected in (
        ({"Role": "manager", "Availability": "drain"}, [f"node drained: {node}", f"node promoted: {node}"]),
        (
            {"Labels": {"a": "b"}},
            [f"node activated: {node}", f"node demoted: {node}", f"node updated: {node} changed=Labels"],
        ),
    ):
        version = leader.store.state.nodes["w1"].version
        assert await leader.do(c.UpdateNode(node="w1", version=version, spec=json.dumps(spec))) == expected
    assert await leader.do(c.LeaveCluster(node="w1")) == [f"node left: {node}"]
    assert await leader.do(c.RemoveNode(node="w1")) == [f"node removed: {node} force=false"]


async def test_secrets_networks_and_cluster_settings(leader: Leader) -> None:
    secret = c.CreateFile(kind="secret", id="s1", spec='{"Name":"key"}', data=b"hunter2")
    assert await leader.do(secret) == ["secret created: secret=key id=s1"]
    revise = c.ReviseFile(kind="secret", id="s1", new_id="s2", data=b"hunter3")
    assert await leader.do(revise) == ["secret updated: secret=key id=s2 changed=Data revision=2"]
    assert await leader.do(c.RemoveFile(kind="secret", id="s2")) == ["secret removed: secret=key id=s2"]
    network = c.CreateNetwork(id="n1", spec='{"Name":"back","Driver":"overlay"}')
    assert await leader.do(network) == ["network created: network=back id=n1"]
    assert await leader.do(c.RemoveNetwork(network="n1")) == ["network removed: network=back id=n1"]
    update = c.UpdateCluster(
        version=leader.store.state.cluster.version,
        spec='{"Name":"default","Orchestration":{"TaskHistoryRetentionLimit":2}}',
        new_worker_token="SWMTKN-1-new",
    )
    rotated, updated = await leader.do(update)
    assert rotated == "join token rotated: role=worker"
    assert re.fullmatch(r"cluster updated: changed=\S*Orchestration.TaskHistoryRetentionLimit\S*", updated)
    assert await leader.do(c.AddPools(pools=("172.30.0.0/16",))) == ["cluster updated: changed=address_pools"]


async def test_defaults_that_are_written_out_are_no_change(leader: Leader) -> None:
    state = leader.store.state
    spec = render.cluster(state.cluster)["Spec"] | {"Dispatcher": {"HeartbeatPeriod": 30 * 10**9}}
    assert await leader.do(c.UpdateCluster(version=state.cluster.version, spec=json.dumps(spec))) == [
        "cluster updated: changed=Dispatcher.HeartbeatPeriod"
    ]
    node = leader.store.state.nodes["m1"]
    spec = {"Name": "", "Role": "manager", "Availability": "active", "Labels": {"a": "b"}}
    assert await leader.do(c.UpdateNode(node="m1", version=node.version, spec=json.dumps(spec))) == [
        "node updated: node=m1 id=m1 changed=Labels"
    ]
    await leader.do(create("web", 0))
    lines = await leader.update_web(lambda spec: service_with_defaults(spec).update(Labels={"a": "b"}))
    assert lines[0] == "service updated: service=web id=id-web changed=Labels"
    lines = await leader.update_web(lambda spec: spec.update(UpdateConfig={}))
    assert lines[0] == "service updated: service=web id=id-web changed=UpdateConfig.Parallelism"


async def test_a_ca_rotation_has_no_line_for_each_confirmation(leader: Leader) -> None:
    rotation = RootRotation(old_cert="old", new_cert="new", worker_token="w", manager_token="m")
    cluster = leader.store.state.cluster
    lines = await leader.do(
        c.UpdateCluster(version=cluster.version, spec=cluster.spec, root_rotation=rotation)
    )
    assert lines[0] == "CA rotation started: id=c"
    lines = []
    while rotation := leader.store.state.cluster.root_rotation:
        lines += await leader.do(c.ConfirmRotation(node="m1", step=step_id(rotation)))
    assert [line.partition(":")[0] for line in lines] == [
        *["join token rotated"] * 2,
        "CA rotation completed",
    ]


async def test_images(leader: Leader) -> None:
    image = Image(id="a" * 64, os="linux", architecture="amd64")
    fields = f"image=app:1 id={image.digest}"
    assert await leader.do(c.RecordImage(image=image, name="app:1")) == [f"image pushed: {fields}"]
    assert await leader.do(c.UntagImage(name="app:1")) == [f"image untagged: {fields}"]
    assert await leader.do(c.PruneImages(ids=(image.id,))) == [f"image removed: {fields}"]


async def test_a_command_without_a_phrase_is_logged_by_default(leader: Leader) -> None:
    class Future(c.Command, frozen=True, tag="future"):
        pass

    state = leader.store.state
    (entry,) = describe_command(state, Future(), [Put(replace(state.nodes["m1"], listen_port=1))], ALICE)
    assert (entry.phrase, entry.fields["command"], entry.fields["caller_login"]) == (
        "cluster state changed", "future", "alice"
    )  # fmt: skip


async def test_refused_tokens_are_all_counted_but_not_all_logged(leader: Leader) -> None:
    counters = LeaderCounters()
    refusals = TokenRefusals(counters)
    for _ in range(100):
        refusals.record(1.0, "192.0.2.9", "invalid-or-rotated")
    assert (len(leader.lines()), counters.refused_tokens) == (5, 100)
    refusals.record(1.0, "192.0.2.10", "other-cluster")
    assert leader.lines() == ["join token refused: address=192.0.2.10 reason=other-cluster suppressed=95"]


def test_every_phrase_that_is_logged_directly_is_documented() -> None:
    sources = "".join(path.read_text() for path in (ROOT / "swarmpy").rglob("*.py"))
    phrases = re.findall(r'\b(?:log_)?audit(?:_\w+)?\(\s*(?:[\w.]+,\s*)?"([^"]+)"', sources)
    assert "permission denied" in phrases
    assert [phrase for phrase in phrases if f"`{phrase}`" not in REFERENCE] == []

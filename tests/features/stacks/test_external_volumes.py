"""A new mount of an external volume that no node has is refused."""

import pytest

from swarmpy.features.stacks.plan.deploy import Stack, StackError
from swarmpy.features.stacks.streams import with_external_volumes
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import User
from swarmpy.model.specs import service_view
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.streams import external_volumes
from tests.features.stacks.harness import LABELS, StackHarness, service

DEPLOYER = User(id="ci", name="ci", role="deployer", stacks=("s",))


def mounting(source, name="s_db", replicas=1, **options):
    mount = {"Type": "volume", "Source": source, "Target": "/data", "VolumeOptions": options}
    return service(name, replicas, mounts=[mount])


class Stage(StackHarness):
    """`volumes` has the names on each node that answers."""

    def __init__(self):
        super().__init__()
        self.volumes = {"m1": ["logs", "f" * 64], "w1": ["s_pgdata", "pgdata"], "w2": []}

    async def find_volumes(self, _open_stream, node, survey):
        if node.hostname not in self.volumes:
            raise Unavailable(f"node {node.hostname} is not reachable")
        return [LocalVolume(name=name) for name in self.volumes[node.hostname] if name in (survey or [name])]

    async def warnings(self, *services):
        stack = Stack("s", services=services)
        steps = await with_external_volumes(None, self.state, stack, self.steps(stack))
        return [text for step in steps for text in step.warnings if "external" in text]


@pytest.fixture
def h(monkeypatch):
    stage = Stage()
    monkeypatch.setattr(external_volumes, "find_volumes", stage.find_volumes)
    return stage


async def test_a_typing_error_is_refused_with_the_closest_names_first(h):
    assert await h.warnings(mounting("pgdata")) == []
    with pytest.raises(StackError) as raised:
        await h.warnings(mounting("pgdta"))
    assert "pgdta exists on no node; existing volumes: pgdata, s_pgdata, logs. " in str(raised.value)
    assert "'docker volume create pgdta'" in str(raised.value)


async def test_a_mount_that_is_deployed_or_that_the_file_defines_only_warns(h):
    defined = mounting("later", "s_app", Labels=LABELS)
    assert "so it starts empty" in (await h.warnings(mounting("later"), defined))[0]
    h.deploy(mounting("gone", replicas=0))
    assert await h.warnings(mounting("gone", replicas=0)) == []
    assert "so it starts empty" in (await h.warnings(mounting("gone")))[0]


async def test_a_task_waits_for_a_down_node_but_a_slow_one_is_no_excuse(h):
    del h.volumes["w2"]
    with pytest.raises(StackError, match=r"no node that answered \(node w2 is not reachable\)"):
        await h.warnings(mounting("other"))
    h.set_node("w2", state=NodeState.DOWN)
    assert "perhaps w2" in (await h.warnings(mounting("other")))[0]


async def test_a_deployer_learns_nothing_of_other_stacks_volumes(h):
    assert await external_volumes.check(None, h.state, service_view(mounting("theirs")[0]), DEPLOYER) == []
    with pytest.raises(FailedPrecondition, match=r"existing volumes: s_pgdata\. "):
        await external_volumes.check(None, h.state, service_view(mounting("s_pgdta")[0]), DEPLOYER)


async def test_a_volume_from_mount_add_is_not_external(h):
    assert await h.warnings(service("s_db", mounts=[{"Source": "new", "Target": "/data"}])) == []

"""The limits of the Engine, runc and the kernel. tests/contracts/test_limits.py runs the tables on an Engine."""

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.plan.admission.admit import admit
from swarmpy.state.changes import Put
from tests.plan.admission.limit_tables import (
    ADMITTED,
    REFUSED,
    Json,
    container,
    mount,
)
from tests.plan.harness import PlanHarness, make_node, spec


class Cluster(PlanHarness):
    def __init__(self, *names: str) -> None:
        super().__init__(*(make_node(name) for name in names or ["n1"]))

    def submit(self, command: c.AnyCommand) -> str:
        changes, result = admit(self.now, self.state, command, {})
        self.put(*changes)
        return "\n".join(result.warnings)

    def run(self, template: Json, replicas: int | None = 1) -> str:
        return self.submit(c.CreateService(id="s", spec=web(template, replicas)))

    def change(self, template: Json, replicas: int = 1, rollback: str = "") -> str:
        version = self.state.services["s"].version
        text = web(template, replicas)
        return self.submit(c.UpdateService(service="s", version=version, spec=text, rollback=rollback))


def web(template: Json, replicas: int | None = 1) -> str:
    fields = {"Image": "app:1", **template.get("ContainerSpec", {})}
    return spec("web", replicas, template=template | container(**fields))


@pytest.mark.parametrize(("template", "reason"), REFUSED)
def test_a_new_problem_is_refused_and_a_stored_one_is_a_warning(template: Json, reason: str) -> None:
    cluster = Cluster()
    with pytest.raises(InvalidArgument) as refused:
        cluster.run(template)
    assert reason in refused.value.message
    cluster.run({})
    with pytest.raises(InvalidArgument):
        cluster.change(template)

    cluster.put(Put(replace(cluster.state.services["s"], spec=web(template))))  # as 0.2.0 stored it
    assert reason in cluster.change(template, replicas=12)
    assert reason in cluster.change(template | {"ForceUpdate": 1})
    assert reason in cluster.change(template | {"ForceUpdate": 1}, rollback="previous")
    assert cluster.change({}) == ""


@pytest.mark.parametrize("template", ADMITTED)
def test_values_at_the_limits_are_admitted(template: Json) -> None:
    assert "cannot start" not in Cluster().run(template)


@pytest.mark.parametrize("subpath", ["/a", "a/../.."])
def test_a_subpath_stays_in_its_volume(subpath: str) -> None:
    with pytest.raises(InvalidArgument, match="relative path within it"):
        Cluster().run(mount(Source="data", VolumeOptions={"Subpath": subpath}))


def test_options_that_an_existing_volume_would_not_need_are_a_warning() -> None:
    template = mount(Source="data", VolumeOptions={"DriverConfig": {"Options": {"type": "nfs"}}})
    assert "volume data cannot be created" in Cluster().run(template)


def test_a_hostname_that_is_too_long_only_somewhere_is_a_warning() -> None:
    by_node, by_slot = (
        container(Hostname="x" * 62 + text) for text in ("{{.Node.Hostname}}", "-{{.Task.Slot}}")
    )
    assert "some tasks cannot start on long" in Cluster(*"abcdefghijk", "long").run(by_node)
    assert Cluster().run(by_slot, 9) == ""
    assert "some tasks cannot start" in Cluster().run(by_slot, 10)
    with pytest.raises(InvalidArgument, match="limit of 64"):
        Cluster("n1", "long").run(by_node | {"Placement": {"Constraints": ["node.hostname==long"]}})
    with pytest.raises(InvalidArgument, match="limit of 64"):
        Cluster().run(by_slot, None)  # a global task's slot is its node's ID

"""Pushed images with several platforms, and the placement of images for 32-bit ARM."""

import json
import random

import pytest

from swarmpy.model import commands as c
from swarmpy.model import platforms
from swarmpy.model.images import PLATFORMS_LABEL, engine_tag, pushed_id_on
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import Blob, Image
from swarmpy.plan import images
from swarmpy.plan.agent.tasks.container import create_body
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.template import NodeContext
from swarmpy.state.changes import Put
from tests.features.images import plan_harness
from tests.plan.harness import make_node, spec

A, B, C = "a" * 64, "b" * 64, "c" * 64
MACHINES = ("x86_64", "aarch64", "armv7l", "s390x")


class Cluster(plan_harness.Cluster):
    def __init__(self) -> None:
        super().__init__()
        self.set_node("w1", availability="drain")
        self.put(*(Put(make_node(name, architecture=name, feature_level=FEATURE_LEVEL)) for name in MACHINES))

    def push_all(self, name: str = "app", *, merge: bool = False, **ids: str) -> None:
        pushed = {f"linux/{machine}": image(image_id, machine) for machine, image_id in ids.items()}
        self.submit(c.RecordPlatforms(images=pushed, name=name, merge=merge))

    def run_everywhere(self, reference: str, **template: object) -> dict[str, str]:
        """Create a global service, and return the image that each node's Engine is asked to run."""
        self.submit(c.CreateService(id="s", spec=spec("s", None, image=reference, template=template)))
        found = {}
        for task in self.state.tasks_of("s"):
            if task.status.state >= TaskState.ASSIGNED:
                node = self.state.nodes[task.node_id]
                assigned = AssignedTask(
                    id=task.id, service_id="s", service_name="s", slot=0, node_id=node.id,
                    template=task.template, endpoint="{}", desired=TaskState.RUNNING,
                )  # fmt: skip
                facts = NodeContext(node.id, architecture=node.description.architecture)
                found[node.hostname] = create_body(assigned, facts, "c", {})[0]["Image"]
        return found

    def named(self, name: str = "app") -> dict[str, str]:
        found = images.find(self.state, name)
        return {variant.platform: variant.id for variant in images.variants(found)} if found else {}


def image(image_id: str, architecture: str) -> Image:
    return Image(id=image_id, os="linux", architecture=architecture, layers=(Blob(f"sha256:{image_id}", 1),))


def test_each_node_runs_and_may_fetch_its_own_platform() -> None:
    cluster = Cluster()
    cluster.push_all(amd64=A, arm64=B, arm=C)
    expected = {"x86_64": A, "aarch64": B, "armv7l": C}
    assert cluster.run_everywhere("app") == {name: engine_tag(key) for name, key in expected.items()}
    assert images.may_fetch(cluster.state, "node-aarch64", B)
    assert not images.may_fetch(cluster.state, "node-aarch64", "d" * 64)
    with pytest.raises(ValueError, match="but this node is s390x"):
        pushed_id_on(cluster.container, "s390x")


@pytest.mark.parametrize("pinned", [False, True])
def test_an_image_for_32_bit_arm_stays_off_x86(pinned: bool) -> None:
    cluster = Cluster()
    cluster.submit(c.RecordImage(image=image(A, "arm"), name="app"))
    as_clients_send_it = {"Placement": {"Platforms": [{"OS": "linux"}]}} if pinned else {}
    placed = cluster.run_everywhere(f"app@sha256:{A}" if pinned else "app", **as_clients_send_it)
    assert placed.keys() == {"aarch64", "armv7l"}


def test_a_merge_keeps_the_other_platforms_and_no_service_changes() -> None:
    cluster = Cluster()
    cluster.push_all(merge=True, amd64=A)
    assert [one.id for one in cluster.state.images] == [A]
    cluster.push_all(merge=True, arm64=B)
    assert cluster.named() == {"linux/amd64": A, "linux/arm64": B}
    cluster.run("app")
    cluster.push_all(merge=True, amd64=C)
    assert cluster.named() == {"linux/amd64": C, "linux/arm64": B}
    cluster.change()
    assert pushed_id_on(cluster.container, "x86_64") == A
    cluster.push_all(amd64=C)
    cluster.change("app")
    assert PLATFORMS_LABEL not in cluster.container.labels
    cluster.submit(c.PruneImages(ids=tuple(cluster.state.images.rows)))
    cluster.change(rollback="previous")
    assert pushed_id_on(cluster.container, "aarch64") in cluster.state.images


def test_the_label_cannot_name_other_images() -> None:
    cluster = Cluster()
    cluster.push(A)
    fields = {"Image": "app", "Labels": {PLATFORMS_LABEL: f"linux/amd64={B}"}}
    cluster.submit(c.CreateService(id="s", spec=spec("s", template={"ContainerSpec": fields})))
    assert PLATFORMS_LABEL not in json.dumps(cluster.container.labels)


@pytest.mark.parametrize("seed", range(20))
def test_names_follow_pushes_and_no_prune_takes_a_variant_that_is_listed(seed: int) -> None:
    generator, cluster = random.Random(seed), Cluster()
    expected: dict[str, dict[str, str]] = {"a": {}, "b": {}}
    for _ in range(30):
        name, merge = generator.choice("ab"), generator.random() < 0.5
        if generator.random() < 0.3:
            ids = [key for key in cluster.state.images.rows if generator.random() < 0.6]
            cluster.submit(c.PruneImages(ids=tuple(ids)))
            expected = {key: cluster.named(key) and value for key, value in expected.items()}
        else:
            choices = generator.sample([("amd64", "12"), ("arm64", "34")], generator.randint(1, 2))
            pushed = {machine: generator.choice(digits) * 64 for machine, digits in choices}
            cluster.push_all(name, merge=merge, **pushed)
            expected[name] = (expected[name] if merge else {}) | {f"linux/{k}": v for k, v in pushed.items()}
        assert {key: cluster.named(key) for key in expected} == expected
        assert all(part.id in cluster.state.images for one in cluster.state.images for part in one.variants)


@pytest.mark.parametrize(
    ("text", "platform"),
    [("arm64", "linux/arm64"), ("Linux/aarch64/v8", "linux/arm64"), ("linux/arm/7", "linux/arm"),
     ("linux/armel", "linux/arm/v6"), ("linux/x86_64/v3", "linux/amd64/v3")],
)  # fmt: skip
def test_platforms_have_one_form(text: str, platform: str) -> None:
    assert platforms.parse(text) == platform


@pytest.mark.parametrize(
    ("machine", "platform"),
    [("x86_64", "linux/amd64"), ("i686", "linux/386"), ("armv6l", "linux/arm/v6"), ("armv7l", "linux/arm"),
     ("aarch64", "linux/arm"), ("riscv64", None)],
)  # fmt: skip
def test_a_node_takes_the_best_variant_that_it_can_run(machine: str, platform: str | None) -> None:
    offered = ["linux/386", "linux/amd64/v3", "linux/amd64", "linux/arm/v5", "linux/arm/v6", "linux/arm"]
    assert platforms.best(offered, machine) == platform

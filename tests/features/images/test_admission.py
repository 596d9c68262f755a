"""Pushed images: names, pinning, pruning, access and feature gating."""

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.images import LABEL, PUSHED, canonical_name, engine_tag, id_in_tag, pushed_id
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan import images
from swarmpy.plan.admission.image_references import checked_name
from swarmpy.state.changes import Put
from tests.features.images.plan_harness import A, B, C, Cluster
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import spec


@pytest.mark.parametrize(
    ("reference", "name"),
    [
        ("app", "app:latest"),
        ("docker.io/library/app:1", "app:1"),
        ("index.docker.io/team/app", "team/app:latest"),
        ("library/team/app", "library/team/app:latest"),
        ("host:5000/library/app", "host:5000/library/app:latest"),
    ],
)
def test_names_are_canonical(reference: str, name: str) -> None:
    assert canonical_name(reference) == name


def test_only_engine_tags_hold_an_id() -> None:
    assert [id_in_tag(tag) for tag in (engine_tag(A), engine_tag("latest"), f"app:{A}")] == [A, "", ""]


@pytest.mark.parametrize("name", ["", "App", f"app@sha256:{A}", f"sha256:{A}", A, engine_tag(A), "a b"])
def test_a_push_needs_a_name(name: str) -> None:
    with pytest.raises(InvalidArgument, match="docker tag"):
        Cluster().push(A, name or checked_name(name))  # a record without a name is a recovery


def test_a_name_moves_to_the_latest_push() -> None:
    cluster = Cluster()
    for image_id, name in ((A, "app"), (A, "app:1"), (B, "docker.io/library/app")):
        cluster.push(image_id, name)
    assert [image.tags for image in cluster.state.images] == [("app:1",), ("app:latest",)]
    cluster.submit(c.UntagImage(name="app"))
    assert images.find(cluster.state, "app") is None
    with pytest.raises(NotFound):
        cluster.submit(c.UntagImage(name="app"))


def test_a_service_is_pinned_until_its_image_is_named_again() -> None:
    cluster = Cluster()
    cluster.push(A)
    cluster.run("app")
    assert (cluster.container.image, pushed_id(cluster.container)) == (f"app:latest@sha256:{A}", A)
    cluster.push(B)
    cluster.change()
    assert pushed_id(cluster.container) == A
    cluster.change("app")
    assert pushed_id(cluster.container) == B
    cluster.change(rollback="previous")
    assert pushed_id(cluster.container) == A


@pytest.mark.parametrize("image", ["app:latest", f"app:latest@sha256:{C}"])
def test_a_push_leaves_a_registry_service_alone(image: str) -> None:
    cluster = Cluster()
    cluster.run(image)
    before = cluster.state.services["s"].spec
    cluster.push(A)
    cluster.change()
    assert cluster.state.services["s"].spec == before


def test_the_label_goes_with_the_pushed_image() -> None:
    cluster = Cluster()
    cluster.push(A)
    cluster.run("app")
    copied = cluster.state.services["s"].spec
    cluster.change(f"other:1@sha256:{C}")
    assert LABEL not in cluster.container.labels
    with pytest.raises(InvalidArgument, match="was pruned or pushed to another cluster"):
        Cluster().submit(c.CreateService(id="s", spec=copied))


def test_prune_keeps_specs_rollbacks_and_unfinished_tasks() -> None:
    cluster = Cluster()
    cluster.push(A)
    cluster.run("app")
    (task,) = cluster.state.tasks
    for image_id in (B, C):
        cluster.push(image_id)
        cluster.change("app")
    assert {key: uses[0].reason for key, uses in images.uses(cluster.state).items()} == {
        A: "task",
        B: "rollback",
        C: "spec",
    }
    assert cluster.prune() == [A, B, C]
    assert [images.may_fetch(cluster.state, node, A) for node in ("node-w1", "node-w2")] == [True, False]
    cluster.put(Put(replace(task, status=replace(task.status, state=TaskState.SHUTDOWN))))
    assert not images.may_fetch(cluster.state, "node-w1", A)
    assert cluster.prune() == [B, C]


def test_tasks_stay_off_nodes_that_cannot_run_the_image() -> None:
    cluster = Cluster(architecture="aarch64")
    cluster.push(A)
    cluster.run("app")
    (task,) = cluster.state.tasks
    assert (task.node_id, "unsupported platform" in task.status.err) == ("", True)


@pytest.mark.parametrize(
    ("present", "count"), [([], 0), (["xbc"], 0), (["a", "abx"], 2), (["abcd"], 3), (["", "ac"], 1)]
)
def test_only_a_common_prefix_of_layers_is_reused(present: list[str], count: int) -> None:
    assert images.shared_layers("abc", present) == count


def test_a_stack_is_refused_if_its_image_was_pruned_after_the_push() -> None:
    def steps(image_id: str) -> list[deploy.Step]:
        container = {"Image": f"app:latest@sha256:{image_id}", "Labels": {LABEL: PUSHED}}
        text = spec("s", template={"ContainerSpec": container}, Labels={NAMESPACE_LABEL: "shop"})
        return deploy.plan(
            cluster.now, cluster.state, deploy.Stack("shop", services=((text, ""),)), "seed", admit=ADMIT_STEP
        )

    cluster = Cluster()
    cluster.push(A)
    cluster.submit(steps(A)[0].command)
    cluster.push(B)
    assert [step.action for step in steps(A) + steps(B)] == ["keep", "update"]
    assert cluster.prune() == [A]
    with pytest.raises(deploy.StackError, match="was pruned"):
        steps(B)


@pytest.mark.parametrize(
    "prefix", ["docker.io/library/", "index.docker.io/library/", "library/", "docker.io/"]
)
@pytest.mark.parametrize("image", ["nginx:1", f"nginx@sha256:{A}"])
def test_another_spelling_of_the_image_restarts_nothing(prefix: str, image: str) -> None:
    for first, second in ((prefix + image, image), (image, prefix + image)):
        cluster = Cluster()
        cluster.run(first)
        tasks = cluster.tasks("s")
        cluster.change(second)
        assert (cluster.container.image, cluster.tasks("s")) == (first, tasks)


@pytest.mark.parametrize(
    "reference", [A[:12], f"sha256:{A}", f"{A}:latest", f"{A[:12]}:latest", f"{A[:12]}:latest@sha256:{A}"]
)
def test_an_id_selects_an_image_that_has_lost_its_name(reference: str) -> None:
    cluster = Cluster()
    cluster.push(A)
    cluster.push(B)
    cluster.run("app")
    cluster.change(reference)
    assert (cluster.container.image, pushed_id(cluster.container)) == (f"app:latest@sha256:{A}", A)


def test_a_name_comes_before_an_id() -> None:
    cluster = Cluster()
    cluster.push(A)
    cluster.push(B, A[:12])
    cluster.run(A[:12])
    assert pushed_id(cluster.container) == B

"""The images that nodes keep, and the expiry of pushed images."""

import pytest
from msgspec.structs import replace

from swarmpy.features.disks.plan import needs
from swarmpy.model import commands as c
from swarmpy.model.disks import FILLING, DiskPressure
from swarmpy.model.objects import Canary, DependencyHold, ReleaseSpec
from swarmpy.state.changes import Put
from tests.features.images.plan_harness import A, B, C, Cluster
from tests.plan.harness import spec

D = "d" * 64


@pytest.fixture
def stage() -> Cluster:
    made = Cluster()
    made.put(Put(replace(made.state.cluster, disk_threshold=85)))
    return made


def expire(stage: Cluster, seconds: float = 0) -> str:
    stage.run_agents()
    stage.submit(c.ExpireImages())
    stage.advance(seconds)
    stage.submit(c.ExpireImages())
    assert needs.expire_pushed(stage.now, stage.state) == []
    return "".join(image.id[0] for image in stage.state.images)


def deploy_three(stage: Cluster) -> None:
    for number, image_id in enumerate((A, B, C)):
        stage.push(image_id, f"app:{number}")
        (stage.change if number else stage.run)(f"app:{number}")
        expire(stage)


def test_nodes_keep_every_image_that_a_service_can_run(stage: Cluster) -> None:
    key = stage.create(spec("idle", 0, image="current"))
    service = stage.state.services[key]
    held, canary = DependencyHold(since=1, spec=spec("idle", image="held")), spec("idle", image="canary")
    changes = {"held": held, "canary": Canary(spec_version=9, steps="5%", spec=canary)}
    stage.put(Put(replace(service, previous_spec=spec("idle", image=f"previous@sha256:{D}"), **changes)))
    stage.put(Put(ReleaseSpec(id="r", stack="s", kind="service", name="n", data=b"", image="released:1")))
    assert needs.on_nodes(stage.state, ()) == {
        "current:latest",
        "held:latest",
        "canary:latest",
        D,
        "released:1",
    }


def test_nodes_drop_a_releases_pushed_image_only_if_the_manager_has_it(stage: Cluster) -> None:
    stage.push(A)
    kept = ReleaseSpec(id="r", stack="s", kind="service", name="n", data=b"", image=f"app@sha256:{A}")
    stage.put(Put(replace(kept, pushed_image=A)))
    assert needs.on_nodes(stage.state, {f"sha256:{A}", f"sha256:{C}"}) == set()
    assert needs.on_nodes(stage.state, {f"sha256:{A}"}) == {A}
    assert expire(stage, 9999) == "a"


def test_an_image_expires_a_while_after_it_has_left_the_history(stage: Cluster) -> None:
    deploy_three(stage)
    stage.push(D, "app:next")
    assert (expire(stage, 599), expire(stage, 1)) == ("abcd", "bcd")


def test_a_manager_that_is_short_of_space_does_not_wait(stage: Cluster) -> None:
    deploy_three(stage)
    stage.push(D, "other")
    stage.submit(c.UntagImage(name="other"))  # a deployment may have pinned it already
    stage.set_node("w1", about={"disk": DiskPressure(FILLING)})
    assert expire(stage) == "abcd"
    stage.put(Put(replace(stage.state.nodes["node-w1"], manager_address="m:1")))
    assert (expire(stage), expire(stage, 600)) == ("bcd", "bc")


def test_another_push_or_the_removal_of_its_service_keeps_a_named_image(stage: Cluster) -> None:
    deploy_three(stage)
    stage.push(A, "app:0")
    assert expire(stage, 9999) == "abc"
    stage.submit(c.RemoveService(service="s"))
    assert expire(stage, 9999) == "abc"


def test_nothing_is_written_while_the_threshold_is_off(stage: Cluster) -> None:
    stage.put(Put(replace(stage.state.cluster, disk_threshold=0)))
    deploy_three(stage)
    assert expire(stage, 9999) == "abc"
    assert not any(image.used_by or image.unused_since for image in stage.state.images)

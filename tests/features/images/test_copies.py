"""Who may get a copy of a registry's image, and from whom."""

import pytest
from msgspec.structs import replace

from swarmpy.features.images.plan.copies import sources
from swarmpy.model.errors import FailedPrecondition, NotFound, PermissionDenied
from swarmpy.model.lifecycle import Role
from swarmpy.model.streams.images import image_copy_key
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec

PINNED = "registry.test/app:1@sha256:" + "a" * 64
BIND = {"Mounts": [{"Type": "bind", "Source": "/etc", "Target": "/host"}]}


def app(name="app", image=PINNED, **container):
    template = {"ContainerSpec": {"Image": image, **container}}
    return spec(name, template=template, UpdateConfig={"Order": "start-first"})


def running_on_n1(text, **source):
    stage = PlanHarness(
        make_node("n1", **{"feature_level": FEATURE_LEVEL, **source}),
        make_node("n2", feature_level=FEATURE_LEVEL, availability="pause"),
        make_node("n3", feature_level=FEATURE_LEVEL, availability="pause"),
    )
    key = stage.create(text)
    stage.run_agents()
    [task] = stage.running(key)
    stage.put(Put(replace(task, status=replace(task.status, container_id="c1"))))
    stage.set_node("n2", availability="active")
    return stage, key


def ask(stage, key, node="n2"):
    wanted = stage.live(key)[-1]
    found = sources(stage.state, stage.state.nodes[f"node-{node}"], image_copy_key(key, wanted.template))
    return [source.hostname for source, _ in found]


@pytest.mark.parametrize("image", [PINNED, "local:latest"])
def test_only_the_node_with_the_replacement_gets_a_copy(image):
    stage, key = running_on_n1(app(image=image))
    stage.set_node("n1", availability="drain")
    assert ask(stage, key) == ["n1"]
    with pytest.raises(PermissionDenied):
        ask(stage, key, "n3")


def test_another_service_gets_no_copy():
    stage, _ = running_on_n1(app())
    with pytest.raises(NotFound):
        ask(stage, stage.create(app("other")))


def test_only_a_digest_identifies_the_image_across_an_update():
    stage, key = running_on_n1(app())
    stage.update(key, app(Env=["A=1"]))
    assert ask(stage, key) == ["n1"]
    stage, key = running_on_n1(app(image="local:latest"))
    stage.update(key, app(image="local:latest", Env=["A=1"]))
    with pytest.raises(NotFound):
        ask(stage, key)


def test_node_with_another_architecture_is_not_asked():
    stage, key = running_on_n1(app(), architecture="aarch64")
    stage.set_node("n1", availability="drain")
    with pytest.raises(NotFound):
        ask(stage, key)


@pytest.mark.parametrize("access", [BIND, {"CapabilityAdd": ["CAP_SYS_ADMIN"]}])
def test_service_with_access_to_its_host_takes_a_copy_only_from_a_manager(access):
    stage, key = running_on_n1(app(**access))
    stage.set_node("n1", availability="drain")
    with pytest.raises(FailedPrecondition, match="takes no image from a worker"):
        ask(stage, key)
    stage, key = running_on_n1(app(**access), role=Role.MANAGER)
    stage.set_node("n1", availability="drain")
    assert ask(stage, key) == ["n1"]

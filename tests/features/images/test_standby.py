"""Which node keeps a service's image for a failover, and what follows from that."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.disks.plan import needs
from swarmpy.features.images.plan.copies import sources
from swarmpy.features.images.plan.standby import risks, standbys
from swarmpy.model.disks import FILLING, DiskPressure
from swarmpy.model.errors import PermissionDenied
from swarmpy.model.images import LABEL, PUSHED, engine_tag
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Replica, ReplicatedVolume, StandbyImage
from swarmpy.model.streams.images import image_copy_key
from swarmpy.plan import images
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec

PINNED = "registry.test/app:1@sha256:" + "a" * 64
DATA = {"Mounts": [{"Type": "volume", "Source": "data", "Target": "/data"}]}
OTHERS = ("n2", "n3", "n4")


def running_on_n1(*, auth="", manager="", placement=None, replicas=1, **container):
    nodes = (
        make_node(
            name, feature_level=FEATURE_LEVEL, availability="active" if name == "n1" else "pause",
            role=Role.MANAGER if name == manager else Role.WORKER,
        )
        for name in ("n1", *OTHERS)
    )  # fmt: skip
    stage = PlanHarness(*nodes)
    template = {"ContainerSpec": {"Image": PINNED, **container}, "Placement": placement or {}}
    key = stage.create(
        spec("app", replicas, template=template, Labels={"io.swarmpy.volume-affinity": "auto"})
    )
    stage.put(Put(replace(stage.state.services[key], auth=auth)))
    stage.run_agents()
    for task in stage.running(key):
        stage.put(Put(replace(task, status=replace(task.status, container_id="c1"))))
    for name in OTHERS:
        stage.set_node(name, availability="active")
    return stage, key


def chosen(stage, after=60):
    stage.advance(after)
    return list(standbys(stage.now, stage.state, stage.state.services))


def report(stage, key, node, **fields):
    image = StandbyImage(key=image_copy_key(key, stage.live(key)[0].template), **fields)
    stage.set_node(node, about={"standby_images": (image,)})


def listed(stage):
    return [one.detail for one in risks(Facts(stage.now, stage.now, stage.state, None, frozenset(), {}))]


def with_second_copy_on(stage, node):
    copies = tuple(Replica(id=name, node_id=f"node-{name}", current=True) for name in ("n1", node))
    stage.put(
        Put(ReplicatedVolume(id="volume", name="data", size=1 << 30, phase="replicated", copies=copies))
    )


def test_one_other_node_keeps_the_image_of_a_replica_that_has_stayed_up():
    stage, _ = running_on_n1()
    assert chosen(stage, after=5) == []
    [standby] = chosen(stage)
    assert standby.node.hostname in OTHERS
    assert standby.task.view.container.image == PINNED


@pytest.mark.parametrize(
    "settings",
    [
        DATA,
        {"replicas": 2},
        {"placement": {"Constraints": ["node.hostname==n1"]}},
        {"Labels": {LABEL: PUSHED}},
    ],
    ids=json.dumps,
)
def test_no_image_is_kept_where_no_failover_would_need_a_registry(settings):
    stage, _ = running_on_n1(**settings)
    assert chosen(stage, after=3600) == []
    assert listed(stage) == []


@pytest.mark.parametrize("node", OTHERS)
def test_the_replacement_goes_to_the_node_that_has_the_image(node):
    stage, key = running_on_n1()
    report(stage, key, node, name=PINNED)
    stage.create(spec("load", 3, template={"Placement": {"Constraints": [f"node.hostname=={node}"]}}))
    assert [one.node.hostname for one in chosen(stage)] == [node]
    stage.set_node("n1", state=NodeState.DOWN)
    stage.advance(60)
    assert stage.tasks_per_node(key) == {node: 1}


@pytest.mark.parametrize("node", OTHERS)
def test_the_node_must_be_able_to_take_over(node):
    stage, key = running_on_n1(placement={"Constraints": [f"node.hostname!={node}"]})
    report(stage, key, node, name=PINNED)
    [first] = chosen(stage)
    stage.set_node(first.node.hostname, availability="drain")
    [second] = chosen(stage)
    assert {node, first.node.hostname, second.node.hostname} == set(OTHERS)


def test_nothing_is_fetched_to_a_disk_that_is_filling():
    stage, _ = running_on_n1()
    for _ in OTHERS:
        [standby] = chosen(stage)
        assert not standby.lacks_room
        assert listed(stage) == []
        stage.set_node(standby.node.hostname, about={"disk": DiskPressure(FILLING, "/")})
    assert chosen(stage)[0].lacks_room
    assert "its disk is too full" in listed(stage)[0]


@pytest.mark.parametrize("manager", OTHERS)
def test_a_private_image_goes_to_a_manager_or_else_without_its_login(manager):
    stage, _ = running_on_n1(auth="login", manager=manager)
    assert [(one.node.hostname, one.task.auth) for one in chosen(stage)] == [(manager, "login")]
    stage.set_node(manager, availability="drain")
    assert [one.task.auth for one in chosen(stage)] == [""]


@pytest.mark.parametrize("is_replicated", [False, True])
def test_only_the_standby_node_gets_a_copy(is_replicated):
    stage, _ = running_on_n1(**DATA if is_replicated else {})
    stage.advance(60)
    if is_replicated:
        with_second_copy_on(stage, "n3")
    [standby] = standbys(stage.now, stage.state, stage.state.services)
    assert [node.hostname for node, _ in sources(stage.state, standby.node, standby.key)] == ["n1"]
    for name in set(OTHERS) - {standby.node.hostname}:
        with pytest.raises(PermissionDenied):
            sources(stage.state, stage.state.nodes[f"node-{name}"], standby.key)


def test_the_node_with_the_second_copy_may_fetch_a_pushed_image():
    stage, _ = running_on_n1(**DATA, Labels={LABEL: PUSHED})
    with_second_copy_on(stage, "n3")
    assert [name for name in OTHERS if images.may_fetch(stage.state, f"node-{name}", "a" * 64)] == ["n3"]


def test_a_missing_image_is_a_risk_until_the_node_has_it():
    stage, key = running_on_n1()
    name = chosen(stage)[0].node.hostname
    assert listed(stage) == []
    stage.advance(600)
    assert listed(stage) == [f"node {name} would take over, but lacks the image: it has not been fetched yet"]
    report(stage, key, name, error="toomanyrequests")
    assert listed(stage) == [f"node {name} would take over, but lacks the image: toomanyrequests"]
    report(stage, key, name, name=PINNED)
    assert listed(stage) == []


def test_the_cleanup_spares_a_copy_from_another_node():
    stage, key = running_on_n1()
    report(stage, key, "n2", name=engine_tag("b" * 64))
    assert needs.on_nodes(stage.state, ()) == {"a" * 64, "b" * 64}

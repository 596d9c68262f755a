"""What an owner calls scratch ties no task to its node, and is data again when the choice ends."""

import pytest

from swarmpy.features.replication.plan.problems import image_data
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model import storage
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Replica, ReplicatedVolume
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.problems.risks import RISKS
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from swarmpy.plan.volumes import data
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.plan.harness import spec
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import SharingHarness, drain, mount, stateful, worker
from tests.plan.volumes.image_volumes import report

AT = {"Target": "/data"}
MOUNTS = {
    "image": None,
    "anonymous": mount("") | AT,
    "named": mount() | AT,
    "per slot": mount("data-{{.Task.Slot}}") | AT,
    "bind": {"Type": "bind", "Source": "/srv/data"} | AT,
}


def started(kind):
    cluster = SharingHarness()
    cluster.deploy(
        stateful(image="redis:7", mounts=[MOUNTS[kind]]) if MOUNTS[kind] else spec("db", image="redis:7")
    )
    if kind == "image":
        report(cluster)
        cluster.settle()
    return cluster


def choose(cluster, path="/data", **fields):
    warnings = cluster.submit(c.SetChoices(name="db", choices=(f"scratch={path}",), **fields))
    cluster.settle()
    return warnings


def set_state(cluster, node, state):
    cluster.set_node(node, state=state)
    cluster.settle()


def volume_findings(cluster):
    facts = facts_of(cluster)
    found = [*find_problems(facts, RULES), *(one for source in RISKS for one in source(facts))]
    return [one.kind for one in found if one.kind.startswith("volume")]


@pytest.mark.parametrize("kind", MOUNTS)
def test_the_choice_ends_a_wait_and_every_later_one(kind):
    cluster = started(kind)
    [home] = cluster.where()
    set_state(cluster, home, NodeState.DOWN)
    assert cluster.where() == []
    [warning] = choose(cluster)
    assert "Redis may start empty" in warning
    assert "'swarmpy set --rm db scratch=/data'" in warning
    for _ in range(4):
        assert cluster.where() not in ([], [home])
        set_state(cluster, home, NodeState.READY)
        [home] = cluster.where()
        set_state(cluster, home, NodeState.DOWN)
    set_state(cluster, home, NodeState.READY)
    assert volume_findings(cluster) == []


@pytest.mark.parametrize("kind", MOUNTS)
def test_the_choice_restarts_nothing_and_its_end_protects_the_present_copy(kind):
    cluster = started(kind)
    [task] = cluster.slots()
    choose(cluster)
    assert [one.id for one in cluster.slots()] == [task.id]
    assert [item.holds_data for item in data.classify(cluster.state, cluster.slots()[0])] == [False]
    [first] = cluster.where()
    set_state(cluster, first, NodeState.DOWN)
    set_state(cluster, first, NodeState.READY)
    [second] = cluster.where()
    choose(cluster, remove=True)
    cluster.submit(c.RestartService(service=task.service_id))
    cluster.settle()
    assert cluster.where() == [second]
    set_state(cluster, second, NodeState.DOWN)
    assert cluster.where() == []


def test_a_drain_still_takes_an_images_volume_along():
    cluster = started("image")
    choose(cluster)
    drain(cluster, cluster.where()[0])
    cluster.settle()
    assert [cluster.finish_move()] == cluster.where()


@pytest.mark.parametrize("kind", MOUNTS)
def test_another_path_is_warned_of_and_changes_nothing(kind):
    cluster = started(kind)
    [warning] = choose(cluster, "/dat")
    assert "no mount at /dat, only at /data" in warning
    assert "'swarmpy set --rm db scratch=/dat'" in warning
    set_state(cluster, cluster.where()[0], NodeState.DOWN)
    assert cluster.where() == []


def test_a_volume_that_another_service_mounts_stays_data():
    cluster = started("named")
    cluster.deploy(stateful("reader", mounts=[MOUNTS["named"] | {"ReadOnly": True}]))
    assert "stays data" in choose(cluster)[0]
    set_state(cluster, cluster.where()[0], NodeState.DOWN)
    assert cluster.where() == []


@pytest.mark.parametrize("has_image_volume", [True, False])
def test_the_choice_ends_when_a_new_mount_takes_the_path(has_image_volume):
    cluster = SharingHarness()
    cluster.deploy(spec("db", image="redis:7"))
    if has_image_volume:
        report(cluster)
    choose(cluster)
    named = stateful(image="redis:7", mounts=[MOUNTS["named"]])
    assert "swarmpy set db scratch=/data" in " ".join(cluster.deploy(named))
    assert not cluster.state.choices.rows
    choose(cluster)
    assert cluster.deploy(named.replace("redis:7", "redis:8")) == ()
    assert cluster.state.choices.rows


@pytest.mark.parametrize("asked", [{"Args": ["--appendonly", "yes"]}, {"Env": ["REDIS_AOF_ENABLED=yes"]}])
def test_the_choice_ends_when_an_update_asks_redis_to_keep_its_data(asked):
    def update(**container):
        return " ".join(
            cluster.deploy(spec("db", template={"ContainerSpec": {"Image": "redis:7"} | container}))
        )

    cluster = started("image")
    choose(cluster)
    assert update(Args=["--maxmemory", "1gb"]) == ""
    assert "'swarmpy set db scratch=/data'" in update(**asked)
    assert [one.holds_data for one in data.classify(cluster.state, cluster.slots()[0])] == [True]
    choose(cluster)
    assert (update(**asked, User="7"), bool(cluster.state.choices.rows)) == ("", True)


def test_the_choice_ends_when_a_rollback_brings_a_mount_back():
    cluster = started("named")
    cluster.deploy(spec("db", image="redis:7"))
    choose(cluster)
    db = cluster.service("db")
    cluster.submit(c.UpdateService(service=db.id, version=db.version, spec=db.spec, rollback="previous"))
    assert not cluster.state.choices.rows


@pytest.mark.parametrize(
    ("source", "is_created"), [("/srv/data", True), ("/srv/app.log", False), ("/usr/share/fonts", False)]
)
def test_a_node_creates_only_a_scratch_folder_of_the_application(source, is_created):
    cluster = SharingHarness()
    cluster.deploy(stateful(mounts=[MOUNTS["bind"] | {"Source": source}]))
    choose(cluster)
    assigned = build_assignment(cluster.slots()[0], cluster.service("db"), cluster.state)
    assert bool(assigned.scratch_folders) is is_created


def test_a_stack_with_replicated_volumes_is_told_what_alone_keeps_it_from_failing_over():
    def fixes():
        return [risk.fix for risk in image_data(facts_of(cluster))]

    cluster = SharingHarness()
    cluster.deploy(worker(name="db", image="redis:7", mounts=[{"Type": "tmpfs", "Target": "/tmp"}]))
    report(cluster)
    cluster.deploy(worker())
    assert fixes() == []
    node_id = cluster.slots("worker")[0].node_id
    copies = (Replica(id="copy", node_id=node_id, node_name=node_id),)
    cluster.put(
        Put(ReplicatedVolume(id="one", name="media", size=1 << 30, phase="replicated", copies=copies))
    )
    assert ["'swarmpy set db scratch=/data'" in fix for fix in fixes()] == [True]
    cluster.put(
        *admit(cluster.now, cluster.state, c.SetChoices(name="db", choices=("scratch=/data",)), {})[0]
    )
    assert fixes() == []


def test_the_images_volume_above_a_mount_is_no_risk_until_it_is_written_to():
    cluster = SharingHarness()
    cluster.deploy(stateful(image="postgres:18", mounts=[mount() | {"Target": "/var/lib/postgresql/data"}]))
    report(cluster, path="/var/lib/postgresql", empty=True)
    assert volume_findings(cluster) == deployment_warnings(cluster.state, cluster.service("db")) == []
    report(cluster, path="/var/lib/postgresql")
    assert [item.holds_data for item in data.classify(cluster.state, cluster.slots()[0])] == [True, True]


@pytest.mark.parametrize(
    ("source", "is_system"),
    [
        ("/usr/share/nginx/html", False),
        ("/var/lib/docker/volumes/shop_data/_data", False),
        ("/etc/ssl/shop", False),
        ("/var/lib/docker/volumes/", True),
        ("/usr/share/zoneinfo/UTC", True),
        ("/etc/ssl/certs", True),
        ("/lib/modules", True),
    ],
)
def test_system_paths(source, is_system):
    assert storage.is_system_path(source) is is_system


def test_the_choice_is_not_warned_of_for_an_unknown_program():
    cluster = SharingHarness()
    cluster.deploy(stateful(mounts=[MOUNTS["named"]]))
    assert choose(cluster) == ()

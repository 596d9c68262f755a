"""Replicas behind the project's own routed proxy share the volume that they write to."""

import pytest

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import NAMESPACE_LABEL, dependencies
from swarmpy.plan.problems.risks import unshared_volumes
from swarmpy.plan.types import EMPTY_PLAN
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import MEDIA, SharingHarness, mount, web, worker

CONFIG = {"Type": "bind", "Source": "/etc/nginx.conf", "Target": "/etc/nginx.conf", "ReadOnly": True}


@pytest.fixture
def cluster():
    return SharingHarness()


def app(replicas=2, **options):
    return worker(replicas, name="app", **options)


def nginx(needs="app", label=dependencies.ORDER_LABEL, mounts=(CONFIG,), labels=None, **options):
    return web(name="nginx", image="nginx", labels={label: needs, **(labels or {})}, mounts=mounts, **options)


def shares(cluster):
    return cluster.service("app").shared_names == {"media"} and len(set(cluster.where("app"))) == 1


@pytest.mark.parametrize(
    "mounts", [[CONFIG], [MEDIA | {"ReadOnly": True}], [MEDIA]], ids=["none", "reads", "writes"]
)
@pytest.mark.parametrize("label", [dependencies.ORDER_LABEL, dependencies.LABEL])
@pytest.mark.parametrize("order", [1, -1], ids=["app first", "nginx first"])
def test_a_new_stack_shares_the_uploads_and_says_so_once(cluster, mounts, label, order):
    warnings = cluster.deploy_stack(*[app(), nginx(label=label, mounts=mounts)][::order])
    assert (shares(cluster), len(cluster.where("app")), len(cluster.state.volumes)) == (True, 2, 1)
    assert sum("service app gets the affinity shared for volume media" in text for text in warnings) == 1
    assert not [text for text in warnings if "separate copies" in text]
    for replicas in (1, 0, 3):
        cluster.deploy(app(replicas))
    assert shares(cluster)


def test_a_service_between_the_proxy_and_the_replicas_makes_no_difference(cluster):
    cache = worker(name="cache", mounts=[CONFIG], labels={dependencies.LABEL: "app"})
    cluster.deploy_stack(app(), cache, nginx("cache"))
    assert shares(cluster)


def test_replicas_that_the_proxys_held_update_waits_for_share_from_the_start(cluster):
    cluster.deploy_stack(web(name="nginx", mounts=[CONFIG]))
    cluster.deploy_stack(app(), nginx(label=dependencies.LABEL))
    assert shares(cluster)


def test_a_mount_and_a_route_that_arrive_together(cluster):
    cluster.deploy_stack(app(mounts=[CONFIG]))
    cluster.deploy_stack(app(), nginx(label=dependencies.LABEL))
    for _ in range(3):
        cluster.advance(6)
        cluster.settle()
    assert shares(cluster)


def test_a_stack_that_is_deployed_again_finds_its_uploads(cluster):
    texts = app(), nginx(label=dependencies.LABEL)
    cluster.deploy_stack(*texts)
    home = cluster.where("app")
    for name in ("nginx", "app"):
        cluster.remove(cluster.service(name).id)
    cluster.settle()
    cluster.deploy_stack(*texts)
    assert (shares(cluster), cluster.where("app")) == (True, home)


@pytest.mark.parametrize(
    "texts",
    [
        (app(image="postgres:16"), nginx()),
        (app(image="quay.io/minio/minio:latest"), nginx()),
        (app(image="own-db", mounts=[MEDIA | {"Target": "/var/lib/mysql"}]), nginx()),
        (app(template={"Placement": {"MaxReplicas": 1}}), nginx()),
        (app(mounts=[mount("media-{{.Task.Slot}}")]), nginx()),
        (app(affinity="required"), nginx()),
        (app(), web(name="nginx", mounts=[CONFIG])),
    ],
    ids=["database", "store", "own database", "spread", "per slot", "required", "not behind it"],
)
def test_these_keep_a_copy_for_each_replica(cluster, texts):
    cluster.deploy_stack(*texts)
    assert (cluster.service("app").shared_volumes, len(set(cluster.where("app")))) == ((), 2)


def test_another_stacks_route_does_not_count(cluster):
    cluster.deploy(nginx(labels={NAMESPACE_LABEL: "other"}))
    cluster.deploy(app())
    assert not cluster.service("app").shared_volumes


@pytest.mark.parametrize("counts", [(2,), (0, 2)])
def test_one_replica_stays_the_single_writer(cluster, counts):
    cluster.deploy_stack(app(1), nginx())
    with pytest.raises(FailedPrecondition, match="--volume-affinity shared"):
        [cluster.deploy(app(count)) for count in counts]


def upgraded(cluster, **options):
    """Run the stack as 0.7.0 would, which infers nothing for it, and return the tasks."""
    cluster.create(app(**options))
    cluster.settle()
    planner, cluster.planner = cluster.planner, lambda now, state: EMPTY_PLAN
    cluster.create(nginx(mounts=[MEDIA | {"ReadOnly": True}]))
    cluster.planner = planner
    tasks = cluster.slots("app")
    cluster.settle()
    return tasks


def test_replicas_with_their_own_copies_keep_them(cluster):
    tasks = upgraded(cluster)
    assert cluster.slots("app") == tasks
    homes = cluster.where("app")
    cluster.deploy(app(image="worker:2"))
    assert (cluster.service("app").shared_volumes, cluster.where("app")) == ((), homes)
    assert len(set(homes)) == 2


def test_replicas_with_one_copy_are_reported_and_share_it_from_their_next_update(cluster):
    tasks = upgraded(cluster, template={"Placement": {"Constraints": ["node.hostname==w2"]}})
    assert (cluster.slots("app"), cluster.service("app").shared_volumes) == (tasks, ())
    assert [risk.name for risk in unshared_volumes(facts_of(cluster))] == ["app"]
    cluster.deploy(app(4))
    assert (shares(cluster), cluster.where("app")) == (True, ["w2"] * 4)

"""No way back starts a version that waited for a failed job. The real CLI, on whole nodes in virtual time."""

import re
from itertools import product

import pytest

from swarmpy.plan.releases import history
from tests.features.clones.scripted import run, shop
from tests.sim.selection import sample

AFTER_JOB = {"migrate": {"condition": "service_completed_successfully"}}


def images(cluster, service="web", stack="shop"):
    return [container.image for _, container in cluster.containers(stack, service)]


async def fail_a_migration(cluster, restart="on-failure", **services):
    """Release 2 has a job that fails, and a web image that waits for it."""
    await cluster.deploy("shop")
    cluster.write(b"before")
    file = shop(migrate={"image": "crash:2", "restart": restart}, web={"image": "app:2"}, **services)
    await cluster.deploy("shop", file, code=1)
    cluster.write(b"present")
    assert images(cluster) == ["app:1"]
    return file


async def there_and_back(cluster):
    output = await cluster.cli("stack rollback -q --data --to 1 shop")
    assert set(cluster.content("shop").values()) == {b"before"}
    output = await cluster.cli(re.search("To return to the present: (.*)", output)[1])
    assert set(cluster.content("shop").values()) == {b"present"}
    return output


@pytest.mark.parametrize(
    ("restart", "has_later_release"),
    sample(product(["no", "on-failure"], [False, True]), ("no", False), ("on-failure", True)),
)
def test_the_return_to_the_present_brings_back_what_was_running(restart, has_later_release):
    async def script(cluster):
        await fail_a_migration(cluster, restart)
        if has_later_release:  # this release has the waiting spec too, and no failure of its own
            await cluster.cli("service update -d --label-add a=b shop_db")
        output = await there_and_back(cluster)
        assert images(cluster) == ["app:1"]
        assert "so it gets the version that it ran then" in output

    run(script)


def test_a_service_that_never_started_does_not_start_on_the_way_back():
    async def script(cluster):
        await fail_a_migration(cluster, worker={"image": "app:2", "depends_on": AFTER_JOB})
        await cluster.cli("stack rollback -q -d --to 2 shop")
        await cluster.released("shop")
        assert cluster.state.service_named("shop_worker").awaits_start
        await there_and_back(cluster)
        assert "shop_worker" not in cluster.started

    run(script)


@pytest.mark.parametrize(
    "flags",
    sample(
        ["", "--data", "--data --run-jobs -d", "--run-jobs -d"], "", "--data --run-jobs -d", "--run-jobs -d"
    ),
)
def test_a_rollback_to_the_failed_release_does_not_start_what_it_held(flags):
    async def script(cluster):
        await fail_a_migration(cluster)
        await cluster.deploy("shop", shop(migrate={"image": "job:3"}, web={"image": "app:3"}))
        await cluster.cli(f"stack rollback -q {flags} --to 2 shop")
        await cluster.released("shop")
        assert images(cluster) == ["app:3" if flags.startswith("--run-jobs") else "app:1"]

    run(script)


def test_what_ran_outlasts_the_release_that_deployed_it():
    async def script(cluster):
        await fail_a_migration(cluster)
        await cluster.deploy("shop", shop(migrate={"image": "job:3"}, web={"image": "app:3"}))
        first, *_ = history.releases_of(cluster.state, "shop")
        state = cluster.state.with_changes(list(history.drop(cluster.state, "shop", [first], set())))
        second, third = history.releases_of(state, "shop")
        assert state.release_specs[second.held["shop_web"]].image == "app:1"
        state = state.with_changes(list(history.drop(state, "shop", [second], set())))
        assert {spec.id for spec in state.release_specs} == set(third.specs)

    run(script)


def test_a_service_that_fails_later_does_not_return_to_the_version_that_was_held():
    async def script(cluster):
        await fail_a_migration(cluster)
        await cluster.deploy("shop", shop(migrate={"image": "job:3"}, web={"image": "crash:3"}), code=1)
        await cluster.deploy("shop", shop(migrate={"image": "job:4"}, web={"image": "app:4"}))
        await cluster.cli("stack rollback -q --data --to 3 shop")
        assert images(cluster) == ["app:1"]

    run(script)


def test_a_time_during_the_failed_release_has_the_version_that_ran():
    async def script(cluster):
        await fail_a_migration(cluster)
        key = (await cluster.cli("snapshot create -q --stack shop")).strip()
        await cluster.cli(f"stack clone -q --at {key} --route staging.test,tls=off shop staging")
        assert images(cluster, stack="staging") == ["app:1"]
        await cluster.deploy("shop", shop(migrate={"image": "job:3"}, web={"image": "app:3"}))
        await cluster.cli(f"stack rollback -q --data --at {key} shop")
        assert images(cluster) == ["app:1"]

    run(script)

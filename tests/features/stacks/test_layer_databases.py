"""A release stops before it loses a SQLite database that is in no mount, and both printed choices work."""

import re
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.features.stacks.plan.deploy.layer_databases import check, replaced_tasks
from swarmpy.model import choices
from swarmpy.model.commands import SetChoices
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import ROUTES_LABEL, checkpoints
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.levels import PREVIOUS_LEVEL
from swarmpy.plan.volumes import kept_folders
from swarmpy.plan.volumes.kept import image_mounts
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import spec
from tests.plan.volumes.harness import START_FIRST, SharingHarness, drain, mount, web

PATH = "/app/db/app.db"
ROUTE = {ROUTES_LABEL: "shop.test,port=80,tls=off", checkpoints.LABEL: "false"}
TMPFS = {"Type": "tmpfs", "Target": "/tmp"}


def app(version: int, replicas: int = 1, mounts=(TMPFS,), **options) -> str:
    return web(replicas, name="shop_app", image=f"app:{version}", mounts=mounts, labels=ROUTE, **options)


def deployed(replicas: int = 1, **options) -> SharingHarness:
    cluster = SharingHarness()
    cluster.deploy_stack(app(1, replicas, **options))
    return cluster


def objection(cluster, text: str, path: str = PATH) -> str:
    """Return why the release stops if every task has written the database, or ""."""
    stack = stacks.Stack("shop", services=((text, ""),))
    steps = stacks.plan(cluster.now, cluster.state, stack, "seed", admit=ADMIT_STEP)
    replaced = list(replaced_tasks(cluster.state, steps))
    try:
        check(cluster.state, replaced, {item.task.id: [path] for item in replaced})
    except FailedPrecondition as error:
        return error.message
    return ""


def choose(cluster, message: str, kind: str) -> str:
    [command] = re.findall(f"'swarmpy set (\\S+ {kind}=.*?)'", message)
    name, choice = shlex.split(command)
    cluster.submit(SetChoices(name=name, choices=(choice,)))
    return choice


@pytest.mark.parametrize("kind", ["keep", "scratch"])
def test_either_choice_lets_the_release_go_on_and_restarts_nothing(kind):
    cluster = deployed()
    before = cluster.slots("shop_app")
    assert objection(cluster, app(1)) == objection(cluster, app(1, 2)) == ""
    assert choose(cluster, objection(cluster, app(2)), kind) == f"{kind}=/app/db"
    assert (objection(cluster, app(2)), cluster.slots("shop_app")) == ("", before)
    assert objection(cluster, app(2), "/app/other.db")


@pytest.mark.parametrize(("replicas", "options"), [(1, {}), (2, {}), (2, START_FIRST)])
def test_kept_folder_comes_from_the_stopped_predecessor_on_its_node(replicas, options):
    cluster = deployed(replicas, **options)
    home = cluster.where("shop_app")
    cluster.deploy(spec("load", 6, template={"Placement": {"Constraints": [f"node.hostname=={home[0]}"]}}))
    choose(cluster, objection(cluster, app(2, replicas, **options)), "keep")
    copies = {}
    report = cluster.report

    def watch(task, state, *args, **keywords):
        if state is TaskState.RUNNING and (source := kept_folders.source_of(cluster.state, task)):
            copies[task.slot] = (source.node_id == task.node_id, source.status.state)
        return report(task, state, *args, **keywords)

    cluster.report = watch
    for version in (2, 3):
        cluster.deploy_stack(app(version, replicas, **options))
        for _ in range(6):
            cluster.settle()
        tasks = cluster.slots("shop_app")
        assert {task.view.container.image for task in tasks} == {f"app:{version}"}
        assert len({image_mounts(task.template)["/app/db"] for task in tasks}) == replicas
        assert cluster.where("shop_app") == home
    assert list(copies.values()) == [(True, TaskState.SHUTDOWN)] * replicas


@pytest.mark.parametrize("fault", ["drain", "down"])
def test_neither_a_drain_nor_a_failover_is_held_up(fault):
    cluster = deployed()
    [home] = cluster.where("shop_app")
    choose(cluster, objection(cluster, app(2)), "keep")
    if fault == "drain":
        drain(cluster, home)
    else:
        cluster.set_node(home, state=NodeState.DOWN)
    for _ in range(4):
        cluster.settle()
    [node] = cluster.where("shop_app")
    assert node != home


def test_new_mount_over_the_folder_is_not_called_scratch_and_needs_the_copy_first():
    cluster = deployed()
    text = app(2, mounts=[mount() | {"Target": "/app/db"}])
    message = objection(cluster, text)
    assert f"scratch={PATH}'" in message
    choose(cluster, message, "keep")
    assert "and 'swarmpy service restart shop_app'" in objection(cluster, text)


def test_database_in_the_root_folder_can_only_be_fetched():
    message = objection(deployed(), app(2), "/app.db")
    assert ("keep=" in message, "swarmpy cp" in message, "scratch=/app.db" in message) == (False, True, True)
    with pytest.raises(ValueError, match="a folder below /"):
        choices.parse("keep=/")


def test_until_the_upgrade_is_complete_no_choice_can_be_made_so_the_release_only_warns():
    cluster = deployed()
    cluster.put(Put(replace(cluster.state.cluster, feature_level=PREVIOUS_LEVEL)))
    stack = stacks.Stack("shop", services=((app(2), ""),))
    steps = stacks.plan(cluster.now, cluster.state, stack, "seed", admit=ADMIT_STEP)
    replaced = list(replaced_tasks(cluster.state, steps))
    [warning] = check(cluster.state, replaced, {item.task.id: [PATH] for item in replaced}).values()
    assert (PATH in warning, "swarmpy set" in warning) == (True, False)

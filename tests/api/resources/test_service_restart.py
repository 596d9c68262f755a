"""POST /swarmpy/v1/services/{id}/restart, and what a rollback returns to afterwards."""

import json

from msgspec.structs import replace

from swarmpy.model.commands import RestartService
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.pipeline import reconcile
from swarmpy.state.changes import Put
from tests.api.conftest import Rig

RESTART = "/swarmpy/v1/services/web/restart"
NEWER = {"TaskTemplate": {"ContainerSpec": {"Image": "nginx:1.26"}}}


def running(rig: Rig) -> dict[str, str]:
    """Return the images of the running tasks by ID."""
    tasks = (task for task in rig.control.current.tasks if task.status.state == TaskState.RUNNING)
    return {task.id: task.view.container.image for task in tasks}


async def update(rig: Rig, query: str = "", **parts: object) -> int:
    service = rig.control.current.service_named("web")
    path = f"/services/web/update?version={service.version}{query}"
    return (await rig.call("POST", path, {**json.loads(service.spec), **parts}))[0]


async def test_restart_replaces_all_tasks_and_keeps_the_rollback_target(rig: Rig) -> None:
    key = await rig.create()
    await update(rig, **NEWER)
    for _ in range(2):
        before = running(rig)
        assert await rig.call("POST", RESTART) == (200, {"id": key, "warnings": []})
        assert list(running(rig).values()) == ["nginx:1.26"] * 2
        assert not before.keys() & running(rig).keys()
    assert await update(rig, "&rollback=previous") == 200
    assert list(running(rig).values()) == ["nginx:1.25"] * 2


async def test_rolling_back_a_scaling_after_a_restart_replaces_no_task(rig: Rig) -> None:
    await rig.create()
    await update(rig, Mode={"Replicated": {"Replicas": 1}})
    await rig.call("POST", RESTART)
    restarted = running(rig)
    await update(rig, "&rollback=previous")
    assert restarted.keys() < running(rig).keys()


async def test_a_restart_alone_leaves_nothing_to_roll_back(rig: Rig) -> None:
    await rig.create()
    await rig.call("POST", RESTART)
    assert await update(rig, "&rollback=previous") == 400


async def test_a_failed_restart_is_paused_instead_of_returning_to_an_older_image(rig: Rig) -> None:
    control = rig.control
    key = await rig.create(
        UpdateConfig={"FailureAction": "rollback", "Order": "start-first", "Parallelism": 1}
    )
    await update(rig, **NEWER)
    control.current = control.current.with_changes([], control.current.version, control.current.at + 10**10)
    control.settle()  # the update's monitor period is over
    before = running(rig)
    control.evolve(admit(control.current.at, control.current, RestartService(service=key), {})[0])
    control.evolve(list(reconcile.plan(control.current.at, control.current).changes))
    (new,) = (task for task in control.current.tasks if task.status.state < TaskState.RUNNING)
    control.evolve([Put(replace(new, status=TaskStatus(state=TaskState.FAILED, err="no database")))])
    control.settle()
    service = control.current.services[key]
    assert (service.update.state, service.view.task_template.container.image) == ("paused", "nginx:1.26")
    assert "it is a restart" in service.update.message
    assert before.keys() & running(rig).keys()


async def test_restart_is_refused_for_an_unknown_service(rig: Rig) -> None:
    assert (await rig.call("POST", RESTART))[0] == 404

"""The node's order for a container that joins another's namespaces."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.labels.namespaces import LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.model.status_text import MESSAGE_LEFT_NAMESPACES
from swarmpy.plan.agent.tasks import model as n
from swarmpy.plan.agent.tasks import reconcile
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.namespaces import JOINED_LABEL, interdependent
from tests.plan.agent.task_harness import NODE, assigned

NOW = 1000
OWNER = n.Container(id="c-vpn", state="running", labels={TASK_LABEL: "vpn"}, pid=1, started_at=10)
SHARER = n.Container(
    id="c-app", state="running", labels={TASK_LABEL: "app", JOINED_LABEL: "c-vpn"}, pid=2, started_at=20
)
CREATED = replace(SHARER, state="created", pid=0, started_at=0)


def owner(state=TaskState.RUNNING, desired=TaskState.RUNNING, **container):
    template = json.dumps({"ContainerSpec": {"Image": "vpn:1", **container}})
    task = replace(assigned(desired, template), id="vpn", service_name="vpn")
    return n.LocalTask(assigned=task, status=TaskStatus(state=state, container_id="c-vpn"))


def sharer(state=TaskState.PREPARING, namespaces="network", **fields):
    container = {"Image": "app:1", "Labels": {LABEL: f"vpn:{namespaces}"}}
    template = json.dumps({"ContainerSpec": container, "Networks": [{"Target": "none"}]})
    task = replace(assigned(template=template), id="app", **{"joins": "vpn"} | fields)
    return n.LocalTask(assigned=task, status=TaskStatus(state=state), prepared=True)


def plan(*items, **fields):
    tasks = {item.id: item for item in items if isinstance(item, n.LocalTask)}
    containers = tuple(item for item in items if isinstance(item, n.Container))
    return reconcile.plan(
        NOW, n.WorkerState(NODE, "cluster", tasks, containers, **{"complete": True} | fields)
    )


def of_kind(kind, actions):
    return [action for action in actions if isinstance(action, kind)]


def stopped(*items, **fields):
    return [action.container_id for action in of_kind(n.Stop, plan(*items, **fields))]


def report(*items):
    return [action.status for action in of_kind(n.Report, plan(*items)) if action.key == "app"][-1]


def test_it_is_created_in_the_namespaces_of_an_owner_that_is_still_starting():
    [create] = of_kind(n.Create, plan(owner(TaskState.STARTING), OWNER, sharer(namespaces="network,pid,ipc")))
    modes = [create.config["HostConfig"][name] for name in ("NetworkMode", "PidMode", "IpcMode")]
    assert (modes, create.config["Labels"][JOINED_LABEL]) == (["container:c-vpn"] * 3, "c-vpn")


@pytest.mark.parametrize(
    ("task", "container"),
    [
        (owner(TaskState.READY, TaskState.READY), replace(OWNER, state="created")),
        (owner(), replace(OWNER, network_ready=False)),
        (replace(owner(), stop_reason="unhealthy"), OWNER),
        (owner(TaskState.STARTING, Labels={"io.swarmpy.post-start": '[{"command":["up"]}]'}), OWNER),
    ],
)
def test_it_waits_for_the_owners_start(task, container):
    assert report(task, container, sharer()).message == "waiting for vpn to start"
    assert not of_kind(n.Start, plan(task, container, sharer(TaskState.READY), CREATED))


@pytest.mark.parametrize("health", ["starting", "unhealthy"])
@pytest.mark.parametrize(
    ("container", "labels", "waits"),
    [
        ({"CapabilityAdd": ["CAP_NET_ADMIN"]}, {}, True),
        ({"Labels": {"io.swarmpy.privileged": "true"}}, {}, True),
        ({}, {"io.swarmpy.depends-on": "vpn:healthy"}, True),
        ({}, {}, False),
    ],
)
def test_it_waits_for_the_health_of_what_may_be_a_vpn(container, labels, waits, health):
    others = owner(**container), sharer(TaskState.READY, service_labels=labels), CREATED
    assert bool(of_kind(n.Start, plan(*others, replace(OWNER, health=health)))) != waits
    assert of_kind(n.Start, plan(*others, replace(OWNER, health="healthy")))


def test_a_container_that_was_made_for_another_owner_is_not_started():
    stale = replace(CREATED, labels={**CREATED.labels, JOINED_LABEL: "c-old"})
    actions = plan(owner(), OWNER, sharer(TaskState.READY), stale)
    assert (of_kind(n.Start, actions), [one.container_id for one in of_kind(n.Remove, actions)]) == (
        [],
        ["c-app"],
    )


@pytest.mark.parametrize(
    "leaving",
    [
        [owner(desired=TaskState.SHUTDOWN)],
        [replace(owner(), unassigned=True)],
        [replace(owner(), stop_reason="unhealthy")],
        [owner(TaskState.REJECTED)],
        [],
    ],
)
def test_it_stops_before_its_owner(leaving):
    task = sharer(TaskState.RUNNING)
    assert stopped(*leaving, OWNER, task, SHARER) == ["c-app"]
    assert stopped(*leaving, OWNER, task, CREATED, in_flight=frozenset({"app"})) == []
    exited = replace(SHARER, state="exited")
    assert stopped(*leaving, OWNER, task, exited) == ["c-vpn"]
    status = report(*leaving, OWNER, task, exited)
    assert (status.state, status.message) == (TaskState.SHUTDOWN, MESSAGE_LEFT_NAMESPACES)


def test_orphans_keep_that_order():
    assert stopped(OWNER, SHARER) == ["c-app"]
    assert stopped(OWNER, sharer(TaskState.RUNNING), SHARER, complete=False) == []


@pytest.mark.parametrize(
    "containers", [[], [replace(OWNER, state="exited")], [replace(OWNER, started_at=30)]]
)
def test_it_stops_once_the_owners_process_is_gone(containers):
    assert stopped(owner(), *containers, sharer(TaskState.RUNNING), SHARER) == ["c-app"]


def test_nothing_stops_it_while_the_owner_runs():
    assert stopped(owner(), OWNER, sharer(TaskState.RUNNING), SHARER) == []
    assert stopped(owner(), OWNER, sharer(TaskState.RUNNING, joins=""), SHARER) == [], "as after a restore"
    before_a_clock_step = replace(OWNER, started_at=NOW + 1)
    assert stopped(owner(), before_a_clock_step, sharer(TaskState.RUNNING), SHARER) == []


def test_an_images_label_delays_no_stop():
    plain = replace(owner(), assigned=replace(owner().assigned, id="app"))
    assert stopped(owner(desired=TaskState.SHUTDOWN), OWNER, plain, SHARER) == ["c-vpn"]


def test_both_are_planned_in_every_pass_until_the_sharer_has_ended():
    exited = replace(SHARER, state="exited")
    assert interdependent({"app": sharer(TaskState.RUNNING)}, [OWNER, exited]) == {"c-vpn", "c-app"}
    assert interdependent({"app": sharer(TaskState.SHUTDOWN)}, [OWNER, exited]) == set()

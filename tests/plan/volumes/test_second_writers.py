"""No task begins to write beside a container that is no task, or beside a database that may be cut off."""

import re
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.model import choices, storage
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import ForeignWriter
from swarmpy.model.objects.nodes import MAX_FOREIGN_WRITERS
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.volumes import foreign
from swarmpy.state.changes import Put
from tests.plan.nodes.outages import Outages
from tests.plan.volumes.harness import mount, stateful

HOSTS = ("w1", "w2", "w3")
NFS = mount(type="nfs", o="addr=192.0.2.9", device=":/db")
BIND = {"Type": "bind", "Source": "/srv/db/", "Target": "/b"}
SOURCES = {
    "volume": (mount(), "data"),
    "bind": (BIND, "/srv/db"),
    "bound folder": (mount(type="none", o="bind", device="/srv/db"), "/srv/db"),
    "nfs": (NFS, "data"),
}
MODES = {"replicated": {}, "global": {"Mode": {"Global": {}}}, "job": {"Mode": {"ReplicatedJob": {}}}}


def on(node):
    return {"Placement": {"Constraints": [f"node.hostname=={node}"]}}


def report(h, node, *sources, project=""):
    h.connect(node, foreign_writers=tuple(ForeignWriter(source, "old", project) for source in sources))
    h.settle()


def choose(h, text, kind):
    """Run the `swarmpy set` command for this kind of choice that a message prints."""
    [command] = re.findall(rf"'(swarmpy set \S+ {kind.name}[^']*)'", text)
    _, _, name, choice = shlex.split(command)
    h.submit(c.SetChoices(name=name, choices=(choice,)))
    h.settle()


def restart(h):
    h.submit(c.RestartService(service=h.service("db").id))
    h.settle()


# ---- foreign writers


@pytest.mark.parametrize("ending", ["stop", "choice"])
@pytest.mark.parametrize("kind", SOURCES)
def test_a_first_use_is_refused(kind, ending):
    h = Outages()
    item, source = SOURCES[kind]
    report(h, "w2", source, project="shop")
    assert [(node.hostname, one.project) for node, one in foreign.writers_of(h.state, source)] == [
        ("w2", "shop")
    ]
    with pytest.raises(FailedPrecondition, match=r"container old on node w2 .* -p shop down") as error:
        h.deploy(stateful(mounts=[item]))
    if ending == "stop":
        report(h, "w2")
    else:
        choose(h, error.value.message, choices.OTHER_WRITERS)
    h.deploy(stateful(mounts=[item]))
    assert len(h.where()) == 1
    assert "volume-writer" not in h.problems()


@pytest.mark.parametrize(
    "text",
    [
        stateful(mounts=[mount() | {"ReadOnly": True}]),
        stateful(mounts=[mount("other")]),
        stateful(mounts=[BIND | {"Source": "/tmp"}]),
        stateful(template=on("w1")),
    ],
)
def test_what_makes_no_second_writer_runs(text):
    h = Outages()
    report(h, "w2", "data", "/tmp")
    h.deploy(text)
    assert len(h.where()) == 1
    assert "volume-writer" not in h.problems()


def test_network_storage_is_the_same_on_every_node():
    h = Outages()
    report(h, "w2", "data")
    with pytest.raises(FailedPrecondition, match="node w2"):
        h.deploy(stateful(mounts=[NFS], template=on("w1")))


def test_an_update_a_rollback_and_a_new_service_of_the_same_name_are_first_uses():
    h = Outages()
    reader = stateful(mounts=[mount() | {"ReadOnly": True}])
    h.deploy(stateful())
    h.deploy(reader)
    report(h, h.where()[0], "data")
    with pytest.raises(FailedPrecondition, match="container old"):
        h.deploy(stateful())
    with pytest.raises(FailedPrecondition, match="container old"):
        h.roll_back("db")
    h.remove(h.service("db").id)
    with pytest.raises(FailedPrecondition, match="container old"):
        h.deploy(stateful())


@pytest.mark.parametrize("kind", SOURCES)
def test_a_later_writer_is_a_problem_and_holds_nothing_up(kind):
    h = Outages()
    item, source = SOURCES[kind]
    h.deploy(stateful(mounts=[item]))
    [task] = h.slots()
    h.put(Put(replace(task, status=replace(task.status, container_id="c"))))
    for node in HOSTS:
        report(h, node, source)
    restart(h)
    h.deploy(stateful(mounts=[item], image="app:2"))
    assert [one.status.state for one in h.slots()] == [TaskState.RUNNING]
    choose(h, h.problems()["volume-writer"].fix, choices.OTHER_WRITERS)
    assert "volume-writer" not in h.problems()


@pytest.mark.parametrize("ending", ["stop", "choice"])
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("kind", ["volume", "bind"])
def test_a_first_task_waits_for_a_writer_that_its_node_reports_late(kind, mode, ending):
    h = Outages()
    item, source = SOURCES[kind]
    h.lose("w2")
    h.deploy(stateful(mounts=[item], template=on("w2"), **MODES[mode]))
    report(h, "w2", source)
    [task] = h.slots()
    assert task.status.state is TaskState.PENDING
    if ending == "stop":
        report(h, "w2")
    else:
        choose(h, task.status.err, choices.OTHER_WRITERS)
    assert h.state.tasks[task.id].status.state >= TaskState.RUNNING


def test_a_node_that_is_down_counts_with_its_last_report():
    h = Outages()
    report(h, "w2", "data")
    h.lose("w2")
    with pytest.raises(FailedPrecondition, match=r"w2 \(now down\)"):
        h.deploy(stateful())


def test_a_report_is_bounded_and_keeps_the_named_sources():
    h = Outages()
    report(h, "w2", *(f"{number:064x}" for number in range(1000)), "data\x1b")
    writers = h.node("w2").description.foreign_writers
    assert (len(writers), writers[0].source) == (MAX_FOREIGN_WRITERS, "data")


# ---- a database on network storage


def cut_off(item=NFS, image="postgres:17"):
    """Run a service, and lose its node. Return the cluster, that node and the task."""
    h = Outages()
    h.sources = {host: {"/srv/db": Source(kind="directory", shared=True)} for host in HOSTS}
    h.deploy(stateful(mounts=[item], image=image))
    h.settle()
    [home], [task] = h.where(), h.slots()
    h.lose(home)
    h.settle()
    return h, home, task


@pytest.mark.parametrize("ending", ["return", "node rm", choices.NODE_OFF, choices.FAILOVER])
@pytest.mark.parametrize("item", [NFS, BIND, mount(driver="ebs")])
def test_a_database_waits_for_a_node_that_may_be_cut_off(item, ending):
    h, home, task = cut_off(item)
    h.advance(48 * 3600)
    h.deploy(stateful(mounts=[item], image="postgres:17", UpdateConfig={"Delay": 1}))
    assert h.where() == []
    if ending == "return":
        h.connect(home)
    elif ending == "node rm":
        h.submit(c.RemoveNode(node=task.node_id))
    else:
        choose(h, h.problems()["service"].detail, ending)
    h.settle()
    [current] = h.running(task.service_id)
    assert (current.id == task.id) == (ending == "return")


def test_a_database_that_is_created_again_waits_too():
    h, _, task = cut_off()
    h.remove(task.service_id)
    h.advance(48 * 3600)
    h.deploy(stateful(mounts=[NFS], image="postgres:17"))
    assert "only cut off" in h.slots()[0].status.err


def test_a_node_is_off_only_for_one_outage():
    h, home, _ = cut_off()
    choose(h, h.slots()[0].status.err, choices.NODE_OFF)
    h.connect(home)
    h.deploy(stateful(mounts=[NFS], image="postgres:17", template=on(home)))
    h.settle()
    h.lose(home)
    h.deploy(stateful(mounts=[NFS], image="postgres:17"))
    assert "only cut off" in h.slots()[0].status.err


def test_another_program_fails_over():
    h, home, _ = cut_off(image="app")
    assert h.where() not in ([], [home])


def test_a_database_fails_over_from_a_node_that_has_shut_down():
    h = Outages()
    h.deploy(stateful(mounts=[NFS], image="postgres:17"))
    [home] = h.where()
    h.submit(c.DaemonStopping(node=f"node-{home}", host_shutdown=True))
    h.settle()
    assert h.where() not in ([], [home])


@pytest.mark.parametrize(("kind", "is_local"), [("fuse.sshfs", False), ("nfs4", False), ("fuse.new", True)])
def test_an_unknown_file_system_counts_as_local(kind, is_local):
    assert storage.is_node_local("local", {"type": kind}) == is_local

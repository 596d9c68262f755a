"""A task never runs without its data or beside a second writer, however the data was mounted."""

import json
import re
import shlex

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.kinds import BIND_SOURCE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.volumes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan import levels
from swarmpy.plan.volumes import binds, data
from swarmpy.state.changes import Delete, Put
from tests.plan.harness import spec
from tests.plan.nodes.outages import Outages
from tests.plan.volumes.harness import START_FIRST, drain, mount, other_than, stateful, web, worker
from tests.plan.volumes.image_volumes import NAME, OTHER, report

PATH = "/srv/db"
NFS = mount(type="nfs", o="addr=192.0.2.9", device=":/db")
FILLED = Source(kind="directory", digest="one")
HOSTS = ("w1", "w2", "w3")


def bind(source=PATH, **fields):
    return {"Type": "bind", "Source": source, "Target": "/b", **fields}


def on(node):
    return {"Placement": {"Constraints": [f"node.hostname=={node}"]}}


def started(text, *, path="", empty=False, sources=None, h=None):
    """Run `db`, whose image declares a volume at `path`, and return the cluster and the task's node."""
    h = h or Outages()
    h.sources = {host: {PATH: source} for host, source in (sources or {}).items()}
    h.deploy(text)
    if path:
        report(h, path=path, empty=empty)
    h.settle()
    return h, h.where()[0]


def lose(h, node, *, answers=False):
    h.lose(node, answering=[node] if answers else [])
    h.settle()


def follow_status(h):
    """Run the last command that `status` prints for `db`."""
    words = shlex.split(re.findall(r"'(swarmpy [^']+)'", h.problems()["service"].detail)[-1])
    if words[1:4] == ["volume", "rm", "--force"]:
        for name in words[6:]:
            h.submit(c.ForgetVolume(name=name, node_id=f"node-{words[5]}"))
        h.settle()
        return
    assert (words[1:3], words[-1]) == (["service", "update"], "db")
    raw = json.loads(h.service("db").spec)
    for flag, value in zip(words[3:-1:2], words[4:-1:2], strict=True):
        if flag == "--constraint-rm":
            raw["TaskTemplate"]["Placement"]["Constraints"].remove(value)
        else:
            assert flag == "--volume-affinity"
            raw["Labels"] = {**raw.get("Labels", {}), LABEL: value}
    h.deploy(json.dumps(raw))


def of_an_old_release(affinity="preferred"):
    h = Outages()
    not_yet = 2**62
    h.put(Put(replace(h.state.cluster, volume_affinity=affinity, feature_level=0, upgraded_at=not_yet)))
    return h


def adopt_defaults(h):
    h.advance(1)
    opened = replace(
        h.state.cluster, volume_affinity="auto", feature_level=levels.FEATURE_LEVEL, upgraded_at=h.now
    )
    h.put(Put(opened))
    h.settle()


WITH_DATA = {
    "image": {"text": spec("db"), "path": "/data"},
    "empty database": {"text": spec("db", image="postgres:17"), "path": "/var/lib/postgresql", "empty": True},
    "cache": {"text": spec("db", image="valkey/valkey:8"), "path": "/data"},
    "cache that has yet to save": {"text": spec("db", image="redis:7"), "path": "/data", "empty": True},
    "named logs": {"text": stateful(mounts=[mount("audit_logs") | {"Target": "/app/logs"}])},
    "beside the system": {"text": stateful(mounts=[bind("/usr/share/nginx/html")])},
    "volume": {"text": stateful()},
    "anonymous": {"text": stateful(mounts=[mount("")])},
    "bind": {"text": stateful(mounts=[bind()])},
    "bind with a constraint": {"text": stateful(mounts=[bind()], template=on("w2"))},
    "bind and volume": {"text": stateful(mounts=[bind(), mount()])},
}
EMPTY = {"empty": {"text": spec("db"), "path": "/data", "empty": True}}
FAILING_OVER = {
    "anonymous cache": {"text": stateful(mounts=[mount("") | {"Target": "/var/cache/app"}])},
    "logs": {"text": spec("db", image="mysql"), "path": "/var/log/mysql"},
    "temporary": {"text": spec("db"), "path": "/tmp"},
    "dependencies": {"text": spec("db"), "path": "/app/node_modules"},
    "replicas": {"text": spec("db", 2), "path": "/data"},
    "none": {"text": spec("db", Labels={LABEL: "none"}), "path": "/data"},
    "job": {"text": stateful(mounts=[bind()], Mode={"ReplicatedJob": {}})},
    "bind with none": {"text": stateful(mounts=[bind()], affinity="none")},
    "read-only": {"text": stateful(mounts=[bind(ReadOnly=True)])},
    "system path": {
        "text": stateful(mounts=[bind("/var/log/app"), bind("/var/run/docker.sock", Target="/s")])
    },
    "socket": {"text": stateful(mounts=[bind()]), "sources": dict.fromkeys(HOSTS, Source(kind="other"))},
    "several writers": {"text": stateful(replicas=2, mounts=[NFS])},
    "shared": {"text": stateful(mounts=[NFS], affinity="shared")},
}
REMOTE = {
    "nfs": {"text": stateful(mounts=[NFS])},
    "plugin": {"text": stateful(mounts=[mount(driver="ebs")])},
    "bind": {
        "text": stateful(mounts=[bind()]),
        "sources": dict.fromkeys(HOSTS, replace(FILLED, shared=True)),
    },
}


@pytest.mark.parametrize("answers", [False, True])
@pytest.mark.parametrize("kind", WITH_DATA)
def test_a_task_waits_for_its_data_and_goes_on_when_the_node_returns(kind, answers):
    h, home = started(**WITH_DATA[kind])
    [task] = h.slots()
    lose(h, home, answers=answers)
    assert h.where() == []
    h.connect(home)
    h.settle()
    assert [item.id for item in h.slots()] == [task.id]


@pytest.mark.parametrize("loss", ["down", "daemon", "removed"])
@pytest.mark.parametrize("kind", WITH_DATA)
def test_the_command_in_status_starts_it_without_the_data(kind, loss):
    h, home = started(**WITH_DATA[kind])
    lose(h, home, answers=loss == "daemon")
    if loss == "removed":
        h.remove_node(home)
        h.advance(2 * 86400)
        h.settle()
    assert h.where() == []
    follow_status(h)
    assert h.where() not in ([], [home])


@pytest.mark.parametrize("kind", WITH_DATA)
def test_after_that_command_the_new_data_is_protected_again(kind):
    case = WITH_DATA[kind]
    h, home = started(**case)
    lose(h, home, answers=True)
    follow_status(h)
    if "path" in case:
        report(h, OTHER, case["path"])
    [new] = h.slots()
    raw = json.loads(h.service("db").spec)
    h.deploy(json.dumps(raw | {"Labels": {LABEL: "auto"}}))
    h.connect(home)
    h.settle()
    if kind == "anonymous":
        report(h, OTHER, "/0", declared=True)
    assert [task.id for task in h.slots()] == [new.id]
    before = {item.source for item in data.classify(h.state, h.slots()[0])}
    h.submit(c.RestartService(service=new.service_id))
    h.settle()
    assert [task.node_id for task in h.slots()] == [new.node_id]
    assert {item.source for item in data.classify(h.state, h.slots()[0])} == before


@pytest.mark.parametrize("answers", [False, True])
@pytest.mark.parametrize("kind", FAILING_OVER)
def test_no_task_waits_for_scratch_files(kind, answers):
    h, home = started(**FAILING_OVER[kind])
    count = len(h.where())
    lose(h, home, answers=answers)
    assert (len(h.where()), home in h.where()) == (count, False)


@pytest.mark.parametrize(
    "text", [spec("db"), spec("db", **START_FIRST), stateful(mounts=[mount() | {"Target": "/var/log/app"}])]
)
def test_an_empty_volume_is_waited_for_only_while_its_task_may_write_unreported(text):
    h, home = started(text, path="/data", empty=True)
    [task] = h.slots()
    lose(h, home, answers=True)
    assert h.where() == []
    h.connect(home)
    h.settle()
    assert [one.id for one in h.slots()] == [task.id]
    lose(h, home)
    assert h.where() not in ([], [home])


def test_an_empty_volume_counts_once_it_is_written_to():
    h, home = started(spec("db"), path="/data", empty=True)
    report(h)
    lose(h, home)
    assert h.where() == []
    assert f"volume {NAME[:12]} (/data) on node {home}" in h.slots()[0].status.err


def test_a_databases_second_volume_counts_only_if_it_is_written_to():
    h, _ = started(stateful(image="mongo"), path="/data/configdb", empty=True)
    [task] = h.slots()
    running = h.state
    lose(h, h.where()[0], answers=True)  # a replicated volume fails over then
    for state in (running, h.state):
        kinds = [(item.kind, item.holds_data) for item in data.classify(state, task)]
        assert kinds == [("volume", True), ("image", False)]


def test_a_volume_whose_name_the_node_has_not_reported_is_waited_for():
    h, home = started(spec("db"))
    report(h, shipped=True)
    lose(h, home)
    assert h.where() == []
    follow_status(h)
    assert len(h.where()) == 1


# ---- bind mounts


@pytest.mark.parametrize("mounts", [[bind()], [bind(), mount()]])
def test_a_drain_leaves_the_task_waiting_with_its_folder(mounts):
    h, home = started(stateful(mounts=mounts))
    assert f"the data in {PATH} stays on node {home}" in " ".join(drain(h, home))
    for _ in range(12):
        h.settle()
    assert (h.where(), list(h.state.moving_volumes())) == ([], [])
    assert "which is drained" in h.problems()["service"].detail
    h.set_node(home, availability="active")
    h.settle()
    assert h.where() == [home]


def test_a_volume_is_not_moved_away_from_the_folder():
    h, home = started(stateful(mounts=[bind(), mount()]))
    with pytest.raises(FailedPrecondition, match="also keeps data in /srv/db"):
        h.submit(c.MoveVolume(id="m", name="data", node_id=f"node-{home}", target=f"node-{other_than(home)}"))


def test_updates_scaling_and_removal_keep_the_folder():
    h = Outages()
    text = stateful(mounts=[bind()])
    home = h.start_crowded(text)
    h.deploy(stateful(mounts=[bind(f"{PATH}/")], image="app:2"))
    assert h.where() == [home]
    h.deploy(stateful(mounts=[bind()], replicas=0))
    h.remove(h.service("db").id)
    h.settle()
    h.deploy(text)
    assert h.where() == [home]


def test_a_new_service_goes_where_the_folder_is_not_empty():
    assert started(stateful(mounts=[bind()]), sources={"w1": FILLED})[1] == "w1"
    assert started(stateful(mounts=[bind()]), sources={"w2": FILLED})[1] == "w2"


def test_copies_that_differ_need_a_choice():
    h = Outages()
    h.sources = {"w1": {PATH: FILLED}, "w2": {PATH: replace(FILLED, digest="two")}}
    h.deploy(stateful(mounts=[bind()]))
    assert "whose copies differ" in h.slots()[0].status.err
    h.deploy(stateful(mounts=[bind()], template=on("w2")))
    assert h.where() == ["w2"]


@pytest.mark.parametrize("removed", [False, True])
def test_a_constraint_moves_the_task_only_to_a_copy(removed):
    h, _ = started(stateful(mounts=[bind()]), sources={"w1": FILLED})
    if removed:
        h.remove_node("w1")
    h.deploy(stateful(mounts=[bind()], template=on("w2")))
    assert h.where() == []
    h.sources["w3"] = {PATH: FILLED}
    h.deploy(stateful(mounts=[bind()], template=on("w3")))
    h.deploy(stateful(mounts=[bind()], image="app:2"))
    assert h.where() == ["w3"]


@pytest.mark.parametrize(("source", "nodes"), [(FILLED, 1), (Source(), 0)])
def test_a_node_that_joins_again_is_asked_for_the_folder(source, nodes):
    h, home = started(stateful(mounts=[bind()]))
    node = h.state.nodes[f"node-{home}"]
    h.remove_node(home)
    h.settle()
    h.sources[home] = {PATH: source}
    h.put(Put(replace(node, id="rejoined")))
    h.settle()
    assert [task.node_id for task in h.slots() if task.node_id] == ["rejoined"] * nodes
    assert binds.next_survey(h.state) is None


def test_services_of_a_stack_start_on_one_folder():
    h = Outages()
    h.deploy_stack(worker(name="db", mounts=[bind()]), worker(mounts=[bind()]))
    assert h.where() == h.where("worker") != []


def test_replicas_stay_on_the_nodes_that_have_the_folder():
    h, _ = started(stateful(replicas=2, mounts=[bind()]))
    first, second = h.where()
    lose(h, first)
    assert h.where() == [second, second]


def test_replicas_that_spread_on_purpose_each_have_their_own_folder():
    def spread(replicas):
        return stateful(replicas=replicas, mounts=[bind()], template={"Placement": {"MaxReplicas": 1}})

    h, home = started(spread(1), sources={"w1": FILLED})
    h.deploy(spread(2))
    [other] = set(h.where()) - {home}
    lose(h, home)
    assert h.where() == [other]


def test_a_network_file_system_is_not_left_for_an_empty_mount_point():
    h, home = started(
        stateful(mounts=[bind()]), sources=dict.fromkeys(("w1", "w2"), replace(FILLED, shared=True))
    )
    lose(h, home)
    assert {home, *h.where()} == {"w1", "w2"}


# ---- remote volumes


@pytest.mark.parametrize("ending", ["daemon", "machine", "command"])
@pytest.mark.parametrize("kind", REMOTE)
def test_the_only_writer_is_not_replaced_while_its_machine_answers(kind, ending):
    h, home = started(**REMOTE[kind])
    [task] = h.slots()
    lose(h, home, answers=True)
    h.advance(3600)
    h.settle()
    assert h.where() == []
    if ending == "daemon":
        h.connect(home)
    elif ending == "machine":
        h.submit(c.ObserveHostAlive(node=task.node_id, answered=False))
    else:
        follow_status(h)
    h.settle()
    [current] = h.running(task.service_id)
    assert (current.id == task.id) == (ending == "daemon")


@pytest.mark.parametrize("ending", ["machine", "command"])
def test_a_prepared_replacement_waits_too(ending):
    h = Outages()
    home = h.start_crowded(stateful(mounts=[NFS]))
    service = h.service("db")
    h.submit(c.RestartService(service=service.id))
    h.survey()
    [new] = h.slots()
    assert new.node_id not in ("", f"node-{home}")
    h.remove(h.service("load").id)
    h.advance(600)
    assert h.slots()[0].desired is TaskState.READY, "however long the old task takes to stop"
    lose(h, home, answers=True)
    assert h.where() == []
    if ending == "machine":
        h.submit(c.ObserveHostAlive(node=f"node-{home}", answered=False))
    else:
        follow_status(h)
    h.settle()
    assert len(h.where()) == 1


def test_a_service_that_is_created_again_waits_for_the_old_writer():
    h, _ = started(stateful(mounts=[NFS]))
    h.remove(h.service("db").id)
    h.submit(c.CreateService(id="again", spec=stateful(mounts=[NFS])))
    assert "until it has stopped" in h.slots()[0].status.err
    h.settle()
    assert len(h.where()) == 1


@pytest.mark.parametrize("storage", [NFS, bind()])
@pytest.mark.parametrize(("affinity", "overlaps"), [("shared", True), ("", False)])
def test_start_first_overlaps_only_under_the_affinity_shared(storage, affinity, overlaps):
    h, _ = started(stateful(mounts=[storage], affinity=affinity, **START_FIRST))
    h.submit(c.RestartService(service=h.service("db").id))
    assert (len(h.slots()) == 2) == overlaps
    h.settle()
    assert len(h.where()) == 1


# ---- upgrades


@pytest.mark.parametrize("default", ["preferred", "none"])
@pytest.mark.parametrize("case", [*WITH_DATA.values(), *REMOTE.values(), {"text": spec("db", image="mysql")}])
def test_data_on_a_node_that_is_too_old_is_waited_for(case, default):
    h, home = started(**case, h=of_an_old_release(default))
    h.set_node(home, about={"swarmpy_version": "0.2.0", "feature_level": 1})
    lose(h, home)
    assert h.where() == []
    assert f"swarmpy node upgrade {home}" in h.problems()["service"].detail
    follow_status(h)
    assert len(h.where()) == 1


def test_a_task_goes_on_when_its_node_first_reports_a_boot_id():
    h = of_an_old_release()
    for host in HOSTS:
        h.set_node(host, about={"boot_id": ""})
    _, home = started(stateful(), h=h)
    [task] = h.slots()
    h.set_node(home, about={"swarmpy_version": "0.2.0", "feature_level": 1})
    lose(h, home)
    h.connect(home, boot_id="first", swarmpy_version=levels.VERSION, feature_level=levels.FEATURE_LEVEL)
    h.settle()
    assert [item.id for item in h.slots()] == [task.id]


@pytest.mark.parametrize("kind", ["empty", "temporary", "replicas", "none", "read-only", "several writers"])
def test_other_tasks_leave_a_node_that_is_too_old(kind):
    h, home = started(**(FAILING_OVER | EMPTY)[kind], h=of_an_old_release())
    count = len(h.where())
    h.set_node(home, about={"swarmpy_version": "0.6.0", "feature_level": 5})
    lose(h, home)
    assert len(h.where()) == count


@pytest.mark.parametrize("kind", WITH_DATA)
def test_the_upgrade_protects_running_tasks_without_touching_them(kind):
    h, home = started(**WITH_DATA[kind], h=of_an_old_release())
    if kind == "anonymous":
        report(h, path="/0", declared=True)
    [task] = h.slots()
    h.put(
        Put(replace(task, volumes_recorded=False, binds_recorded=False)),
        *(Delete("volume", item.id) for item in h.state.volumes),
        *(Delete(BIND_SOURCE.name, item.id) for item in h.state.bind_sources),
    )
    adopt_defaults(h)
    assert [item.id for item in h.tasks()] == [task.id]
    before = {item.source for item in data.classify(h.state, h.slots()[0])}
    h.set_node(home, state=NodeState.DOWN)
    h.settle()
    assert h.where() == []
    h.set_node(home, state=NodeState.READY)
    h.settle()
    assert h.where() == [home]
    assert {item.source for item in data.classify(h.state, h.slots()[0])} == before
    assert "" not in before


@pytest.mark.parametrize("case", [*WITH_DATA.values(), *REMOTE.values()])
def test_the_same_spec_and_a_rollback_are_admitted_after_the_upgrade(case):
    h, _ = started(**case, h=of_an_old_release())
    raw = json.loads(case["text"])
    raw["TaskTemplate"]["ContainerSpec"]["Env"] = ["RELEASE=2"]
    _, home = started(**case | {"text": json.dumps(raw)}, h=h)
    adopt_defaults(h)
    service = h.service("db")
    h.submit(
        c.UpdateService(service=service.id, version=service.version, spec=service.spec, rollback="previous")
    )
    h.settle()
    [task] = h.running(service.id)
    assert task.view.container.env == ()
    assert case in REMOTE.values() or h.where() == [home]
    h.deploy(case["text"])
    assert [item.id for item in h.slots()] == [task.id]


def test_each_replica_keeps_the_anonymous_volume_that_it_had_before_the_upgrade():
    h, _ = started(stateful(replicas=2, mounts=[mount("")]), h=of_an_old_release())
    for slot, name in enumerate((NAME, OTHER)):
        report(h, name, "/0", slot=slot, declared=True)
    adopt_defaults(h)
    h.deploy(stateful(replicas=0, mounts=[mount("")]))
    h.deploy(stateful(replicas=3, mounts=[mount("")], image="app:2"))
    sources = [item.source for task in h.slots() for item in data.classify(h.state, task)]
    assert (sources[:2], sources[2].startswith("db.3.")) == ([NAME, OTHER], True)


def test_the_upgrade_gathers_no_readers_until_a_task_is_replaced():
    h = of_an_old_release()
    reader = web(mounts=[mount() | {"ReadOnly": True}], labels={NAMESPACE_LABEL: "shop"})
    h.deploy(reader)
    [first] = h.where("web")
    h.deploy(worker(name="db", mounts=[mount()], template=on(other_than(first))))
    before = {task.id for task in h.tasks()}
    adopt_defaults(h)
    assert {task.id for task in h.tasks()} == before
    h.deploy(worker(name="db", mounts=[mount()], template=on(other_than(first)), image="db:2"))
    h.settle()
    assert h.where("web") == h.where()

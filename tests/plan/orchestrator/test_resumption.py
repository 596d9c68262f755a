"""A task that nothing has replaced goes on running when its node returns."""

import json
import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.agent.network import dead_tasks
from swarmpy.plan.network.tables import build_table, serving_tasks
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.orchestrator.slots import is_dirty
from tests.plan.harness import spec
from tests.plan.nodes.outages import Outages
from tests.plan.volumes.harness import other_than, stateful, web

AFFINITY_LABEL = "io.swarmpy.volume-affinity"
ON_W1 = {"Placement": {"Constraints": ["node.hostname==w1"]}}
STAYING = {
    "volume": stateful(),
    "shared volume": web(2, name="db"),
    "constraint": spec("db", template=ON_W1),
    "global": spec("db", None),
    "global with a volume": stateful(replicas=None),
    "one per node": spec("db", 3, template={"Placement": {"MaxReplicas": 1}}),
    "never restarted": spec("db", template={"RestartPolicy": {"Condition": "none"}}),
    "job": json.dumps(json.loads(spec("db", template=ON_W1)) | {"Mode": {"ReplicatedJob": {}}}),
}
CHANGES = {
    "drain": lambda h, home: h.set_node(home, availability="drain"),
    "update": lambda h, _: h.deploy(stateful(image="app:2")),
    "restart": lambda h, _: h.submit(c.RestartService(service=h.service("db").id)),
    "constraint": lambda h, home: h.deploy(
        stateful(template={"Placement": {"Constraints": [f"node.hostname!={home}"]}})
    ),
}
REASONS_TO_STOP = {
    "scale-down": lambda h, _: h.deploy(stateful(replicas=0)),
    "volume use": lambda h, home: h.submit(c.RecordVolume(name="data", node_id=f"node-{other_than(home)}")),
    "volume rm": lambda h, home: h.submit(c.ForgetVolume(name="data", node_id=f"node-{home}")),
    "hold": lambda h, home: h.hold(home),
    "reboot": lambda h, home: h.connect(home, boot_id="another"),
    "cluster restore": lambda h, home: h.set_node(home, about={"unconfirmed": True}),
}


def deployed(text):
    h = Outages()
    h.deploy(text)
    task = h.slots()[0]
    return h, task, task.node_id.removeprefix("node-")


def is_told_to_run(h, task):
    current = h.state.tasks.get(task.id)
    return bool(current) and build_assignment(current, h.service("db"), h.state).desired is TaskState.RUNNING


def serves(h, task):
    return task.id in serving_tasks(h.state, h.tasks())


@pytest.mark.parametrize("kind", STAYING)
def test_a_task_that_cannot_move_is_unavailable_but_not_restarted(kind):
    h, task, home = deployed(STAYING[kind])
    before = {one.id for one in h.slots()}
    h.lose(home)
    h.settle()
    h.advance(3600)
    assert compute_progress(h.state, h.service("db")).running < len(before)
    assert is_told_to_run(h, task)
    h.connect(home)
    assert serves(h, task)
    h.settle()
    assert {one.id for one in h.tasks()} == {one.id for one in h.running(task.service_id)} == before
    assert not h.state.tasks[task.id].labels


def test_a_task_that_can_move_is_replaced_at_once_and_stops():
    h, task, home = deployed(spec("db"))
    h.lose(home)
    assert [one.status.state for one in h.slots()] == [TaskState.ASSIGNED]
    assert not serves(h, task)
    h.connect(home)
    assert not is_told_to_run(h, task)


def mounting(**mount):
    return {"ContainerSpec": {"Image": "app:1", "Mounts": [{"Target": "/data", **mount}]}}


def being_replaced(text=None):
    """Return what `deployed` does, once the node's daemon is away and the replacement has another node."""
    h, task, home = deployed(text or spec("db"))
    h.lose(home, answering=[home])
    assert any(one.status.state is TaskState.ASSIGNED for one in h.slots())
    return h, task, home


@pytest.mark.parametrize(
    "template", [{}, mounting(Type="tmpfs"), mounting(Type="bind", Source="/etc", ReadOnly=True)]
)
def test_an_only_replica_without_its_daemon_serves_until_its_replacement_runs(template):
    h, task, home = being_replaced(spec("db", template=template))
    h.report(h.slots()[0], TaskState.STARTING)
    h.advance(60)
    assert serves(h, task)
    h.report(h.slots()[0], TaskState.RUNNING)
    assert serving_tasks(h.state, h.tasks()) == {h.slots()[0].id}
    h.connect(home)
    assert not is_told_to_run(h, task)


def test_it_outlasts_a_replacement_that_fails_to_start():
    h, task, _ = being_replaced()
    h.report(h.slots()[0], TaskState.REJECTED, "no such image")
    h.advance(60)
    assert serves(h, task)


@pytest.mark.parametrize("image", ["app:1", "app:2"])
def test_it_is_resumed_if_the_daemon_returns_before_its_replacement_runs(image):
    h, task, home = being_replaced()
    service = h.service("db")
    h.submit(c.UpdateService(service=service.id, version=service.version, spec=spec("db", image=image)))
    replacement = h.slots()[0]
    h.connect(home)
    assert serves(h, task)
    assert not is_told_to_run(h, replacement)
    h.settle()
    h.settle()
    [running] = h.running(task.service_id)
    assert (running.view.container.image, running.id == task.id) == (image, image == "app:1")


def test_it_loses_its_traffic_at_once_if_its_machine_dies_meanwhile():
    h, task, _ = being_replaced()
    h.submit(c.ObserveHostAlive(node=task.node_id, answered=False))
    assert not serves(h, task)


@pytest.mark.parametrize(
    "text",
    [
        spec("db", 2),
        spec("db", template=mounting(Type="bind", Source="/var/log/db")),
        spec("db", template=mounting(Type="volume", Source="data"), Labels={AFFINITY_LABEL: "none"}),
        spec("db", Mode={"ReplicatedJob": {}}),
    ],
)
def test_a_writer_a_job_or_one_of_several_is_given_up_once_its_replacement_has_a_node(text):
    h, task, home = being_replaced(text)
    assert not serves(h, task)
    h.connect(home)
    assert not is_told_to_run(h, task)


@pytest.mark.parametrize("reason", REASONS_TO_STOP)
@pytest.mark.parametrize("was_updated", [False, True])
def test_it_stops_even_if_no_replacement_could_start(reason, was_updated):
    h, task, home = deployed(stateful())
    for other in {"w1", "w2", "w3"} - {home}:
        h.set_node(other, availability="pause")
    h.lose(home, answering=[home])
    if was_updated:
        CHANGES["update"](h, home)
    assert serves(h, task)
    REASONS_TO_STOP[reason](h, home)
    assert not serves(h, task)
    h.connect(home)
    assert not is_told_to_run(h, task)


@pytest.mark.parametrize("change", CHANGES)
@pytest.mark.parametrize("is_noticed", [True, False])
def test_it_serves_through_a_change_which_takes_effect_when_the_daemon_returns(change, is_noticed):
    h, task, home = deployed(stateful())
    if is_noticed:
        h.lose(home, answering=[home])
    else:
        h.submit(c.ObserveNode(node=task.node_id, state=NodeState.DISCONNECTED))
        h.submit(c.ObserveHostAlive(node=task.node_id))
    CHANGES[change](h, home)
    assert serves(h, task)
    h.advance(3600)
    assert serves(h, task)
    h.connect(home)
    h.settle()
    if change in ("drain", "constraint"):
        assert h.finish_move() != home
    [new] = h.running(task.service_id)
    assert new.id != task.id
    assert not is_dirty(h.service("db"), new, h.state.nodes[new.node_id])


@pytest.mark.parametrize("kind", ["volume", "constraint", "global"])
@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_it_serves_if_the_daemon_goes_away_during_an_update(kind, order):
    h = Outages()
    for other in ("w2", "w3"):
        h.set_node(other, availability="drain")
    raw = json.loads(STAYING[kind]) | {"UpdateConfig": {"Order": order}}
    h.deploy(json.dumps(raw))
    [task] = h.slots()
    service = h.service("db")
    h.submit(
        c.UpdateService(
            service=service.id, version=service.version, spec=service.spec.replace("app:1", "app:2")
        )
    )
    assert len(h.slots()) == 2
    h.lose("w1", answering=["w1"])
    h.advance(600)
    assert serves(h, task)
    h.connect("w1")
    assert serves(h, task)
    h.settle()
    h.settle()
    assert [one.view.container.image for one in h.running(service.id)] == ["app:2"]


def test_it_serves_if_it_was_waiting_for_a_place_to_move_to():
    labelled = {"Placement": {"Constraints": ["node.labels.site==yes"]}}
    h = Outages()
    h.set_node("w1", labels={"site": "yes"})
    h.deploy(web(name="db", template=labelled))
    [task] = h.slots()
    h.set_node("w1", labels={})
    h.lose("w1", answering=["w1"])
    assert serves(h, task)
    h.connect("w1")
    h.advance(600)
    assert serves(h, task)


def test_an_update_that_is_undone_restarts_nothing():
    h, task, home = deployed(stateful())
    h.lose(home, answering=[home])
    h.deploy(stateful(image="app:2"))
    h.deploy(stateful())
    h.connect(home)
    h.settle()
    assert h.running(task.service_id) == [h.state.tasks[task.id]]
    h.settle()
    assert h.service("db").update.state == "completed"


def test_it_stops_once_an_update_can_run_elsewhere():
    h, task, home = deployed(STAYING["constraint"])
    h.lose(home, answering=[home])
    h.deploy(spec("db", image="app:2"))
    assert h.where() in (["w2"], ["w3"])
    assert not serves(h, task)
    assert not is_told_to_run(h, task)


def test_it_is_not_orphaned_while_its_machine_answers():
    h, task, home = deployed(stateful())
    h.lose(home, answering=[home])
    h.advance(2 * 86400)
    assert serves(h, task)
    h.submit(c.ObserveHostAlive(node=task.node_id, answered=False))
    assert h.state.tasks[task.id].status.state is TaskState.ORPHANED


def test_its_problem_says_that_it_serves_and_offers_nothing_that_deletes_data():
    h, task, home = deployed(web(name="db"))
    h.lose(home, answering=[home])
    h.deploy(web(name="db", image="web:2"))
    problem = h.problems()["service"]
    assert (problem.severity, problem.label, problem.outage) == ("warning", "Unsupervised", "")
    told = [*h.problems().values(), *(one.status.err for one in h.slots())]
    assert not re.search("volume (rm|use|import)|node rm|snapshot restore", str(told))
    h.submit(c.ObserveHostAlive(node=task.node_id, answered=False))
    problem = h.problems()["service"]
    assert (problem.severity, problem.outage) == ("critical", "nothing serves db.test")
    assert "volume rm --force" in problem.detail


def test_after_a_reboot_the_replacement_has_no_restart_delay():
    h, task, home = deployed(stateful())
    h.lose(home)
    h.connect(home, boot_id="another")
    h.run_agents()
    assert [one.replaces for one in h.running(task.service_id)] == [task.id]


def test_it_gets_traffic_until_its_machine_has_been_silent_for_a_while():
    h, task, home = deployed(stateful())
    h.lose(home, answering=[home])
    h.advance(3600)
    h.submit(c.ObserveHostAlive(node=task.node_id, answered=False))
    h.advance(9)
    assert serves(h, task)
    h.advance(1)
    assert not serves(h, task)


def test_it_gets_no_traffic_while_its_service_has_other_tasks():
    h, task, home = deployed(STAYING["global"])
    h.lose(home, answering=[home])
    assert not serves(h, task)


def test_connections_to_it_are_aborted_if_it_turns_out_to_have_died():
    h, task, home = deployed(web(name="db"))
    h.lose(home)
    verdict = dead_tasks.Verdict({}, frozenset())
    for silent in ({h.node(home).vtep}, set()):  # its daemon answers its peers before it has a session
        verdict = dead_tasks.judge(build_table(h.state, h.state.ingress_network()), silent, verdict.suspects)
        assert not verdict.dead
    h.connect(home, boot_id="another")
    h.run_agents()
    verdict = dead_tasks.judge(build_table(h.state, h.state.ingress_network()), set(), verdict.suspects)
    assert task.networks[0].addresses[0].partition("/")[0] in verdict.dead


STEPS = {
    "lose": lambda h, node: h.lose(node),
    "connect": lambda h, node: h.connect(node),
    "settle": lambda h, _: h.settle(),
    "activate": lambda h, node: h.set_node(node, availability="active"),
    "pause": lambda h, node: h.set_node(node, availability="pause"),
    **{name: CHANGES[name] for name in ("drain", "restart")},
    **{name: REASONS_TO_STOP[name] for name in ("volume use", "reboot", "hold")},
    "daemon away": lambda h, node: h.lose(node, answering=[node]),
}


@settings(max_examples=40, deadline=None)
@given(
    st.sampled_from(sorted(STAYING)),
    st.lists(
        st.tuples(st.sampled_from([*STEPS, "lose", "connect"]), st.sampled_from(["w1", "w2"])), max_size=10
    ),
)
def test_a_stop_is_never_revoked_and_a_replaced_task_is_never_resumed(kind, steps):
    h, _, home = deployed(STAYING[kind])
    stopped = set()
    for step, node in [("lose", home), *steps]:
        STEPS[step](h, node)
        placed = [one for one in h.tasks() if one.status.state >= TaskState.ASSIGNED]
        for task in placed:
            if is_told_to_run(h, task):
                assert task.id not in stopped
                assert task.desired is TaskState.RUNNING or not any(
                    one.slot_key == task.slot_key and one.desired <= TaskState.RUNNING for one in placed
                )
            elif task.desired > TaskState.RUNNING:
                stopped.add(task.id)

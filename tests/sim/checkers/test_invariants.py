"""Each invariant detects the violation that it targets."""

import json
from dataclasses import replace

import pytest
from msgspec.structs import replace as with_

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import (
    Attachment,
    Cluster,
    Network,
    Node,
    NodeDescription,
    NodeStatus,
    Service,
    StandaloneContainer,
    Subnet,
    Task,
    TaskStatus,
    UpdateStatus,
)  # fmt: skip
from swarmpy.model.specs import Port
from swarmpy.sim.checkers.invariants import INVARIANTS, TRANSITION_INVARIANTS, check, check_transition
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState

SERVICE = Service(id="s", name="web", spec='{"Name":"web"}')
NODE = Node(
    id="n", spec="{}", status=NodeStatus(state=NodeState.READY), description=NodeDescription(nano_cpus=10**9)
)


def task(key="t", state=TaskState.RUNNING, **fields):
    fields = {"node_id": "n", "slot": 1} | fields
    return Task(id=key, service_id="s", service_name="web", status=TaskStatus(state=state), **fields)


def without_index(state, *name):
    return replace(state, indexes={**state.indexes, name: {}})


def cluster_state(*items, base=None):
    return (base or ClusterState()).with_changes(
        [Put(item) for item in items], (base.version if base else 0) + 1, 10
    )


def reserving(key):
    template = json.dumps({"Resources": {"Reservations": {"NanoCPUs": 6 * 10**8}}})
    return task(key, template=template, slot=int(key[1:]))


ended = [task(f"t{n}", TaskState.FAILED, desired=TaskState.SHUTDOWN) for n in range(12)]

NET = Network(id="x", name="front", vni=4097, subnets=(Subnet(subnet="10.0.1.0/24", gateway="10.0.1.1"),))
ATTACHABLE = with_(NET, spec='{"Attachable":true}')
STANDALONE_CONTAINER = StandaloneContainer(
    id="g", node_id="n", networks=(Attachment(network_id="x", addresses=("10.0.1.5/24",)),)
)
PORT = Port(target_port=80, published_port=8080)


def attached_task(key, address, **fields):
    place = Attachment(network_id="x", addresses=(address,))
    return task(key, slot=int(key[1:]), networks=(place,), **fields)


BAD_STATES = [
    (
        "addresses-unique",
        cluster_state(
            SERVICE, NODE, NET, attached_task("t1", "10.0.1.5/24"), attached_task("t2", "10.0.1.5/24")
        ),
    ),
    ("addresses-inside", cluster_state(SERVICE, NODE, NET, attached_task("t1", "10.0.2.5/24"))),
    ("subnets-disjoint", cluster_state(NET, with_(NET, id="y", name="back", vni=4098))),
    ("network-ids-unique", cluster_state(NET, with_(NET, id="y", name="back", subnets=()))),
    (
        "ports-unique",
        cluster_state(with_(SERVICE, ports=(PORT,)), with_(SERVICE, id="r", name="db", ports=(PORT,))),
    ),
    ("indexes", without_index(cluster_state(SERVICE, task()), "task", "node")),
    ("indexes", without_index(cluster_state(ATTACHABLE, STANDALONE_CONTAINER), "guest", "network")),
    ("indexes", without_index(cluster_state(ATTACHABLE, STANDALONE_CONTAINER), "guest", "node")),
    (
        "addresses-unique",
        cluster_state(SERVICE, NODE, ATTACHABLE, STANDALONE_CONTAINER, attached_task("t1", "10.0.1.5/24")),
    ),
    (
        "addresses-inside",
        cluster_state(
            ATTACHABLE,
            with_(STANDALONE_CONTAINER, networks=(Attachment(network_id="x", addresses=("10.0.2.5/24",)),)),
        ),
    ),
    ("guests-settled", cluster_state(NET, STANDALONE_CONTAINER)),
    ("guests-settled", cluster_state(STANDALONE_CONTAINER)),
    ("guests-settled", cluster_state(ATTACHABLE, with_(STANDALONE_CONTAINER, networks=()))),
    (
        "guests-settled",
        cluster_state(ATTACHABLE, with_(STANDALONE_CONTAINER, networks=(Attachment(network_id="x"),))),
    ),
    ("guests-settled", cluster_state(SERVICE, NODE, ATTACHABLE, with_(STANDALONE_CONTAINER, id="t"), task())),
    ("names-unique", cluster_state(SERVICE, with_(SERVICE, id="r", name="WEB"))),
    ("versions-bounded", replace(cluster_state(SERVICE), version=-5)),
    ("specs-readable", cluster_state(with_(SERVICE, spec='{"Name":7}'))),
    ("placed-when-told", cluster_state(SERVICE, task(node_id=""))),
    ("slots", cluster_state(SERVICE, NODE, task(slot=0))),
    ("one-running", cluster_state(SERVICE, NODE, task(), task("u"))),
    ("reservations", cluster_state(SERVICE, NODE, reserving("t1"), reserving("t2"))),
    ("history-bounded", cluster_state(Cluster(id="c"), SERVICE, NODE, *ended)),
]


@pytest.mark.parametrize(("name", "bad"), BAD_STATES, ids=[name for name, _ in BAD_STATES])
def test_state_invariant_detects_violation(name, bad):
    found = {violation.name for violation in check(bad)}
    assert name in found


def test_a_stop_first_update_inherits_no_overlap():
    earlier = json.dumps({"Name": "web", "UpdateConfig": {"Order": "start-first"}})
    status = UpdateStatus(state="updating", started_at=1)
    service = with_(SERVICE, spec_version=3, previous_spec=earlier, update=status)
    state = cluster_state(service, NODE, task(spec_version=1), task("u", spec_version=2))
    assert "one-running" in {violation.name for violation in check(state)}


START = cluster_state(SERVICE, NODE, task())
FRESH = cluster_state(
    SERVICE, NODE, task(state=TaskState.NEW, node_id="", desired=TaskState.READY, not_before=99)
)
BAD_TRANSITIONS = [
    ("time-forward", START, replace(START, at=1)),
    ("state-monotone", START, cluster_state(task(state=TaskState.STARTING), base=START)),
    ("desired-monotone", START, cluster_state(task(desired=TaskState.READY), base=START)),
    ("task-fixed", START, cluster_state(task(node_id="m"), base=START)),
    ("task-fixed", START, cluster_state(task(slot=2), base=START)),
    ("placed-on-ready", FRESH,
     cluster_state(with_(NODE, spec='{"Availability":"drain"}'), task(state=TaskState.ASSIGNED, not_before=99), base=FRESH)),
    ("placed-on-ready", FRESH, cluster_state(
        with_(NODE, status=NodeStatus(state=NodeState.DISCONNECTED)),
        task(state=TaskState.ASSIGNED, not_before=99), base=FRESH)),
    ("delay-obeyed", FRESH, cluster_state(task(state=TaskState.ASSIGNED, not_before=99), base=FRESH)),
    ("places-fixed", cluster_state(NET, attached_task("t1", "10.0.1.5/24")), cluster_state(NET, attached_task("t1", "10.0.1.6/24"))),
]  # fmt: skip


@pytest.mark.parametrize(("name", "old", "new"), BAD_TRANSITIONS)
def test_transition_invariant_detects_violation(name, old, new):
    assert name in {violation.name for violation in check_transition(old, new)}


def test_all_invariants_are_covered_and_valid_states_pass():
    assert {name for name, _, _ in INVARIANTS} == {name for name, _ in BAD_STATES}
    assert {name for name, _, _ in TRANSITION_INVARIANTS} == {name for name, _, _ in BAD_TRANSITIONS}
    assert (
        check(ClusterState())
        == check(START)
        == check(cluster_state(NODE, ATTACHABLE, STANDALONE_CONTAINER))
        == []
    )
    assert check_transition(ClusterState(), START) == []
    assert check_transition(START, START.with_changes([Delete("task", "t")], 2, 11)) == []

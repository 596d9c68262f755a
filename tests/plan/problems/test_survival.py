"""Simulated losses of nodes."""

import random

import pytest
from msgspec.structs import replace

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.streams.disks import NodeUsage
from swarmpy.plan.problems import survival
from swarmpy.plan.problems.memory import MemoryUse
from swarmpy.plan.types import run_to_completion
from swarmpy.state.changes import Put
from tests.plan.harness import GIB, PlanHarness, make_node, spec
from tests.plan.problems.harness import facts_of
from tests.plan.problems.node_losses import HOST_PORT, PINNED, each, reserving, without
from tests.plan.volumes.harness import VolumeHarness, mount, stateful


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (spec("web", 3), []),
        (spec("web", None), []),
        (stateful(mounts=[mount(type="nfs", o="addr=nas")]), []),
        (spec("web", 3, template=reserving(5)), [("warning", "Would be degraded: no room")]),
        (spec("web", 2, template=PINNED), [("critical", "Would stay down: constraint")]),
        (spec("web", None, template=PINNED), [("critical", "Would stay down: constraint")]),
        (spec("web", 3, EndpointSpec=HOST_PORT), [("warning", "Would be degraded: host port")]),
        (spec("web", 2, EndpointSpec=HOST_PORT), []),
        (spec("web", 3, template={"Placement": {"MaxReplicas": 1}}), [("warning", "Would be degraded: replica limit")]),
        (spec("web", 1, template={"RestartPolicy": {"Condition": "none"}}), [("critical", "Would stay down: restart policy")]),
        (stateful(), [("warning", "Would stay down: volume")]),
        (stateful(affinity="preferred"), [("critical", "Would start without its data")]),
    ],
)  # fmt: skip
def test_causes(text, expected):
    cluster = VolumeHarness(new=True)
    cluster.deploy(text)
    assert [(problem.severity, problem.label) for problem in each(cluster)] == expected


def test_asking_about_the_node_of_a_volume_is_answered_with_critical():
    cluster = VolumeHarness(new=True)
    cluster.deploy(stateful())
    [home] = cluster.where()
    [problem] = without(cluster, home)
    assert (problem.severity, f"waiting for volume data on node {home}" in problem.detail) == (
        "critical",
        True,
    )


def test_without_quorum_nothing_is_replaced():
    cluster = PlanHarness(*(replace(make_node(name), manager_address="x") for name in ("w1", "w2", "w3")))
    [task] = cluster.live(cluster.create(spec("web")))
    home = task.node_id.removeprefix("node-")
    other = min({"w1", "w2", "w3"} - {home})
    assert each(cluster) == []
    assert [item.label for item in without(cluster, home, other)] == [
        "Would lose quorum",
        "Would stay down: lost quorum",
    ]
    cluster.set_node(other, state=NodeState.DOWN)
    quorum = next(item for item in each(cluster) if item.label == "Would lose quorum")
    assert f"any one of {', '.join(sorted({'w1', 'w2', 'w3'} - {other}))};" in quorum.detail


@pytest.mark.parametrize("seed", range(8))
def test_the_prediction_is_what_happens_when_the_node_is_lost(seed):
    rng, names = random.Random(seed), [f"w{number}" for number in range(5)]
    cluster = PlanHarness(*(make_node(name, labels={"zone": rng.choice("ab")}) for name in names))
    for number in range(8):
        zone = {"Placement": {"Constraints": ["node.labels.zone==a"]}} if rng.random() < 0.3 else {}
        cluster.create(spec(f"s{number}", rng.randint(1, 3), template=reserving(rng.randint(1, 4)) | zone))
    cluster.run_agents()
    state, simulation = cluster.state, survival._Simulation(facts_of(cluster))
    running = {service.id: {task.slot for task in cluster.running(service.id)} for service in state.services}
    for node in state.nodes:
        predicted = {damage.service.id for damage in run_to_completion(simulation.lose([node]))}
        cluster.state = state
        cluster.put(Put(replace(node, status=replace(node.status, state=NodeState.DOWN, since=cluster.now))))
        cluster.plan()
        cluster.run_agents()
        assert predicted == {
            key for key in running if running[key] - {task.slot for task in cluster.running(key)}
        }


@pytest.mark.parametrize(
    ("text", "available", "is_short"),
    [
        pytest.param(spec("web", 3), 1300, False, id="room for one more"),
        pytest.param(spec("web", 3), 1100, True, id="no margin"),
        pytest.param(spec("web", 6), 1300, False, id="spread over both"),
        pytest.param(spec("web", 12), 1300, True, id="two more for each"),
        pytest.param(spec("web", None), 0, False, id="global"),
        pytest.param(stateful(), 0, False, id="waits for its volume"),
    ],
)
def test_memory_is_compared_where_the_tasks_would_go(text, available, is_short):
    cluster = VolumeHarness(new=True)
    cluster.deploy(text)
    usage = NodeUsage(memory_total_bytes=4 * GIB, memory_used_bytes=4 * GIB - (available << 20))
    use = MemoryUse(
        dict.fromkeys(cluster.state.nodes.rows, usage), {task.id: GIB for task in cluster.state.tasks}
    )
    problems = run_to_completion(survival.each_node(facts_of(cluster), use))
    severities = {problem.severity for problem in problems if problem.reason == "lacks-memory"}
    assert severities == ({"warning"} if is_short else set())

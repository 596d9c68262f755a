"""Rebalancing: what the planner moves and skips, and how the moves are carried out."""

import itertools
import random
from collections import Counter

import pytest
from msgspec.structs import replace

from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.rebalance import planner
from swarmpy.plan.rebalance.obstacles import tied_to_nodes
from swarmpy.sim.checkers import invariants
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.orchestrator.moves import starting, wait
from tests.plan.rebalance_harness import cluster
from tests.sim.selection import sample

WEB = "service-web"


def plans(stage, *keys):
    if not keys:
        return planner.plan_all(stage.state)
    return planner.plan_named(stage.state, [stage.state.services[key] for key in keys])


def start(stage, *keys):
    """Rebalance the services, or all of them, and return the moves."""
    planned = plans(stage, *keys)
    stage.put(*admit(stage.now, stage.state, planner.as_command(planned), {})[0])
    stage.plan()
    return [move for plan in planned for move in plan.moves]


def finish(stage):
    stage.run_agents(rounds=200)
    assert not invariants.check(stage.state)
    assert {item.rebalance.state for item in stage.state.services if item.rebalance} <= {"completed"}


def outcome(stage):
    status = stage.state.services[WEB].rebalance
    return status.state, status.message


def reserving(cpus, **template):
    return {"Resources": {"Reservations": {"NanoCPUs": cpus * 10**9}}, **template}


def mounting(**mount):
    return {"ContainerSpec": {"Image": "app:1", "Mounts": [{"Target": "/data", **mount}]}}


NFS = {"DriverConfig": {"Name": "local", "Options": {"type": "nfs"}}}


# ---- planning


def test_other_tasks_move_in_place_of_one_with_an_image_volume():
    stage = cluster(spec("web", replicas=4))
    for task in (task for task in stage.state.tasks if task.slot > 2):
        stage.put(Put(replace(task, status=replace(task.status, image_volumes=("/data",)))))
    [plan] = planner.plan_all(stage.state)
    assert (sorted(move.slot for move in plan.moves), sorted(plan.staying)) == ([1, 2], [3, 4])


@pytest.mark.parametrize("seed", range(60))
def test_plan_is_as_even_as_brute_force_with_no_more_moves(seed):
    rng = random.Random(seed)
    nodes = [
        make_node(name, cpus=rng.randint(1, 7), labels={"zone": rng.choice("xy"), "rack": rng.choice("pq")})
        for name in "abcd"
    ]
    labels, limit = rng.choice([(), ("zone",), ("zone", "rack")]), rng.choice([0, 0, 3])
    preferences = [{"Spread": {"SpreadDescriptor": f"node.labels.{label}"}} for label in labels]
    template = reserving(1, Placement={"Preferences": preferences, "MaxReplicas": limit})
    room = [min(node.description.nano_cpus // 10**9, limit or 99) for node in nodes]
    split = rng.randint(1, 3)
    replicas = rng.randint(1, sum(room[:split]))
    stage = cluster(spec("web", replicas, template=template), old=nodes[:split], new=nodes[split:])
    stage.planner = reconcile.plan

    def counts():
        return [stage.tasks_per_node(WEB).get(node.hostname, 0) for node in nodes]

    def cost(layout):
        levels = [Counter() for _ in range(len(labels) + 1)]
        for node, count in zip(nodes, layout, strict=True):
            path = (*(node.view.labels[label] for label in labels), node.id)
            for depth, level in enumerate(levels, 1):
                level[path[:depth]] += count
        imbalance = [sum(count**2 for count in level.values()) for level in levels]
        return imbalance, sum(max(0, was - now) for was, now in zip(before, layout, strict=True))

    before = counts()
    layouts = itertools.product(*(range(count + 1) for count in room))
    best = min(cost(layout) for layout in layouts if sum(layout) == replicas)
    moves = start(stage, WEB)
    finish(stage)
    assert (cost(counts())[0], len(moves)) == best
    assert not plans(stage, WEB)[0].moves


@pytest.mark.parametrize("seed", sample(range(40), *range(12)))
def test_second_rebalance_of_all_services_plans_nothing(seed):
    rng = random.Random(seed)
    nodes = [make_node(name, cpus=rng.randint(4, 9), labels={"zone": rng.choice("xy")}) for name in "abcde"]
    placements = [
        {},
        {"MaxReplicas": 2},
        {"Constraints": ["node.labels.zone==x"]},
        {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]},
    ]
    stage = cluster(old=nodes[:3], new=())
    stage.planner = reconcile.plan
    for number in range(6):
        template = reserving(rng.randint(0, 2), Placement=rng.choice(placements))
        stage.create(spec(f"s{number}", rng.randint(1, 4), template=template))
    stage.put(*map(Put, nodes[3:]))
    stage.plan()
    stage.run_agents()
    for task in list(stage.state.unassigned_tasks()):  # it would take the room that a move frees
        stage.remove(task.service_id)
    stage.run_agents()
    start(stage)
    finish(stage)
    assert not any(plan.moves for plan in plans(stage))


def test_only_all_spreads_single_replica_services():
    stage = cluster(*(spec(f"s{number}") for number in range(6)), new=("b", "c"))
    assert not start(stage, "service-s0", "service-s1")
    assert len(start(stage)) == 4
    finish(stage)
    assert set(
        Counter(task.node_id for task in stage.tasks() if task.desired == TaskState.RUNNING).values()
    ) == {2}


def test_move_waits_for_the_room_that_another_service_frees():
    nodes = [make_node("a", cpus=2, labels={"web": "1"}), make_node("b", cpus=2, labels={"web": "1"})]
    web = spec("web", 2, template=reserving(1, Placement={"Constraints": ["node.labels.web==1"]}))
    stage = cluster(web, old=nodes[:1], new=nodes[1:])
    stage.create(spec("worker", 2, template=reserving(1)))
    stage.run_agents()
    stage.put(Put(make_node("c", cpus=1)))
    assert len(start(stage)) == 2
    wait(stage, 15)
    assert (len(starting(stage, "service-worker")), len(starting(stage, WEB))) == (1, 0)
    finish(stage)
    assert stage.tasks_per_node(WEB) == {"a": 1, "b": 1}


@pytest.mark.parametrize(
    ("template", "node"),
    [
        ({"Placement": {"Constraints": ["node.hostname!=b"]}}, {}),
        ({"Placement": {"Platforms": [{"Architecture": "amd64"}]}}, {"architecture": "aarch64"}),
        (reserving(2), {"cpus": 1}),
        ({}, {"availability": "pause"}),
        ({}, {"problem": "the Engine does not respond"}),
    ],
)
def test_nothing_moves_to_a_node_that_the_scheduler_would_refuse(template, node):
    stage = cluster(spec("web", 2, template=template), old=[make_node("a")], new=[make_node("b", **node)])
    assert not plans(stage)[0].moves
    stage.put(Put(make_node("b")), Put(make_node("c")))
    assert len(plans(stage)[0].moves) == 1


@pytest.mark.parametrize(
    ("settings", "reason"),
    [
        ({"template": mounting(Source="db")}, "volume db is local"),
        ({"template": mounting()}, "anonymous volume at /data"),
        ({"template": mounting(Type="bind", Source="/srv")}, "can write to /srv"),
        ({"template": mounting(Source="db", VolumeOptions=NFS)}, "both write to volume db"),
        ({"template": mounting(Source="{{.Task.ID}}", VolumeOptions=NFS, ReadOnly=True)}, "another volume"),
        ({"template": mounting(Source="{{.Node.ID}}", VolumeOptions=NFS, ReadOnly=True)}, "another volume"),
        ({"template": {"RestartPolicy": {"Condition": "none"}}}, "restart condition"),
        ({"template": {"Networks": [{"Target": "host"}]}}, "host network"),
        ({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishMode": "host"}]}}, "host-mode port"),
        ({"Labels": {"io.swarmpy.skip-rebalance": "true"}}, "has the label"),
        ({"Labels": {"io.swarmpy.skip-rebalance": "false"}}, ""),
        ({"template": mounting(Type="tmpfs")}, ""),
        ({"template": mounting(Type="bind", Source="/etc/localtime", ReadOnly=True)}, ""),
        (
            {"template": mounting(Source="db", VolumeOptions=NFS), "UpdateConfig": {"Order": "start-first"}},
            "",
        ),
    ],
)
def test_services_that_a_move_would_harm_are_skipped(settings, reason):
    stage = cluster(spec("web", 2, **settings))
    [plan] = plans(stage, WEB)
    assert (f"a rebalance skips this service: {plan.skipped}" in explain(stage.state, "web").notes) == bool(
        reason
    )
    assert reason in plan.skipped
    assert len(plan.moves) == (0 if reason else 1)


def test_tasks_that_do_not_run_or_are_on_a_paused_node_stay():
    stage = cluster(spec("web", 4), old=("a", "b"), new=("c",))
    stage.set_node("a", availability="pause")
    [plan] = plans(stage, WEB)
    assert list(plan.staying.values()) == ["node a is set to pause"] * 2
    assert [(move.source, move.target) for move in plan.moves] == [("node-b", "node-c")]
    stage.update(WEB, spec("web", 5))
    assert plans(stage, WEB)[0].staying[5] == "it is assigned, not running"


def test_global_and_updating_services_are_refused_by_name_and_skipped_by_all():
    stage = cluster(spec("agent", None), spec("job", Mode={"ReplicatedJob": {}}), spec("web", 2))
    stage.update(WEB, spec("web", 2, image="app:2"))
    for key, error in (
        ("service-agent", InvalidArgument),
        ("service-job", InvalidArgument),
        (WEB, FailedPrecondition),
    ):
        with pytest.raises(error, match="cannot rebalance"):
            plans(stage, key)
    assert all(plan.skipped for plan in plans(stage))


def test_running_rebalance_is_not_planned_again_and_counts_as_done():
    stage = cluster(spec("web", 6), spec("one"))
    stale = planner.as_command(plans(stage, WEB))
    start(stage, WEB)
    assert [(plan.skipped, plan.moves) for plan in plans(stage)] == [
        ("", []),
        ("it is already being rebalanced", []),
    ]
    with pytest.raises(FailedPrecondition, match="has just started"):
        admit(stage.now, stage.state, stale, {})


# ---- moving


@pytest.mark.parametrize("history", [0, 5])
def test_moves_start_first_at_the_update_pace_and_leave_the_spec_alone(history):
    stage = cluster(spec("web", 8, UpdateConfig={"Parallelism": 2, "Delay": 5 * 10**9}), history=history)
    before = stage.state.services[WEB]
    start(stage, WEB)
    assert (len(starting(stage, WEB)), len(stage.running(WEB))) == (2, 8)
    assert "rebalance moves web.8 from node a to node b: waiting" in explain(stage.state, "web").notes
    stage.run_agents()
    wait(stage, 4)
    assert (len(starting(stage, WEB)), len(stage.running(WEB))) == (0, 8)
    wait(stage, 1)
    assert len(starting(stage, WEB)) == 2
    finish(stage)
    assert stage.tasks_per_node(WEB) == {"a": 4, "b": 4}
    after = stage.state.services[WEB]
    assert replace(after, rebalance=None, version=before.version, updated_at=before.updated_at) == before
    assert explain(stage.state, "web").notes[0].endswith("4 of 4 tasks moved")
    assert stage.plan().wake_at is None or stage.plan().wake_at > stage.now + 60 * 10**9


@pytest.mark.parametrize(
    ("event", "state", "message"),
    [
        (
            lambda stage, new: stage.report(new, TaskState.REJECTED, "no such image"),
            "failed",
            "node b: no such image",
        ),
        (lambda stage, _: stage.advance(302), "failed", "is still assigned after 301 s"),
        (lambda stage, _: stage.set_node("b", state=NodeState.DOWN), "failed", "node b is down"),
        (
            lambda stage, _: (stage.set_node("b", about={"problem": "sick"}), stage.advance(31)),
            "failed",
            "(sick)",
        ),
        (lambda stage, _: stage.remove_node("b"), "failed", "node-b"),
        (lambda stage, _: stage.set_node("b", availability="drain"), "cancelled", "node b was set to drain"),
        (
            lambda stage, _: stage.update(WEB, spec("web", 4, Labels={"io.swarmpy.skip-rebalance": "true"})),
            "cancelled",
            "label",
        ),
    ],
)
def test_old_tasks_keep_running_when_a_rebalance_ends_early(event, state, message):
    stage = cluster(spec("web", 4))
    before = stage.running(WEB)
    start(stage, WEB)
    event(stage, *starting(stage, WEB))
    assert outcome(stage)[0] == state
    assert message in outcome(stage)[1]
    wait(stage, 10)
    stage.run_agents()
    assert stage.live(WEB) == before
    assert explain(stage.state, "web", stage.now).summary == "4 of 4 tasks running: converged"


@pytest.mark.parametrize(
    ("event", "replicas", "message"),
    [
        (lambda stage: stage.update(WEB, spec("web", 4, image="app:2")), 4, "the service was updated"),
        (lambda stage: stage.update(WEB, spec("web", 2)), 2, "the service was scaled to 2"),
        (lambda stage: stage.update(WEB, spec("web", 6)), 6, "the service was scaled to 6"),
        (lambda stage: stage.set_node("a", availability="drain"), 4, "its tasks are being moved off node a"),
        (lambda stage: stage.set_node("a", state=NodeState.DOWN), 4, "web.3 stopped before it was moved"),
    ],
)
def test_rebalance_gives_way(event, replicas, message):
    stage = cluster(spec("web", 4))
    start(stage, WEB)
    event(stage)
    assert outcome(stage) == ("cancelled", message)
    for _ in range(10):
        stage.run_agents()
        stage.advance(1)
    assert len(stage.live(WEB)) == len(stage.running(WEB)) == replicas
    assert explain(stage.state, "web", stage.now).summary.endswith("converged")


def test_replacement_that_crashes_stops_the_remaining_moves():
    stage = cluster(spec("web", 6))
    start(stage, WEB)
    [first] = starting(stage, WEB)
    stage.report(first, TaskState.RUNNING)
    stage.advance(1)
    stage.report(first, TaskState.FAILED, "exit 1")
    assert outcome(stage) == ("failed", "the replacement of web.4 failed on node b: exit 1")
    assert Counter(task.node_id for task in stage.running(WEB)) == {"node-a": 5}


@pytest.mark.parametrize("history", [0, 5])
def test_failed_replacement_uses_up_no_restart_attempt(history):
    stage = cluster(spec("web", 2, template={"RestartPolicy": {"MaxAttempts": 1}}), history=history)
    start(stage, WEB)
    [new] = starting(stage, WEB)
    stage.report(new, TaskState.REJECTED, "no such image")
    stage.advance(1)
    stage.report(stage.state.tasks[new.replaces], TaskState.FAILED, "exit 1")
    wait(stage, 6)
    stage.run_agents()
    assert len(stage.running(WEB)) == 2


def test_target_that_filled_up_fails_the_rebalance():
    stage = cluster(spec("web", 4, template=reserving(1)))
    start(stage, WEB)
    stage.create(spec("big", template=reserving(3)))
    stage.run_agents()
    assert outcome(stage) == ("failed", "web.4 no longer fits on node b: insufficient resources on 1 node")
    assert len(stage.running(WEB)) == 4


@pytest.mark.parametrize(
    ("label", "value", "reason"),
    [
        ("devices", "/dev/sdb:/dev/data", "its tasks use the device /dev/sdb of their nodes"),
        ("privileged", "true", "its tasks have privileged access to their nodes' devices"),
        ("device-cgroup-rules", "b 8:* rw", "its tasks have privileged access to their nodes' devices"),
        ("devices", "nvidia.com/gpu=all", ""),
    ],
)
def test_task_stays_with_its_host_devices(label, value, reason):
    cluster = PlanHarness(make_node("a"))
    container = {"Image": "app:1", "Labels": {f"io.swarmpy.{label}": value}}
    key = cluster.create(spec("app", template={"ContainerSpec": container}))
    assert tied_to_nodes(cluster.state, cluster.state.services[key]) == reason

"""Scheduling: filters and their messages, node ranking and spreading, checked against a reference
scheduler.
"""

import dataclasses
import json

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Resource, Service
from swarmpy.plan.constraints import lookup
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.scheduler import placement, ranking
from swarmpy.plan.scheduler.filters import build_node_info, first_failing_filter, task_requirements
from swarmpy.plan.scheduler.node_set import tiebreak_key
from swarmpy.plan.scheduler.pending import group_key
from swarmpy.state.changes import Delete, Put
from tests.plan.harness import GIB, SECOND, PlanHarness, make_node, spec


def err(*nodes, replicas=1, **rest):
    """Return Status.Err of the first pending task."""
    stage = PlanHarness(*nodes)
    key = stage.create(spec("web", replicas, **rest))
    waiting = [task for task in stage.live(key) if task.status.state == TaskState.PENDING]
    assert all(task.status.message == "pending task scheduling" for task in waiting)
    return waiting[0].status.err if waiting else ""


def reserve(**what):
    return {"Resources": {"Reservations": what}}


HOST_PORT = {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]}


@pytest.mark.parametrize(
    ("nodes", "rest", "sentence"),
    [
        ((), {}, "no suitable node"),
        ((make_node("a", availability="drain"),), {}, "no suitable node (1 node not available for new tasks)"),
        ((make_node("a", state=NodeState.DISCONNECTED), make_node("b", availability="pause")), {},
         "no suitable node (2 nodes not available for new tasks)"),
        ((make_node("a"),), {"template": reserve(NanoCPUs=5 * 10**9)},
         "no suitable node (insufficient resources on 1 node)"),
        ((make_node("a"), make_node("b")), {"template": reserve(MemoryBytes=9 * GIB)},
         "no suitable node (insufficient resources on 2 nodes)"),
        ((make_node("a"),), {"template": reserve(
            GenericResources=[{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}])},
         "no suitable node (insufficient resources on 1 node)"),
        ((make_node("a", plugins=(("Log", "json-file"),)),),
         {"template": {"LogDriver": {"Name": "syslog"}}}, "no suitable node (missing plugin on 1 node)"),
        ((make_node("a"),), {"template": {"Placement": {"Constraints": ["node.labels.x==1"]}}},
         "no suitable node (scheduling constraints not satisfied on 1 node)"),
        ((make_node("a"),), {"template": {"Placement": {"Platforms": [{"OS": "linux", "Architecture": "arm64"}]}}},
         "no suitable node (unsupported platform on 1 node)"),
        ((make_node("a"),), {"replicas": 2, "EndpointSpec": HOST_PORT},
         "no suitable node (host-mode port already in use on 1 node)"),
        ((make_node("a"), make_node("b")), {"replicas": 3, "template": {"Placement": {"MaxReplicas": 1}}},
         "no suitable node (max replicas per node limit exceed)"),
        ((make_node("a", availability="drain"), make_node("b"), make_node("c")),
         {"template": {"Placement": {"Constraints": ["node.labels.x==1"]}}},
         "no suitable node (scheduling constraints not satisfied on 2 nodes; "
         "1 node not available for new tasks)"),
    ],
)  # fmt: skip
def test_pending_reasons(nodes, rest, sentence):
    assert err(*nodes, **rest) == sentence


@pytest.mark.parametrize(
    ("about", "rest"),
    [
        ({"generic": (Resource("gpu", names=("g0", "g1")),)},
         {"template": reserve(GenericResources=[{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 2}}])}),
        ({"plugins": (("Log", "syslog"), ("Volume", "rexray:latest"))},
         {"template": {"LogDriver": {"Name": "syslog"}, "ContainerSpec": {"Image": "a", "Mounts": [
             {"Type": "volume", "Target": "/d", "VolumeOptions": {"DriverConfig": {"Name": "rexray"}}}]}}}),
        ({}, {"template": {"LogDriver": {"Name": "syslog"}}}),
        ({}, {"template": {"Placement": {"Platforms": [{"OS": "linux", "Architecture": "amd64"}]}}}),
        ({"architecture": "aarch64"},
         {"template": {"Placement": {"Platforms": [{"OS": "linux", "Architecture": "arm64"}]}}}),
    ],
)  # fmt: skip
def test_task_fits(about, rest):
    assert err(make_node("a", **about), **rest) == ""


def test_nodes_without_ipsec_get_no_tasks_of_encrypted_networks():
    stage = PlanHarness(make_node("a", features=("encryption",)))
    vault = stage.create_network("vault", Options={"encrypted": ""})
    stage.put(Put(make_node("b"), "a node without IPsec joins"))
    inside = {"template": {"Networks": [{"Target": vault}]}}
    assert stage.tasks_per_node(stage.create(spec("web", 4))) == {"a": 2, "b": 2}
    assert stage.tasks_per_node(stage.create(spec("safe", 4, **inside))) == {"a": 4}
    everywhere = stage.create(spec("agent", None, **inside))
    [waits] = [task for task in stage.live(everywhere) if task.status.state == TaskState.PENDING]
    assert (waits.node_id, waits.status.err) == ("node-b", "no IPsec for encrypted networks on 1 node")
    stage.set_node("b", about={"features": ("encryption",)})
    assert stage.tasks_per_node(everywhere) == {"a": 1, "b": 1}
    assert all(task.status.state == TaskState.ASSIGNED for task in stage.live(everywhere))


def test_encrypted_ingress_requires_ipsec():
    stage = PlanHarness(make_node("a", features=("encryption",)))
    stage.create_network("mesh", Ingress=True, Options={"encrypted": ""})
    stage.put(Put(make_node("b"), "a node without IPsec joins"))
    published = {"EndpointSpec": {"Ports": [{"TargetPort": 80}]}}
    assert stage.tasks_per_node(stage.create(spec("web", 4, **published))) == {"a": 4}


def test_limits_are_not_reservations():
    assert err(make_node("a"), template={"Resources": {"Limits": {"NanoCPUs": 99 * 10**9}}}) == ""


def test_identical_reasons_are_not_written_again():
    stage = PlanHarness(make_node("a", availability="drain"))
    stage.create(spec("web"))
    before = stage.state.version
    stage.advance(60)
    assert stage.state.version == before


def test_pending_reason_updates_are_rate_limited():
    """Reasons contain node counts, so each node reconnecting to a new leader would rewrite every pending
    task.
    """
    stage = PlanHarness(*(make_node(f"n{number}", availability="drain") for number in range(20)))
    key = stage.create(spec("web", 10, template=reserve(NanoCPUs=5 * 10**9)))
    written = 0
    for number in range(20):
        stage.now += SECOND // 10
        stage.set_node(f"n{number}", availability="active")
        written += len(stage.causes)
    assert written == 0
    assert stage.plan().wake_at == stage.now + 3 * SECOND
    assert len(stage.advance(3).changes) == 10
    assert {task.status.err for task in stage.live(key)} == {
        "no suitable node (insufficient resources on 20 nodes)"
    }
    assert stage.plan() == reconcile.Plan()
    late = stage.create(spec("late", template=reserve(NanoCPUs=5 * 10**9)))
    assert stage.live(late)[0].status.err == "no suitable node (insufficient resources on 20 nodes)"


def test_new_capacity_is_used_immediately():
    stage = PlanHarness(make_node("a", availability="drain"))
    key = stage.create(spec("web"))
    stage.set_node("a", availability="active")
    [task] = stage.live(key)
    assert task.status.message == "scheduler assigned task to node"
    assert task.status.err == ""


def test_a_stopping_task_keeps_its_reservation_until_it_has_stopped():
    stage = PlanHarness(make_node("a"))
    key = stage.create(spec("web", template=reserve(NanoCPUs=3 * 10**9)))
    stage.run_agents()
    stage.remove(key)
    other = stage.create(spec("db", template=reserve(NanoCPUs=3 * 10**9)))
    assert stage.live(other)[0].status.state == TaskState.PENDING
    stage.run_agents()
    assert stage.live(other)[0].status.state == TaskState.RUNNING


def test_service_task_count_outranks_total_task_count():
    stage = PlanHarness(make_node("a"), make_node("b"))
    stage.set_node("b", availability="pause")
    busy = stage.create(spec("busy", 4))
    stage.set_node("b", availability="active")
    web = stage.create(spec("web", 4))
    assert stage.tasks_per_node(busy) == {"a": 4}
    assert stage.tasks_per_node(web) == {"a": 2, "b": 2}
    assert stage.tasks_per_node(stage.create(spec("db", 1))) == {"b": 1}


def test_a_node_with_five_recent_failures_goes_last():
    stage = PlanHarness(make_node("a"), make_node("b", availability="pause"))
    key = stage.create(spec("web", template={"RestartPolicy": {"Delay": 0}}))
    stage.run_agents()
    for _ in range(4):
        stage.report(stage.running(key)[0], TaskState.FAILED)
        stage.run_agents()
    stage.set_node("b", availability="active")
    for _ in range(8):
        stage.create(spec(f"filler{_}", 1))
    stage.set_node("a", availability="active")
    assert stage.tasks_per_node(key) == {"a": 1}
    filler = stage.create(spec("filler", 30, template={"Placement": {"Constraints": ["node.hostname==b"]}}))
    assert stage.tasks_per_node(filler) == {"b": 30}
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.tasks_per_node(key) == {"b": 1}
    # After five minutes the failures expire, and the emptier node is preferred again.
    stage.run_agents()
    stage.now += 301 * SECOND
    stage.report(stage.running(key)[0], TaskState.FAILED)
    assert stage.tasks_per_node(key) == {"a": 1}


def test_spread_balances_zones_before_nodes():
    nodes = [
        make_node("a1", labels={"zone": "a"}),
        *(make_node(f"b{n}", labels={"zone": "b"}) for n in range(3)),
        make_node("x"),
    ]
    stage = PlanHarness(*nodes)
    spread = {"Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]}}
    places = stage.tasks_per_node(stage.create(spec("web", 9, template=spread)))
    assert (places["a1"], places["x"], sum(places[f"b{n}"] for n in range(3))) == (3, 3, 3)


def test_spread_overflows_a_full_branch():
    stage = PlanHarness(
        make_node("a", cpus=1, labels={"zone": "a"}), make_node("b", cpus=8, labels={"zone": "b"})
    )
    spread = {
        "Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]}, **reserve(NanoCPUs=10**9)
    }  # fmt: skip
    assert stage.tasks_per_node(stage.create(spec("web", 5, template=spread))) == {"a": 1, "b": 4}


def test_nested_spread():
    nodes = [
        make_node(f"{zone}{rack}", labels={"zone": zone, "rack": rack}) for zone in "ab" for rack in "12"
    ]
    extra = make_node("b3", labels={"zone": "b", "rack": "3"})
    stage = PlanHarness(*nodes, extra)
    spread = {"Placement": {"Preferences": [
        {"Spread": {"SpreadDescriptor": "node.labels.zone"}}, {"Spread": {"SpreadDescriptor": "node.labels.rack"}},
    ]}}  # fmt: skip
    assert stage.tasks_per_node(stage.create(spec("web", 12, template=spread))) == {
        "a1": 3, "a2": 3, "b1": 2, "b2": 2, "b3": 2,
    }  # fmt: skip


def test_spread_cost_is_independent_of_label_count(monkeypatch):
    """Comparing all branches for each task would block the leader for seconds with 1,000 tasks and nodes."""
    looks = []
    original = ranking.score_node
    monkeypatch.setattr(ranking, "score_node", lambda *args: looks.append(args) or original(*args))
    stage = PlanHarness(*(make_node(f"n{number}", labels={"rack": f"r{number}"}) for number in range(60)))
    spread = {"Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.rack"}}]}}
    key = stage.create(spec("web", 120, template=spread))
    assert set(stage.tasks_per_node(key).values()) == {2}
    assert len(looks) < 10 * 120


# ---------------------------------------------------------------- reference scheduler


def reference_schedule(now, state):
    """Schedule each pending task separately, re-evaluating every node each time."""
    tasks = [task for task in state.unassigned_tasks() if task.desired <= TaskState.COMPLETE]
    ages = {}
    for group in map(group_key, tasks):
        alike = [task for task in tasks if group_key(task) == group]
        successors = [-task.created_at for task in alike if task.replaces]
        ages[group] = min(successors or [task.created_at for task in alike])
    order = sorted(tasks, key=lambda task: (
        ages[group_key(task)], group_key(task), not task.replaces, -task.created_at if task.replaces else 0,
        task.slot, task.id,
    ))  # fmt: skip
    ranked = sorted(state.nodes, key=lambda item: tiebreak_key(item.id), reverse=True)
    node_set = {one.id: build_node_info(one, rank, state.tasks_on(one.id)) for rank, one in enumerate(ranked)}
    placed = {}
    for task in order:
        need, failures = task_requirements(task), {}
        for other in state.tasks_of(task.service_id):
            if (other.status.state in (TaskState.FAILED, TaskState.REJECTED)
                    and other.spec_version == task.spec_version
                    and other.state_since > now - placement.FAILURE_WINDOW):  # fmt: skip
                failures[other.node_id] = failures.get(other.node_id, 0) + 1
        failures = {key: count for key, count in failures.items() if count >= placement.MAX_FAILURES}
        fitting = [
            info for info in node_set.values() if first_failing_filter(need, info, task.service_id) is None
        ]

        def key(info, task=task, failures=failures):
            return ranking.score_node(info, task.service_id, failures)

        for depth in range(len(need.spread)):
            # Keep the branches with the fewest tasks; of those, the one that has the best node.
            def branch(info, depth=depth, need=need):
                return tuple(lookup(item, info.node) or "" for item in need.spread[: depth + 1])

            counts = {}
            for info in node_set.values():
                counts[branch(info)] = counts.get(branch(info), 0) + info.active_by_service.get(
                    task.service_id, 0
                )
            least = min((counts[branch(info)] for info in fitting), default=0)
            fitting = [info for info in fitting if counts[branch(info)] == least]
            if fitting:
                best = best_of(fitting, need, depth, counts_of(node_set, need, task), key)
                fitting = [info for info in fitting if branch(info) == branch(best)]
        if fitting:
            best = min(fitting, key=key)
            best.add_task(task, need)
            placed[task.id] = best.node.id
    return placed


def counts_of(node_set, need, task):
    """Count the service's tasks for every prefix of the label path."""
    counts = {}
    for info in node_set.values():
        path = tuple(lookup(item, info.node) or "" for item in need.spread)
        for length in range(1, len(path) + 1):
            counts[path[:length]] = counts.get(path[:length], 0) + info.active_by_service.get(
                task.service_id, 0
            )
    return counts


def best_of(fitting, need, depth, counts, key):
    """Return the best of the branches' candidate nodes, found level by level."""

    def offer(group, level):
        if level == len(need.spread):
            return min(group, key=key)
        branches = {}
        for info in group:
            path = tuple(lookup(item, info.node) or "" for item in need.spread[: level + 1])
            branches.setdefault(path, []).append(info)
        least = min(counts[path] for path in branches)
        return min(
            (offer(rest, level + 1) for path, rest in branches.items() if counts[path] == least), key=key
        )

    branches = {}
    for info in fitting:
        path = tuple(lookup(item, info.node) or "" for item in need.spread[: depth + 1])
        branches.setdefault(path, []).append(info)
    return min((offer(rest, depth + 1) for rest in branches.values()), key=key)


@st.composite
def scenarios(draw):
    nodes = [
        make_node(f"n{place}", cpus=draw(st.integers(1, 4)), labels=draw(st.sampled_from(
            [{}, {"zone": "a"}, {"zone": "b"}, {"zone": "a", "rack": "1"}, {"zone": "b", "rack": "2"}])))
        for place in range(draw(st.integers(1, 6)))
    ]  # fmt: skip
    services = []
    for place in range(draw(st.integers(1, 4))):
        body = {"Placement": {
            "MaxReplicas": draw(st.sampled_from([0, 0, 1, 2])),
            "Constraints": draw(st.sampled_from([[], [], ["node.labels.zone==a"], ["node.labels.zone!=b"]])),
            "Preferences": [{"Spread": {"SpreadDescriptor": f"node.labels.{label}"}} for label in draw(
                st.sampled_from([[], [], ["zone"], ["zone", "rack"]]))],
        }}  # fmt: skip
        if draw(st.booleans()):
            body |= reserve(NanoCPUs=draw(st.sampled_from([5 * 10**8, 10**9])))
        rest = {"EndpointSpec": HOST_PORT} if draw(st.integers(0, 4)) == 0 else {}
        services.append(spec(f"s{place}", draw(st.integers(0, 9)), template=body, **rest))
    failing = draw(st.booleans())
    return nodes, services, failing


def with_raw_tasks(state, tasks):
    """Return `state` with `tasks` added unmodified."""
    after = state.with_changes([Put(task) for task in tasks])
    unplaced = {"": {task.id: task for task in (*after.unassigned_tasks(), *tasks)}}
    return dataclasses.replace(after, indexes={**after.indexes, ("task", "unplaced"): unplaced})


@settings(max_examples=150, deadline=None, derandomize=True)
@given(scenarios())
def test_placement_matches_reference_scheduler(crowd):
    nodes, services, failing = crowd

    def compared(now, state, node_set, most):
        waiting = [task for crowd in node_set.pending.task_groups.values() for task in crowd.tasks.values()]
        decided = yield from placement.plan_steps(now, state, node_set, most)
        # Tasks created by the same plan are not in any cluster state yet.
        state = with_raw_tasks(state, [task for task in waiting if task.id not in state.tasks])
        assert decided == placement.plan(now, state)
        found = {
            change.item.id: change.item.node_id for change in decided.changes
            if change.item.status.state == TaskState.ASSIGNED
        }  # fmt: skip
        assert found == reference_schedule(now, state)
        return decided

    stage = PlanHarness(*nodes, history=20)
    from swarmpy.plan.pipeline import reconcile

    def planner(now, state):
        steps = tuple(
            reconcile.Step(node_set=compared, independent=True)
            if step.node_set is placement.plan_steps
            else step
            for step in reconcile.STEPS
        )
        original, reconcile.STEPS = reconcile.STEPS, steps
        try:
            return reconcile.plan(now, state)
        finally:
            reconcile.STEPS = original

    # First all services in one plan, then one at a time.
    names = [json.loads(text)["Name"] for text in services]
    stage.put(*(
        Put(Service(id=f"service-{name}", name=name, spec=text, spec_version=1))
        for name, text in zip(names, services, strict=True)
    ))  # fmt: skip
    stage.planner = planner
    stage.plan()
    for name in names:
        key = f"service-{name}"
        if failing:
            for _ in range(6):
                for task in stage.live(key)[:1]:
                    if task.status.state == TaskState.ASSIGNED:
                        stage.report(task, TaskState.FAILED)
    for text in services:
        raw = json.loads(text)
        raw["Mode"] = {"Replicated": {"Replicas": 7}}
        stage.update(f"service-{raw['Name']}", json.dumps(raw))


def test_node_with_problem_keeps_its_tasks_and_gets_no_new_ones():
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 2))
    stage.run_agents()
    stage.set_node("w1", about={"problem": "the container engine does not answer"})
    stage.update(key, spec("web", 6))
    stage.run_agents()
    assert stage.tasks_per_node(key) == {"w1": 1, "w2": 5}
    stage.set_node("w1", about={"problem": ""})
    stage.update(key, spec("web", 8))
    assert stage.tasks_per_node(key) == {"w1": 3, "w2": 5}


def test_node_removed_in_both_draft_and_state_is_dropped():
    """Both derive from the same earlier state, so their diff names a node that neither contains."""
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    planner = reconcile.Planner()
    planner.plan(stage.now, stage.state)
    for _ in range(2):
        without = stage.state.with_changes([Delete("node", "node-w2")], stage.state.version + 1, stage.now)
        assert planner.plan(stage.now, without).changes == ()


@pytest.mark.parametrize("history", [0, 1, 5])
def test_only_working_node_is_found_with_any_history_limit(history):
    """The task must not alternate indefinitely between two idle nodes that lack its image."""
    stage = PlanHarness(make_node("w1"), make_node("w2"), make_node("w3"), history=history)
    stage.create(spec("busy", 3, template={"Placement": {"Constraints": ["node.hostname==w3"]}}))
    key = stage.create(spec("web"))
    for _ in range(2 * placement.MAX_FAILURES):
        [task] = stage.live(key)
        assert task.node_id != "node-w3"
        stage.report(task, TaskState.REJECTED, "no such image")
        stage.advance(5)
    assert stage.tasks_per_node(key) == {"w3": 1}
    stage.run_agents()
    stage.advance(300)
    assert len(stage.tasks(key)) == max(1, history)


@pytest.mark.parametrize("how", ["crash", "update"])
def test_released_capacity_goes_to_the_replacement(how):
    """If older pending tasks took it, each crash and update would cost the service a replica."""
    template = {"Resources": {"Reservations": {"MemoryBytes": 4 * GIB}}}
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web", 4, template=template))
    stage.run_agents()
    other = stage.create(spec("other", 1, template=template))
    stage.advance(10)
    if how == "crash":
        stage.report(stage.running(key)[0], TaskState.FAILED)
    else:
        stage.update(key, spec("web", 4, image="app:2", template=template))
    stage.run_agents()
    stage.advance(5)
    stage.run_agents()
    assert len(stage.running(key)) == 4
    assert stage.running(other) == []
    stage.update(key, spec("web", 3, image="app:2", template=template))
    stage.run_agents()
    assert len(stage.running(other)) == 1

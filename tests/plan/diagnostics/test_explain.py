"""Explanations and progress: reasons, counts, and whether the suggested remedy works."""

import msgspec
import pytest

from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.nodes.liveness import RESTART_GRACE
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.scheduler.explain import format_bytes, format_cpus
from swarmpy.state.changes import Put
from tests.plan.harness import GIB, SECOND, PlanHarness, make_node, spec


def reserve(**what):
    return {"Resources": {"Reservations": what}}


def placed(*constraints):
    return {"Placement": {"Constraints": list(constraints)}}


HOST_PORT = {"Ports": [{"Protocol": "tcp", "TargetPort": 80, "PublishedPort": 80, "PublishMode": "host"}]}


@pytest.mark.parametrize(
    ("nodes", "rest", "reasons", "change"),
    [
        ([make_node("a", availability="drain")], {}, ("is drained",), "set node a to active"),
        ([make_node("a", availability="pause")], {}, ("is paused",), "set node a to active"),
        ([make_node("a", state=NodeState.DOWN)], {}, ("is down",), "bring node a back up"),
        ([make_node("a", cpus=1.5)], {"template": reserve(NanoCPUs=2 * 10**9)},
         ("needs 2 CPU, has 1.5 of 1.5 free",), "lower reserve-cpu to 1.5"),
        ([make_node("a", memory=GIB // 2)], {"template": reserve(MemoryBytes=GIB)},
         ("needs 1GiB memory, has 512MiB of 512MiB free",), "lower reserve-memory to 512MiB"),
        ([make_node("a")], {"template": placed("node.labels.zone==b")},
         ("does not satisfy node.labels.zone==b: the node has no such label",), "add label zone=b to node a"),
        ([make_node("a", labels={"zone": "b"})], {"template": placed("node.labels.zone!=b")},
         ("does not satisfy node.labels.zone!=b: the node has 'b'",), "remove label zone from node a"),
        ([make_node("a")], {"template": placed("node.role==manager")},
         ("does not satisfy node.role==manager: the node has 'worker'",), "promote node a"),
        ([make_node("a")], {"template": {"Placement": {"Platforms": [{"OS": "linux", "Architecture": "arm64"}]}}},
         ("is linux/x86_64, but the image supports linux/arm64",), "use an image built for linux/x86_64"),
        ([make_node("a")], {"template": reserve(GenericResources=[{"DiscreteResourceSpec": {"Kind": "gpu", "Value": 1}}])},
         ("needs 1 gpu, has 0 of 0 free",), "add 1 gpu to node-generic-resources of the Engine on node a"),
        ([make_node("a", plugins=(("Log", "json-file"),))], {"template": {"LogDriver": {"Name": "syslog"}}},
         ("lacks the log plugin syslog",), "install the log plugin syslog on node a"),
        ([make_node("a", availability="drain", cpus=1)], {"template": reserve(NanoCPUs=2 * 10**9)},
         ("is drained", "needs 2 CPU, has 1 of 1 free"), "set node a to active and lower reserve-cpu to 1"),
    ],
)  # fmt: skip
def test_verdicts(nodes, rest, reasons, change):
    stage = PlanHarness(*nodes)
    stage.create(spec("web", **rest))
    told = explain(stage.state, "web")
    [verdict] = told.nodes
    assert (verdict.fits, verdict.reasons, verdict.change) == (False, reasons, change)
    assert told.smallest_change == change
    assert explain(stage.state, "web.1").smallest_change == change
    msgspec.to_builtins(told)


NAMES = (
    "node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch, node.labels.NAME or "
    "engine.labels.NAME"
)


@pytest.mark.parametrize(
    ("constraints", "change"),
    [
        (("node.zzz==1",), f"correct the key node.zzz: it must be {NAMES}"),
        (("node.zzz==1", "node.zzz!=2"), f"correct the key node.zzz: it must be {NAMES}"),
        (("node.label.zone==b",), "use node.labels.zone instead of node.label.zone"),
        (("NODE.hostnam==b",), "use node.hostname instead of NODE.hostnam"),
        (("engine.label.os==b",), "use engine.labels.os instead of engine.label.os"),
        (("node.labels.==b",), f"correct the key node.labels.: it must be {NAMES}"),
        (("node.ip==foo",), "correct the address in node.ip==foo: it must be an IP address or a subnet"),
    ],
)
def test_unknown_constraint_key_yields_one_correction(constraints, change):
    stage = PlanHarness(make_node("a"), make_node("b", role=Role.MANAGER))
    stage.create(spec("web", template=placed(*constraints)))
    told = explain(stage.state, "web")
    assert told.smallest_change == change
    assert [node.change for node in told.nodes] == [change, change]
    assert told.summary == f"0 of 1 tasks running; to schedule the rest: {change}"


def test_missing_log_driver_is_reported_and_explained():
    stage = PlanHarness(
        make_node("a", plugins=(("Log", "json-file"),)), make_node("b", plugins=(("Log", "json-file"),))
    )
    stage.create(spec("web", template={"LogDriver": {"Name": "zz"}}))
    [task] = stage.state.tasks
    assert task.status.err == "no suitable node (missing plugin on 2 nodes)"
    assert explain(stage.state, "web").smallest_change == "install the log plugin zz on node a"


def test_cheapest_remedy_is_suggested():
    stage = PlanHarness(
        make_node("a", state=NodeState.DOWN), make_node("b", cpus=1), make_node("c", availability="pause")
    )
    stage.create(spec("web", template=reserve(NanoCPUs=2 * 10**9)))
    assert explain(stage.state, "web").smallest_change == "set node c to active"
    stage.set_node("c", availability="active")
    assert explain(stage.state, "web").smallest_change == ""
    assert len(stage.live("service-web")) == 1


def test_port_conflict_names_the_task():
    stage = PlanHarness(make_node("a"))
    first = stage.create(spec("web", EndpointSpec=HOST_PORT))
    stage.create(spec("shop", EndpointSpec=HOST_PORT))
    [holder] = stage.live(first)
    [verdict] = explain(stage.state, "shop").nodes
    assert verdict.reasons == (f"host port 80/tcp is in use by task {holder.name}",)


def test_max_replicas():
    stage = PlanHarness(make_node("a"))
    stage.create(spec("web", 2, template={"Placement": {"MaxReplicas": 1}}))
    assert explain(stage.state, "web").smallest_change == "raise replicas-max-per-node to 2"


def test_hypothetical_task_is_evaluated_if_none_is_pending():
    stage = PlanHarness(make_node("a"), make_node("b", availability="drain"))
    stage.create(spec("web", 1))
    stage.run_agents()
    told = explain(stage.state, "web")
    assert told.summary == "1 of 1 tasks running: converged"
    assert [(node.node, node.fits) for node in told.nodes] == [("a", True), ("b", False)]
    assert told.smallest_change == ""


def waits(stage, reference):
    return explain(stage.state, reference).tasks[0].waits


def test_task_with_published_ports_waits_for_listener():
    stage = PlanHarness(make_node("a"))
    ports = [{"TargetPort": 80}, {"TargetPort": 443}, {"TargetPort": 53, "Protocol": "udp"}]
    hosts = [{**port, "PublishedPort": port["TargetPort"], "PublishMode": "host"} for port in ports]
    key = stage.create(spec("web", EndpointSpec={"Ports": hosts}))
    [task] = stage.live(key)
    stage.report(task, TaskState.STARTING)
    [told] = waits(stage, task.id)
    assert told.startswith("starting on node a: waiting up to 10 s for it to listen on TCP ports 80, 443")
    key = stage.create(
        spec(
            "mail",
            EndpointSpec={"Ports": [hosts[1] | {"PublishedPort": 444}]},
            Labels={"io.swarmpy.listen-wait": "0s"},
        )
    )
    [task] = stage.live(key)
    stage.report(task, TaskState.STARTING)
    assert waits(stage, task.id) == ("starting on node a (an image with a health check must become healthy)",)


def test_waits_through_task_lifecycle():
    stage = PlanHarness(make_node("a"))
    check = {"ContainerSpec": {"Image": "app:1", "Healthcheck": {"Test": ["CMD", "true"]}}}
    key = stage.create(spec("web", template=check))
    [task] = stage.live(key)
    assert waits(stage, "web") == ("not yet accepted by node a",)
    stage.report(task, TaskState.PREPARING)
    assert waits(stage, task.id[:8]) == ("preparing on node a (pulling image app:1 if it is missing)",)
    stage.report(task, TaskState.STARTING)
    assert waits(stage, task.name) == ("started on node a, but not healthy yet",)
    stage.report(task, TaskState.RUNNING)
    assert waits(stage, task.id) == ()
    stage.report(task, TaskState.FAILED, "task: non-zero exit (1)")
    told = explain(stage.state, "web")
    assert "waiting for the restart delay" in told.tasks[0].waits
    assert told.tasks[0].until == stage.now + 5 * SECOND
    assert explain(stage.state, task.id).summary == "terminated: failed (task: non-zero exit (1))"


def test_waiting_for_the_old_task_and_the_update():
    stage = PlanHarness(make_node("a"))
    key = stage.create(spec("web", 2))
    stage.run_agents()
    stage.update(key, spec("web", 2, image="app:2"))
    stage.pull_images()
    told = explain(stage.state, "web")
    assert told.notes == (
        "update in progress: 1 slots remaining, 1 updating, 0 in the 0 s delay (1 at a time, stop-first)",
    )
    [old] = [task for task in stage.tasks(key) if task.desired == TaskState.SHUTDOWN]
    new = next(task for task in told.tasks if task.desired == "ready")
    assert f"waiting for {old.name} to stop (at most 60 s)" in new.waits
    assert waits(stage, old.id) == ("stopping on node a, with a grace period of 10 s",)


def test_a_slot_that_stays_empty_is_explained():
    stage = PlanHarness(make_node("a"))
    key = stage.create(spec("web", template={"RestartPolicy": {"Condition": "none"}}))
    stage.run_agents()
    stage.report(stage.running(key)[0], TaskState.COMPLETE)
    [note] = explain(stage.state, "web").notes
    assert note.endswith("is complete and will not be replaced: its restart policy is none")


def test_global_services_name_the_nodes_that_they_skip():
    stage = PlanHarness(make_node("a"), make_node("b", availability="drain"))
    stage.create(spec("agent", None))
    assert explain(stage.state, "agent").notes == ("no task on node b: it is drained",)


def test_a_suspect_node_is_mentioned():
    stage = PlanHarness(make_node("a"))
    stage.create(spec("web"))
    stage.run_agents()
    stage.set_node("a", state=NodeState.DISCONNECTED)
    told = explain(stage.state, "web")
    assert told.tasks[0].waits[-1].startswith("node a is unresponsive")
    assert told.tasks[0].until == stage.now + 4.5 * SECOND
    away = stage.state.nodes["node-a"]
    excused = msgspec.structs.replace(away.status, grace_until=stage.now + RESTART_GRACE)
    stage.put(Put(msgspec.structs.replace(away, status=excused)))
    assert explain(stage.state, "web").tasks[0].until == stage.now + RESTART_GRACE, (
        "the daemon announced a restart"
    )


def test_nodes_and_references():
    stage = PlanHarness(make_node("a", cpus=4), make_node("b", availability="pause"))
    stage.create(spec("web", template=reserve(NanoCPUs=10**9)))
    assert explain(stage.state, "a").summary == (
        "accepts new tasks: ready, active; 3 of 4 CPU and 8GiB of 8GiB memory free; 1 task"
    )
    assert "does not accept new tasks" in explain(stage.state, "node-b").summary
    with pytest.raises(NotFound):
        explain(stage.state, "nothing")
    with pytest.raises(NotFound):
        explain(stage.state, "")
    with pytest.raises(InvalidArgument):
        explain(stage.state, "node-")


@pytest.mark.parametrize(
    ("number", "text"), [(512 << 20, "512MiB"), (3 << 29, "1.5GiB"), (100, "100B"), (0, "0B")]
)
def test_size(number, text):
    assert format_bytes(number) == text


def test_cpus():
    assert [format_cpus(n) for n in (0, 5 * 10**8, 2 * 10**9)] == ["0", "0.5", "2"]


def test_progress():
    stage = PlanHarness(make_node("a"), make_node("b"))
    key = stage.create(spec("web", 2))
    service = stage.state.services[key]
    assert compute_progress(stage.state, service) == msgspec.convert(
        {"running": 0, "desired": 2, "completed": 0, "current": 0, "converged": False, "total": 2},
        type(compute_progress(stage.state, service)),
    )
    stage.run_agents()
    assert compute_progress(stage.state, stage.state.services[key]).converged
    stage.update(key, spec("web", 2, image="app:2"))
    stage.pull_images()
    seen = compute_progress(stage.state, stage.state.services[key])
    assert (seen.running, seen.current, seen.converged) == (1, 0, False)
    stage.run_agents()
    stage.advance(5)
    assert compute_progress(stage.state, stage.state.services[key]).converged
    stage.set_node("a", state=NodeState.DOWN)
    seen = compute_progress(stage.state, stage.state.services[key])
    assert (seen.running, seen.desired, seen.converged) == (1, 2, False)
    agent = stage.create(spec("agent", None))
    stage.run_agents()
    seen = compute_progress(stage.state, stage.state.services[agent])
    assert (seen.running, seen.desired, seen.converged) == (1, 1, True)


def test_missing_ipsec_is_explained():
    stage = PlanHarness(make_node("a", features=("encryption",)))
    vault = stage.create_network("vault", Options={"encrypted": ""})
    stage.set_node("a", about={"features": ()})
    stage.create(spec("safe", template={"Networks": [{"Target": vault}]}))
    told = explain(stage.state, "safe")
    [verdict] = told.nodes
    assert verdict.reasons == ("has no kernel IPsec support, which encrypted networks require",)
    assert told.smallest_change == "load the esp4 and xfrm_user modules on node a"

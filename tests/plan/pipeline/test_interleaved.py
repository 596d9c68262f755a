"""The incremental planner matches the stateless one while commands arrive between partial commits.

The leader commits new commands and a prefix of its plan in one batch, then plans again. Occasionally the
batch is lost because another leader's entry wins. Commands are random, with one seed per run.
"""

import json
import random
from collections.abc import Iterable
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, Role, TaskState, holds_resources
from swarmpy.model.objects import Attachment, NodeDescription, Resource, TaskStatus
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.nodes.liveness import begin_term
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import GIB, SECOND, PlanHarness, make_cluster, make_node, spec
from tests.sim.selection import sample

pytestmark = pytest.mark.usefixtures("small_tables_are_large")

NODES = tuple(f"w{number}" for number in range(7))
SERVICES = ("web", "db", "cache", "queue", "agent")
NETWORKS = ("small", "front", "vault")
FAILING = (TaskState.STARTING, TaskState.COMPLETE, TaskState.FAILED, TaskState.REJECTED)
"""States for tasks that do not follow their desired state."""
STEPS, BUSY = 120, 85
"""Leader iterations per run, and the iteration after which no more commands arrive."""


class Leader:
    """A model of the writer that compares its incremental planner with the stateless one."""

    def __init__(self, stage: PlanHarness, most: int) -> None:
        self.state, self.now, self.most = stage.state, stage.now, most
        self.planner = reconcile.Planner(most)
        self.draft = self.state
        self.admitted: list[Change] = []

    def admit(self, command: c.AnyCommand) -> None:
        with suppress(ClusterError):
            changes, _ = admit(self.now, self.draft, command, {})
            self.draft = self.draft.with_changes(changes, at=self.now)
            self.admitted += changes

    def plan(self) -> Plan:
        decided = self.planner.plan(self.now, self.draft)
        from_scratch = reconcile.plan(self.now, self.draft, self.most)
        assert decided.changes == from_scratch.changes
        assert decided.wake_at == from_scratch.wake_at
        return decided

    def commit(self, planned: Iterable[Change]) -> None:
        changes = reconcile.coalesce(self.state, [*self.admitted, *planned])
        if changes:
            self.state = self.state.with_changes(changes, self.state.version + 1, self.now)
        self.forget()

    def forget(self) -> None:
        """Discard the admitted and planned changes."""
        self.draft, self.admitted = self.state, []

    def check_sleep(self, wake_at: int | None) -> None:
        """Check that no work becomes due before `wake_at`."""
        last = self.now + 3600 * SECOND if wake_at is None else wake_at - 1
        missed = reconcile.plan(last, self.state, self.most).changes
        assert missed == (), [change.cause for change in missed]

    def succeed(self, dice: random.Random) -> None:
        """Simulate a new leader, with a warmed cache and all nodes unknown."""
        self.planner = reconcile.Planner(self.most)
        if dice.random() < 0.5:
            for _ in self.planner.prepare(self.state):
                pass
        self.admitted = begin_term(self.now, self.state)
        self.commit(())


# ---------------------------------------------------------------- random commands


def description(dice: random.Random, name: str) -> NodeDescription:
    return replace(
        make_node(name).description,
        nano_cpus=dice.choice([1, 2, 4]) * SECOND,
        memory_bytes=dice.choice([2, 8]) * GIB,
        features=dice.choice([(), ("encryption",), ("encryption", "ipv6")]),
        generic=dice.choice(
            [(), (Resource("gpu", names=("g0", "g1")), Resource("ssd", 3)), (Resource("gpu", 2),)]
        ),
        problem="the Engine does not answer" if dice.random() < 0.1 else "",
    )


def labels(dice: random.Random) -> dict[str, str]:
    return {label: dice.choice("ab") for label in ("zone", "rack") if dice.random() < 0.8}


def template(dice: random.Random) -> dict[str, object]:
    body: dict[str, object] = {}
    if dice.random() < 0.6:
        body["RestartPolicy"] = {
            "Condition": dice.choice(["any", "any", "on-failure", "none"]),
            "Delay": dice.choice([0, 0, 2 * SECOND]),
            "MaxAttempts": dice.choice([0, 0, 1, 2]),
            "Window": dice.choice([0, 30 * SECOND]),
        }
    placement: dict[str, object] = {"MaxReplicas": dice.choice([0, 0, 0, 1, 2])}
    if dice.random() < 0.3:
        placement["Constraints"] = [dice.choice([
            "node.labels.zone==a", "node.labels.zone!=b", "node.hostname!=w2", "node.role==manager",
        ])]  # fmt: skip
    if dice.random() < 0.5:
        spread = dice.choice([("zone",), ("zone", "rack"), ("rack", "zone")])
        placement["Preferences"] = [
            {"Spread": {"SpreadDescriptor": f"node.labels.{item}"}} for item in spread
        ]
    body["Placement"] = placement
    if dice.random() < 0.5:
        kind = {"Kind": dice.choice(["gpu", "ssd"]), "Value": dice.choice([1, 2])}
        reserved = dice.choice([
            {"NanoCPUs": SECOND // 2}, {"NanoCPUs": SECOND}, {"MemoryBytes": GIB},
            {"GenericResources": [{"DiscreteResourceSpec": kind}]},
        ])  # fmt: skip
        body["Resources"] = {"Reservations": reserved}
    if dice.random() < 0.3:
        names = dice.sample(NETWORKS, dice.choice([1, 1, 2]))
        body["Networks"] = [{"Target": f"network-{name}"} for name in names]
    return body


def service(dice: random.Random, name: str) -> str:
    rest: dict[str, object] = {}
    for config, back in (("UpdateConfig", ["rollback"]), ("RollbackConfig", [])):
        if dice.random() < 0.7:
            rest[config] = {
                "Parallelism": dice.randint(0, 2),
                "Delay": dice.choice([0, 3 * SECOND]),
                "Order": dice.choice(["stop-first", "start-first"]),
                "FailureAction": dice.choice(["pause", "continue", *back]),
                "Monitor": dice.choice([1, 5 * SECOND]),
                "MaxFailureRatio": dice.choice([0, 0.3]),
            }
    if dice.random() < 0.35:
        port = {
            "TargetPort": 80,
            "PublishedPort": dice.choice([0, 8080]),
            "PublishMode": dice.choice(["host", "ingress"]),
        }
        rest["EndpointSpec"] = {"Ports": [port], "Mode": "vip"}
    replicas = None if name == "agent" else dice.choice([0, 1, 2, 3, 5, 8, 12])
    return spec(
        name, replicas, image=dice.choice(["app:1", "app:2", "app:3"]), template=template(dice), **rest
    )


def user_command(dice: random.Random, state: ClusterState) -> c.AnyCommand:
    """Create, update or remove a service."""
    name = dice.choice(SERVICES)
    present = state.services.get(f"service-{name}")
    if present is None:
        return c.CreateService(id=f"service-{name}", spec=service(dice, name))
    if dice.random() < 0.1:
        return c.RemoveService(service=present.id)
    raw, rollback = json.loads(present.spec), ""
    match dice.choice(["scale", "image", "rollback", "again", "all"]):
        case "scale" if name != "agent":
            raw["Mode"] = {"Replicated": {"Replicas": dice.choice([0, 1, 2, 5, 9, 12])}}
        case "image":
            raw["TaskTemplate"]["ContainerSpec"]["Image"] = dice.choice(["app:1", "app:2", "app:3"])
        case "rollback":
            rollback = "previous"
        case "all":
            raw = json.loads(service(dice, name))
    return c.UpdateService(
        service=present.id, version=present.version, spec=json.dumps(raw), rollback=rollback
    )


def network_command(dice: random.Random, state: ClusterState) -> c.AnyCommand:
    """Create or remove a network, or attach or detach a standalone container."""
    name = dice.choice((*NETWORKS, "ingress"))
    key = f"network-{name}"
    if key not in state.networks:
        given = {
            "small": {"IPAM": {"Config": [{"Subnet": "10.9.0.0/28"}]}},  # both fill up
            "front": {"EnableIPv6": True},
            "vault": {"Options": {"encrypted": ""}},
            "ingress": {"Ingress": True, "IPAM": {"Config": [{"Subnet": "10.8.0.0/28"}]}},
        }[name]
        raw = {"Name": name, "Driver": "overlay", "Attachable": name != "ingress"} | given
        return c.CreateNetwork(id=key, spec=json.dumps(raw))
    standalone, where = f"guest-{dice.randint(0, 3)}", f"node-{dice.choice(NODES)}"
    if standalone in state.standalone_containers:
        return c.DetachContainer(id=standalone, node=state.standalone_containers[standalone].node_id)
    if dice.random() < 0.7:
        return c.AttachContainer(id=standalone, node=where, networks=(Attachment(network_id=key),))
    return c.RemoveNetwork(network=key)


def operator_command(dice: random.Random, state: ClusterState) -> c.AnyCommand:
    """Add, update or remove a node."""
    name = dice.choice(NODES)
    present = state.nodes.get(f"node-{name}")
    if present is None:
        return c.JoinNode(
            id=f"node-{name}", role=Role.WORKER, address="192.0.2.1", certificate="", hostname=name
        )
    if dice.random() < 0.1:
        return c.RemoveNode(node=present.id, force=True)
    if dice.random() < 0.1:
        return c.SetRole(node=present.id, role=dice.choice(list(Role)))
    if dice.random() < 0.1:
        limit = dice.choice([0, 1, 2, 5])
        text = make_cluster(TaskHistoryRetentionLimit=limit).spec
        return c.UpdateCluster(version=state.cluster.version, spec=text)
    raw = json.loads(present.spec)
    if dice.random() < 0.5:
        raw["Availability"] = dice.choice(["active", "active", "pause", "drain"])
    else:
        raw["Labels"] = labels(dice)
    return c.UpdateNode(node=present.id, version=present.version, spec=json.dumps(raw))


def dispatcher_command(dice: random.Random, cluster_state: ClusterState) -> c.AnyCommand:
    """Report a change in a node's liveness."""
    name = dice.choice(NODES)
    state = NodeState.READY if dice.random() < 0.8 else dice.choice([NodeState.DISCONNECTED, NodeState.DOWN])
    about = description(dice, name) if state is NodeState.READY and dice.random() < 0.3 else None
    return c.ObserveNode(node=f"node-{name}", state=state, description=about)


def agent_command(dice: random.Random, cluster_state: ClusterState) -> c.AnyCommand:
    """Report state changes for a node's tasks, half of them toward the desired state."""
    where = f"node-{dice.choice(NODES)}"
    statuses: list[tuple[str, TaskStatus]] = []
    for task in cluster_state.tasks_on(where):
        if not holds_resources(task.status.state) or dice.random() < 0.3:
            continue
        state = task.desired if task.desired <= TaskState.RUNNING else TaskState.SHUTDOWN
        if dice.random() < 0.5:
            state = dice.choice(FAILING)
        statuses.append((task.id, TaskStatus(state=state, message=state.api_name)))
    return c.ReportTasks(node=where, statuses=tuple(statuses))


def random_command(dice: random.Random, state: ClusterState) -> c.AnyCommand:
    kinds = (agent_command, user_command, dispatcher_command, operator_command, network_command)
    [kind] = dice.choices(kinds, weights=(12, 4, 1, 1, 1))
    return kind(dice, state)


# ---------------------------------------------------------------- runs


@pytest.mark.parametrize("seed", sample(range(18), *range(6)))
@pytest.mark.slow
def test_cache_does_not_change_plans(seed: int) -> None:
    dice = random.Random(seed)
    most = dice.choice([1, 2, 3, 7, 50, 1000])
    nodes = [
        replace(make_node(name, labels=labels(dice)), description=description(dice, name))
        for name in NODES[:5]
    ]
    leader = Leader(PlanHarness(*nodes, history=dice.choice([0, 1, 2, 5])), most)
    for step in range(STEPS):
        for _ in range(dice.choice([0, 1, 1, 2, 4]) if step < BUSY else 0):
            leader.admit(random_command(dice, leader.draft))
        decided = leader.plan()
        if dice.random() < 0.03:
            leader.forget()
            continue
        whole = dice.random() < 0.8
        leader.commit(decided.changes if whole else decided.changes[: dice.randint(0, len(decided.changes))])
        if whole and decided.wake_at != leader.now:
            leader.check_sleep(decided.wake_at)
        if step < BUSY:
            leader.now += dice.choice([1, 1, 1, SECOND // 1000, SECOND, SECOND, 5 * SECOND, 61 * SECOND])
            if dice.random() < 0.02:
                leader.succeed(dice)
        elif whole:
            leader.now = max(leader.now, decided.wake_at or 0)

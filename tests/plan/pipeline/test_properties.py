"""Property tests of the planner under random actions by users, nodes and agents.

- Fixed point: planning again on a plan's result changes nothing.
- Order independence: the insertion order of objects does not matter.
- Invariants hold after every step.
- Wake-up times are in the future, and never later than a second plan would request, because the leader sleeps
  until the first.
"""

import json
from contextlib import suppress
from dataclasses import replace

import pytest
from hypothesis import HealthCheck, Phase, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, precondition, rule

from swarmpy.manager.dispatcher.table_cache import TableCache
from swarmpy.model.commands import AttachContainer, DetachContainer, HoldVolume, ReleaseVolume, RemoveNetwork
from swarmpy.model.errors import ClusterError, FailedPrecondition
from swarmpy.model.labels.volumes import LABEL
from swarmpy.model.lifecycle import NodeState, TaskState, is_valid_transition
from swarmpy.model.objects import Attachment, Resource
from swarmpy.model.specs import VNI_OPTION
from swarmpy.plan import constraints
from swarmpy.plan.admission import network as networks
from swarmpy.plan.admission import standalone as admission
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.network import tables
from swarmpy.plan.nodes import liveness
from swarmpy.plan.orchestrator import progress
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.scheduler.filters import task_requirements
from swarmpy.sim.checkers.invariants import check, check_transition
from swarmpy.state.changes import Delete
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table
from tests.plan.harness import GIB, PlanHarness, make_node, spec

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("small_tables_are_large")]

NAMES = ("web", "db", "agent")
NETWORKS = ("small", "front", "vault")
VOLUMES = ("data", "part-{{.Task.Slot}}")
NODES = ("w1", "w2", "w3", "w4")
GPUS = (Resource("gpu", names=("g0", "g1", "g2")), Resource("ssd", 3))
AGENT_STATES = (
    TaskState.ACCEPTED, TaskState.PREPARING, TaskState.READY, TaskState.STARTING, TaskState.RUNNING,
    TaskState.COMPLETE, TaskState.SHUTDOWN, TaskState.FAILED, TaskState.REJECTED,
)  # fmt: skip


def shuffled(state: ClusterState) -> ClusterState:
    """Return the same state with its tables filled in reverse order."""

    def turned(rows):
        return dict(reversed(list(rows.items())))

    return replace(
        state,
        **{
            kind: Table(turned(getattr(state, kind).rows))
            for kind in ("nodes", "services", "tasks", "networks", "standalone_containers", "volumes")
        },
        indexes={
            name: {key: turned(rows) for key, rows in turned(index).items()}
            for name, index in state.indexes.items()
        },
    )


@st.composite
def templates(draw):
    body = {}
    if draw(st.booleans()):
        body["RestartPolicy"] = {
            "Condition": draw(st.sampled_from(["any", "on-failure", "none"])),
            "Delay": draw(st.sampled_from([0, 2_000_000_000])),
            "MaxAttempts": draw(st.integers(0, 2)),
            "Window": draw(st.sampled_from([0, 30_000_000_000])),
        }
    placement = {}
    if draw(st.booleans()):
        placement["Constraints"] = draw(st.lists(
            st.sampled_from(["node.labels.zone==a", "node.labels.zone!=b", "node.hostname!=w2"]), max_size=1
        ))  # fmt: skip
    if draw(st.booleans()):
        placement["Preferences"] = [{"Spread": {"SpreadDescriptor": "node.labels.zone"}}]
    placement["MaxReplicas"] = draw(st.sampled_from([0, 0, 2]))
    body["Placement"] = placement
    places = draw(st.lists(st.sampled_from(NETWORKS), unique=True, max_size=2))
    if places:
        body["Networks"] = [{"Target": f"network-{name}"} for name in places]
    if draw(st.booleans()):
        body["Resources"] = {"Reservations": {"MemoryBytes": draw(st.sampled_from([GIB, 3 * GIB]))}}
    elif draw(st.booleans()):
        asked = draw(st.lists(st.sampled_from([("gpu", 1), ("gpu", 2), ("ssd", 1)]), min_size=1, max_size=2))
        body["Resources"] = {"Reservations": {"GenericResources": [
            {"DiscreteResourceSpec": {"Kind": kind, "Value": value}} for kind, value in asked
        ]}}  # fmt: skip
    if sources := draw(st.lists(st.sampled_from(VOLUMES), unique=True, max_size=2)):
        mounts = [{"Source": source, "Target": f"/{index}"} for index, source in enumerate(sources)]
        body["ContainerSpec"] = {"Image": draw(st.sampled_from(["app:1", "app:2"])), "Mounts": mounts}
    return body


@st.composite
def specs(draw, name, *, is_global):
    rest = {}
    if draw(st.booleans()):
        rest["UpdateConfig"] = {
            "Parallelism": draw(st.integers(0, 2)),
            "Delay": draw(st.sampled_from([0, 3_000_000_000])),
            "Order": draw(st.sampled_from(["stop-first", "start-first"])),
        }
    if draw(st.integers(0, 3)) == 0:
        rest["EndpointSpec"] = {
            "Ports": [{"TargetPort": 80, "PublishedPort": 8080, "PublishMode": "host", "Protocol": "tcp"}]
        }
    elif draw(st.integers(0, 2)) == 0:
        rest["EndpointSpec"] = draw(st.sampled_from([
            {"Mode": "dnsrr"}, {"Ports": [{"TargetPort": 80}]}, {"Ports": [{"TargetPort": 80}, {"TargetPort": 81}]},
        ]))  # fmt: skip
    if draw(st.booleans()):
        rest["Labels"] = {LABEL: draw(st.sampled_from(["auto", "auto", "required", "none"]))}
    replicas = None if is_global else draw(st.integers(0, 5))
    image = draw(st.sampled_from(["app:1", "app:2"]))
    return spec(name, replicas, image=image, template=draw(templates()), **rest)


class Cluster(RuleBasedStateMachine):
    """Users, operators, agents and time, in any order."""

    @initialize(history=st.sampled_from([0, 1, 2, 5]))
    def begin(self, history: int) -> None:
        nodes = [make_node(name, labels={"zone": "ab"[place % 2]}, features=("encryption", "ipv6")[: 1 + place % 2],
                      generic=GPUS) for place, name in enumerate(NODES)]  # fmt: skip
        self.stage = PlanHarness(*nodes, planner=self.lawful, history=history)
        self.planner = reconcile.Planner()
        self.before = self.told = self.stage.state
        self.tables = TableCache(lambda: self.told)
        self.stage.create_ingress()
        # Small enough to be exhausted.
        self.stage.create_network("small", Attachable=True, IPAM={"Config": [{"Subnet": "10.9.0.0/29"}]})
        self.stage.create_network("front", Attachable=True, EnableIPv6=True)
        self.stage.create_network("vault", Options={"encrypted": ""})

    def lawful(self, now, state):
        """Run the planner under test and check its properties."""
        decided = reconcile.plan(now, state)
        assert reconcile.plan(now, shuffled(state)) == decided, "order-blind"
        assert self.planner.plan(now, state) == decided, "incremental and stateless plans match"
        assert self.planner.plan(now, state) == decided, "also after an uncommitted plan"
        late = reconcile.Planner()
        for _ in late.prepare(self.before):
            pass
        assert late.plan(now, state) == decided, "also after preparing with an earlier state"
        after = state.with_changes(decided.changes, state.version + 1, now) if decided.changes else state
        again = reconcile.plan(now, after)
        assert not again.changes, f"not a fixed point: {[c.cause for c in again.changes]}"
        assert decided.wake_at is None or decided.wake_at > now
        if again.wake_at is not None:
            assert decided.wake_at is not None, (again.wake_at - now, [c.cause for c in decided.changes])
            assert decided.wake_at <= again.wake_at
        assert all(change.cause for change in decided.changes)
        keys = [change.key for change in decided.changes]
        assert len(keys) == len(set(keys))
        self.check_assignments(state, after)
        self.check_keys(state.cluster.network_keys, after)
        self.check_mesh(now, after)
        self.check_tables(state)
        self.check_tables(after)
        for change in decided.changes:
            if isinstance(change, Delete) and change.kind == "guest":
                where = after.nodes.get(state.standalone_containers[change.id].node_id)
                assert where is None or where.status.state == NodeState.DOWN, change
            elif isinstance(change, Delete) and change.kind == "task" and " evicted: " not in change.cause:
                task = state.tasks[change.id]
                where = after.nodes.get(task.node_id)
                assert where is None or where.status.state == NodeState.DOWN or not (
                    TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING
                ), change  # fmt: skip
        # A leader may commit only the first part of a large plan, and plan again at once.
        part = state.with_changes(decided.changes[: len(decided.changes) // 2], state.version + 1, now)
        rest = reconcile.plan(now, part)
        assert self.planner.plan(now, part) == rest, "also after a partial commit"
        assert late.plan(now, after) == again, "also after a full commit"
        whole = part.with_changes(rest.changes, part.version + 1, now)
        assert not reconcile.plan(now, whole).changes
        assert check(whole) == []
        assert check_transition(state, whole) == []
        self.check_parts(now, state, len(decided.changes))
        violations = check(after)
        assert violations == [], violations
        violations = check_transition(self.before, after)
        assert violations == [], violations
        self.before = after
        return decided

    def check_parts(self, now, state, changes):
        """Check that a step can stop after any change and continue in the next plan."""
        slow, remembering = state, reconcile.Planner(limit=1)
        for _ in range(20 * changes + 5):
            some = reconcile.plan(now, slow, limit=1)
            assert remembering.plan(now, slow) == some, "incremental and stateless plans match"
            if not some.changes:
                assert some.wake_at is None or some.wake_at > now
                break
            slow = slow.with_changes(some.changes, slow.version + 1, now)
            assert check(slow) == []
        else:
            raise AssertionError("planning does not converge")
        assert check_transition(state, slow) == []

    def check_assignments(self, old, new):
        for task in new.tasks:
            was = old.tasks.get(task.id)
            known = was is not None and was.status.state >= TaskState.ASSIGNED
            if task.status.state == TaskState.ASSIGNED and not known:
                where = new.nodes[task.node_id]
                assert constraints.node_matches(task.view.placement.constraints, where)
                if any(new.networks[place.network_id].view.encrypted for place in task.networks):
                    assert "encryption" in where.description.features
                most = task.view.placement.max_replicas
                same = [item for item in new.tasks_on(where.id)
                        if item.spec_version == task.spec_version and item.service_id == task.service_id
                        and item.desired <= TaskState.COMPLETE
                        and TaskState.ASSIGNED <= item.status.state <= TaskState.RUNNING]  # fmt: skip
                assert not most or len(same) <= most
                got = tuple((item.kind, len(item.names) or item.value) for item in task.generic)
                assert got == task_requirements(task).generic

    def check_keys(self, was, after):
        """Check that nodes with the old and the new key ring can decrypt each other's traffic."""
        ring = after.cluster.network_keys
        if any(network.view.encrypted for network in after.networks):
            assert len(ring.keys) == 3
            assert len({key.secret for key in ring.keys}) == 3
        if was.keys:
            assert {was.primary_key_number, ring.primary_key_number} <= {key.number for key in was.keys} & {
                key.number for key in ring.keys
            }
            assert set(was.keys) & set(ring.keys) >= {
                key for key in was.keys if key.number == ring.primary_key_number
            }
        for network in after.networks:
            assert bool(tables.build_table(after, network).keys) == network.view.encrypted

    def check_mesh(self, now, after):
        """Check that ready nodes have ingress addresses and long-down ones do not, with IPv6 exactly where
        the kernel supports it.
        """
        ingress = after.ingress_network()
        mesh = [node for node in after.nodes if node.ingress]
        if ingress:
            assert all(node.ingress for node in after.nodes if node.status.state == NodeState.READY)
        assert ingress or not mesh
        for item in mesh:
            gone = item.status.state == NodeState.DOWN and now - item.status.since >= liveness.ORPHAN_TIMEOUT
            assert not gone, item
        ipv6 = {entry.id for entry in mesh if "ipv6" in entry.description.features}
        assert {entry.id for entry in mesh if any(":" in address for address in entry.ingress)} == ipv6
        for item in tables.build_table(after, ingress).endpoints if ingress else ():
            assert [":" in address for address in item.addresses] == [
                False,
                *([True] if item.node_id in ipv6 else []),
            ]

    def check_tables(self, state):
        """Check that the leader's cached network tables equal rebuilt ones."""
        self.told = state
        for network in state.networks:
            assert self.tables.get(network.id) == tables.build_table(state, network)

    # ---- users

    @precondition(lambda self: len(self.stage.state.services) < len(NAMES))
    @rule(data=st.data())
    def create(self, data):
        free = [name for name in NAMES if f"service-{name}" not in self.stage.state.services]
        name = data.draw(st.sampled_from(free))
        self.stage.create(data.draw(specs(name, is_global=name == "agent")))

    @precondition(lambda self: len(self.stage.state.services))
    @rule(data=st.data())
    def update(self, data):
        service = data.draw(st.sampled_from(list(self.stage.state.services)))
        self.stage.update(service.id, data.draw(specs(service.name, is_global=service.name == "agent")))

    @precondition(lambda self: len(self.stage.state.services))
    @rule(data=st.data(), replicas=st.integers(0, 6))
    def scale(self, data, replicas):
        service = data.draw(st.sampled_from(list(self.stage.state.services)))
        raw = json.loads(service.spec)
        if "Replicated" in raw["Mode"]:
            raw["Mode"] = {"Replicated": {"Replicas": replicas}}
            self.stage.update(service.id, json.dumps(raw))

    @precondition(lambda self: len(self.stage.state.services))
    @rule(data=st.data())
    def remove(self, data):
        self.stage.remove(data.draw(st.sampled_from(list(self.stage.state.services))).id)

    @rule(
        name=st.sampled_from(NODES), key=st.sampled_from(["g1", "g2", "g3", "g4"]),
        nets=st.lists(st.sampled_from(NETWORKS), min_size=1, max_size=2),
    )  # fmt: skip
    def attach(self, name, key, nets):
        """Attach a standalone container to one or more networks."""
        places = tuple(Attachment(network_id=f"network-{net}") for net in nets)
        command = AttachContainer(id=key, node=f"node-{name}", name=key, networks=places)
        try:
            changes, _ = admission.attach(self.stage.now, self.stage.state, command)
        except ClusterError:
            return
        self.stage.put(*changes)
        self.stage.plan()

    @precondition(lambda self: len(self.stage.state.standalone_containers))
    @rule(data=st.data(), nets=st.lists(st.sampled_from(NETWORKS), max_size=1))
    def detach(self, data, nets):
        standalone = data.draw(st.sampled_from(list(self.stage.state.standalone_containers)))
        command = DetachContainer(
            id=standalone.id, node=standalone.node_id, networks=tuple(f"network-{net}" for net in nets)
        )
        changes, _ = admission.detach(self.stage.now, self.stage.state, command)
        self.stage.put(*changes)
        self.stage.plan()

    # ---- operators

    @precondition(lambda self: len(self.stage.state.volumes))
    @rule(data=st.data(), to=st.sampled_from(["", *NODES]))
    def hold_or_move(self, data, to):
        """Hold a volume for 30 s, or end its hold, possibly with a move."""
        volume = data.draw(st.sampled_from(list(self.stage.state.volumes)))
        fields = {"node_id": volume.node_id, "holder": "h"}
        command = (
            ReleaseVolume(names=(volume.name,), moved_to=to and f"node-{to}", **fields)
            if volume.hold
            else HoldVolume(name=volume.name, ttl=30 * 10**9, **fields)
        )
        with suppress(ClusterError):
            self.stage.put(*admit(self.stage.now, self.stage.state, command, {})[0])
        self.stage.plan()

    @rule()
    def mesh(self):
        """Remove the ingress network if it is unused, or recreate it."""
        present = self.stage.state.ingress_network()
        if present is None:
            self.stage.create_ingress()
            return
        try:
            changes, _ = networks.remove(self.stage.now, self.stage.state, RemoveNetwork(network=present.id))
        except FailedPrecondition:
            return
        self.stage.put(*changes)
        self.stage.plan()

    @rule()
    def seal(self):
        """Create or remove an encrypted network."""
        if "network-sealed" not in self.stage.state.networks:
            # Use a fixed VXLAN ID, because `mesh` recreates the ingress network with its original one.
            options = {"encrypted": "", VNI_OPTION: "5000"}
            with suppress(FailedPrecondition):  # a node has no IPsec
                self.stage.create_network(
                    "sealed", Options=options, IPAM={"Config": [{"Subnet": "10.8.0.0/24"}]}
                )
            return
        self.stage.put(Delete("network", "network-sealed"))
        self.stage.plan()

    @rule(name=st.sampled_from(NODES), availability=st.sampled_from(["active", "pause", "drain"]))
    def set_availability(self, name, availability):
        if f"node-{name}" in self.stage.state.nodes:
            self.stage.set_node(name, availability=availability)

    @rule(name=st.sampled_from(NODES), features=st.sets(st.sampled_from(["encryption", "ipv6"])))
    def boot(self, name, features):
        """Restart a node with different kernel features."""
        if f"node-{name}" in self.stage.state.nodes:
            self.stage.set_node(name, about={"features": tuple(sorted(features))})

    @rule(name=st.sampled_from(NODES), names=st.sampled_from([("g0", "g1", "g2"), ("g2", "g3"), ()]))
    def refit(self, name, names):
        """Restart a node with different named or unnamed GPUs."""
        if f"node-{name}" in self.stage.state.nodes:
            self.stage.set_node(name, about={"generic": (Resource("gpu", 0 if names else 3, names), GPUS[1])})

    @rule(name=st.sampled_from(NODES), zone=st.sampled_from(["a", "b", ""]))
    def label(self, name, zone):
        if f"node-{name}" in self.stage.state.nodes:
            self.stage.set_node(name, labels={"zone": zone} if zone else {})

    @rule(name=st.sampled_from(NODES), state=st.sampled_from(NodeState))
    def see(self, name, state):
        present = self.stage.state.nodes.get(f"node-{name}")
        if present is not None and not (present.status.state == NodeState.DOWN and state != NodeState.READY):
            self.stage.set_node(name, state=state)

    @rule(name=st.sampled_from(NODES), problem=st.sampled_from(["its Engine hangs", ""]))
    def report_problem(self, name, problem):
        if f"node-{name}" in self.stage.state.nodes:
            self.stage.set_node(name, about={"problem": problem})

    @rule(name=st.sampled_from(NODES[2:]))
    def remove_node(self, name):
        if f"node-{name}" in self.stage.state.nodes:
            self.stage.remove_node(name)

    # ---- agents and time

    @precondition(lambda self: any(task.node_id for task in self.stage.state.tasks))
    @rule(data=st.data(), state=st.sampled_from(AGENT_STATES))
    def report(self, data, state):
        task = data.draw(st.sampled_from([task for task in self.stage.state.tasks if task.node_id]))
        if task.status.state >= TaskState.ASSIGNED and is_valid_transition(task.status.state, state):
            self.stage.report(task, state, "task: non-zero exit (1)" if state == TaskState.FAILED else "")

    @rule()
    def settle(self):
        self.stage.run_agents()

    @rule(seconds=st.sampled_from([0.1, 1, 5, 61, 86_401]))
    def wait(self, seconds):
        self.stage.advance(seconds)

    @rule()
    def look(self):
        state = self.stage.state
        for service in state.services:
            explain(state, service.id)
        for network in state.networks:
            found = tables.build_table(state, network)
            assert len({endpoint.mac for endpoint in found.endpoints}) == len(found.endpoints)
            assert len({node.number for node in found.nodes}) == len(found.nodes)
        for service in state.services:
            progress.compute_progress(state, service)

    def teardown(self):
        """Once all faults are cleared, every service converges or has a pending reason."""
        if not hasattr(self, "stage"):
            return
        stage = self.stage
        for present in list(stage.state.nodes):
            name = present.id.removeprefix("node-")
            stage.set_node(name, availability="active", state=NodeState.READY, about={"problem": ""})
        for _ in range(60):
            stage.run_agents(rounds=40)
            wake = stage.plan().wake_at
            if wake is None or wake - stage.now > 3600 * 10**9:
                break
            stage.now = wake
            stage.plan()
        else:
            raise AssertionError("the cluster does not converge")
        for service in stage.state.services:
            for task in stage.live(service.id):
                assert task.status.state == TaskState.RUNNING or task.status.err or self.blocked(task)

    def blocked(self, task):
        """Return whether the task is prepared but waits for another that is waiting for capacity."""
        return task.desired == TaskState.READY


TestLaws = Cluster.TestCase
TestLaws.settings = settings(
    max_examples=12, stateful_step_count=30, deadline=None, report_multiple_bugs=False, derandomize=True,
    # Shrinking such long runs takes minutes, so a failing one is printed as is.
    phases=[Phase.explicit, Phase.generate],
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much],
)  # fmt: skip


@pytest.mark.full
class TestLawsWithMoreExamples(TestLaws):
    settings = settings(TestLaws.settings, max_examples=120)

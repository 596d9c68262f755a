"""Planner test harness: a cluster state with simulated users, agents and time."""

import json
from collections.abc import Callable
from typing import Any

import msgspec

from swarmpy.migrations.state import convert
from swarmpy.model.commands import CreateNetwork
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.objects import Cluster, Node, NodeDescription, NodeStatus, Service, Task
from swarmpy.model.specs import service_view
from swarmpy.model.streams.bind_sources import Source
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.admission import network as networks
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.admission.tasks import apply_status
from swarmpy.plan.allocator import ports as published
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.nodes.sickness import problem_since
from swarmpy.plan.orchestrator.slots import spec_parts
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import binds, survey
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

SECOND = 1_000_000_000
GIB = 1 << 30
START = 1_700_000_000 * SECOND

Planner = Callable[[int, ClusterState], Plan]


def make_cluster(**orchestration: Any) -> Cluster:
    spec = json.dumps({"Name": "default", "Orchestration": orchestration})
    return Cluster(id="c" * 25, spec=spec, network_keys=KeyRing(seed="5a" * 32))


def make_node(
    name: str, *, cpus: float = 4, memory: int = 8 * GIB, labels: dict[str, str] | None = None,
    state: NodeState = NodeState.READY, availability: str = "active", since: int = START,
    role: Role = Role.WORKER, **description_fields: Any,
) -> Node:  # fmt: skip
    description = NodeDescription(
        hostname=name, nano_cpus=int(cpus * 1e9), memory_bytes=memory,
        **{"os": "linux", "architecture": "x86_64", "boot_id": "boot", **description_fields},
    )  # fmt: skip
    spec = json.dumps({"Labels": labels or {}, "Role": role.api_name, "Availability": availability})
    status = NodeStatus(state=state, address="192.0.2.1", since=since)
    return Node(id=f"node-{name}", spec=spec, role=role, description=description, status=status)


def spec(
    name: str, replicas: int | None = 1, *, image: str = "app:1", template: dict[str, Any] | None = None,
    **extra: Any,
) -> str:  # fmt: skip
    """Return the JSON of a service spec; `replicas=None` makes it global."""
    mode = {"Global": {}} if replicas is None else {"Replicated": {"Replicas": replicas}}
    body = {"ContainerSpec": {"Image": image}} | (template or {})
    return json.dumps({"Name": name, "TaskTemplate": body, "Mode": mode} | extra)


class PlanHarness:
    """A cluster state and clock, with operations that change them.

    `planner` runs after each operation. The default is the incremental one, as on a leader.
    """

    def __init__(self, *nodes: Node, planner: Planner | None = None, history: int = 5) -> None:
        self.now = START
        self.planner = planner or reconcile.Planner().plan
        self.state = ClusterState().with_changes(
            [Put(make_cluster(TaskHistoryRetentionLimit=history)), *(Put(node) for node in nodes)], 1, START
        )
        if any(one.role is Role.MANAGER and one.description.feature_level == FEATURE_LEVEL for one in nodes):
            self.state = convert(self.state).state  # a manager of this version gives it today's defaults
        self.causes: list[str] = []
        self.disks: dict[str, list[LocalVolume]] = {}
        """What nodes report in surveys besides the volumes on record, by hostname."""
        self.sources: dict[str, dict[str, Source]] = {}
        """What nodes have at bind sources, by hostname and path."""

    # ---- core

    def put(self, *changes: Change) -> None:
        self.state = self.state.with_changes(changes, self.state.version + 1, self.now)

    def plan(self) -> Plan:
        result = self.planner(self.now, self.state)
        self.causes = [change.cause for change in result.changes]
        if result.changes:
            self.put(*result.changes)
        return result

    def advance(self, seconds: float) -> Plan:
        self.now += int(seconds * SECOND)
        return self.plan()

    # ---- users

    def create_network(self, name: str, **raw: Any) -> str:
        """Create a network with the ID `network-NAME`. Raises ClusterError."""
        spec_json = json.dumps({"Name": name, "Driver": "overlay"} | raw)
        command = CreateNetwork(id=f"network-{name}", spec=spec_json)
        changes, result = networks.create(self.now, self.state, command)
        self.put(*changes)
        self.plan()
        return result.id

    def create_ingress(self) -> str:
        """Create the ingress network of a new cluster."""
        assert self.state.cluster is not None
        created = networks.initial_ingress(self.state.cluster, self.now)
        self.put(Put(created))
        self.plan()
        return created.id

    def create(self, text: str) -> str:
        name = json.loads(text)["Name"]
        key = f"service-{name}"
        created = Service(id=key, name=name, spec=text, spec_version=self.state.version + 1)
        ports = published.resolve(self.state, key, created.view.ports, ())
        self.put(Put(msgspec.structs.replace(created, ports=ports)))
        self.plan()
        return key

    def update(self, key: str, text: str) -> None:
        old = self.state.services[key]
        same = spec_parts(old.spec) == spec_parts(text)
        version = old.spec_version if same else self.state.version + 1
        ports = published.resolve(self.state, key, service_view(text).ports, old.ports)
        self.put(Put(msgspec.structs.replace(
            old, spec=text, spec_version=version, previous_spec=old.spec, previous_spec_version=old.spec_version,
            update=None, ports=ports)))  # fmt: skip
        self.plan()

    def remove(self, key: str) -> None:
        self.put(Delete("service", key))
        self.plan()

    def set_node(self, name: str, **fields: Any) -> None:
        """Change the spec (availability, labels) or the state of a node."""
        old = self.state.nodes[f"node-{name}"]
        raw = json.loads(old.spec)
        if "availability" in fields:
            raw["Availability"] = fields["availability"]
        if "labels" in fields:
            raw["Labels"] = fields["labels"]
        status = old.status
        if "state" in fields and fields["state"] != status.state:
            status = msgspec.structs.replace(status, state=fields["state"], since=self.now)
        description_fields = msgspec.structs.replace(old.description, **fields.get("about", {}))
        since = problem_since(self.now, old, description_fields.problem)
        description_fields = msgspec.structs.replace(description_fields, problem_since=since)
        self.put(
            Put(
                msgspec.structs.replace(
                    old, spec=json.dumps(raw), status=status, description=description_fields
                )
            )
        )
        self.plan()

    def remove_node(self, name: str) -> None:
        self.put(Delete("node", f"node-{name}"))
        self.plan()

    # ---- agents

    def report(self, task: Task, state: TaskState, err: str = "") -> Plan:
        current = self.state.tasks[task.id]
        status = msgspec.structs.replace(
            current.status, state=state, at=self.now, message=state.api_name, err=err
        )  # fmt: skip
        self.put(Put(apply_status(self.now, current, status)))
        return self.plan()

    def survey(self) -> None:
        """Answer the surveys of bind sources and volumes that are due, if any."""
        if (asked := binds.next_survey(self.state)) is not None:
            sources = {
                node.id: {
                    path: self.sources.get(node.hostname, {}).get(path, Source()) for path in asked.paths
                }
                for node in filter(survey.must_answer, self.state.nodes)
            }
            self.put(*binds.admit(self.state, msgspec.structs.replace(asked, sources=sources)))
            self.plan()
        if (request := survey.next_survey(self.state)) is None:
            return
        volumes = {}
        for node in filter(survey.must_answer, self.state.nodes):
            known = {item.name: LocalVolume(name=item.name) for item in self.state.volumes_on(node.id)}
            known |= {item.name: item for item in self.disks.get(node.hostname, ())}
            volumes[node.id] = tuple(known.values())
        if changes := survey.admit(self.state, msgspec.structs.replace(request, volumes=volumes)):
            self.put(*changes)
            self.plan()

    def run_agents(self, *, rounds: int = 20) -> None:
        """Advance the tasks on all reachable nodes toward their desired state until nothing changes."""
        for _ in range(rounds):
            self.survey()
            transitions = [
                (task, state) for task in self.state.tasks if (state := self._next_state(task)) is not None
            ]
            if not transitions:
                return
            for task, state in transitions:
                if task.id in self.state.tasks:
                    self.report(task, state)
        raise AssertionError("task states do not converge")

    def pull_images(self) -> None:
        """Report the pull tasks that have a node as prepared, so that their updates stop the old tasks."""
        for task in list(self.state.tasks):
            if task.only_pulls and task.status.state is TaskState.ASSIGNED:
                self.report(task, TaskState.READY)

    def _next_state(self, task: Task) -> TaskState | None:
        task_node = self.state.nodes.get(task.node_id)
        if task_node is None or task_node.status.state != NodeState.READY:
            return None
        state = task.status.state
        if not TaskState.ASSIGNED <= state <= TaskState.RUNNING:
            return None
        if task.desired >= TaskState.SHUTDOWN:
            return TaskState.SHUTDOWN
        if task.desired == TaskState.READY:
            return TaskState.READY if state < TaskState.READY else None
        return TaskState.RUNNING if state < TaskState.RUNNING else None

    # ---- queries

    def tasks(self, key: str | None = None) -> list[Task]:
        return self.state.tasks_of(key) if key else list(self.state.tasks)

    def live(self, key: str) -> list[Task]:
        return [task for task in self.tasks(key) if task.desired <= TaskState.RUNNING]

    def running(self, key: str) -> list[Task]:
        return [task for task in self.live(key) if task.status.state == TaskState.RUNNING]

    def tasks_per_node(self, key: str) -> dict[str, int]:
        counts: dict[str, int] = {}
        for task in self.live(key):
            name = task.node_id.removeprefix("node-")
            counts[name] = counts.get(name, 0) + 1
        return counts


def submit(stage, command):
    stage.put(*admit(stage.now, stage.state, command, {})[0])
    stage.plan()

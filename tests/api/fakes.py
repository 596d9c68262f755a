"""An in-memory cluster for API tests, with real admission and planning but no Raft log or nodes.

Tasks run as soon as they are assigned.
"""

import asyncio
import json
from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from typing import Any

from msgspec.structs import replace

from swarmpy.api.proxy.backing_networks import NETWORK_LABEL
from swarmpy.manager.usage import UsageCollector
from swarmpy.model.commands import AnyCommand, AttachContainer, DetachContainer, Result
from swarmpy.model.errors import ClusterError, NotFound, Unavailable
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.network.diagnostics import NetworkSyncStatus
from swarmpy.model.objects import (
    Cluster,
    Node,
    NodeDescription,
    NodeStatus,
    StandaloneContainer,
    Task,
    TaskStatus,
)
from swarmpy.model.streams.traffic import Counts, Traffic, Versions
from swarmpy.model.streams.usage import Usage
from swarmpy.pki import ca, tokens
from swarmpy.plan.admission import network
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.plan.pipeline import reconcile
from swarmpy.ports import (
    AttachRequest,
    Diagnosis,
    InitRequest,
    JoinRequest,
    LogQuery,
    ManagersView,
    NodeView,
    RestoreRequest,
    TaskLogFrame,
)
from swarmpy.ports.audit import current_caller
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.leader import admit

START = 1_700_000_000_123_456_000
STEP = 1_000_000
GIB = 2**30


class FakeClock:
    def __init__(self) -> None:
        self.time = START

    def now(self) -> int:
        return self.time

    def monotonic(self) -> float:
        return self.time / 1e9


class FakeEntropy:
    def __init__(self) -> None:
        self.count = 0

    def token(self, size: int) -> bytes:
        self.count += 1
        return self.count.to_bytes(size, "big")[::-1]

    def uniform(self, low: float, high: float) -> float:
        return (low + high) / 2


def make_node(number: int, role: Role, certificate: str) -> Node:
    return Node(
        id=f"node{number}".ljust(25, "0"),
        spec=json.dumps({"Role": role.api_name, "Availability": "active", "Labels": {"rack": f"r{number}"}}),
        role=role,
        description=NodeDescription(
            hostname=f"host{number}", os="linux", architecture="x86_64", nano_cpus=4_000_000_000,
            memory_bytes=8 * GIB, engine_version="20.10.24", engine_labels={"disk": "ssd"},
            plugins=(("Network", "bridge"),), feature_level=1,
        ),
        status=NodeStatus(state=NodeState.READY, address=f"10.0.0.{number}"),
        manager_address=f"10.0.0.{number}:2377" if role is Role.MANAGER else "",
        certificate=certificate,
    )  # fmt: skip


class FakeControl:
    """A `ControlPlane` without a Raft log: commands are admitted and planned immediately."""

    def __init__(self) -> None:
        authority = ca.CertificateAuthority.create(START)
        digest = authority.digest()
        cluster = Cluster(
            explicit_pools=True,
            id="cluster".ljust(25, "0"),
            root_cert=authority.cert_pem.decode(),
            worker_token=tokens.make_token(digest),
            manager_token=tokens.make_token(digest),
        )
        items = [
            cluster,
            network.initial_ingress(cluster, START),
            *(make_node(n, Role.MANAGER if n == 1 else Role.WORKER, "pem") for n in (1, 2, 3)),
        ]
        # Start one step early, because allocating the nodes' ingress addresses takes one step.
        self.current = ClusterState().with_changes([Put(item) for item in items], 1, START - STEP)
        self.reachable = frozenset({"node1".ljust(25, "0")})
        self.broken: ClusterError | None = None
        self.frames: list[TaskLogFrame] = []
        self.follow: asyncio.Queue[TaskLogFrame] = asyncio.Queue()
        self.commands: list[AnyCommand] = []
        self.queries: list[LogQuery] = []
        self.examined: list[tuple[str, ...]] = []
        self.examination = Diagnosis((), (), (), 0, ())
        self.held: dict[str, NetworkSyncStatus] = {}
        self._reading = 0
        self._readers = asyncio.Condition()
        self._planner = reconcile.Planner()
        self._moved = asyncio.Event()
        self._watchers: list[Callable[[ClusterState, ClusterState], None]] = []
        self.settle()

    def evolve(self, changes: list[Change]) -> None:
        state = self.current
        self.current = state.with_changes(changes, state.version + 1, state.at + STEP)
        moved, self._moved = self._moved, asyncio.Event()
        moved.set()
        for watcher in tuple(self._watchers):
            watcher(state, self.current)

    def watch(self, watcher: Callable[[ClusterState, ClusterState], None]) -> Callable[[], None]:
        self._watchers.append(watcher)
        return lambda: self._watchers.remove(watcher)

    def settle(self) -> None:
        """Plan, start assigned tasks and stop undesired ones until nothing changes."""
        for _ in range(100):
            planned = list(self._planner.plan(self.current.at, self.current).changes)
            if planned:
                self.evolve(planned)
            ran = [Put(after) for task in self.current.tasks if (after := _agent(task)) is not None]
            if ran:
                self.evolve(ran)
            if not planned and not ran:
                return
        raise AssertionError("the cluster does not settle")

    async def read_state(self) -> ClusterState:
        if self.broken is not None:
            raise self.broken
        return self.current

    def stop_unwanted(self) -> None:
        """Mark all stopping tasks as stopped."""
        unwanted = [task for task in self.current.tasks if task.desired > TaskState.RUNNING]
        self.evolve([Put(replace(item, status=TaskStatus(state=TaskState.SHUTDOWN))) for item in unwanted])
        self.evolve(list(self._planner.plan(self.current.at, self.current).changes))

    async def submit(self, command: AnyCommand) -> Result:
        if self.broken is not None:
            raise self.broken
        self.commands.append(command)
        changes, result = admit(
            self.current.at, self.current, command, dict.fromkeys(self.reachable, True), current_caller.get()
        )
        self.evolve(changes)
        self.settle()
        return replace(result, index=self.current.version)

    async def managers(self) -> ManagersView:
        return ManagersView(leader="node1".ljust(25, "0"), reachable=self.reachable)

    async def read_state_and_managers(self) -> tuple[ClusterState, ManagersView]:
        return await self.read_state(), await self.managers()

    async def wait_changed(self, since: int, *, timeout: float = 30.0) -> ClusterState:
        try:
            async with asyncio.timeout(timeout):
                while self.current.version <= since:
                    await self._moved.wait()
        except TimeoutError:
            pass
        return self.current

    async def logs(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[list[TaskLogFrame]]:
        self.queries.append(query)
        await self._count(1)
        try:
            yield [frame for frame in self.frames if not frame.task_id or frame.task_id in tasks]
            while query.follow:
                yield [await self.follow.get()]
        finally:
            await self._count(-1)

    async def _count(self, step: int) -> None:
        async with self._readers:
            self._reading += step
            self._readers.notify_all()

    async def readers(self, number: int) -> None:
        """Wait until `number` log streams are open."""
        async with self._readers:
            await self._readers.wait_for(lambda: self._reading == number)

    async def diagnose(self, networks: tuple[str, ...]) -> Diagnosis:
        self.examined.append(networks)
        return self.examination

    async def applied_versions(self, version: int) -> Mapping[str, int]:
        return dict.fromkeys((await self.read_state()).nodes.rows, version)

    async def network_sync_status(self, network_id: str) -> Mapping[str, NetworkSyncStatus]:
        return self.held

    def open_stream(self, node: Node, kind: str, params: Any) -> Any:
        raise Unavailable(f"node {node.hostname} is not reachable: this cluster has no agents")

    recent_traffic = Traffic()

    async def usage(self, state: ClusterState, tasks: Iterable[Task]) -> Usage:
        return await UsageCollector(self.open_stream).collect(state, tasks)

    async def traffic(self, state: ClusterState) -> Traffic:
        return self.recent_traffic

    def explain(self, state: ClusterState, reference: str, now: int = 0) -> Mapping[str, Any]:
        if state.service_named(reference) is None:
            raise NotFound(f"nothing is called {reference}")
        return {"reference": reference, "why": "because"}


def _agent(task: Task) -> Task | None:
    state = task.status.state
    if task.desired >= TaskState.SHUTDOWN and TaskState.ASSIGNED <= state <= TaskState.RUNNING:
        goal = TaskState.SHUTDOWN
    elif TaskState.ASSIGNED <= state < TaskState.RUNNING and task.desired == TaskState.RUNNING:
        goal = TaskState.RUNNING
    elif TaskState.ASSIGNED <= state < TaskState.READY and task.desired == TaskState.READY:
        goal = TaskState.READY
    else:
        return None
    status = TaskStatus(state=goal, at=START, message=goal.api_name, container_id="c" * 64, pid=42)
    return replace(task, status=status)


class FakeLocal:
    """A `LocalNode` that is a manager until `become` is called."""

    def __init__(self, control: FakeControl | None) -> None:
        self.control_plane = control
        self.shown = NodeView(
            state="active", node_id="node1".ljust(25, "0"), address="10.0.0.1", is_manager=True,
            managers=(("node1".ljust(25, "0"), "10.0.0.1:2377"),), cluster_id="cluster".ljust(25, "0"),
        )  # fmt: skip
        self.calls: list[object] = []
        self.refusals: list[tuple[str, str]] = []
        self.expected: set[str] = set()
        self.engine_networks: dict[str, Any] | None = None
        """The fake Engine's networks, to which attached networks are added."""
        self.error: ClusterError | None = None

    def become(self, state: str, *, manager: bool = False) -> None:
        self.shown = NodeView(state=state, is_manager=manager)
        self.control_plane = None

    def view(self) -> NodeView:
        return self.shown

    async def request_totals(self) -> dict[str, Versions]:
        return {"web": Versions(Counts.of([0, 7, 0, 0, 1, 5, 2, *[0] * 17, 1]))}

    def record_refusal(self, task_id: str, call: str) -> None:
        self.refusals.append((task_id, call))

    def metrics(self) -> None:
        return None

    @property
    def control(self) -> FakeControl | None:
        return self.control_plane

    async def init(self, request: InitRequest) -> str:
        self._call(request)
        self.control_plane = FakeControl()
        self.shown = FakeLocal(None).shown
        return self.shown.node_id

    async def join(self, request: JoinRequest) -> None:
        self._call(request)
        self.shown = NodeView(state="active", node_id="node2".ljust(25, "0"))

    async def restore(self, request: RestoreRequest) -> tuple[str, str]:
        self._call(request)
        return "node3".ljust(25, "0"), "10.0.0.3:2377"

    async def reconnect(self, address: str, *, force: bool = False) -> None:
        self._call((address, force))

    async def unlock(self, unlock_key: str) -> None:
        self._call(unlock_key)

    async def sync_autolock(self) -> None:
        """Do nothing: there is no disk."""

    async def attach(self, request: AttachRequest) -> tuple[StandaloneContainer, dict[str, LocalNetwork]]:
        control = self.control_plane
        assert control is not None
        command = AttachContainer(
            id=request.standalone_id, node=self.shown.node_id, name=request.name, hostname=request.hostname,
            container_id=request.container_id, networks=request.networks,
        )  # fmt: skip
        await control.submit(command)
        self.expected.add(request.standalone_id)
        state = control.current
        standalone = state.standalone_containers[request.standalone_id]
        found = [state.networks[place.network_id] for place in standalone.networks]
        if self.engine_networks is not None:
            for item in found:
                self.engine_networks[item.name] = {
                    "Name": item.name,
                    "Id": "ab" * 32,
                    "Labels": {NETWORK_LABEL: item.id},
                }
        return standalone, {
            entry.id: LocalNetwork(
                entry.name, dns_servers=(entry.subnets[0].gateway,), subnets=(entry.subnets[0].subnet,)
            )
            for entry in found
        }

    def finish_attach(self, standalone_id: str) -> None:
        self.expected.remove(standalone_id)

    async def detach(self, standalone_id: str, networks: tuple[str, ...] = ()) -> None:
        assert self.control_plane is not None
        command = DetachContainer(id=standalone_id, node=self.shown.node_id, networks=networks)
        await self.control_plane.submit(command)

    async def hand_over(self, node_id: str) -> None:
        """No node stores anything."""

    async def leave(self, *, force: bool = False) -> None:
        self._call(("leave", force))
        self.become("inactive")

    def _call(self, what: object) -> None:
        self.calls.append(what)
        if self.error is not None:
            raise self.error


NO_LEADER = Unavailable("The swarm does not have a leader.")

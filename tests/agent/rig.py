"""Test harness: a whole agent on a simulated Engine, disk and transport, with scripted managers."""

import asyncio
import json
from collections.abc import Callable, Coroutine, Mapping
from typing import Any

import msgspec

from swarmpy.agent.agent import Agent
from swarmpy.agent.dependencies import AgentPorts, Membership
from swarmpy.agent.network.attachments import CallLeader
from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.model import messages as m
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.tables import NetworkTable, compute_delta
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL, TASK_LABEL
from swarmpy.ports import Body, Channel, Peer, RemoteError, TransportError
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.disk import SimDisk, SimStorage
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.kernel import Kernel
from swarmpy.sim.fakes.libnetwork import Libnetwork
from swarmpy.sim.fakes.mounts import SimMounts
from swarmpy.sim.fakes.sockets import SimSockets
from swarmpy.sim.fakes.transport import SimTransport
from swarmpy.sim.fakes.volumes import SimVolumes, VolumeStorage
from swarmpy.sim.runtime.clock import SimClock, SimEntropy
from swarmpy.sim.runtime.loop import Process, SimLoop
from swarmpy.sim.runtime.network import SimNet
from swarmpy.sim.runtime.trace import Trace

CLUSTER = "cluster1"
HOSTS = ("10.0.0.1", "10.0.0.2")


def make_task(
    key: str, desired: TaskState = TaskState.RUNNING, *, image: str = "web:1", **extra: Any
) -> m.AssignedTask:
    template = json.dumps({"ContainerSpec": {"Image": image, "StopGracePeriod": 2_000_000_000}})
    return m.AssignedTask(
        id=key, service_id="s1", service_name="web", slot=1, node_id="n1", template=template,
        endpoint="{}", desired=desired, **extra,
    )  # fmt: skip


class SpyEngine(SimEngine):
    """Calls `before(method)` on each request from the agent, and counts the requests in flight."""

    def __init__(self, rig: AgentRig, process: Process) -> None:
        super().__init__(rig.dockerd, process)
        self._rig = rig

    async def _record_call(self, name: str, work: Coroutine[Any, Any, Any]) -> Any:
        rig = self._rig
        rig.engine_calls.append(name)
        now = rig.in_flight[name] = rig.in_flight.get(name, 0) + 1
        rig.max_in_flight[name] = max(now, rig.max_in_flight.get(name, 0))
        try:
            error = rig.before_call(name)
            if error is not None:
                work.close()
                raise error
            return await work
        finally:
            rig.in_flight[name] -= 1

    async def containers(self, labels: Any) -> Any:
        if self._rig.list_gate is not None:
            await self._rig.list_gate.wait()
        await asyncio.sleep(self._rig.list_latency)
        return await self._record_call("containers", super().containers(labels))

    async def pull(self, image: str, auth: str = "") -> None:
        self._rig.pulls.append((image, auth))
        await self._record_call("pull", super().pull(image, auth))

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        key: str = await self._record_call("create", super().create(name, config))
        return key

    async def start(self, container_id: str) -> None:
        await self._record_call("start", super().start(container_id))

    async def stop(self, container_id: str, grace_seconds: float) -> None:
        await self._record_call("stop", super().stop(container_id, grace_seconds))

    async def remove(self, container_id: str, *, keep_volumes: bool = False) -> None:
        await self._record_call("remove", super().remove(container_id, keep_volumes=keep_volumes))


class FakeManager:
    """A scripted manager. It holds the node's assignments and reported statuses; flags inject faults."""

    def __init__(self, rig: AgentRig, host: str, node_id: str) -> None:
        self.rig, self.node_id = rig, node_id
        self.process = Process(node_id)
        self.transport = SimTransport(rig.net, host, self.process, Peer(node_id, "manager", CLUSTER, node_id))
        self.address = f"{host}:2377"
        self.assignments: dict[str, m.AssignedTask] = {}
        self.statuses: dict[str, TaskStatus] = {}
        self.history: dict[str, list[str]] = {}
        self.batches: list[m.StatusBatch] = []
        self.hellos: list[m.Hello] = []
        self.heartbeats = 0
        self.channel: Channel | None = None
        self.seq = 0
        self.error: RemoteError | None = None
        self.unresponsive = False
        """Whether it accepts sessions but never responds."""
        self.acknowledging = True
        self.managers: tuple[m.ManagerPeer, ...] = ()
        self.tables: tuple[NetworkTable, ...] = ()
        """The networks sent to a node when it connects."""
        self.logs: list[Body] = []
        self.transport.on_channel("session", self._serve)
        self.transport.on_channel("logs.publish", self._serve_logs)

    async def _serve(self, channel: Channel, hello: Body) -> None:
        if self.error is not None:
            raise self.error
        self.hellos.append(m.decode_hello(hello))
        if self.unresponsive:
            while True:
                await channel.recv()
        self.channel, self.seq = channel, 0
        await self.send(m.Welcome(heartbeat_seconds=1.0, node_role="worker", managers=self.managers))
        if self.tables:
            deltas = tuple(compute_delta(None, table) for table in self.tables)
            await self.send(m.NetworkUpdates(seq=1, full=True, deltas=deltas, removed=()))
            self.seq = 1
        await self._send_assignments(
            full=True,
            tasks=tuple(self._with_reported_state(assignment) for assignment in self.assignments.values()),
        )
        try:
            while True:
                await self._handle(m.decode_agent_message(await channel.recv()))
        finally:
            if self.channel is channel:
                self.channel = None

    def _with_reported_state(self, one: m.AssignedTask) -> m.AssignedTask:
        state = self.statuses[one.id].state if one.id in self.statuses else one.state
        return msgspec.structs.replace(one, state=state)

    async def _handle(self, message: m.AgentMessage) -> None:
        if self.unresponsive:
            return
        match message:
            case m.Heartbeat():
                self.heartbeats += 1
                await self.send(m.StatusAck(number=0))
            case m.StatusBatch():
                self.batches.append(message)
                if not self.acknowledging:
                    return
                for key, status in message.items:
                    self.statuses[key] = status
                    self.history.setdefault(key, []).append(status.state.api_name)
                await self.send(m.StatusAck(number=message.number))

    async def _serve_logs(self, channel: Channel, hello: Body) -> None:
        self.logs.append(hello)
        while True:
            body = await channel.recv()
            self.logs += body.get("batch", [body])

    async def send(self, message: m.LeaderMessage) -> None:
        assert self.channel is not None
        await self.channel.send(m.to_body(message))

    async def _send_assignments(
        self, *, full: bool = False, tasks: tuple[m.AssignedTask, ...] = (), removed: tuple[str, ...] = ()
    ) -> None:
        self.seq += 1
        await self.send(m.Assignments(seq=self.seq, full=full, tasks=tasks, removed=removed))

    async def assign(self, *tasks: m.AssignedTask) -> None:
        """Send new or changed tasks, now or when the node connects."""
        self.assignments.update({task.id: task for task in tasks})
        await self._send_if_connected(tasks=tasks)

    async def unassign(self, *keys: str) -> None:
        """Remove tasks from the node's assignment."""
        for key in keys:
            del self.assignments[key]
        await self._send_if_connected(removed=keys)

    async def _send_if_connected(self, **fields: Any) -> None:
        if self.channel is not None:
            try:
                await self._send_assignments(**fields)
            except TransportError:
                self.channel = None

    def state(self, key: str) -> str:
        """Return the task's reported state, or ""."""
        return self.statuses[key].state.api_name if key in self.statuses else ""


async def _no_leader(_method: str, _body: Body) -> Body:
    raise TransportError("no leader answers")


class AgentRig:
    """A node whose agent can be restarted while everything else persists.

    With `with_libnetwork`, the Engine calls the network driver.
    """

    def __init__(self, seed: str = "rig", *, with_libnetwork: bool = False) -> None:
        self.loop = SimLoop()
        trace = Trace(self.loop.time)
        self.net = SimNet(self.loop, seed, trace)
        self.clock = SimClock(self.loop.time)
        self.dockerd = Dockerd(self.loop, "w1", seed, self.clock, trace)
        self.sockets = SimSockets(self.dockerd)
        self.kernel = Kernel(
            self.loop,
            "w1",
            seed,
            trace,
            "10.0.0.9",
            lambda _, error: self.net.handler_errors.append(str(error)),
        )
        if with_libnetwork:
            Libnetwork(self.dockerd, self.kernel)
        self.disk_state = SimStorage(seed)
        self.engine_calls: list[str] = []
        self.pulls: list[tuple[str, str]] = []
        self.in_flight: dict[str, int] = {}
        self.max_in_flight: dict[str, int] = {}
        self.before_call: Callable[[str], Exception | None] = lambda name: None
        self.list_gate: asyncio.Event | None = None
        """Container listings block until this is set; other requests are unaffected."""
        self.list_latency = 0.0
        """Seconds that a container listing takes."""
        self.leader, self.second_manager = (
            FakeManager(self, HOSTS[0], "m1"),
            FakeManager(self, HOSTS[1], "m2"),
        )
        self.known_managers = [("m1", self.leader.address)]
        self.call_leader: CallLeader = _no_leader
        """The handler for the node's attach and detach calls to the leader."""
        self.boot_count = 0
        self.mounts = SimMounts()
        self.removed: list[int] = []
        self.parts: list[Callable[[AgentContext], AgentPart | None]] = []
        self.agent: Agent
        self.process: Process

    def run(self, scenario: Callable[[], Coroutine[Any, Any, Any]]) -> Any:
        async def main() -> Any:
            for leader in (self.leader, self.second_manager):
                await leader.transport.start(leader.address)
            async with asyncio.timeout(10_000):
                return await scenario()

        result = self.loop.run(main())
        assert self.loop.unhandled_errors == []
        assert self.net.handler_errors == []
        return result

    async def boot(self, engine: dict[str, Any] | None = None) -> None:
        """Start a new agent process. `engine` is a prefetched result of GET /info."""
        self.boot_count += 1
        self.process = Process("agent", self.boot_count)
        self.transport = SimTransport(self.net, "10.0.0.9", self.process, Peer("n1", "worker", CLUSTER, "n1"))
        incarnation = self.boot_count

        async def on_removed() -> None:
            self.removed.append(incarnation)

        node = Membership(
            node_id="n1",
            cluster_id=CLUSTER,
            managers=list(self.known_managers),
            on_cluster=lambda message: None,
            on_removed=on_removed,
            address=lambda: "10.0.0.9",
            call_leader=self.call_leader,
        )
        ports = AgentPorts(
            engine=SpyEngine(self, self.process),
            sockets=self.sockets,
            mounts=self.mounts,
            transport=self.transport,
            disk=SimDisk(self.disk_state, self.process),
            clock=self.clock,
            entropy=SimEntropy(f"life {incarnation}"),
            network=self.kernel.ports(self.process),
            volumes=SimVolumes(VolumeStorage(), self.dockerd),
        )
        self.agent = Agent(node, ports, self.parts)
        await self.loop.spawn(self.process, self.agent.start(engine))

    def crash(self) -> None:
        """Kill the agent, as with SIGKILL."""
        self.loop.kill(self.process)
        self.kernel.on_process_exit()
        self.transport.shut_down("killed")

    async def wait_until(self, condition: Callable[[], Any], seconds: float = 60.0) -> None:
        deadline = self.loop.time() + seconds
        while not condition():
            assert self.loop.time() < deadline, (
                f"what was waited for did not come: {self.leader.history}, "
                f"{[(container.name, container.state) for container in self.dockerd.all_containers]}"
            )
            await asyncio.sleep(0.01)

    async def wait_for_state(self, key: str, state: str, seconds: float = 60.0) -> TaskStatus:
        await self.wait_until(lambda: self.leader.state(key) == state, seconds)
        return self.leader.statuses[key]

    def containers_of(self, key: str) -> list[Container]:
        """Return the containers of a task."""
        return [
            container for container in self.dockerd.all_containers if container.labels.get(TASK_LABEL) == key
        ]

    def running(self) -> set[str]:
        """Return the IDs of the tasks with a running container."""
        return {
            container.labels[TASK_LABEL]
            for container in self.dockerd.all_containers
            if container.state == "running"
        }

    def add_container(
        self, key: str, *, name: str = "", cluster: str = CLUSTER, start: bool = True, **labels: str
    ) -> str:
        """Create a container without going through the agent."""
        self.dockerd.images.add("web:1")
        swarm_labels = {CLUSTER_LABEL: cluster, TASK_LABEL: key} if cluster else {}
        container_id = self.dockerd.create(
            name or make_task(key).name, {"Image": "web:1", "Labels": {**swarm_labels, **labels}}
        )
        if start:
            self.dockerd.start(container_id)
        return container_id


async def run_tasks(rig: AgentRig, *keys: str) -> None:
    """Wait until the agent runs these tasks and has reported them."""
    await rig.leader.assign(*(make_task(key) for key in keys))
    if rig.boot_count == 0:
        await rig.boot()
    for key in keys:
        await rig.wait_for_state(key, "running")

"""The agent: wires up and supervises its components, and maintains the node description."""

import asyncio
import logging
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from msgspec.structs import replace

from swarmpy.agent import journal, local_networks
from swarmpy.agent.bind_sources import BindSourceStreams
from swarmpy.agent.cleanup import force_remove_containers
from swarmpy.agent.dependencies import AgentPorts, Membership
from swarmpy.agent.description import describe_node
from swarmpy.agent.devices import DeviceGrants
from swarmpy.agent.foreign_writers import ForeignWriters
from swarmpy.agent.health import NodeHealth
from swarmpy.agent.host_monitor import HostMonitor
from swarmpy.agent.layer_databases import DatabaseSearch
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.logs import LogSender
from swarmpy.agent.network.attachments import AttachmentManager
from swarmpy.agent.network.endpoints import AgentEndpointHandler
from swarmpy.agent.network.engine_firewall import EngineFirewallMonitor
from swarmpy.agent.network.engine_networks import remove_engine_networks
from swarmpy.agent.network.paths import PathMonitor
from swarmpy.agent.node_network import NodeNetwork
from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.agent.session import DuplicateNodeError, NodeRemovedError, Session
from swarmpy.agent.stalls import report_stalls
from swarmpy.agent.streams import StreamServer
from swarmpy.agent.supervision import supervise
from swarmpy.agent.task_access import TaskStreams
from swarmpy.agent.tasks import shutdown
from swarmpy.agent.tasks.worker import Trigger, Worker
from swarmpy.agent.usage import UsageStreams
from swarmpy.agent.volumes import VolumeStreams
from swarmpy.model import messages as m
from swarmpy.model.network.tables import encrypted_port
from swarmpy.model.objects import NodeDescription
from swarmpy.model.streams import traffic
from swarmpy.model.streams.images import PREPARE, PrepareParams
from swarmpy.plan.template import NodeContext
from swarmpy.ports import (
    Channel,
    EngineError,
    NetworkError,
    NetworkPorts,
)
from swarmpy.ports.bind_sources import BindSources
from swarmpy.ports.metrics import ManagerMetrics, NodeMetrics
from swarmpy.ports.task_access import TaskAccess
from swarmpy.streams.calls import Handler, handle

logger = logging.getLogger(__name__)

DESCRIBE_INTERVAL = 20.0
"""Seconds between refreshes of the node description from the Engine (Swarm's interval)."""
DESCRIBE_RETRY_INTERVAL = 0.5
"""Seconds between attempts until the first read succeeds."""
HOST_POLL_TIMEOUT = 1.0
"""Seconds for which the first session waits for the first reading of the host's usage. The reading can then
be part of the node's first description, which saves a second write of the node object.
"""
WIPE_TIMEOUT = 60.0
"""Seconds that a leaving node waits for its containers to stop before it force-removes them."""


class Agent:
    """Runs this node's tasks and networks as assigned by the leader. `parts` create the features' parts."""

    def __init__(
        self,
        node: Membership,
        ports: AgentPorts,
        parts: Sequence[Callable[[AgentContext], AgentPart | None]] = (),
    ) -> None:
        self._node = node
        self._ports = ports
        self.description = NodeDescription()
        self._described = asyncio.Event()
        self._session_started = False
        self._stall_reason = ""
        self._started_at = ports.clock.now()
        self._oom_kills = ports.memory_counters().oom_kills
        self._health = NodeHealth(self._describe_parts)
        self._devices = DeviceGrants(ports.devices)
        self._features = frozenset[str]()
        self._tasks: list[asyncio.Task[None]] = []
        state = LocalState()
        trigger = Trigger()
        self._session = self._make_session(state)
        self._host = HostMonitor(ports.sockets, ports.engine, self._vxlan_ports, self._on_host_usage)
        self._network = NodeNetwork(
            node, ports, state, trigger, self._session.report_applied, self._host.read
        )
        self._reconciler = self._network.reconciler
        self._paths = PathMonitor(
            node.node_id,
            self._reconciler,
            self._network.peer_monitor,
            lambda: self._session.is_responsive,
            self._health.set_broken_paths,
        )
        context = self._make_context(state, trigger)
        self._foreign = ForeignWriters(ports.volumes, node.cluster_id, self._describe_parts)
        self._parts = [*(part for create in parts if (part := create(context))), self._foreign]
        self._network.proxy = next(filter(None, (part.task_proxy() for part in self._parts)), None)
        self._worker = self._make_worker(state, trigger)
        self._volumes = VolumeStreams(ports.volumes, ports.engine, ports.clock)
        self._streams = StreamServer(ports.transport, self._handlers(ports.task_access, ports.bind_sources))
        self._logs = LogSender(ports.transport, ports.engine, self._worker)
        self._streams.add(handler for part in self._parts for handler in part.handlers())

    def _make_session(self, state: LocalState) -> Session:
        return Session(
            self._node.node_id,
            self._ports.transport,
            self._ports.entropy,
            self._node.managers,
            self._node.address,
            lambda: self.description,
            self._on_message,
            state.statuses,
            local_manager=self._node.local_manager,
            lost_peers=self._lost_peers,
            instance=self._started_at,
            running_tasks=state.running_tasks,
            wait_for_network=self._ports.wait_for_network,
        )

    def _make_context(self, state: LocalState, trigger: Trigger) -> AgentContext:
        ports = self._ports
        return AgentContext(
            node_id=self._node.node_id,
            cluster_id=self._node.cluster_id,
            engine=ports.engine,
            volumes=ports.volumes,
            transport=ports.transport,
            disk=ports.disk,
            clock=ports.clock,
            entropy=ports.entropy,
            state=state,
            health=self._health,
            facts=self._node_facts,
            description_changed=self._describe_parts,
            tasks_changed=trigger.wake,
            session=self._session,
            network=self._reconciler,
            peers=self._network.peer_monitor,
            metrics=lambda: self.metrics(None),
            request_totals=self.request_totals,
        )

    def _make_worker(self, state: LocalState, trigger: Trigger) -> Worker:
        ports = self._ports
        return Worker(
            cluster_id=self._node.cluster_id,
            engine=ports.engine,
            sockets=ports.sockets,
            disk=ports.disk,
            clock=ports.clock,
            mounts=ports.mounts,
            state=state,
            trigger=trigger,
            session=self._session,
            network=self._network,
            facts=self._node_facts,
            on_engine_status=self._on_engine_status,
            devices=self._devices,
            volumes=ports.volumes,
            hooks=self._parts,
        )

    @property
    def attachments(self) -> AttachmentManager:
        """The network attachments of this node's standalone containers."""
        return self._network.attachments

    @property
    def managers(self) -> list[tuple[str, str]]:
        """The known managers as (node ID, address)."""
        return self._session.managers

    @property
    def unknown_node_error(self) -> str:
        """The error from a leader that does not know this node, or ""."""
        return self._session.unknown_node_error

    def serve_streams(self, handlers: Iterable[Handler]) -> None:
        """Serve additional kinds of streams, whose handlers need none of the agent's parts."""
        self._streams.add(handlers)

    def metrics(self, manager: ManagerMetrics | None) -> NodeMetrics:
        """Return the agent's measurements, together with those of the node's manager."""
        lost = len(self._lost_peers())
        metrics = NodeMetrics(self._session.connected, self._reconciler.drift.total, lost, manager)
        for part in self._parts:
            metrics = part.measure(metrics)
        return metrics

    async def request_totals(self) -> Mapping[str, traffic.Versions]:
        """Return what this node's proxy has served, by service name."""
        return await self._network.proxy.totals() if self._network.proxy else {}

    def record_refusal(self, task_id: str, call: str) -> None:
        """Report a call that a task's read-only Docker socket has refused."""
        self._worker.record_refusal(task_id, call)

    def info(self) -> dict[str, str]:
        """Return the agent's entries for `NodeView.info`."""
        return {name: value for part in self._parts for name, value in part.info().items()}

    def claim(self) -> m.Claim:
        """Return this agent's claim to the node's identity."""
        return self._session.claim()

    def reserve_port(self, port: int) -> None:
        """Reserve a TCP port for this node's manager, so that the routing mesh never takes it over."""
        self._reconciler.reserved_ports |= {port}
        self._reconciler.changed()

    def set_autolock(self, enabled: bool) -> None:
        """With autolock, keep keys out of the agent's files, which are not encrypted."""
        self._reconciler.persist_probe_key(not enabled)
        for part in self._parts:
            part.set_autolock(enabled)

    def manager_stalled(self, reason: str) -> None:
        """Report why this node's manager has stopped applying the Raft log; "" when it applies it again."""
        self._stall_reason = reason
        if self._described.is_set() and self.description.stalled != reason:
            self.description = replace(self.description, stalled=reason)
            self._session.report_description()

    @property
    def connected(self) -> bool:
        """Whether the session with the leader is established."""
        return self._session.connected

    async def start(self, engine_info: Mapping[str, Any] | None = None) -> None:
        """Adopt existing containers and start all components. Raises OSError.

        `engine_info` is a fresh result of GET /info; passing it avoids waiting for another request.
        """
        # Do everything that can fail before starting any task, so that the caller can retry.
        saved = await self._ports.disk.run_blocking(lambda: journal.load(self._ports.disk))
        self._reconciler.restore(
            await self._ports.disk.run_blocking(lambda: journal.load_networks(self._ports.disk))
        )
        try:
            self._features = await self._detect_features(self._reconciler.ports)
        except NetworkError as error:  # for example, a transient memory shortage
            raise OSError(str(error)) from error
        await self._devices.refresh()  # before the worker runs: it stops the tasks that are not allowed
        if engine_info is not None:
            self.description = await self._describe(engine_info)
            self._described.set()
        for part in self._parts:
            await part.restore()
        self._paths.restore()
        self._describe_parts()
        # Start the driver first: the Engine may call it as soon as it restarts a container.
        on_join = [part.sandbox_joined for part in self._parts]
        await self._reconciler.ports.driver.start(AgentEndpointHandler(self._reconciler, on_join))
        await self._ports.mounts.restore()
        self._worker.restore(saved)
        self._session.update_managers(saved.managers)
        self._network.peer_monitor.set_key(self._reconciler.probe_key)
        self._tasks = [
            asyncio.create_task(supervise(self._describe_loop), name="describe"),
            asyncio.create_task(supervise(self._worker.run), name="worker"),
            asyncio.create_task(supervise(self._worker.readiness.run), name="readiness"),
            asyncio.create_task(supervise(self._run_session), name="session"),
            asyncio.create_task(supervise(self._watch_engine_firewall), name="engine-firewall"),
            asyncio.create_task(supervise(self._reconciler.run), name="network"),
            asyncio.create_task(supervise(self._network.peer_monitor.run), name="peer-monitor"),
            asyncio.create_task(supervise(self._paths.run), name="path-monitor"),
            asyncio.create_task(supervise(self.attachments.run), name="attachments"),
            asyncio.create_task(supervise(self._host.run), name="host-monitor"),
            asyncio.create_task(supervise(self._network.host_ports.run), name="host-ports"),
            asyncio.create_task(supervise(self._report_stalls), name="stalls"),
            asyncio.create_task(supervise(self._network.aborter.run), name="dead-connections"),
            asyncio.create_task(supervise(self._volumes.remove_abandoned), name="volume-cleanup"),
            asyncio.create_task(supervise(self._volumes.remove_expired), name="volume-expiry"),
            asyncio.create_task(supervise(self._foreign.run), name="foreign-writers"),
        ]
        for part in self._parts:
            for name, loop in part.loops().items():
                self._tasks.append(asyncio.create_task(supervise(loop), name=name))

    @staticmethod
    async def _detect_features(ports: NetworkPorts) -> frozenset[str]:
        features = set(await ports.overlay.probe())
        if await ports.balancer.probe():
            features.add(ports.balancer.name)
        if await ports.ipsec.probe():
            features.add("encryption")
        return frozenset(features)

    async def stop_tasks(self) -> bool:
        """Stop all tasks for a host shutdown, and start none from now on. Return whether all have stopped."""
        if not self._tasks:
            return False
        self._health.begin_shutdown()
        for part in self._parts:
            await part.hand_over()
        have_stopped = await shutdown.stop_tasks(self._worker, self._session)
        for part in self._parts:
            await part.shut_down()
        return have_stopped

    async def stop(self) -> None:
        """Stop all components, leaving containers running."""
        current = asyncio.current_task()
        tasks = [task for task in self._tasks if task is not current]
        self._tasks = []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for part in self._parts:
            await part.stop()
        self._ports.mounts.close()
        await self._logs.stop()
        await self._streams.stop()
        await self._reconciler.ports.driver.stop()
        await self._reconciler.ports.dns.stop()
        await self._reconciler.ports.prober.stop()
        await self._network.diagnostics.stop()

    async def reconnect(self, managers: list[tuple[str, str]]) -> None:
        """End the session, if there is one, and open the next one with `managers`."""
        sessions = [task for task in self._tasks if task.get_name() == "session"]
        for task in sessions:
            task.cancel()
        await asyncio.gather(*sessions, return_exceptions=True)
        self._session.redirect(managers)
        await self._worker.save_now()  # at startup, the journal's managers take precedence
        for task in sessions:
            if task in self._tasks:  # unless the agent has stopped meanwhile
                self._tasks.remove(task)
                self._tasks.append(asyncio.create_task(supervise(self._run_session), name="session"))

    async def wipe(self) -> None:
        """End the session, then remove all of the cluster's containers and networks from this node."""
        for task in self._tasks:
            if task.get_name() == "session" and task is not asyncio.current_task():
                task.cancel()
        for part in self._parts:
            await part.hand_over()
        self._worker.release_all()
        try:
            async with asyncio.timeout(WIPE_TIMEOUT):
                await self._worker.wait_empty()
        except TimeoutError:
            await force_remove_containers(self._ports.engine, self._node.cluster_id, self._node.node_id)
        await self._ports.mounts.retain(frozenset())
        await self.attachments.wipe()
        self._reconciler.clear_tables()
        if self._network.proxy is not None:
            await self._network.proxy.leave_networks()
        await self._reconciler.wipe()
        for part in self._parts:
            await part.wipe()
        await remove_engine_networks(self._ports.engine)

    # ------------------------------------------------------------ components

    def _handlers(self, access: TaskAccess | None, bind_sources: BindSources | None) -> list[Handler]:
        """Return the handlers of the calls that the agent's own parts serve."""
        handlers = [
            *UsageStreams(self._ports.engine, self._worker.container_of).handlers(),
            *self._worker.activity.handlers(),
            DatabaseSearch(access, self._ports.mounts, self._worker.container_of).handler(),
            local_networks.handler(self._ports.engine),
            *self._volumes.handlers(),
            handle(PREPARE, self._prepare_image),
        ]
        if bind_sources:
            handlers += BindSourceStreams(bind_sources).handlers()
        if access:
            tasks = TaskStreams(
                access,
                self._ports.engine,
                self._ports.mounts,
                self._node.cluster_id,
                self._node.node_id,
                hooks=self._parts,
            )
            handlers += tasks.handlers()
        return handlers

    def _node_facts(self) -> NodeContext:
        description = self.description
        return NodeContext(
            self._node.node_id,
            description.hostname,
            description.os or "linux",
            description.architecture,
            description.engine_version,
        )

    def _lost_peers(self) -> tuple[str, ...]:
        return self._network.peer_monitor.lost

    def _on_message(self, message: m.LeaderMessage) -> None:
        match message:
            case m.Assignments():
                self._worker.assign(message)
                self._reconciler.tasks_changed()
            case m.Payloads():
                self._worker.update_payloads(message)
            case m.NetworkUpdates():
                self._network.update_tables(message)
            case m.Welcome() | m.ClusterUpdate():
                self._on_cluster_message(message)
            case m.LogsSubscribe():
                self._logs.subscribe(message)
            case m.LogsUnsubscribe():
                self._logs.unsubscribe(message.subscription)
            case m.StreamRequest():
                self._streams.start(message)
            case m.DiagnoseRequest():
                self._network.diagnostics.start(message)
        for part in self._parts:
            part.on_message(message)

    def _on_cluster_message(self, message: m.Welcome | m.ClusterUpdate) -> None:
        if isinstance(message, m.Welcome):
            self._on_welcome(message)
        self._network.rotate_probe_key(message.rotation)
        self._worker.save_soon()
        self._node.on_cluster(message)

    def _on_welcome(self, message: m.Welcome) -> None:
        self._worker.payloads.clear()  # each session resends those still needed
        self._network.begin_session(message.probe_key)

    async def _describe_loop(self) -> None:
        if self._described.is_set():
            await asyncio.sleep(DESCRIBE_INTERVAL)
        last_logged = ""
        while True:
            try:
                updated = await self._describe(await self._ports.engine.info())
            except EngineError as error:
                if str(error) != last_logged:
                    logger.warning("cannot read Engine info: error=%s", error)
                last_logged = str(error)
            else:
                last_logged = ""
                if updated != self.description:
                    self.description = updated
                    self._session.report_description()
                self._described.set()
            await asyncio.sleep(DESCRIBE_INTERVAL if self._described.is_set() else DESCRIBE_RETRY_INTERVAL)

    def _on_engine_status(self, error: str) -> None:
        """Report an Engine outage ("" when it ends), during which the node gets no new tasks."""
        if self._described.is_set():
            self._health.set_engine_error(error)

    def _vxlan_ports(self) -> set[int]:
        ports = {table.port for table in self._reconciler.tables.values()}
        return ports | set(map(encrypted_port, ports))

    def _on_host_usage(self) -> None:
        self.description = self._with_parts(replace(self.description, host=self._host.reported))
        if self._session_started:
            self._session.report_description()

    async def _prepare_image(self, channel: Channel, wanted: PrepareParams) -> None:
        try:
            await self._worker.images.serve_prepare(channel, wanted)
        finally:
            if self._worker.images.standby_images() != self.description.standby_images:
                self._describe_parts()

    def _with_parts(self, description: NodeDescription) -> NodeDescription:
        description = replace(description, standby_images=self._worker.images.standby_images())
        for part in self._parts:
            description = part.describe(description)
        return self._health.describe(description)

    def _describe_parts(self) -> None:
        self.description = self._with_parts(self.description)
        if self._session_started:
            self._session.report_description()

    async def _describe(self, engine_info: Mapping[str, Any]) -> NodeDescription:
        """Describe the node: its Engine, devices, kernel features, MTU, stall reason and host usage."""
        description = replace(describe_node(engine_info), devices=await self._devices.refresh(engine_info))
        for part in self._parts:
            part.on_engine_info(engine_info)
        local = self._reconciler.local_address()
        mtu = 0
        with suppress(NetworkError):  # retried at the next refresh
            if local:  # in a thread: reading links blocks while the kernel is removing many
                mtu = await asyncio.to_thread(self._reconciler.ports.overlay.underlay_mtu, local)
        return replace(
            self._with_parts(replace(description, host=self._host.reported)),
            mtu=mtu,
            features=tuple(sorted(self._features)),
            stalled=self._stall_reason,
            boot_id=self._ports.clock.boot_id(),
            started_at=self._started_at,
            oom_kills=self._oom_kills,
        )

    async def _report_stalls(self) -> None:
        await report_stalls(self._health, self._ports.memory_counters)

    async def _watch_engine_firewall(self) -> None:
        await self._described.wait()
        await EngineFirewallMonitor(self._ports.network.path_prober, self._ports.engine, self._health).run()

    async def _run_session(self) -> None:
        await self._described.wait()
        await self._foreign.read()  # before the node can get a task
        with suppress(TimeoutError):
            async with asyncio.timeout(HOST_POLL_TIMEOUT):
                await self._host.polled.wait()
        self._session_started = True
        try:
            await self._session.run()
        except NodeRemovedError as error:
            logger.warning("node removed from the cluster: reason=%s", error)
            await self._node.on_removed()
        except DuplicateNodeError as error:
            self._node.on_duplicate(str(error))

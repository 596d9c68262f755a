"""Constructs and connects the agent's networking components."""

from collections.abc import Awaitable, Callable, Mapping

from swarmpy.agent.dependencies import AgentPorts, Membership
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.attachments import AttachmentManager
from swarmpy.agent.network.dead_connections import ConnectionAborter
from swarmpy.agent.network.diagnostics import NodeDiagnostics
from swarmpy.agent.network.engine_networks import EngineNetworks
from swarmpy.agent.network.host_ports import HostPortFlusher
from swarmpy.agent.network.link_monitor import LinkMonitor
from swarmpy.agent.network.probes import PeerMonitor
from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.agent.network.task_proxy import TaskProxy
from swarmpy.agent.tasks.worker import Trigger
from swarmpy.model import messages as m
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.plan.agent.network.endpoints import LocalNetwork


class NodeNetwork:
    """Implements `worker.TaskNetwork`."""

    def __init__(
        self,
        node: Membership,
        ports: AgentPorts,
        state: LocalState,
        trigger: Trigger,
        on_applied: Callable[[int, tuple[str, ...]], None],
        read_host: Callable[[], Awaitable[HostUsage]],
    ) -> None:
        self.link_monitor = LinkMonitor(state, refresh=trigger.refresh, on_lost=trigger.wake)
        self.proxy: TaskProxy | None = None
        self._on_applied = on_applied
        self.reconciler = reconciler = NetworkReconciler(
            node.node_id,
            node.address(),
            ports.network,
            ports.disk,
            state,
            self.link_monitor,
            trigger.wake,
            self._tables_applied,
        )
        self.aborter = ConnectionAborter(
            ports.network.connections, state, lambda: reconciler.tables, lambda: self.peer_monitor.silent
        )
        self.peer_monitor: PeerMonitor = PeerMonitor(
            ports.network.prober,
            ports.entropy,
            reconciler.local_address,
            lambda: reconciler.tables,
            reconciler.set_lost_peers,
            self.aborter.wake_up,
        )
        self.engine_networks = EngineNetworks(ports.engine, reconciler.local_networks, trigger.wake)
        self.attachments = AttachmentManager(
            node.node_id, ports.engine, state, self.engine_networks, reconciler, node.call_leader
        )
        self.diagnostics = NodeDiagnostics(
            node.node_id,
            ports.transport,
            ports.engine,
            reconciler,
            self.peer_monitor,
            lambda: state.standalone_sandboxes,
            read_host,
            lambda: self.proxy.problems if self.proxy else (),
        )
        self.host_ports = HostPortFlusher(ports.network.mesh, state)
        self._trigger = trigger

    def _tables_applied(self, seq: int) -> None:
        self.aborter.wake_up()
        if self.proxy is None:
            self._on_applied(seq, ())
        else:
            self.proxy.tables_applied(seq)

    def begin_session(self, probe_key: bytes) -> None:
        """Take note of a new session with the leader."""
        self.reconciler.begin_session(probe_key)
        self.peer_monitor.set_key(probe_key)

    def rotate_probe_key(self, step: m.RotationStep | None) -> None:
        """Follow a step of the CA rotation, or its end."""
        if step is not None:
            self.reconciler.set_probe_key(step.probe_key)
            self.peer_monitor.set_key(step.probe_key)
        self.peer_monitor.accept_key(step.other_probe_key if step else b"")

    def update_tables(self, message: m.NetworkUpdates) -> None:
        """Pass new network tables to the components that depend on them."""
        networks = self.local_networks()
        self.reconciler.update_tables(message)
        self.engine_networks.stale |= message.full or bool(message.removed)
        if self.engine_networks.stale or networks != self.local_networks():  # the worker reads nothing else
            self._trigger.wake()
        self.peer_monitor.wake_up()
        self.attachments.tables_changed()

    def local_networks(self) -> Mapping[str, LocalNetwork]:
        """Return the networks that are set up on this node, by ID."""
        return self.reconciler.local_networks()

    def is_ready(self, task_id: str) -> bool:
        """Return whether the task's namespace is programmed."""
        return self.reconciler.is_ready(task_id)

    def link_errors(self) -> Mapping[str, str]:
        """Return why tasks' links are broken, by task ID."""
        return self.link_monitor.errors

    def containers_polled(self, started_at: float) -> None:
        """Take note of a listing of the containers that began at `started_at`."""
        self.link_monitor.containers_polled(started_at)
        self.host_ports.containers_polled()
        self.reconciler.wake_up()
        if self.reconciler.tables:  # otherwise the periodic poll of standalone containers is enough
            self.attachments.wake_up_if_used()

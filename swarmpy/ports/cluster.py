"""The API server's interfaces to the control plane and the local node."""

from collections.abc import AsyncIterator, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Any, Protocol

import msgspec

from swarmpy.model.commands import AnyCommand, Result
from swarmpy.model.network.diagnostics import Finding, NetworkSyncStatus
from swarmpy.model.network.tunnels import UnderlaySpec
from swarmpy.model.objects import Attachment, Node, StandaloneContainer, Task
from swarmpy.model.streams.traffic import Traffic, Versions
from swarmpy.model.streams.usage import Usage
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.ports.engine import LogQuery
from swarmpy.ports.metrics import NodeMetrics
from swarmpy.ports.streams import Stream
from swarmpy.ports.transport import Body
from swarmpy.state.cluster_state import ClusterState

ALREADY_MEMBER = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
)
LEAVE_LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. "
)


@dataclass(frozen=True, slots=True)
class ManagersView:
    """The leader, and the node IDs of the managers that it recently had contact with."""

    leader: str | None
    reachable: frozenset[str]


unused_read: ContextVar[list[tuple[ClusterState, ManagersView]] | None] = ContextVar(
    "unused_read", default=None
)
"""Holds the result of the linearizable read with which the current API request was authenticated. That read
began after the request arrived, so the request's first own read can take the result from this list. This
saves a round trip to the other managers.
"""


class TaskLogFrame(msgspec.Struct, frozen=True, gc=False):
    """A chunk of a task's output or, if `problem` is set, a notice of missing output.

    `time` is the Engine's timestamp of the line, if it has one. This is a Struct, and not a dataclass,
    because one is created for every log line.
    """

    task_id: str
    node_id: str
    service_id: str
    stream: str
    data: bytes
    time: str = ""
    problem: str = ""
    node_unreachable: bool = False
    """With `problem`: whether more output may follow once the node is reachable again."""


@dataclass(frozen=True, slots=True)
class Diagnosis:
    """The result of network diagnostics. Networks and nodes are given by ID."""

    networks: tuple[str, ...]
    reported: tuple[str, ...]
    unresponsive: tuple[str, ...]
    paths_probed: int
    findings: tuple[Finding, ...]

    @property
    def healthy(self) -> bool:
        """Whether no finding is a problem."""
        return all(finding.kind != "problem" for finding in self.findings)


class ControlPlane(Protocol):
    """The control plane, which behaves the same on the leader and on followers.

    All methods raise `ClusterError`: `Unavailable` if there is no leader or quorum before the timeout.
    """

    async def read_state(self) -> ClusterState:
        """Return the cluster state. Linearizable: it includes every write acknowledged before the call."""

    async def submit(self, command: AnyCommand) -> Result:
        """Submit a command to the leader, and return once it is committed and applied on this manager."""

    async def managers(self) -> ManagersView:
        """Return the leader and the reachable managers."""

    async def read_state_and_managers(self) -> tuple[ClusterState, ManagersView]:
        """Combine `read_state` and `managers` in one request."""

    async def wait_changed(self, since: int, *, timeout: float = 30.0) -> ClusterState:
        """Return this manager's cluster state once its version exceeds `since`. Not linearizable."""

    def watch(self, watcher: Callable[[ClusterState, ClusterState], None]) -> Callable[[], None]:
        """Call `watcher(old, new)` for each Raft log entry or snapshot that this manager applies.

        Returns an unsubscribe function. `watcher` must not raise or block.
        """

    def logs(self, tasks: tuple[str, ...], query: LogQuery) -> AsyncIterator[list[TaskLogFrame]]:
        """Stream the merged logs of `tasks` (full IDs). With `query.follow`, continues until closed."""

    def open_stream(self, node: Node, kind: str, params: Body) -> AbstractAsyncContextManager[Stream]:
        """Open a stream to the handler for `kind` on the node's agent, for the duration of the block."""

    async def usage(self, state: ClusterState, tasks: Iterable[Task]) -> Usage:
        """Sample the resource usage of `tasks`. Nodes that fail or are slow are named in the result."""

    async def traffic(self, state: ClusterState) -> Traffic:
        """Return the recent requests through routes. Nodes that fail or are slow are named in the result."""

    def explain(self, state: ClusterState, reference: str, now: int = 0) -> Mapping[str, Any]:
        """Explain why tasks are or are not scheduled; see plan/explain."""

    async def diagnose(self, networks: tuple[str, ...]) -> Diagnosis:
        """Inspect, repair and probe `networks` (full IDs; all if empty) on the nodes."""

    async def applied_versions(self, version: int) -> Mapping[str, int]:
        """Return, by node ID, the cluster state version that each connected node is known to have applied.

        That covers the node's networks and its proxy. If this is called repeatedly, each node's value
        eventually reaches `version`.
        """

    async def network_sync_status(self, network_id: str) -> Mapping[str, NetworkSyncStatus]:
        """Return each node's progress in applying the network's table, by node ID."""


@dataclass(frozen=True, slots=True)
class InitRequest:
    """A decoded POST /swarm/init.

    `spec` is the SwarmSpec as JSON. Each address is an IP, an interface or IP:PORT; "" selects the default.
    """

    listen_address: str = "0.0.0.0:2377"
    advertise_address: str = ""
    data_path_address: str = ""
    data_path_port: int = 0
    address_pools: tuple[str, ...] = ()
    subnet_size: int = 0
    force_new_cluster: bool = False
    auto_lock: bool = False
    availability: str = "active"
    spec: str = "{}"
    underlay: UnderlaySpec = field(default_factory=UnderlaySpec)


@dataclass(frozen=True, slots=True)
class JoinRequest:
    """A decoded POST /swarm/join. `remote_addresses` are tried in order."""

    remote_addresses: tuple[str, ...]
    token: str
    listen_address: str = "0.0.0.0:2377"
    advertise_address: str = ""
    data_path_address: str = ""
    availability: str = "active"


@dataclass(frozen=True, slots=True)
class RestoreRequest:
    """A request to restore `state`, from a backup. Addresses are as in `InitRequest`.

    `grace` is how long (ns) workers have to reconnect. `force` skips the check that no old manager runs.
    """

    state: ClusterState = field(repr=False)
    grace: int
    listen_address: str = "0.0.0.0:2377"
    advertise_address: str = ""
    data_path_address: str = ""
    availability: str = "active"
    force: bool = False


@dataclass(frozen=True, slots=True)
class NodeView:
    """This node's current status. `state` is inactive, pending, active, error or locked."""

    state: str = "inactive"
    node_id: str = ""
    address: str = ""
    is_manager: bool = False
    error: str = ""
    managers: tuple[tuple[str, str], ...] = ()
    """(node ID, HOST:PORT) of each known manager."""
    cluster_id: str = ""
    certificate_validity: tuple[int, int] | None = None
    """Start and end of the node certificate's validity, in ns since the epoch."""
    balancer: str = ""
    """The load balancer in use, or "" if none is."""
    info: Mapping[str, str] = field(default_factory=dict)
    """The fields that features add to `Swarm` in GET /info."""


@dataclass(frozen=True, slots=True)
class AttachRequest:
    """A request to attach a local standalone container to networks, referenced by ID or name.

    The caller generates `standalone_id` and uses it for all of the container's attachments.
    """

    standalone_id: str
    networks: tuple[Attachment, ...]
    name: str = ""
    container_id: str = ""
    hostname: str = ""


class LocalNode(Protocol):
    """This node's cluster membership. All methods raise `ClusterError`."""

    def view(self) -> NodeView:
        """Return the node's current status."""

    @property
    def control(self) -> ControlPlane | None:
        """The control plane, or None if this node is not an active manager."""

    def metrics(self) -> NodeMetrics | None:
        """Return this node's measurements, or None if it is in no cluster. Needs no quorum."""

    async def request_totals(self) -> Mapping[str, Versions]:
        """Return what this node's proxy has served, by service name. Needs no quorum."""

    def record_refusal(self, task_id: str, call: str) -> None:
        """Report a call that a task's read-only Docker socket has refused."""

    async def init(self, request: InitRequest) -> str:
        """Create a cluster and return this node's ID."""

    async def join(self, request: JoinRequest) -> None:
        """Join a cluster and wait until the node is a member. After 20 s, the join continues in the
        background.
        """

    async def restore(self, request: RestoreRequest) -> tuple[str, str]:
        """Become the only manager of a cluster from a backup. Returns this node's ID and its HOST:PORT."""

    async def reconnect(self, address: str, *, force: bool = False) -> None:
        """Use the manager at `address` from now on, and wait for a session with its leader.

        With `force`, a manager accepts a cluster in which it is a worker.
        """

    async def unlock(self, unlock_key: str) -> None:
        """Start a locked manager. Raises InvalidArgument for a malformed key, and PermissionDenied for a
        wrong one.
        """

    async def sync_autolock(self) -> None:
        """Wait until this node's disk is protected as its cluster state demands."""

    async def attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        """Allocate the container's attachments on the leader and set up the networks on this node and its
        Engine.

        Returns the container's record and the local networks by ID. The attachments are held without a
        container until `finish_attach` is called.
        """

    def finish_attach(self, standalone_id: str) -> None:
        """Signal that the container of a successful `attach` has been created, or never will be."""

    async def detach(self, standalone_id: str, networks: tuple[str, ...] = ()) -> None:
        """Detach the container from `networks` (full IDs; all if empty). Unknown networks are ignored."""

    async def hand_over(self, node_id: str) -> None:
        """Wait until other nodes have the data that only `node_id` stores. Raises FailedPrecondition."""

    async def leave(self, *, force: bool = False) -> None:
        """Leave the cluster: stop and remove all tasks, and wipe the local state."""

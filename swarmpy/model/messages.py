"""Messages between an agent and the leader's dispatcher on the `session` channel.

Each message is a tagged struct. The leader sends assignments; the agent sends statuses and heartbeats.

The peer may run another version and ignores unknown messages and fields. A new message or field must
therefore be safe to ignore, and a new message from the leader must not use a sequence number.
"""

from collections.abc import Mapping
from typing import Any, Literal, get_args

import msgspec

from swarmpy.model import codec
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.floating import FloatingAssignments, FloatingReport
from swarmpy.model.network.tables import TableDelta
from swarmpy.model.network.tunnels import TunnelConfig, TunnelReport
from swarmpy.model.objects import Attachment, HistoryPurge, NodeDescription, Resource, Reuse, TaskStatus
from swarmpy.model.specs import LogDriver
from swarmpy.model.streams.volumes import MarkParams


class NodeNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A task's attachment to a node-local network, which the agent creates in the Engine from `spec`."""

    id: str
    spec: str
    aliases: tuple[str, ...] = ()
    driver_opts: dict[str, str] = {}


class KeptHostname(msgspec.Struct, frozen=True, gc=False):
    """The volumes and bind sources that store a task's hostname. The task gets `default` if they have none
    stored.
    """

    sources: tuple[str, ...]
    default: str


ImageCheckDuty = Literal["", "report", "ignore"]


class AssignedTask(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A task as sent to its agent."""

    id: str
    service_id: str
    service_name: str
    slot: int
    node_id: str
    template: str
    endpoint: str
    desired: TaskState
    auth: str = ""
    service_labels: dict[str, str] = {}
    state: TaskState = TaskState.ASSIGNED
    """The stored observed state, so that an agent that lost its local state does not restart a finished
    task.
    """
    networks: tuple[Attachment, ...] = ()
    """Network attachments. Their network tables are sent before the task."""
    generic: tuple[Resource, ...] = ()
    """Generic resources assigned to the task."""
    joins: str = ""
    """ID of the task whose namespaces it shares."""
    job: bool = False
    may_complete: bool = False
    """Whether the node watches if the task listens on a port, and if it exits by itself; see
    `plan.orchestrator.completion`.
    """
    node_networks: tuple[NodeNetwork, ...] = ()
    exclusive_volumes: tuple[str, ...] = ()
    """The single-writer volumes. The task does not start while a stopping container writes to one."""
    marks: tuple[MarkParams, ...] = ()
    """What to store beside the volumes that it writes to, when it starts."""
    expected_volumes: tuple[str, ...] = ()
    """The volumes that its node must have already. The Engine would create them empty."""
    scratch_folders: tuple[str, ...] = ()
    """The bind sources that its node creates if it lacks them."""
    replicated_volumes: tuple[str, ...] = ()
    """The volumes whose primary copy must be mounted before its container is created or started."""
    kept_hostname: KeptHostname | None = None
    log_driver: LogDriver | None = None
    """The cluster's default, if the template has none."""
    rotate_logs: bool = False
    """Whether its logs are rotated if neither it nor the Engine has log options."""
    awaited: bool = False
    """Whether another service starts once this task runs, and will then connect to it."""
    expected_answers: tuple[tuple[str, str], ...] = ()
    """By route, the answer that the task's readiness probe requires (see `route_probes`)."""
    counts_listeners: bool = False
    """Whether it is behind a route and being replaced, so that the leader needs `TaskStatus.listeners`."""
    expected_listeners: int | None = 0
    """The `TaskStatus.listeners` of the task that it replaces, or None until that has been reported."""
    must_listen: bool = False
    """Whether it fails if it never listens, because the task that it replaces still serves."""
    keeps_unhealthy: bool = False
    """Whether the node only reports a failing health check. Otherwise it stops the container."""
    may_migrate: bool = False
    """Whether the task gets more time to start for as long as it is busy;
    see `plan.agent.tasks.migration`.
    """
    image_check: ImageCheckDuty = ""
    """Whether the node reports on a health check of the image, and whether it also ignores its failures."""
    hooks_must_pass: bool = False
    """Whether a failed `post_start` hook fails it. Otherwise it runs with a warning."""
    predecessors: tuple[str, ...] = ()
    """The IDs of the node's tasks whose container it takes over if it can, newest first."""
    copied_from: str = ""
    """The ID of the task from whose container it gets a folder; see plan/volumes/kept_folders.py."""
    reuse: Reuse | None = None
    """The `reuse` of the stored status, for an agent that lost its local state."""

    @property
    def name(self) -> str:
        """The container's name."""
        return f"{self.service_name}.{self.slot or self.node_id}.{self.id}"

    @property
    def short_service_name(self) -> str:
        """The service's name within its stack."""
        return self.service_name.removeprefix(f"{self.service_labels.get(NAMESPACE_LABEL, '')}_")


class ManagerPeer(msgspec.Struct, frozen=True):
    """A manager that an agent can connect to."""

    node_id: str
    address: str


# ---- agent to leader


class Claim(msgspec.Struct, frozen=True, kw_only=True):
    """Tells apart the machines that present one node certificate, such as a VM and its clone."""

    instance: int
    """Identifies one run of the agent: its start time in ns since the epoch. Only compared for equality."""
    address: str = ""
    """The address that the sender advertises, as in `Hello`."""
    established: bool = False
    """Whether a leader has accepted a session from this instance before."""


DUPLICATE_REASON = "duplicate"
"""The `reason` in the error for a claim to an identity that another machine is using."""


class Hello(msgspec.Struct, frozen=True, kw_only=True, tag="hello"):
    """First message of a session (the channel's hello body)."""

    node_id: str
    description: NodeDescription
    address: str = ""
    """The node's advertised address; "" to use the connection's source address."""
    claim: Claim | None = None


class Pong(msgspec.Struct, frozen=True, kw_only=True, tag="pong"):
    """Answers the `Ping` with this number."""

    number: int


class Heartbeat(msgspec.Struct, frozen=True, kw_only=True, tag="beat"):
    """A liveness message.

    `seq` is the last assignment sequence number applied. `unreachable` lists the underlay addresses of peers
    that no longer answer probes, for information only.
    """

    seq: int
    unreachable: tuple[str, ...] = msgspec.field(default=(), name="lost")
    interval: float = msgspec.field(default=0.0, name="pace")
    """Seconds until the next heartbeat; 0 for the interval from `Welcome`."""


class Applied(msgspec.Struct, frozen=True, kw_only=True, tag="applied"):
    """Confirms that the node's kernel reflects all network tables up to `seq`."""

    seq: int
    busy: tuple[str, ...] = ()
    """IDs of the tasks that get no new requests from the node's proxy, but have some in progress. The task of
    a `RouteGap` is listed too, while the routes in front of it have requests in progress.
    """
    transferring: tuple[str, ...] = ()
    """The `busy` tasks that have an upload, or a download of known length, that is making progress."""


class StatusBatch(msgspec.Struct, frozen=True, kw_only=True, tag="statuses"):
    """The latest status of each changed task. Acknowledged by `number` once committed."""

    number: int
    items: tuple[tuple[str, TaskStatus], ...]


class DescriptionUpdate(msgspec.Struct, frozen=True, kw_only=True, tag="describe"):
    """An updated node description."""

    description: NodeDescription


class RunningTask(msgspec.Struct, frozen=True, kw_only=True, tag="running-task"):
    """Answers a `TasksRequest` with one task. A message without a task ends the answer."""

    task: AssignedTask | None = None
    status: TaskStatus = TaskStatus()
    image: str = ""
    """The container's image, if the task is known only from its container and therefore has no template."""


# ---- leader to agent


class RotationStep(msgspec.Struct, frozen=True, kw_only=True):
    """The current phase of a root CA rotation, which the node confirms by `id` with `ca.confirm`."""

    id: str
    bundle: str
    """The roots to trust (PEM)."""
    issuer: str
    """The root that must have signed the node's certificate (PEM)."""
    probe_key: bytes
    other_probe_key: bytes = b""
    """A key to accept besides `probe_key`, because nodes in a neighbouring phase send with it."""


class Welcome(msgspec.Struct, frozen=True, kw_only=True, tag="welcome"):
    """Accepts a session. `heartbeat_seconds` is the interval between heartbeats."""

    heartbeat_seconds: float = msgspec.field(name="beat_seconds")
    node_role: str
    managers: tuple[ManagerPeer, ...]
    root_cert: str = ""
    role_version: int = msgspec.field(default=0, name="role_given")
    """See `ClusterUpdate.role_version`."""
    probe_key: bytes = b""
    """Key that authenticates probes between nodes (pki/probe_key)."""
    memory_guard: bool = False
    disk_threshold: int = 0
    rotation: RotationStep | None = None
    tunnel: TunnelConfig | None = None


class Assignments(msgspec.Struct, frozen=True, kw_only=True, tag="assignments"):
    """Changes to the node's assigned tasks. With `full`, they replace all earlier assignments.

    Sequence numbers are consecutive within a session; the agent reconnects if it sees a gap.
    """

    seq: int
    full: bool
    tasks: tuple[AssignedTask, ...]
    removed: tuple[str, ...] = ()
    more: bool = False
    """Continued in the next `Assignments`. The agent must not act until the last part arrives."""


class Payload(msgspec.Struct, frozen=True, kw_only=True):
    """The content of a secret or config; `data` is None if it was removed. Agents keep it in memory only."""

    id: str
    data: bytes | None = None
    templated: bool = False

    def __repr__(self) -> str:
        return f"Payload(id={self.id!r})"


class Payloads(msgspec.Struct, frozen=True, kw_only=True, tag="payloads"):
    """Secrets and configs that the node's tasks begin or cease to need. Sent before those tasks."""

    added: tuple[Payload, ...] = ()
    removed: tuple[str, ...] = ()


class RouteCertificates(msgspec.Struct, frozen=True, kw_only=True, tag="route-certificates"):
    """Changes to the routes' certificates. Agents keep them in memory, and proxies in tmpfs."""

    pems: dict[str, str] = {}
    """The chain and private key, by host."""
    thumbprint: str = ""
    """The thumbprint of the ACME account's key, for HTTP-01 challenges."""
    reset: bool = False
    """Whether all earlier certificates are withdrawn."""
    removed: tuple[str, ...] = ()
    more: bool = False
    """Continued in the next message. The agent must not act until the last part arrives."""

    def __repr__(self) -> str:
        return f"RouteCertificates(hosts={sorted(self.pems)})"


class RoutedService(msgspec.Struct, frozen=True, kw_only=True):
    """Identifies a service with routes. A proxy's access log has only the service's name."""

    id: str
    name: str
    stack: str
    created_at: int


class LogSettings(msgspec.Struct, frozen=True, kw_only=True, tag="log-settings"):
    """Which logs the node keeps in its history. Sent before the tasks that it applies to."""

    limit: int = 0
    """In bytes; 0 if the history is off."""
    purges: tuple[HistoryPurge, ...] = ()
    excluded: tuple[str, ...] = ()
    """The IDs of the services that have opted out."""
    routed: tuple[RoutedService, ...] = ()


class RouteGap(msgspec.Struct, frozen=True, kw_only=True):
    """The replacement of a service's last task, during which the routes in front of it hold new requests."""

    task_id: str
    routed: tuple[str, ...]
    """The names of the services with those routes."""
    age: float
    """Seconds since it began."""


class NetworkUpdates(msgspec.Struct, frozen=True, kw_only=True, tag="networks"):
    """Changes to the node's network tables. With `full`, they replace all earlier tables.

    Shares its sequence numbers with `Assignments`.
    """

    seq: int
    full: bool
    deltas: tuple[TableDelta, ...]
    removed: tuple[str, ...] = ()
    awaited: tuple[str, ...] = ()
    """IDs of the nodes whose endpoints the leader knows only from a restored backup."""
    gaps: tuple[RouteGap, ...] = ()
    """All present gaps. They are not part of a table, because tables are stored on disk, and a gap must not
    outlast a restart.
    """


class StatusAck(msgspec.Struct, frozen=True, kw_only=True, tag="acknowledged"):
    """Confirms that the `StatusBatch` with this number is committed. The number 0 answers a heartbeat."""

    number: int
    has_quorum: bool = True
    """False if the leader has not heard from a quorum lately, so that another may have been elected."""


class ClusterUpdate(msgspec.Struct, frozen=True, kw_only=True, tag="cluster"):
    """Announces a change to the managers, the node's role, the heartbeat period, CA or tunnel."""

    node_role: str
    managers: tuple[ManagerPeer, ...]
    role_version: int = msgspec.field(default=0, name="role_given")
    """Identifies the role change that set `node_role`; see `objects.Node.role_version`."""
    heartbeat_seconds: float = msgspec.field(default=0.0, name="beat_seconds")
    """The new heartbeat interval in seconds; 0 to keep the present one."""
    memory_guard: bool = False
    disk_threshold: int = 0
    """The percentage past which the node reports that a disk is filling; 0 for the default."""
    rotation: RotationStep | None = None
    tunnel: TunnelConfig | None = None


class LogsSubscribe(msgspec.Struct, frozen=True, kw_only=True, tag="logs-wanted"):
    """Requests these tasks' logs, to be sent to the manager at `address` on a `logs.publish` channel."""

    subscription: str
    address: str
    tasks: tuple[str, ...]
    stdout: bool = True
    stderr: bool = True
    follow: bool = False
    tail: int = -1
    since: int = 0
    timestamps: bool = False


class LogsUnsubscribe(msgspec.Struct, frozen=True, kw_only=True, tag="logs-done"):
    """Cancels a log subscription."""

    subscription: str


class DiagnoseRequest(msgspec.Struct, frozen=True, kw_only=True, tag="examine"):
    """Requests diagnostics of `networks` (all if empty), to be sent to `address` with `net.report`."""

    request_id: str = msgspec.field(name="examination")
    address: str
    networks: tuple[str, ...] = ()


class Ping(msgspec.Struct, frozen=True, kw_only=True, tag="ping"):
    """Asks the agent to prove at once that it still holds this session."""

    number: int


class TasksRequest(msgspec.Struct, frozen=True, kw_only=True, tag="tasks-wanted"):
    """Asks for the tasks that the node is running. Sent before `Welcome`, once after a restore."""


class StreamRequest(msgspec.Struct, frozen=True, kw_only=True, tag="stream"):
    """Requests a stream of `kind`, to be opened to the manager at `address` as a `stream.attach` channel."""

    stream: str
    address: str
    kind: str
    params: dict[str, Any] = {}
    """JSON values, whose meaning depends on `kind`."""


class Goodbye(msgspec.Struct, frozen=True, kw_only=True, tag="goodbye"):
    """Ends the session. `removed` means that the node is no longer a cluster member."""

    reason: str
    removed: bool = False


AgentMessage = (
    Heartbeat | Applied | StatusBatch | DescriptionUpdate | Pong | RunningTask | TunnelReport | FloatingReport
)
LeaderMessage = (
    Welcome
    | Assignments
    | Payloads
    | RouteCertificates
    | FloatingAssignments
    | NetworkUpdates
    | StatusAck
    | ClusterUpdate
    | LogsSubscribe
    | LogsUnsubscribe
    | LogSettings
    | DiagnoseRequest
    | Ping
    | TasksRequest
    | StreamRequest
    | Goodbye
)


def to_body(message: msgspec.Struct) -> dict[str, Any]:
    """Convert a message to a channel body."""
    body: dict[str, Any] = msgspec.to_builtins(message)
    return body


def decode_hello(body: Mapping[str, Any]) -> Hello:
    """Decode a `Hello`. Raises ValueError with the path of the invalid field."""
    hello: Hello = codec.decode_lenient(Hello, body)
    return hello


def decode_agent_message(body: Mapping[str, Any]) -> AgentMessage | None:
    """Decode a message from an agent, or return None if its type is unknown to this version.

    Raises ValueError with the path of the invalid field.
    """
    message: AgentMessage | None = (
        None if _is_unknown_type(body, _AGENT_TAGS) else codec.decode_lenient(AgentMessage, body)
    )
    return message


def decode_leader_message(body: Mapping[str, Any]) -> LeaderMessage | None:
    """Decode a message from the leader, like `decode_agent_message`."""
    message: LeaderMessage | None = (
        None if _is_unknown_type(body, _LEADER_TAGS) else codec.decode_lenient(LeaderMessage, body)
    )
    return message


def _tags(kinds: Any) -> frozenset[object]:
    return frozenset(kind.__struct_config__.tag for kind in get_args(kinds))


_AGENT_TAGS, _LEADER_TAGS = _tags(AgentMessage), _tags(LeaderMessage)


def _is_unknown_type(body: Mapping[str, Any], known: frozenset[object]) -> bool:
    kind = body.get("type")
    return isinstance(kind, str) and kind not in known

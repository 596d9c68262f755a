"""Messages between a node's agent and the leader's dispatcher, inside a `session` channel.

Each message is a tagged struct; `to_body`/`from_body` turn it into what a Channel carries and back, with
types checked. Assignments go down, statuses and beats go up.
What does not belong here: how they are sent (manager/dispatcher/dispatcher, agent/session).

The other side may run another version. It leaves out messages and fields that it does not know, so a new one
must do no harm where it is not heard; and a new message down is not numbered.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, get_args

import msgspec

from swarmpy.model import codec
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network_tables import TableDelta
from swarmpy.model.objects import Attachment, NodeDescription, Resource, TaskStatus


class NodeNetwork(msgspec.Struct, frozen=True, kw_only=True):
    """A task's attachment to a node-local network, which the agent creates in the Engine from `spec`."""

    id: str
    spec: str
    aliases: tuple[str, ...] = ()
    driver_opts: dict[str, str] = {}


class AssignedTask(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A task as its agent needs to know it."""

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
    """The stored observed state, so that an agent that lost its memory does not start a finished task."""
    networks: tuple[Attachment, ...] = ()
    """Its places in networks; their tables are sent before it."""
    generic: tuple[Resource, ...] = ()
    """What it has of the node's generic resources."""
    job: bool = False
    node_networks: tuple[NodeNetwork, ...] = ()

    @property
    def name(self) -> str:
        """The container's name."""
        return f"{self.service_name}.{self.slot or self.node_id}.{self.id}"


class ManagerPeer(msgspec.Struct, frozen=True):
    """A manager that an agent may talk to."""

    node_id: str
    address: str


# ---- up: agent to leader


class Hello(msgspec.Struct, frozen=True, kw_only=True, tag="hello"):
    """First message of a session (the channel's hello body)."""

    node_id: str
    description: NodeDescription
    address: str = ""
    """The node's own advertised address, "" to use the one seen on the connection."""


class Heartbeat(msgspec.Struct, frozen=True, kw_only=True, tag="beat"):
    """I live. `seq` is the last assignment sequence number applied; `lost`: underlay addresses of nodes that
    this one does not hear any more, for people to know."""

    seq: int
    unreachable: tuple[str, ...] = msgspec.field(default=(), name="lost")
    interval: float = msgspec.field(default=0.0, name="pace")
    """Seconds until the next beat; 0 from an older agent, which keeps to what its Welcome said."""


class Applied(msgspec.Struct, frozen=True, kw_only=True, tag="applied"):
    """The node's kernel is as all tables up to this sequence number say."""

    seq: int


class StatusBatch(msgspec.Struct, frozen=True, kw_only=True, tag="statuses"):
    """Latest status of each task that changed; acknowledged by number once committed."""

    number: int
    items: tuple[tuple[str, TaskStatus], ...]


class DescriptionUpdate(msgspec.Struct, frozen=True, kw_only=True, tag="describe"):
    """The node's description changed."""

    description: NodeDescription


# ---- down: leader to agent


class Welcome(msgspec.Struct, frozen=True, kw_only=True, tag="welcome"):
    """The session is accepted. `beat_seconds`: how often to beat."""

    heartbeat_seconds: float = msgspec.field(name="beat_seconds")
    node_role: str
    managers: tuple[ManagerPeer, ...]
    root_cert: str = ""
    role_version: int = msgspec.field(default=0, name="role_given")
    """As in Cluster."""
    probe_key: bytes = b""
    """With which nodes seal their questions to each other (pki/probe_key)."""


class Assignments(msgspec.Struct, frozen=True, kw_only=True, tag="assignments"):
    """Changes of what the node should run. `full`: forget everything else. Sequence numbers are
    consecutive within a session; a gap means: reconnect."""

    seq: int
    full: bool
    tasks: tuple[AssignedTask, ...]
    removed: tuple[str, ...] = ()
    more: bool = False
    """The next Assignments go on with it, and nothing is to be done before the last of them is there."""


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


class NetworkUpdates(msgspec.Struct, frozen=True, kw_only=True, tag="networks"):
    """Changes of the tables of the node's networks; `full`: forget all others. Numbered with Assignments."""

    seq: int
    full: bool
    deltas: tuple[TableDelta, ...]
    removed: tuple[str, ...] = ()


class StatusAck(msgspec.Struct, frozen=True, kw_only=True, tag="acknowledged"):
    """The Statuses message with this number is committed."""

    number: int


class ClusterUpdate(msgspec.Struct, frozen=True, kw_only=True, tag="cluster"):
    """The managers, this node's role (as it should be), the heartbeat period or the CA changed."""

    node_role: str
    managers: tuple[ManagerPeer, ...]
    role_version: int = msgspec.field(default=0, name="role_given")
    """By which word it has its role: objects.Node says more."""
    heartbeat_seconds: float = msgspec.field(default=0.0, name="beat_seconds")
    """How often to beat from now on; 0 from an older leader."""


class LogsSubscribe(msgspec.Struct, frozen=True, kw_only=True, tag="logs-wanted"):
    """Send the output of these tasks to the manager at `address`, on a `logs.publish` channel."""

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
    """Nobody reads that subscription any more."""

    subscription: str


class DiagnoseRequest(msgspec.Struct, frozen=True, kw_only=True, tag="examine"):
    """Look at your networks now (all of them where none is named), and report to the manager at `address`
    with `net.report`."""

    request_id: str = msgspec.field(name="examination")
    address: str
    networks: tuple[str, ...] = ()


class Goodbye(msgspec.Struct, frozen=True, kw_only=True, tag="goodbye"):
    """The leader ends the session: `removed` means that the node is no longer a member."""

    reason: str
    removed: bool = False


AgentMessage = Heartbeat | Applied | StatusBatch | DescriptionUpdate
LeaderMessage = (
    Welcome
    | Assignments
    | Payloads
    | NetworkUpdates
    | StatusAck
    | ClusterUpdate
    | LogsSubscribe
    | LogsUnsubscribe
    | DiagnoseRequest
    | Goodbye
)


def to_body(message: msgspec.Struct) -> dict[str, Any]:
    """The message as a mapping that a channel carries."""
    body: dict[str, Any] = msgspec.to_builtins(message)
    return body


def decode_hello(body: Mapping[str, Any]) -> Hello:
    """Decode a Hello. Raises ValueError with the path of what is wrong."""
    hello: Hello = codec.decode_lenient(Hello, body)
    return hello


def decode_agent_message(body: Mapping[str, Any]) -> AgentMessage | None:
    """Decode a message from an agent; None for a kind that only a later version knows. Raises ValueError with
    the path of what is wrong."""
    message: AgentMessage | None = (
        None if _is_unknown_type(body, _AGENT_TAGS) else codec.decode_lenient(AgentMessage, body)
    )
    return message


def decode_leader_message(body: Mapping[str, Any]) -> LeaderMessage | None:
    """Decode a message from the leader; otherwise as `up_from`."""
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

"""Nodes, with what they report about themselves."""

from collections.abc import Iterable

import msgspec

from swarmpy.model.codec import StrictStruct
from swarmpy.model.conditions import Condition, Incident, printable
from swarmpy.model.disks import DiskPressure
from swarmpy.model.lifecycle import MESSAGE_LEFT, NodeState, Role
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.model.network.paths import BrokenPath, PathVerdict
from swarmpy.model.network.tunnels import Tunnel
from swarmpy.model.objects.base import Object
from swarmpy.model.specs import NodeSpec, node_view
from swarmpy.model.storage import is_anonymous

MAX_FOREIGN_WRITERS = 256


class Resource(msgspec.Struct, frozen=True):
    """A generic resource of a node, or a task's part of it: `value` units, or the named ones in `names`."""

    kind: str
    value: int = 0
    names: tuple[str, ...] = ()

    @property
    def text(self) -> str:
        """The names, or else the number of units."""
        return ",".join(self.names) or str(self.value)


class DeviceAccess(msgspec.Struct, frozen=True, kw_only=True):
    """The devices and privileges that a node's daemon allows, and which of those devices exist."""

    privileged: bool = False
    patterns: tuple[str, ...] = ()
    """The values of `--allow-device`."""
    present: dict[str, str] = {}
    """The device files that match a pattern, each with its path after resolving symbolic links."""
    cdi: bool = False
    """Whether the Engine supports the Container Device Interface."""
    cdi_devices: tuple[str, ...] = ()
    """The CDI devices that match a pattern. Older Engines list none, so empty means unknown."""


class ReplicaSupport(msgspec.Struct, frozen=True, kw_only=True):
    """Whether a node can hold copies of replicated volumes."""

    problem: str = ""
    """Why the node cannot hold copies, and what to install."""
    has_copies: bool = False
    room: int | None = None
    """The bytes that a new copy could reserve, slightly overstated. None if that is not known."""
    file_system: str = ""
    """The type of the file system that holds its copies, or "" if that is not known."""


class StandbyImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image that a node was asked to keep for a failover."""

    key: str
    """The service and its image, as `image_copy_key` gives them."""
    name: str = ""
    """The image's name in the node's Engine, or "" if it is missing."""
    error: str = ""
    """Why it is missing."""


class ForeignWriter(msgspec.Struct, frozen=True, order=True, gc=False):
    """A running container that is not a task, and a volume or host path that it mounts writable."""

    source: str
    """The volume or path. It is "" for a Compose project's container that has no such mount, which is
    reported only to show that the project is running.
    """
    container: str
    project: str = ""
    """Its Compose project, if it has one."""


def bounded_writers(writers: Iterable[ForeignWriter]) -> tuple[ForeignWriter, ...]:
    """Return a report of bounded size, in printable text. Anonymous volumes are the first to be left out."""
    kept = sorted(set(writers), key=lambda one: (not one.source, is_anonymous(one.source), one))[
        :MAX_FOREIGN_WRITERS
    ]
    return tuple(ForeignWriter(*map(printable, msgspec.structs.astuple(one))) for one in kept)


class Liveness(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """What the leader has found out about a node's outages. Times are cluster time, in ns."""

    host_answers: bool | None = None
    """Whether the machine answered the last TCP probe. None while the node is ready, and before a result."""
    host_since: int = 0
    """When `host_answers` last changed."""
    may_serve: bool = False
    """Whether the resumable tasks of the node, which is down, may still get traffic."""
    losses: int = 0
    """How often the node has gone down unannounced, each time soon after the previous time."""
    lost_at: int = 0
    """When the node last went down unannounced."""


_NO_FINDINGS = Liveness()


class NodeDescription(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """A node's self-reported description. Memory is in bytes and CPU in nano-CPUs."""

    hostname: str = ""
    os: str = ""
    architecture: str = ""
    nano_cpus: int = 0
    memory_bytes: int = 0
    generic: tuple[Resource, ...] = ()
    engine_version: str = ""
    engine_labels: dict[str, str] = {}
    plugins: tuple[tuple[str, str], ...] = ()
    """(type, name): Volume, Network, Log, Authorization."""
    mtu: int = 0
    """MTU of the interface that carries VXLAN traffic; 0 if unknown."""
    problem: str = msgspec.field(default="", name="trouble")
    """Why the node cannot start tasks, such as an unresponsive Engine; "" if it can."""
    features: tuple[str, ...] = ()
    """Sorted kernel networking features, among: overlay, nftables, ipvs, encryption, sctp, ipv6."""
    swarmpy_version: str = ""
    """The daemon's version; "" if not reported."""
    feature_level: int = 0
    """The daemon's feature level; see plan/levels.py."""
    stalled: str = ""
    """Why its manager has stopped applying the Raft log, "" if it has not."""
    host: HostUsage | None = None
    """The ports, addresses and routes that the host uses apart from swarmpy; None if not reported."""
    devices: DeviceAccess | None = None
    """None if the node allows neither devices nor privileged tasks."""
    disk: DiskPressure | None = None
    """Set while a disk of the Engine or of swarmpy is filling up."""
    unconfirmed: bool = False
    """Whether the node has not reported its tasks since the cluster was restored. Only the leader sets it."""
    replication: ReplicaSupport | None = None
    """None for a node that knows no replicated volumes."""
    has_route_findings: bool = False
    """Whether its proxy has ejected a task or seen requests fail. The leader then asks for the details."""
    conditions: tuple[Condition, ...] = ()
    broken_paths: tuple[BrokenPath, ...] = ()
    """The overlay paths that fail the node's probes, including those to dead nodes."""
    path_verdict: PathVerdict | None = None
    """Set by the leader while any of `broken_paths` leads to a node that is alive."""
    incidents: tuple[Incident, ...] = ()
    """The latest of each kind since the agent started."""
    boot_id: str = ""
    """Changes with each boot of the machine."""
    started_at: int = 0
    """When the agent started, by the node's clock."""
    oom_kills: int = 0
    """How many processes the kernel had killed for lack of memory when the agent started."""
    liveness: Liveness | None = None
    """Like `unconfirmed`, only the leader sets it."""
    problem_since: int = 0
    """When the leader learned that the node has a `problem` (cluster time, ns)."""
    standby_images: tuple[StandbyImage, ...] = ()
    foreign_writers: tuple[ForeignWriter, ...] = ()

    def keeps_image(self, key: str) -> bool:
        """Return whether the node has the standby image with this key."""
        return any(one.key == key and one.name for one in self.standby_images)

    def condition(self, kind: str) -> Condition | None:
        """Return the node's condition of this kind, if it has one."""
        return next((one for one in self.conditions if one.kind == kind), None)

    @property
    def balancer(self) -> str:
        """The load balancer in use: ipvs, nftables, or "" if there is none."""
        return next((name for name in ("ipvs", "nftables") if name in self.features), "")


class NodeStatus(StrictStruct, frozen=True, kw_only=True, gc=False):
    """A node's status as seen by the leader. `since` is when the state began (cluster time, ns)."""

    state: NodeState = NodeState.UNKNOWN
    message: str = ""
    address: str = ""
    since: int = 0
    grace_until: int = msgspec.field(default=0, name="excused")
    """End of the grace period for an announced daemon restart (cluster time, ns). Missed heartbeats do not
    mark the node down before then.
    """
    extended_timeout: int = msgspec.field(default=0, name="patience")
    """Longer heartbeat timeout (ns) that applies because the node's host still answers probes."""

    @property
    def has_left(self) -> bool:
        """Whether the node has left the cluster, although it is still listed."""
        return self.message == MESSAGE_LEFT


class Node(Object, frozen=True, kw_only=True, tag="node"):
    """A cluster node. The spec holds the desired role and `role` the actual one."""

    spec: str = "{}"
    role: Role = Role.WORKER
    description: NodeDescription = NodeDescription()
    status: NodeStatus = NodeStatus()
    manager_address: str = ""
    """HOST:PORT of its RPC server while it is a Raft member; otherwise ""."""
    role_requested_at: int = msgspec.field(default=0, name="role_asked")
    """When the spec's role was set, in ns since the epoch. Identifies a role change, even across log
    epochs.
    """
    role_version: int = msgspec.field(default=0, name="role_given")
    """The `role_requested_at` of the change that produced the current `role`."""
    listen_port: int = 0
    """TCP port of its RPC server when it is a manager; 0 if unknown."""
    certificate: str = ""
    """The last certificate issued to the node (PEM)."""
    data_address: str = ""
    """VXLAN endpoint address; "" means `status.address`."""
    ingress: tuple[str, ...] = ()
    """The node's addresses (CIDR) on the ingress network, which receive routing mesh replies."""
    tunnel: Tunnel | None = None
    spec_version: int = 1
    """The version that clients see. Only a change of the spec raises it, so none of the node's own reports
    puts a client's update out of sequence.
    """
    rebooted_at: int = 0
    """When it first connected after its machine's last reboot (cluster time, ns); 0 if none was seen."""

    @property
    def view(self) -> NodeSpec:
        """Typed view of the spec."""
        return node_view(self.spec)

    @property
    def hostname(self) -> str:
        """The hostname, or the node ID if the hostname is unknown."""
        return self.description.hostname or self.id

    @property
    def liveness(self) -> Liveness:
        """What the leader has found out about the node's outages."""
        return self.description.liveness or _NO_FINDINGS

    @property
    def host_usage(self) -> HostUsage:
        """What the host uses apart from swarmpy; empty if the node does not report it."""
        return self.description.host or HostUsage()

    @property
    def vtep(self) -> str:
        """The address to which other nodes send VXLAN traffic for this node."""
        return self.tunnel_address or self.plain_vtep

    @property
    def plain_vtep(self) -> str:
        """The node's VXLAN address on the plain underlay."""
        return self.data_address or self.status.address

    @property
    def tunnel_address(self) -> str:
        """The node's address in the WireGuard tunnel, or "" unless that carries the overlays."""
        return self.tunnel.address if self.tunnel and self.tunnel.active else ""

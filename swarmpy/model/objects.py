"""The objects in the cluster state.

Objects are immutable; a change replaces the object. Each field has one writer: the user owns specs, the
leader owns `desired` and task states up to ASSIGNED, and the node's agent owns `status` from ACCEPTED on.

Data decided by managers derives from `StrictStruct`. Data reported by nodes does not: an older manager drops
unknown fields, and nodes report everything again to each new leader.
"""

from __future__ import annotations

from typing import Literal, get_args

import msgspec

from swarmpy.model.codec import StrictStruct
from swarmpy.model.disks import DiskPressure
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.network.host_usage import HostUsage
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.network.tunnels import Tunnel, UnderlayChange, WireGuard
from swarmpy.model.specs import (
    EndpointSpec,
    FileSpec,
    NetworkSpec,
    NodeSpec,
    Port,
    ServiceSpec,
    SwarmSpec,
    TaskTemplate,
    endpoint_view,
    file_view,
    network_view,
    node_view,
    service_view,
    swarm_view,
    template_view,
)


class Object(StrictStruct, frozen=True, kw_only=True, gc=False):
    """Base class of all objects.

    `version` is the Raft log index of the last write, and times are in ns since the epoch; all are set on
    apply. Objects cannot form cycles, so `gc=False` spares the garbage collector from scanning them.
    """

    id: str
    version: int = 0
    created_at: int = 0
    updated_at: int = 0


class RevokedNode(StrictStruct, frozen=True):
    """A removed node, whose certificates are rejected until they expire."""

    node_id: str
    until: int


class RootRotation(StrictStruct, frozen=True, kw_only=True):
    """A root CA rotation in progress; see plan/cluster/ca_rotation.py. Certificates and keys are PEM.

    The key, tokens and seed move into the cluster object when the last phase begins.
    """

    phase: Literal["trust", "issue", "retire"] = "trust"
    old_cert: str
    new_cert: str
    new_key: str = ""
    endorsement: bytes = b""
    """The old root's signature of `new_cert`, for hosts that join with a token that pins the old root."""
    worker_token: str = ""
    manager_token: str = ""
    network_seed: str = ""
    confirmed: tuple[str, ...] = ()
    """IDs of the nodes that have completed this phase."""


class AcmeAccount(StrictStruct, frozen=True, kw_only=True):
    """The ACME settings and account. They are not in the spec, where Docker's clients would drop them."""

    email: str = ""
    """The contact address. Giving one also accepts the CA's terms."""
    agreed: bool = False
    directory: str
    ca_bundle: str = ""
    """The roots (PEM) that verify the ACME server; "" for those of the leader's host."""
    dns_secret: str = ""
    """The name of the secret with the DNS provider for DNS-01."""
    self_check: bool = True
    revision: int = 0
    """Counts updates of the settings. Each ends the backoff of failed orders."""
    key: str = ""
    thumbprint: str = ""
    eab_kid: str = ""
    eab_key: str = ""
    """The external account binding's HMAC key (base64url)."""

    @property
    def enabled(self) -> bool:
        """Whether the CA's terms are accepted. No ACME server is contacted otherwise."""
        return self.agreed or bool(self.email)

    def __repr__(self) -> str:
        return f"AcmeAccount(directory={self.directory!r})"


class InternalCA(StrictStruct, frozen=True):
    """The root (PEM) that signs the certificates of routes with `tls=internal`."""

    cert: str
    key: str

    def __repr__(self) -> str:
        return "InternalCA()"


class ApiListener(StrictStruct, frozen=True, kw_only=True):
    """The managers' TLS listener for users, and the root (PEM) that their tokens pin. Port 0 is off."""

    port: int = 0
    cert: str
    key: str

    def __repr__(self) -> str:
        return f"ApiListener(port={self.port})"


class Repository(StrictStruct, frozen=True, kw_only=True):
    """A restic repository and its credentials; see model/restic.py. Keys and certificates are PEM."""

    location: str
    password: str
    env: dict[str, str] = {}
    ssh_key: str = ""
    known_hosts: str = ""
    ca_bundle: str = ""

    def __repr__(self) -> str:
        return f"Repository(location={self.location.rpartition('@')[2]!r})"

    @property
    def secrets(self) -> list[str]:
        """The values that no message may contain."""
        private = (value for name, value in self.env.items() if name != "AWS_DEFAULT_REGION")
        login = (
            self.location.rpartition("@")[0].rpartition(":")[2] if self.location.startswith("rest:") else ""
        )
        return [value for value in (self.password.strip(), login, *private) if value]


class SnapshotSettings(StrictStruct, frozen=True, kw_only=True):
    """Where and when snapshots are taken. Times are wall-clock ns."""

    repository: Repository
    schedule: str = ""
    """A cron expression or macro, or "" for snapshots on request only."""
    timezone: str = ""
    keep: dict[str, int] = {}
    """The retention policy, by rule. Without one, all snapshots are kept."""
    exclude: tuple[str, ...] = ()
    """Patterns for the names of volumes to leave out."""
    freeze_timeout: int = 0
    """In ns; 0 for the default."""
    command_timeout: int = 0
    """For a service's snapshot command, in ns; 0 for the default."""
    since: int = 0
    """When the schedule or the repository was last changed."""
    suspended: bool = False
    """Whether the cluster was restored. The original may still be using the repository."""
    verify_weeks: int = 0
    """In how many weekly parts the repository is read back; 0 for the default, -1 for never."""
    legacy_nodes: tuple[str, ...] | None = None
    """The IDs of the nodes with 0.3.0 that still get the credentials; None while all nodes do."""


class Cluster(Object, frozen=True, kw_only=True, tag="cluster"):
    """The singleton cluster object. Its `id` is the organization (O) of every node certificate."""

    spec: str = "{}"
    root_cert: str = ""
    root_key: str = ""
    """The CA's private key (PEM). The Raft journal and snapshots that contain it are encrypted at rest."""
    worker_token: str = ""
    manager_token: str = ""
    """The full join tokens (see pki/tokens.py)."""
    unlock_key: str = ""
    address_pools: tuple[str, ...] = ("10.0.0.0/8",)
    explicit_pools: bool = False
    """Whether `init` was given the pools. Only `init` sets it, so no node is too old to read it."""
    subnet_size: int = 24
    data_path_port: int = 4789
    network_keys: KeyRing = KeyRing()
    revoked: tuple[RevokedNode, ...] = ()
    longest_certificate_ns: int = 0
    """The longest node certificate lifetime configured before the current one, in ns."""
    feature_level: int = 0
    """The highest feature level that was ever used. A node below it cannot read the Raft log."""
    root_rotation: RootRotation | None = None
    volume_affinity: str = ""
    """The volume affinity if no label sets one; "" in a cluster from before 0.3.0. It is not in the spec,
    because some clients send a spec without its labels.
    """
    disk_threshold: int = 0
    log_rotation: bool = False
    """Like `disk_threshold`, off in a cluster from before 0.3.0. `plan.cluster.disk_settings` reads both."""
    ingress_isolation: bool = False
    """Off in a cluster from before 0.4.0. Read it with `plan.network.isolation`."""
    acme: AcmeAccount | None = None
    internal_ca: InternalCA | None = None
    api: ApiListener | None = None
    snapshots: SnapshotSettings | None = None
    wireguard: WireGuard | None = None
    underlay_change: UnderlayChange | None = None

    @property
    def view(self) -> SwarmSpec:
        """Typed view of the spec."""
        return swarm_view(self.spec)

    @property
    def active_unlock_key(self) -> str:
        """The unlock key, or "" if autolock is off. Version 0.1 could store a key without using it."""
        return self.unlock_key if self.unlock_key and self.view.encryption_config.auto_lock_managers else ""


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
    """Why it cannot, and what to install."""
    has_copies: bool = False
    room: int | None = None
    """The bytes that a new copy could reserve, slightly overstated. None if that is not known."""
    file_system: str = ""
    """The type of the file system that holds its copies, or "" if that is not known."""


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
    """The daemon's feature level. Read it with `plan.features.level_of`."""
    stalled: str = ""
    """Why its manager has stopped applying the Raft log, "" if it has not."""
    host: HostUsage | None = None
    """The ports, addresses and routes that the host uses apart from swarmpy; None if not reported."""
    devices: DeviceAccess | None = None
    """None if the node allows neither devices nor privileged tasks."""
    disk: DiskPressure | None = None
    """Set while a disk of the Engine or of swarmpy is filling up."""
    unconfirmed: bool = False
    """Whether the node has not reported its tasks since the cluster was restored. Only the leader sets it. It
    is part of the description so that older managers can read the node.
    """
    replication: ReplicaSupport | None = None
    """None for a node that knows no replicated volumes."""

    @property
    def balancer(self) -> str:
        """The load balancer in use: ipvs, nftables, or "" if there is none."""
        return next((name for name in ("ipvs", "nftables") if name in self.features), "")


class Subnet(StrictStruct, frozen=True, kw_only=True):
    """A network's subnet and its allocation settings.

    An empty `ip_range` means the whole subnet. `reserved` addresses are never allocated. `cursor` is the
    offset of the last allocated address, so that a freed address is not reused immediately.
    """

    subnet: str
    gateway: str
    ip_range: str = ""
    reserved: tuple[str, ...] = ()
    cursor: int = 0


class Network(Object, frozen=True, kw_only=True, tag="network"):
    """An overlay network. All its subnets share one VXLAN ID."""

    name: str
    spec: str = "{}"
    subnets: tuple[Subnet, ...] = ()
    vni: int = 0

    @property
    def view(self) -> NetworkSpec:
        """Typed view of the spec."""
        return network_view(self.spec)


class Vip(StrictStruct, frozen=True, gc=False):
    """A service's virtual IP on a network, in CIDR notation (10.0.1.2/24)."""

    network_id: str
    address: str


class Attachment(StrictStruct, frozen=True, kw_only=True, gc=False):
    """A task's attachment to a network.

    `addresses` are in CIDR notation, IPv4 first, and fixed for the task's lifetime. `aliases` are DNS names
    in addition to the service's.
    """

    network_id: str
    addresses: tuple[str, ...] = ()
    aliases: tuple[str, ...] = ()
    driver_opts: dict[str, str] = {}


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

    @property
    def view(self) -> NodeSpec:
        """Typed view of the spec."""
        return node_view(self.spec)

    @property
    def hostname(self) -> str:
        """The hostname, or the node ID if the hostname is unknown."""
        return self.description.hostname or self.id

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


class UpdateStatus(StrictStruct, frozen=True, kw_only=True):
    """The progress of a service update.

    `state` is updating, paused, completed, rollback_started, rollback_paused or rollback_completed.
    """

    state: str
    started_at: int
    completed_at: int = 0
    message: str = ""
    by_user: bool = False
    """Whether `service pause` paused it, and not a failure."""


class AutoscaleDecision(StrictStruct, frozen=True, kw_only=True):
    """A change of the replica count by the autoscaler. `at` is cluster time in ns."""

    at: int
    old: int
    new: int
    reason: str = ""


class AutoscaleStatus(StrictStruct, frozen=True, kw_only=True):
    """What the autoscaler last did about a service.

    `state` is active, paused or limited, or "" before the first evaluation. `reason` explains the last two.
    """

    state: str = ""
    reason: str = ""
    since: int = 0
    decisions: tuple[AutoscaleDecision, ...] = ()
    """The latest decisions, oldest first."""
    base_version: int = 0
    """The service's version since which only the autoscaler has changed its spec; 0 for the current one."""

    @property
    def scaled_at(self) -> int:
        """When the autoscaler last changed the count, or 0."""
        return self.decisions[-1].at if self.decisions else 0


class JobRun(StrictStruct, frozen=True, kw_only=True):
    """One run of a scheduled job. Times are wall-clock time in ns, or 0; a manual run has no `scheduled_at`.

    `state` is queued, running, succeeded, failed, replaced or skipped.
    """

    number: int
    state: str
    iteration: int = 0
    """The `spec_version` of its tasks, or 0 if it has not started."""
    scheduled_at: int = 0
    started_at: int = 0
    ended_at: int = 0
    reason: str = ""


class JobRuns(StrictStruct, frozen=True, kw_only=True):
    """The runs of a scheduled job. Times are wall-clock time in ns, or 0 for none."""

    due: int = 0
    """The first scheduled time that has not been handled."""
    history: tuple[JobRun, ...] = ()
    """The retained runs, oldest first."""
    last_success: int = 0
    clock_offset: int = 0
    """The leader's wall clock minus cluster time, in ns; see plan/cron/clock.py."""


RUN_ACTIVE, RUN_ENDED = "active", "ended"
"""Values of `Task.run_state`."""
PULL_LABEL = "io.swarmpy.pull-only"
"""Task label: the task only fetches an update's image, and is never started."""
PULLED_ON_LABEL = "io.swarmpy.pulled-on"
"""Task label: the ID of the node that has fetched the task's image, which the scheduler prefers."""
ADOPTED_LABEL = "io.swarmpy.adopted"
"""Task label: the task was started after the backup that the cluster was restored from."""
ADOPTED, KEPT, RELEASED = "current", "kept", "released"
"""Its values: the task matches its service, is to be replaced but still serves, or may stop."""


class RebalanceMove(StrictStruct, frozen=True, kw_only=True):
    """The planned move of a task from one node to another. `order` is its place among all moves of the
    request. `done` is set when the rebalance ends.
    """

    order: int
    slot: int
    task: str
    source: str
    target: str
    done: bool = False


class RebalanceStatus(StrictStruct, frozen=True, kw_only=True):
    """A service's running or last rebalance, planned for its `spec_version` and `replicas` at the time.

    `state` is running, completed, failed or cancelled. `message` explains the last two.
    """

    spec_version: int
    replicas: int
    moves: tuple[RebalanceMove, ...]
    state: str = ""
    message: str = ""
    started_at: int = 0
    completed_at: int = 0


class DependencyHold(StrictStruct, frozen=True, kw_only=True):
    """A first start or an update that waits for the service's dependencies. `since` is cluster time in ns."""

    since: int
    spec: str = ""
    """The spec of a held update; "" for a first start."""
    spec_version: int = 0
    auth: str = ""
    skip_canary: bool = False


class VersionFigures(StrictStruct, frozen=True, kw_only=True):
    """What the proxies counted for one version of a service. `errors` are 5xx answers and failed requests."""

    requests: int = 0
    errors: int = 0
    latency_ms: float = 0.0
    """The p95; 0 if unknown."""


CanaryAction = Literal["start", "step", "pause", "resume", "promote", "abort", "replace"]


class CanaryDecision(StrictStruct, frozen=True, kw_only=True):
    """Something that happened to a canary, at cluster time `at` (ns) and with `percent` of the traffic."""

    at: int
    action: CanaryAction
    percent: int = 0
    reason: str = ""


class Canary(StrictStruct, frozen=True, kw_only=True):
    """A service's running or last canary: an update that runs as extra tasks beside the stable ones."""

    spec_version: int
    """That of its tasks, and of the service once it is promoted."""
    steps: str
    """The value of the label that it follows."""
    state: Literal["running", "paused", "promoted", "aborted", "replaced"] = "running"
    spec: str = ""
    """The candidate spec; "" once the canary has ended."""
    auth: str = ""
    step: int = 0
    """The index of the current step."""
    step_started_at: int = 0
    """When the step's tasks all ran and its share took effect (cluster time, ns); 0 until then."""
    percent: int = 0
    """The share of the traffic that its tasks get now."""
    started_at: int = 0
    ended_at: int = 0
    reason: str = ""
    """What the step is waiting for, or why the canary ended."""
    advanced_because: str = ""
    """Why the previous step ended."""
    stable: VersionFigures = VersionFigures()
    candidate: VersionFigures = VersionFigures()
    """The figures of the current step, as last recorded."""
    decisions: tuple[CanaryDecision, ...] = ()
    """The latest decisions, oldest first."""
    base_version: int = 0
    """The service's version since which only this canary's progress has changed; 0 for the current one."""

    @property
    def active(self) -> bool:
        """Whether it has not ended."""
        return bool(self.spec)

    def includes(self, task: Task) -> bool:
        """Return whether the task is on the candidate's side of the traffic split."""
        return self.active and task.is_canary and task.spec_version == self.spec_version


class TrafficCheck(StrictStruct, frozen=True, kw_only=True):
    """The comparison of an update's requests with the previous version's; see plan/traffic/updates.py."""

    spec_version: int
    started_at: int
    """That of the update."""
    state: Literal["judging", "passed", "worsened"] = "judging"
    """The update does not complete while it is `judging`. One that has `worsened` could no longer fail."""
    since: int = 0
    """When this was recorded (cluster time, ns)."""
    requests: int = 0
    failures: int = 0
    waiting: int = 0
    """The previous version's figures."""
    reason: str = ""
    """Why the update is suspected, or how it has worsened."""
    release: int = 0
    """The number of the stack's release that made the update."""
    base_version: int = 0
    """The service's version since which only this has changed, if it is the service's last change."""


class AllocatedPort(Port, frozen=True, forbid_unknown_fields=True):
    """A port as allocated to a service. Unlike a port in a spec, it rejects unknown fields."""


SharingReason = Literal["label", "writer", "replicas"]
"""The affinity `shared`, another service that writes to the volume, or several replicas now or earlier."""


class SharedVolume(StrictStruct, frozen=True, gc=False):
    """A volume that a service's tasks use together, on one node."""

    name: str
    reason: SharingReason


class Service(Object, frozen=True, kw_only=True, tag="service"):
    """A service.

    `spec_version` is the version at which the task template last changed; tasks with an older one are dirty.
    `auth` is the X-Registry-Auth value and is never returned.
    """

    name: str
    spec: str
    spec_version: int = 0
    auth: str = ""
    previous_spec: str = ""
    previous_spec_version: int = 0
    previous_auth: str = ""
    update: UpdateStatus | None = None
    vips: tuple[Vip, ...] = ()
    """Virtual IPs, in the order of the service's networks."""
    ports: tuple[AllocatedPort, ...] = ()
    """Published ports, with values that the spec left unset allocated."""
    last_execution: int = 0
    """When a job's current iteration began (cluster time, ns). Its number is `spec_version`."""
    autoscale: AutoscaleStatus | None = None
    runs: JobRuns | None = None
    """Set for a scheduled job, which has live tasks only during a run."""
    rebalance: RebalanceStatus | None = None
    restart_version: int = 0
    """The `spec_version` that the last `service restart` made. If it fails, it is never rolled back."""
    held: DependencyHold | None = None
    rolled_back_at: int = 0
    """When it was rolled back while held services waited for it (cluster time, ns); 0 after an update."""
    canary: Canary | None = None
    shared_volumes: tuple[SharedVolume, ...] = ()
    """Sorted by name; see plan/volumes/inference.py."""
    traffic_check: TrafficCheck | None = None

    @property
    def view(self) -> ServiceSpec:
        """Typed view of the spec."""
        return service_view(self.spec)

    @property
    def shared_names(self) -> frozenset[str]:
        """The names of `shared_volumes`."""
        return frozenset(item.name for item in self.shared_volumes)

    @property
    def update_order(self) -> str:
        """The effective order of updates and drains. The spec alone does not tell."""
        return self.view.order_of(self.view.update_config, self.shared_names)

    @property
    def rollback_order(self) -> str:
        """The effective order of rollbacks."""
        return self.view.order_of(self.view.rollback_config, self.shared_names)

    @property
    def active_canary(self) -> Canary | None:
        """The canary, unless it has ended."""
        return self.canary if self.canary is not None and self.canary.active else None

    @property
    def awaits_verdict(self) -> bool:
        """Whether its update in progress may not complete until its requests have been judged."""
        check = self.traffic_check
        update = self.update
        if check is None or update is None or (check.state, update.state) != ("judging", "updating"):
            return False
        return (check.spec_version, check.started_at) == (self.spec_version, update.started_at)

    @property
    def unjudged_version(self) -> int:
        """Its version before the latest verdicts, which change nothing that clients send."""
        check = self.traffic_check
        is_last = check is not None and (check.since, check.spec_version) == (
            self.updated_at,
            self.spec_version,
        )
        return check.base_version if check and is_last else self.version

    @property
    def awaits_start(self) -> bool:
        """Whether its first start is held, so that it must have no tasks."""
        return self.held is not None and not self.held.spec

    @property
    def requested(self) -> Service:
        """The service as clients see it: with a held update or a canary's candidate as its spec, and the
        released spec before it. A service never has both.
        """
        latest: DependencyHold | Canary
        if self.held is not None and self.held.spec:
            latest = self.held
            since = self.held.since
            message = "update waiting for dependencies"
        elif self.canary is not None and self.canary.active:
            latest = self.canary
            since = self.canary.started_at
            message = f"canary {self.canary.state} with {self.canary.percent}% of the traffic"
        else:
            return self
        return msgspec.structs.replace(
            self,
            spec=latest.spec,
            spec_version=latest.spec_version,
            auth=latest.auth,
            previous_spec=self.spec,
            previous_spec_version=self.spec_version,
            previous_auth=self.auth,
            update=UpdateStatus(state="updating", started_at=since, message=message),
        )


class PortStatus(msgspec.Struct, frozen=True):
    """A host port that the Engine published for a container."""

    protocol: str
    target: int
    published: int


class TaskStatus(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, gc=False):
    """A task's last observed status. `at` is when the state was reached; `err` is shown to the user."""

    state: TaskState = TaskState.NEW
    at: int = 0
    message: str = "created"
    err: str = ""
    container_id: str = ""
    pid: int = 0
    exit_code: int = 0
    ports: tuple[PortStatus, ...] = ()
    image_volumes: tuple[str, ...] = ()
    """Paths of the running container's volumes that only its image declares."""
    exposed_ports: tuple[int, ...] = ()
    """The TCP ports that the running container exposes. If there is one, it is the default for routes."""
    unlimited_logs: bool = False
    """Whether the running container's log file is never rotated."""
    answers: tuple[tuple[str, int], ...] = ()
    """By route, the lowest HTTP status with which it has answered a readiness probe."""
    reusable_volumes: tuple[tuple[str, str], ...] = ()
    """(path, volume name) for those of `image_volumes` at which the image has no files."""
    covered_volumes: tuple[str, ...] = ()
    """Paths at which the container's image declares a volume, and the task mounts one."""
    missing_volumes: tuple[str, ...] = ()
    """The volumes for lack of which no container was created."""


class OneOff(StrictStruct, frozen=True, kw_only=True, gc=False):
    """What a task of `swarmpy run` has beyond other tasks."""

    service: str
    """The ID of the service that it was made from."""
    until: int
    """When it is removed unless its client renews it (cluster time, ns)."""
    hold: bool = False
    """Whether it may stop the tasks that use its single-writer volumes."""
    delivered: bool = False
    """Whether all its output was sent to the client."""


class Task(Object, frozen=True, kw_only=True, tag="task"):
    """One run of one slot of a service.

    `id`, `service_id` and `slot` never change, nor does `node_id` once set. `slot` is 0 for global services,
    whose tasks are identified by node.
    """

    service_id: str
    service_name: str
    slot: int = 0
    node_id: str = ""
    template: str = "{}"
    """The TaskTemplate that the task runs, as JSON."""
    endpoint: str = "{}"
    """The EndpointSpec that the task was created with, as JSON."""
    spec_version: int = 0
    """The service's `spec_version` when the task was created."""
    auth: str = ""
    desired: TaskState = TaskState.RUNNING
    status: TaskStatus = TaskStatus()
    state_since: int = 0
    """When `status.state` last changed (cluster time, ns). `status.at` uses the node's clock."""
    ran_for: int = 0
    """How long the task ran, in ns; 0 until it terminates, or if it never ran."""
    not_before: int = 0
    """End of the restart delay (cluster time, ns), until which the desired state is READY; 0 for no delay."""
    replaces: str = ""
    """ID of the task that this one replaces and waits for to stop; "" if none."""
    labels: dict[str, str] = {}
    networks: tuple[Attachment, ...] = ()
    """Network attachments in template order, with the ingress network last."""
    generic: tuple[Resource, ...] = ()
    """Generic resources assigned by the scheduler."""
    job: str = ""
    """The mode of its service if that is a job. A job's task is stored with the desired state RUNNING, which
    the API shows as "complete"."""
    run_state: str = ""
    """For a scheduled job, whether the task's run is active or has ended. An ended one occupies no slot."""
    volumes_recorded: bool = False
    """Whether the task has run and its named volumes were entered in `Volume` objects."""
    after_hold: bool = False
    """Whether it replaces a task that a volume hold stopped. It follows the volume, whatever its affinity."""
    volumes_surveyed: bool = False
    """Whether the nodes have been asked which of them has its volumes."""
    one_off: OneOff | None = None
    """Set for a one-off command. `service_id` is then its own ID, so it gets no replacement or traffic."""

    @property
    def source_id(self) -> str:
        """The ID of the service whose labels and permissions apply to it."""
        return self.one_off.service if self.one_off else self.service_id

    @property
    def slot_key(self) -> int | str:
        """The key shared by a task and its replacements: a number from 1, or the node ID in the global modes.
        The slots of a replicated job begin at 0, as in Swarm.
        """
        return self.slot + 1 if self.job == "replicated-job" else self.slot or self.node_id

    @property
    def is_canary(self) -> bool:
        """Whether it is an extra task of a canary. These have slots that no replica can have."""
        return self.slot > MAX_REPLICAS

    @property
    def only_pulls(self) -> bool:
        """Whether it only fetches an update's image (see `plan.orchestrator.update_pull`)."""
        return PULL_LABEL in self.labels

    @property
    def kept(self) -> bool:
        """Whether it goes on serving, whatever its desired state, until its replacement can run."""
        return self.labels.get(ADOPTED_LABEL) == KEPT and self.status.state is TaskState.RUNNING

    @property
    def view(self) -> TaskTemplate:
        """Typed view of the template."""
        return template_view(self.template)

    @property
    def endpoint_view(self) -> EndpointSpec:
        """Typed view of the endpoint spec."""
        return endpoint_view(self.endpoint)

    @property
    def name(self) -> str:
        """The container name: SERVICE.SLOT.ID, or SERVICE.NODEID.ID if there is no slot."""
        return f"{self.service_name}.{self.slot or self.node_id}.{self.id}"


class StandaloneContainer(Object, frozen=True, kw_only=True, tag="guest"):
    """A user-created container on attachable networks: in Swarm, a task with the "attachment" runtime.

    It keeps its attachments until it is disconnected or removed. `node_id` never changes.
    """

    node_id: str
    name: str = ""
    """The container's name. Like `container_id`, it is "" until known."""
    container_id: str = ""
    hostname: str = ""
    networks: tuple[Attachment, ...] = ()
    """Network attachments, sorted by network ID; never empty."""


class StoredFile(Object, frozen=True, kw_only=True):
    """One revision of a secret or config. Its content never changes: new content is a new object with the
    same name, a new ID and the next revision, so that a rollback finds the old content under the old ID."""

    name: str = ""
    spec: str = "{}"
    data: bytes = b""
    revision: int = 0

    def __repr__(self) -> str:
        return f"{type(self).__name__}(id={self.id!r}, name={self.name!r}, revision={self.revision})"

    @property
    def view(self) -> FileSpec:
        """Typed view of the spec, without the data."""
        return file_view(self.spec)


class Secret(StoredFile, frozen=True, kw_only=True, tag="secret"):
    """A secret. Its data leaves the managers only for nodes whose tasks use it."""


class Config(StoredFile, frozen=True, kw_only=True, tag="config"):
    """A config. The API returns its data."""


class VolumeUser(StrictStruct, frozen=True, order=True, gc=False):
    """A slot that keeps data in a volume. `slot` is its key, or 0 in the global modes.

    `service` is a name, so that the data is found again after the service is removed and created again.
    """

    service: str
    slot: int = 0

    @property
    def name(self) -> str:
        """SERVICE.SLOT, or SERVICE in the global modes."""
        return f"{self.service}.{self.slot}" if self.slot else self.service


class ImageVolume(StrictStruct, frozen=True, gc=False):
    """A path at which the image of a service, by name, declares a volume."""

    service: str
    path: str


class VolumeHold(StrictStruct, frozen=True, gc=False):
    """A lease that keeps tasks off a volume until it is released or `until` (cluster time, ns)."""

    holder: str
    until: int
    reason: str = ""


MovePhase = Literal["queued", "copying", "stopping", "finishing", "committing", "failed"]
"""The steps of a volume move. Its tasks run until `stopping`."""


class VolumeMove(StrictStruct, frozen=True, kw_only=True):
    """A move that the leader carries out. Each volume that takes part has it, on the source node."""

    id: str
    target: str
    """A node ID."""
    requested: bool = False
    """Whether a user asked for it. Otherwise a planner did, and tries again if it fails."""
    overwrite: bool = False
    phase: MovePhase = "queued"
    since: int = 0
    """When the phase began (cluster time, ns)."""
    copied: int = 0
    total: int = 0
    """Bytes processed in this phase, and the size of all volumes that take part."""
    fallback: str = ""
    """Why nothing is copied before the tasks stop, or ""."""
    error: str = ""
    error_code: str = ""
    """The last failure, and the name of its class in model/errors.py."""
    failed_on: tuple[str, ...] = ()
    """The targets of the latest attempts that failed, oldest first."""


RestorePhase = Literal["queued", "copying", "committing", "failed"]


class VolumeRestore(StrictStruct, frozen=True, kw_only=True):
    """A restore from a snapshot that the leader carries out. It is part of the copy whose place it takes."""

    id: str
    snapshot: str
    """restic's ID of the snapshot."""
    taken_at: int
    labels: dict[str, str] = {}
    """The labels of the restored volume."""
    target: str = ""
    """A node ID, or "" until a node can take the volume."""
    name: str = ""
    """The volume's name on the target. A template may make it depend on the node."""
    requested: bool = False
    """Whether a user asked for it. Otherwise it is part of a cluster's restore, and never gives up."""
    overwrite: bool = False
    phase: RestorePhase = "queued"
    since: int = 0
    """When the phase began (cluster time, ns)."""
    written: bool = False
    """Whether an attempt may have put the data in place on the target, so that the next may replace it."""
    copied: int = 0
    total: int = 0
    error: str = ""
    error_code: str = ""
    """The last failure or why there is no target, and the name of its class in model/errors.py."""
    failed_on: tuple[str, ...] = ()
    """The targets of the latest attempts that failed, oldest first."""
    directory: str = ""
    """Where the snapshot is, as in `SavedVolume`."""


class Volume(Object, frozen=True, kw_only=True, tag="volume"):
    """What the cluster knows about a named volume on one node. The Engine knows whether it still exists."""

    name: str
    node_id: str
    node_name: str = ""
    """The node's hostname, for messages after the node is removed."""
    driver: str = "local"
    options: dict[str, str] = {}
    """The driver options of its first use. The Engine ignores those of later mounts."""
    users: tuple[VolumeUser, ...] = ()
    """The slots whose current data it holds, sorted. Shared storage has none."""
    left_by: tuple[VolumeUser, ...] = ()
    """The slots that went on to run on another node without this data, sorted."""
    moved_to: str = ""
    """ID of the node that the data was moved to, which makes this a stale copy."""
    unclaimed: bool = False
    """Whether it was imported or moved here and no task has used it yet."""
    hold: VolumeHold | None = None
    provisional: bool = False
    """Whether the object exists only for its hold or its restore, and is deleted with them."""
    resumed: bool = False
    """Whether it was an old copy when a slot left its current data elsewhere and started on it."""
    move: VolumeMove | None = None
    found: bool = False
    """Whether a survey found it on the node, and no task has used it since."""
    single_writers: tuple[VolumeUser, ...] = ()
    """The users that wrote to it as their service's only replica, sorted. Scaling up does not end that."""
    unwritten: bool = False
    """Whether it was created for a read-only mount, and no task has mounted it read-write since."""
    restored_from: int = 0
    """After a restore, the cluster time (ns) up to which this is right; 0 once its node confirms it."""
    restore: VolumeRestore | None = None
    restored_by: str = ""
    """The ID of the last `VolumeRestore` that filled it."""
    used_until: int = 0
    """For an old copy, the cluster time (ns) until which it was the current one; 0 if that is unknown."""
    earlier_nodes: tuple[str, ...] = ()
    """The IDs of the last nodes that had its data before a move or a restore."""
    dismissed: bool = False
    """Whether a user has chosen another copy since a slot last left this one."""
    missing: bool = False
    """Whether it has disappeared from its node's Engine, with data that tasks need."""
    kept_for: ImageVolume | None = None
    """Set if only an image declares it; see plan/volumes/kept.py."""


ReplicaState = Literal["", "connecting", "syncing", "failed", "unverified"]
"""A copy is unverified if both are listed as current, and only the other can tell whether it still is."""


class Replica(StrictStruct, frozen=True, kw_only=True):
    """One copy of a replicated volume. Times are cluster time in ns."""

    id: str
    node_id: str
    node_name: str = ""
    current: bool = False
    """Whether it has every confirmed write."""
    current_until: int = 0
    """For a stale copy, when it was last current, or 0."""
    incomplete: bool = False
    """Whether it is new or the target of an unfinished resync, and so holds no usable files."""
    away_since: int = 0
    """Since when it could not have taken over and has not been catching up, or 0."""
    replaces_plain: bool = False
    """Whether the node's plain volume of that name is an earlier form of this one, and may be deleted."""
    reserved: int = 0
    state: ReplicaState = ""
    progress: int = 0
    """The percentage of a resync that is done."""
    error: str = ""


ReplicationPhase = Literal["converting", "replicated", "reverting", "retired", "removed"]
ReplicationStep = Literal["", "copying", "stopping", "finishing", "fencing"]


class ReplicatedVolume(Object, frozen=True, kw_only=True, tag="replicated-volume"):
    """A volume with two synchronous copies; see docs/design/replication.md. Sizes are in bytes."""

    name: str
    size: int
    declared: int = 0
    """The size that the services' labels last asked for."""
    labels: dict[str, str] = {}
    """Those of the Engine's volume."""
    phase: ReplicationPhase = "converting"
    step: ReplicationStep = ""
    """The progress of a conversion, a switchover or a failover."""
    since: int = 0
    """When the step began (cluster time, ns)."""
    epoch: int = 0
    """Rises with every decision. Only reports of the present epoch count."""
    copies: tuple[Replica, ...] = ()
    """The primary, and then the secondary."""
    discarded: tuple[Replica, ...] = ()
    """The copies that their nodes have yet to delete."""
    port: int = 0
    secret: str = ""
    grant: str = ""
    """The isolation in which the primary may confirm writes alone."""
    forced: bool = False
    """Whether a user has chosen the primary, which has not served since."""
    unconfirmed: bool = False
    """Whether this comes from a backup, and the nodes may know of later epochs."""
    serving: bool = False
    """Whether the primary is mounted."""
    capacity: int = 0
    """The size that the file system has been grown to. The conversion after a restore inherits it."""
    used_percent: int = 0
    error: str = ""
    failed_at: int = 0
    """Why and when (cluster time, ns) the last conversion or switchover failed, or found no node."""
    failed_on: tuple[str, ...] = ()
    """The IDs of the last nodes that could not make a copy, oldest first."""

    def __repr__(self) -> str:
        return f"ReplicatedVolume(name={self.name!r}, phase={self.phase!r}, epoch={self.epoch})"

    @property
    def is_active(self) -> bool:
        """Whether tasks use the copies."""
        return self.phase in ("replicated", "reverting")

    @property
    def has_served(self) -> bool:
        """Whether tasks use the copies, or used those that a restore or an import has replaced."""
        return self.is_active or self.capacity > 0

    @property
    def is_live(self) -> bool:
        """Whether it has the name. Only one replicated volume at a time does."""
        return self.phase not in ("retired", "removed")

    @property
    def node_id(self) -> str:
        """The ID of the primary's node, or ""."""
        return self.copies[0].node_id if self.copies else ""

    @property
    def secondary(self) -> Replica | None:
        """The copy that is not the primary."""
        return self.copies[1] if len(self.copies) > 1 else None


class Blob(StrictStruct, frozen=True, gc=False):
    """An image's configuration or one of its layers. `digest` and `size` are those of the stored bytes."""

    digest: str
    size: int
    compression: str = ""


class Variant(StrictStruct, frozen=True, gc=False):
    """The pushed image `id`, as the part of a multi-platform image that is for `platform`."""

    platform: str
    id: str


class Image(Object, frozen=True, kw_only=True, tag="image"):
    """A pushed image, whose blobs the managers store. `id` is the SHA-256 of its configuration, in hex.

    A multi-platform image has no blobs. Its `variants` are other images, and `id` is that list's hash.
    """

    name: str = ""
    """The NAME:TAG of its last push, for messages."""
    tags: tuple[str, ...] = ()
    """The names that refer to it now, sorted. A push of another image takes a name away."""
    os: str = ""
    architecture: str = ""
    config_size: int = 0
    layers: tuple[Blob, ...] = ()
    variants: tuple[Variant, ...] = ()
    pushed_for: dict[str, str] = {}
    """By repository, the stack whose deployer pushed it under that name; see plan/access/boundaries.py."""
    used_by: str = ""
    """The name of a service that uses it, or was the last to."""
    unused_since: int = 0
    """When it was found to be of no more use (cluster time, ns), or 0; see features/disks/plan/needs.py."""
    built_from: dict[str, str] = {}
    """Hashes of the inputs from which a followed stack built it; see features/git/plan/reuse.py."""

    @property
    def digest(self) -> str:
        """The image ID as Docker writes it."""
        return f"sha256:{self.id}"

    @property
    def config(self) -> Blob:
        """The configuration."""
        return Blob(self.digest, self.config_size)

    @property
    def blobs(self) -> tuple[Blob, ...]:
        """The configuration and the layers."""
        return () if self.variants else (self.config, *self.layers)


class OrderFailure(StrictStruct, frozen=True, kw_only=True):
    """Why the last attempt to get a certificate failed."""

    message: str
    at: int
    checks: int = 0
    """Consecutive failures of the self-check, which does not involve the CA; 0 if the order itself failed."""
    orders: int = 0
    """Failures of orders since the last certificate."""
    blocked_until: int = 0
    """The CA's `Retry-After`."""
    settings: str = ""
    """Identifies the settings of the attempt."""


class Certificate(Object, frozen=True, kw_only=True, tag="certificate"):
    """A host's certificate from one issuer, and the progress of getting the next. Times are wall-clock ns.

    `issuer` is an ACME directory's URL, `internal`, or `secret:NAME`. Chains and keys are PEM.
    """

    host: str
    issuer: str
    chain: str = ""
    key: str = ""
    not_before: int = 0
    not_after: int = 0
    received_at: int = 0
    source: str = ""
    """The ID of the secret's revision that was last read."""
    suggested_renewal: int = 0
    """The renewal time from the CA's renewal information (ARI), or 0."""
    suggested_at: int = 0
    """When the CA was last asked for it."""
    order: str = ""
    """The URL of the open ACME order, which any leader can continue."""
    order_key: str = ""
    ordered_at: tuple[int, ...] = ()
    """When recent orders were placed. Committed before each request, so that limits hold across leaders."""
    failure: OrderFailure | None = None

    def __repr__(self) -> str:
        return f"Certificate(host={self.host!r}, issuer={self.issuer!r})"


class Credential(StrictStruct, frozen=True):
    """The SHA-256 (hex) of a user's token or client certificate. A rotation sets `expires_at`."""

    digest: str
    expires_at: int = 0


UserRole = Literal["viewer", "deployer", "admin"]


class User(Object, frozen=True, kw_only=True, tag="user"):
    """Someone who may use the managers' TLS listener. Expiry is in wall-clock ns, and 0 means never."""

    name: str
    role: UserRole
    stacks: tuple[str, ...] = ()
    """The stacks that the role applies to. For a viewer, none means all."""
    grants: tuple[str, ...] = ()
    expires_at: int = 0
    credentials: tuple[Credential, ...] = ()
    hosts: tuple[str, ...] = ()
    """The hosts that its docker contexts dial, which the managers' certificates must name."""


class StackGrants(Object, frozen=True, kw_only=True, tag="grant"):
    """What a stack's deployers may use beyond the default; see model/grants.py. `id` is the stack's name."""

    grants: tuple[str, ...]
    """Normalized and sorted; never empty."""


class ReleaseSpec(Object, frozen=True, kw_only=True, tag="release-spec"):
    """The spec of a service or network as releases keep it. `id` is its hash, so releases share it."""

    stack: str
    kind: Literal["service", "network"]
    name: str
    data: bytes
    """The spec, compressed; see plan/releases/specs.py."""
    auth: str = ""
    image: str = ""
    pushed_image: str = ""
    """The ID of the `Image`, if the image was pushed to the cluster."""
    files: tuple[str, ...] = ()
    """The IDs of its secrets and configs."""
    container: str = ""
    """A hash of the container's settings."""


ReleaseState = Literal["running", "succeeded", "failed", "superseded"]


class Override(StrictStruct, frozen=True, kw_only=True):
    """A manual change to a service of a followed stack that outlasts commits."""

    service: str
    kind: Literal["maintenance", "stopped", "suspended"]
    route: str = ""
    """The address of the route that shows the maintenance page."""
    replicas: int = 0
    """The count that a stopped service has in its file."""


class Release(Object, frozen=True, kw_only=True, tag="release"):
    """A numbered change to a stack. `source` is deploy, rollback, api (any other request), or existing (the
    stack as it was before its first recorded change).
    """

    stack: str
    number: int = 0
    source: str = ""
    author: str = ""
    user_id: str = ""
    """The user whose permissions apply to its steps; "" if it came from a local socket."""
    process: str = ""
    """The node and process that sent the requests of an api release."""
    message: str = ""
    commit: str = ""
    dirty: bool = False
    atomic: bool = False
    restores: int = 0
    """The number of the release that a rollback returns to."""
    specs: tuple[str, ...] = ()
    """The `ReleaseSpec` IDs of the whole stack. Empty while steps remain, and if the stack is too large."""
    changed: tuple[str, ...] = ()
    """The names of the services that it created, updated or removed."""
    steps: bytes = b""
    """The steps that remain, compressed; see features/stacks/plan/releases/steps.py."""
    applied: int = 0
    """The number of steps that are done."""
    applied_at: int = 0
    """When the last of them was done (cluster time, ns)."""
    state: ReleaseState = "running"
    reason: str = ""
    failed: tuple[str, ...] = ()
    """The names of the services that made it fail."""
    ended_at: int = 0
    variables: tuple[str, ...] | None = None
    """The names of the variables that a deployment took from its client's environment, if they are known."""
    warnings: tuple[str, ...] = ()
    """The keys of a deployment's warnings; see model/warning_keys.py."""
    optional_keys: tuple[str, ...] = ()
    """The IDs of a deployment's services and their optional Compose keys."""
    already_failing: tuple[tuple[str, int], ...] = ()
    """The services that were failing when it began, each with its number of healthy slots."""
    overrides: tuple[Override, ...] = ()
    """Those that a commit or a rollback has kept, so that `specs` include them."""
    finished: tuple[str, ...] | None = None
    """The services, other than jobs, that had run to completion when the next release began, if known."""


class VolumeSnapshot(StrictStruct, frozen=True, kw_only=True, gc=False):
    """A volume's last good snapshot, if `taken_at` is set, and why the latest attempt failed, if it did."""

    name: str
    node_id: str
    node_name: str = ""
    taken_at: int = 0
    restic_id: str = ""
    size: int = 0
    method: str = ""
    frozen_for: int = 0
    """How long its writers were frozen, in ns."""
    error: str = ""
    retired: bool = False
    """Whether it is no longer part of snapshots, because it was removed or excluded, or its node was."""
    directory: str = ""
    """Where the snapshot is, as in `SavedVolume`."""


SnapshotState = Literal["queued", "running", "complete", "partial", "failed"]


class Snapshot(Object, frozen=True, kw_only=True, tag="snapshot"):
    """A snapshot, or a verification of the repository, that the leader runs. Times are wall-clock ns."""

    verify: bool = False
    scheduled: bool = False
    state: SnapshotState = "queued"
    requested_at: int = 0
    started_at: int = 0
    ended_at: int = 0
    attempts: int = 0
    """How many leaders have begun it."""
    progress: str = ""
    errors: tuple[str, ...] = ()
    restic_id: str = ""
    """The ID of its manifest, once that is stored."""
    stored: int = 0
    size: int = 0
    added: int = 0
    """The number of volumes that it stored, their bytes, and the bytes that they added to the repository."""
    volumes: tuple[VolumeSnapshot, ...] = ()
    """Only the latest snapshot with a manifest keeps these."""
    retention: Literal["", "pending", "done", "pruned", "failed"] = ""
    """The removal of expired snapshots, which follows each one that has a manifest."""
    retention_error: str = ""

    @property
    def ended(self) -> bool:
        """Whether its outcome is known."""
        return self.state not in ("queued", "running")


NotificationLevel = Literal["info", "success", "warning", "failure"]


class Notification(StrictStruct, frozen=True, kw_only=True):
    """A message for a receiver, as plain text."""

    title: str
    body: str
    level: NotificationLevel


class Alert(StrictStruct, frozen=True, kw_only=True):
    """A problem that a receiver has been told of, and not yet of its end. `since` is cluster time in ns."""

    key: str
    name: str
    since: int
    critical: bool = False
    cause: str = ""
    """The key of the lost node's alert, if it was reported as part of that."""
    one_off: bool = False


class Receiver(Object, frozen=True, kw_only=True, tag="receiver"):
    """A destination of notifications. Its Apprise `url` is a secret. Times are cluster time in ns."""

    name: str
    url: str
    service: str = ""
    """Apprise's name for the URL's service, such as Slack."""
    alerts: tuple[Alert, ...] = ()
    """Sorted by key."""
    queue: tuple[Notification, ...] = ()
    sent: int = 0
    """The number of messages that it has accepted, which is also the number of the first in the queue."""
    sent_at: int = 0
    dropped: int = 0
    sender: str = ""
    """The ID of the manager that has been sending the first message since `attempt_at`, or ""."""
    attempt_at: int = 0
    failures: int = 0
    """Failed attempts in a row. The last one ended at `attempt_at`, with `error`."""
    error: str = ""
    last_outage: int = 0
    """The `since` of the last loss of quorum that was recorded."""

    def __repr__(self) -> str:
        return f"Receiver(id={self.id!r}, name={self.name!r})"


class GitRepository(StrictStruct, frozen=True, kw_only=True):
    """A git repository and how to log in to it. The keys are in OpenSSH's formats."""

    url: str
    token: str = ""
    private_key: str = ""
    public_key: str = ""
    host_key: str = ""

    def __repr__(self) -> str:
        return f"GitRepository(url={self.url!r})"


class BuildLimits(StrictStruct, frozen=True, kw_only=True):
    """What the builds of one commit may use. `size` limits each image, and what its build writes."""

    timeout: int = 1800 * 10**9
    nano_cpus: int = 2 * 10**9
    memory: int = 2 << 30
    size: int = 10 << 30


class EnvSettings(StrictStruct, frozen=True, kw_only=True):
    """How the stored variables of a stack, or of its previews, meet the env files of a commit."""

    files: dict[str, dict[str, str]] = {}
    """By path in the repository, the variables that lie over an env file or stand in for it."""
    reads_dotenv: bool | None = None
    """Whether the committed `.env` is interpolated. None means only while no variables are stored."""
    confirmed: tuple[str, ...] = ()
    """The variables that lie over `env_file: .env` even if that changes a service that runs."""
    removed: tuple[str, ...] = ()
    """The variables that an admin has removed by name, so that a deployment may do without them."""

    def __repr__(self) -> str:
        return f"EnvSettings(files={list(self.files)!r})"


class FollowSettings(StrictStruct, frozen=True, kw_only=True):
    """The options of `stack follow`. `previews` is a pattern for branches, and `interval` is in ns."""

    branch: str = ""
    files: tuple[str, ...] = ()
    variables: dict[str, str] = {}
    logins: dict[str, str] = {}
    """X-Registry-Auth values by registry; "" is Docker Hub."""
    interval: int = 60 * 10**9
    images: bool = False
    limits: BuildLimits = BuildLimits()
    webhook_secret: str = ""
    previews: str = ""
    preview_domain: str = ""
    preview_variables: dict[str, str] = {}
    preview_limit: int = 5
    preview_grants: tuple[str, ...] = ()
    env: EnvSettings | None = None
    preview_env: EnvSettings | None = None

    def __repr__(self) -> str:
        return f"FollowSettings(branch={self.branch!r})"


class Follow(Object, frozen=True, kw_only=True, tag="follow"):
    """A stack that follows a branch. `id` is the stack's name, and times are cluster time in ns.

    A preview has a `parent`, whose repository and settings it uses. An object with neither a parent nor
    settings only keeps a deploy key until the repository can be read.
    """

    repository: GitRepository | None = None
    settings: FollowSettings | None = None
    user_id: str = ""
    """The deployer whose permissions apply to its commits."""
    compose_env_files: bool = False
    """Whether a short `env_file` has Compose's syntax. Older stacks' data may depend on literal values."""
    redeploy: bool = False
    """Whether the next poll deploys the newest commit even if that has been tried."""
    changed_at: int = 0
    requested_at: int = 0
    """When a webhook or a person last asked for a poll."""
    polled_at: int = 0
    """When the last poll began."""
    error: str = ""
    """Why the last poll failed."""
    registry_error: str = ""
    """The tags that the last poll could not look up, and why."""
    expired: dict[str, str] = {}
    """By branch, the commit at which its preview expired."""
    skipped: dict[str, str] = {}
    """By branch, why it has no preview."""
    parent: str = ""
    branch: str = ""
    host: str = ""
    committed_at: int = 0
    """When a poll first saw a preview's newest commit."""
    removing: bool = False


BuildState = Literal["building", "deploying", "succeeded", "failed", "superseded"]


class Build(Object, frozen=True, kw_only=True, tag="build"):
    """One attempt to deploy a commit of a followed stack."""

    stack: str
    number: int
    commit: str
    author: str = ""
    subject: str = ""
    state: BuildState = "building"
    reason: str = ""
    """Why it failed or, while it is building, what it waits for."""
    for_images: bool = False
    """Whether the commit had been deployed before, and only a tag has moved."""
    head: str = ""
    """Set if it repeats the commit that runs with changed variables: the branch's newest commit by then."""
    digests: dict[str, str] = {}
    """By NAME:TAG, the digests of the images that come from a registry."""
    release_id: str = ""
    release: int = 0
    log: bytes = b""
    """The end of its output, compressed."""
    ended_at: int = 0


AnyObject = (
    Cluster
    | Node
    | Service
    | Task
    | Network
    | StandaloneContainer
    | Secret
    | Config
    | Volume
    | Image
    | Certificate
    | User
    | StackGrants
    | Receiver
    | Release
    | ReleaseSpec
    | Snapshot
    | Follow
    | Build
    | ReplicatedVolume
)
KINDS: dict[str, type[AnyObject]] = {kind.__struct_config__.tag: kind for kind in get_args(AnyObject)}


_KIND_OF: dict[type[Object], str] = {kind: name for name, kind in KINDS.items()}


def kind_of(item: AnyObject) -> str:
    """Return the name of the object's kind."""
    return _KIND_OF[type(item)]

"""Commands: write requests to the leader from users, nodes and the managers' own services.

Admission (plan/admission) validates a command against the cluster state and turns it into changes and a
`Result`. Followers forward commands to the leader, so they are plain data.
"""

from typing import Literal

import msgspec

from swarmpy.model import codec
from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.network.floating import FloatingReport
from swarmpy.model.network.tunnels import TunnelReport, UnderlaySpec
from swarmpy.model.objects import (
    Address,
    Alert,
    Attachment,
    Certificate,
    Clone,
    Cluster,
    Credential,
    FollowSettings,
    GitRepository,
    HistoryPurge,
    Image,
    InternalCA,
    NodeDescription,
    Notification,
    OverrideChoice,
    RebalanceStatus,
    Receiver,
    Release,
    ReleaseData,
    RootRotation,
    RouteBaseline,
    RouteCheckState,
    RouteHealth,
    Session,
    Snapshot,
    SnapshotSettings,
    StackSettings,
    Takeover,
    TakeoverChore,
    TakeoverPhase,
    Task,
    TaskStatus,
    TrafficCheck,
    User,
    UserRole,
    VersionFigures,
    VolumeMove,
    VolumeRestore,
)
from swarmpy.model.streams.bind_sources import Source
from swarmpy.model.streams.checkpoints import Step
from swarmpy.model.streams.replicas import NodeReport
from swarmpy.model.streams.volumes import LocalVolume


class Command(codec.StrictStruct, frozen=True, kw_only=True):
    """Base class. `request_id` deduplicates retries; it is "" for naturally idempotent commands."""

    request_id: str = ""


class InitCluster(Command, frozen=True, kw_only=True, tag="init-cluster"):
    """Create the cluster object and the first node. The first command of every cluster."""

    cluster: Cluster
    node_id: str
    address: str
    manager_address: str
    certificate: str
    description: NodeDescription
    availability: str = "active"
    data_address: str = ""
    """VXLAN endpoint address; "" means `address`."""
    listen_port: int = 0
    """RPC server port; 0 means the port of `manager_address`."""


class UpdateCluster(Command, frozen=True, kw_only=True, tag="update-cluster"):
    """POST /swarm/update. The caller generates new tokens; an empty value keeps the current one."""

    version: int
    spec: str
    new_worker_token: str = ""
    new_manager_token: str = ""
    new_unlock_key: str = ""
    root_rotation: RootRotation | None = None
    """A root CA rotation to start."""


class ConfirmRotation(Command, frozen=True, kw_only=True, tag="confirm-rotation"):
    """Record that a node has completed a phase of a root CA rotation."""

    node: str
    step: str


class AddPools(Command, frozen=True, kw_only=True, tag="add-pools"):
    """POST /swarmpy/v1/address-pools: add ranges from which network subnets are allocated."""

    pools: tuple[str, ...]


class PauseRepairs(Command, frozen=True, kw_only=True, tag="pause-repairs"):
    """POST /swarmpy/v1/repair-pause: pause repairs for `duration` (ns) from now. 0 ends the pause."""

    duration: int


class UpdateUnderlay(Command, frozen=True, kw_only=True, tag="update-underlay"):
    """POST /swarmpy/v1/underlay."""

    spec: UnderlaySpec


class RotateTunnelKeys(Command, frozen=True, kw_only=True, tag="rotate-tunnel-keys"):
    """POST /swarmpy/v1/underlay/rotate-keys."""


class ReportTunnels(Command, frozen=True, kw_only=True, tag="report-tunnels"):
    """The latest reports of the connected nodes, by node ID. Only the leader sends it."""

    reports: dict[str, TunnelReport]


class UpdateGrants(Command, frozen=True, kw_only=True, tag="update-grants"):
    """POST /swarmpy/v1/stacks/{name}/grants."""

    stack: str
    add: tuple[str, ...] = ()
    remove: tuple[str, ...] = ()


class CreateService(Command, frozen=True, kw_only=True, tag="create-service"):
    """POST /services/create. The caller generates `id`."""

    id: str
    spec: str
    auth: str = ""
    fallback_name: str = ""
    """Name to use if the spec has none."""


class UpdateService(Command, frozen=True, kw_only=True, tag="update-service"):
    """POST /services/{id}/update. `service` is a full ID, `auth_from` is "spec" or "previous-spec", and
    `rollback` is "" or "previous".
    """

    service: str
    version: int
    spec: str
    auth: str = ""
    auth_from: str = "spec"
    rollback: str = ""
    skip_canary: bool = False
    """Set for the steps of a stack's rollback, and for a new revision of a secret."""
    checkpoint: str = ""
    """Set only by `service restore` on a manager of the previous release. A command that sets it
    is refused.
    """
    keeps_run: bool = False
    """Set by a deployment that changes only a job's labels or credentials, so that it does not run again."""


UpdateAction = Literal["promote", "abort", "pause", "resume"]


class ControlUpdate(Command, frozen=True, kw_only=True, tag="control-update"):
    """POST /swarmpy/v1/services/{id}/ACTION, or the same for a stack. `services` are full IDs."""

    services: tuple[str, ...]
    action: UpdateAction


class DecideCanary(Command, frozen=True, kw_only=True, tag="decide-canary"):
    """Record the leader's figures for a canary, and its decision. The command applies only to the step that
    it names, so it is never applied twice.
    """

    service: str
    spec_version: int
    step: int
    step_started_at: int
    action: Literal["report", "advance", "abort"]
    reason: str = ""
    stable: VersionFigures = VersionFigures()
    candidate: VersionFigures = VersionFigures()


class JudgeUpdate(Command, frozen=True, kw_only=True, tag="judge-update"):
    """The leader's verdict on an update's requests. It applies only to the update that `check` names.

    With `failed`, the update has failed for `check.reason`.
    """

    service: str
    check: TrafficCheck
    failed: bool = False


class RecordRouteHealth(Command, frozen=True, kw_only=True, tag="record-route-health"):
    """The leader's record of a service's failing routes and ejected tasks. An empty one is deleted."""

    health: RouteHealth


class RecordLastProbe(Command, frozen=True, kw_only=True, tag="record-last-probe"):
    """Record the HTTP status, by route, with which a service's old tasks answered just before the update that
    began at `started_at`.
    """

    service: str
    started_at: int
    statuses: dict[str, int] = {}


class AutoscaleService(Command, frozen=True, kw_only=True, tag="autoscale-service"):
    """The autoscaler's count and state for a service at `version`. `reason` explains whichever changes."""

    service: str
    version: int
    replicas: int
    state: str
    reason: str = ""


class RestartService(Command, frozen=True, kw_only=True, tag="restart-service"):
    """POST /swarmpy/v1/services/{id}/restart. `service` is a full ID."""

    service: str


class SetChoices(Command, frozen=True, kw_only=True, tag="set-choices"):
    """POST /swarmpy/v1/choices. Each of `choices` is KIND[=VALUE], for the service or stack `name`."""

    name: str
    choices: tuple[str, ...]
    remove: bool = False


class ConfirmPassword(Command, frozen=True, kw_only=True, tag="confirm-password"):
    """POST /swarmpy/v1/services/{id}/confirm-password. `service` is a full ID."""

    service: str


class RecordComposeReading(Command, frozen=True, kw_only=True, tag="record-compose-reading"):
    """Create a stack's `ComposeReading`, or complete it."""

    stack: str
    is_complete: bool = False


class ChooseOverride(Command, frozen=True, kw_only=True, tag="choose-override"):
    """Store whether the override file is read, for a stack that `swarmpy run` creates. A deployment stores
    that choice as part of its release instead.
    """

    stack: str
    choice: OverrideChoice


class RunJob(Command, frozen=True, kw_only=True, tag="run-job"):
    """POST /swarmpy/v1/services/{id}/run. `service` is a full ID."""

    service: str
    replace: bool = False


class CreateOneOff(Command, frozen=True, kw_only=True, tag="create-one-off"):
    """Prepare the task `id` of a one-off command. `service` is a full ID, and `slot` a number or a node."""

    id: str
    service: str
    slot: str = ""
    args: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] | None = None
    env: tuple[str, ...] = ()
    user: str = ""
    workdir: str = ""
    stdin: bool = False
    tty: bool = False
    no_volumes: bool = False
    hold: bool = False


OneOffStep = Literal["start", "renew", "delivered", "remove"]


class AdvanceOneOff(Command, frozen=True, kw_only=True, tag="advance-one-off"):
    """Take an idempotent step with the one-off task `id`, which was made from `service`."""

    id: str
    service: str
    step: OneOffStep


class RebalanceServices(Command, frozen=True, kw_only=True, tag="rebalance-services"):
    """POST /swarmpy/v1/rebalance. The caller plans the moves; `plans` has them by service ID."""

    plans: dict[str, RebalanceStatus]


class RemoveService(Command, frozen=True, kw_only=True, tag="remove-service"):
    """DELETE /services/{id}. `service` is a full ID."""

    service: str


class CreateNetwork(Command, frozen=True, kw_only=True, tag="create-network"):
    """POST /networks/create for a cluster network. The caller generates `id`; `spec` is the request body."""

    id: str
    spec: str


class RemoveNetwork(Command, frozen=True, kw_only=True, tag="remove-network"):
    """DELETE /networks/{id}. `network` is a full ID."""

    network: str


class FileCommand(Command, frozen=True, kw_only=True):
    """Base of the commands on secrets and configs."""

    kind: Literal["secret", "config"]
    id: str

    def __repr__(self) -> str:
        return f"{type(self).__name__}(kind={self.kind!r}, id={self.id!r})"


class CreateFile(FileCommand, frozen=True, kw_only=True, tag="create-file"):
    """POST /secrets/create or /configs/create. `spec` is the body without its Data."""

    spec: str
    data: bytes
    copy_of: str = ""
    """In a clone's release, the ID of the revision whose data is copied. The release's steps have no room for
    the data itself.
    """


class UpdateFile(FileCommand, frozen=True, kw_only=True, tag="update-file"):
    """Docker's update, which may change labels only. `data` is empty or what is stored."""

    version: int
    spec: str
    data: bytes = b""


class ReviseFile(FileCommand, frozen=True, kw_only=True, tag="revise-file"):
    """Store `data` as the next revision, under `new_id`, and update the services that use any older one,
    except those in `skip` (IDs). An empty `spec` keeps the current one."""

    new_id: str
    data: bytes
    spec: str = ""
    skip: tuple[str, ...] = ()


class RemoveFile(FileCommand, frozen=True, kw_only=True, tag="remove-file"):
    """Remove all revisions of a secret or config."""


class AttachContainer(Command, frozen=True, kw_only=True, tag="attach-container"):
    """Attach a standalone container to additional networks. Idempotent.

    The node generates `id`. `networks` are referenced by ID or name. Their addresses, with or without a
    prefix length, are requests; if there are none, any free address is allocated.
    """

    id: str
    node: str
    name: str = ""
    container_id: str = ""
    hostname: str = ""
    networks: tuple[Attachment, ...] = ()


class DetachContainer(Command, frozen=True, kw_only=True, tag="detach-container"):
    """Detach a standalone container from `networks` (full IDs), or from all networks if empty."""

    id: str
    node: str
    networks: tuple[str, ...] = ()


class UpdateNode(Command, frozen=True, kw_only=True, tag="update-node"):
    """POST /nodes/{id}/update: full replacement of the NodeSpec."""

    node: str
    version: int
    spec: str


class RemoveNode(Command, frozen=True, kw_only=True, tag="remove-node"):
    """DELETE /nodes/{id}."""

    node: str
    force: bool = False


class JoinNode(Command, frozen=True, kw_only=True, tag="join-node"):
    """Register a node that presented a valid token and was issued a certificate. The caller generates
    `id`.
    """

    id: str
    role: Role
    address: str
    certificate: str
    hostname: str = ""
    availability: str = "active"
    data_address: str = ""
    """VXLAN endpoint address; "" means `address`."""
    listen_port: int = 0
    """Port that the node's RPC server uses when it is a manager; 0 if not reported."""
    feature_level: int = 0


class RenewCertificate(Command, frozen=True, kw_only=True, tag="renew-certificate"):
    """Record a node's renewed certificate."""

    node: str
    certificate: str


class SetRole(Command, frozen=True, kw_only=True, tag="set-role"):
    """Record a completed promotion or demotion. An empty `manager_address` means no Raft membership."""

    node: str
    role: Role
    manager_address: str = ""


class ObserveNode(Command, frozen=True, kw_only=True, tag="observe-node"):
    """Record that the dispatcher saw a node's session start, break, time out or close gracefully."""

    node: str
    state: NodeState
    message: str = ""
    address: str = ""
    description: NodeDescription | None = None
    silent_ns: int = 0
    """Time since the node's last message, in ns. The state change is backdated by this much."""


class ObserveHostAlive(Command, frozen=True, kw_only=True, tag="observe-machine"):
    """Record whether the host of an unresponsive node has just answered the leader's probe."""

    node: str
    answered: bool = True


class WithdrawTask(Command, frozen=True, kw_only=True, tag="withdraw-task"):
    """Take a retired task behind a route out of load balancing for good (see `plan.network.gaps`)."""

    task: str


class ReportTasks(Command, frozen=True, kw_only=True, tag="report-tasks"):
    """An agent's report on its own tasks: the latest (task ID, status) of each."""

    node: str
    statuses: tuple[tuple[str, TaskStatus], ...]


class AdoptTask(Command, frozen=True, kw_only=True, tag="adopt-task"):
    """Report a task that a node runs but the restored cluster does not know. None ends the node's report."""

    node: str
    task: Task | None = None
    image: str = ""
    """Set if the node has lost the task's template and endpoint, and knows only its image."""


class LeaveCluster(Command, frozen=True, kw_only=True, tag="leave"):
    """Mark a node down immediately because it left the cluster."""

    node: str


class DaemonStopping(Command, frozen=True, kw_only=True, tag="daemon-ends"):
    """Record a graceful daemon shutdown. `host_shutdown` is set if the host is shutting down too."""

    node: str
    host_shutdown: bool = msgspec.field(default=False, name="machine")


class HoldVolume(Command, frozen=True, kw_only=True, tag="hold-volume"):
    """Take a lease on a node's volume for `ttl` ns. Its tasks are stopped and their slots wait.

    `holder` is a random ID. `reason` is a noun phrase for messages, such as "a move to node w2". Set `renew`
    to extend the lease: that is refused once it has lapsed, because tasks may have written since.
    """

    name: str
    node_id: str
    holder: str
    ttl: int
    reason: str = ""
    renew: bool = False


class ReleaseVolume(Command, frozen=True, kw_only=True, tag="release-volume"):
    """End the leases of `holder` on a node's volumes. Without `moved_to`, leases that the holder has lost are
    skipped.

    With `moved_to` (a node ID) this commits a move: the volumes' users prefer that node from now on, and the
    holder's leases on that node end too. A move is refused unless the holder still has every lease.
    """

    names: tuple[str, ...]
    node_id: str
    holder: str
    moved_to: str = ""
    move: str = ""
    """The ID of the `VolumeMove` that this commits, if the leader made the copy."""


class RecordVolume(Command, frozen=True, kw_only=True, tag="record-volume"):
    """Make a node's volume the current copy, after an import or because the user chose it."""

    name: str
    node_id: str


class ForgetVolume(Command, frozen=True, kw_only=True, tag="forget-volume"):
    """Drop the record of a node's volume. Refused while a task uses it, or anyone but `holder` holds it."""

    name: str
    node_id: str
    holder: str = ""


class MoveVolume(Command, frozen=True, kw_only=True, tag="move-volume"):
    """Have the leader move a node's volume, and the other volumes that its tasks use. The caller generates
    `id`.

    The result has the move's ID. If a move to the same target already exists, the result has that move's ID.
    """

    id: str
    name: str
    node_id: str
    target: str
    overwrite: bool = False
    skips_snapshot: bool = False


class CancelMove(Command, frozen=True, kw_only=True, tag="cancel-move"):
    """Cancel the move that a user requested for the volume `name`, from any node unless `node_id` is set."""

    name: str
    node_id: str = ""


class ReplicateVolume(Command, frozen=True, kw_only=True, tag="replicate-volume"):
    """Replicate a volume or change its size, or with `size` 0 make it a plain volume again.

    `node_id` is the node that has the plain volume, and `labels` are its labels. The caller generates `id`.
    """

    id: str
    name: str
    size: int
    node_id: str = ""
    labels: dict[str, str] = {}


class UseReplica(Command, frozen=True, kw_only=True, tag="use-replica"):
    """Make a node's copy the primary. A stale copy may be chosen if no current copy is left. `secret` is a
    random value.
    """

    name: str
    node_id: str
    secret: str


class RemoveReplicas(Command, frozen=True, kw_only=True, tag="remove-replicas"):
    """Delete a replicated volume, or the copy that was left behind on the node `node_id`."""

    name: str
    node_id: str = ""
    force: bool = False


class AdvanceReplicas(Command, frozen=True, kw_only=True, tag="advance-replicas"):
    """Make the decisions that are due, given the nodes' reports by node ID. `seed` is random."""

    reports: dict[str, NodeReport]
    seed: str


class ReportMove(Command, frozen=True, kw_only=True, tag="report-move"):
    """Record the progress or the failure of a move. Refused if the move has been cancelled."""

    move: VolumeMove


class RestoreVolumes(Command, frozen=True, kw_only=True, tag="restore-volumes"):
    """Have the leader restore volumes of the node `node_id`. `restores` is by volume name.

    The volumes go to the node `target`. Without a target, they stay on their node if it is up, and otherwise
    go to a node that suits their tasks.
    """

    node_id: str
    restores: dict[str, VolumeRestore]
    target: str = ""


class EmptyVolumes(Command, frozen=True, kw_only=True, tag="empty-volumes"):
    """Empty the volumes that `holder` holds, by turning its leases into restores that have no files. Those
    restores have the ID `id`, and are retried without limit.

    `names` has the volumes by node ID.
    """

    id: str
    holder: str
    names: dict[str, tuple[str, ...]]


class CancelRestore(Command, frozen=True, kw_only=True, tag="cancel-restore"):
    """Cancel the restores of the volume `name`, or only that of the copy from `node`, an ID or a hostname."""

    name: str
    node: str = ""


class AdvanceRestores(Command, frozen=True, kw_only=True, tag="advance-restores"):
    """Choose nodes for the restores that have none, and retry or drop those that failed."""


class ReportRestore(Command, frozen=True, kw_only=True, tag="report-restore"):
    """Record the progress or the failure of the restore of the volume with the ID `volume`.

    With `holder`, which must hold the target volume, the restore is complete. The command is refused if the
    restore has been cancelled or has another target.
    """

    volume: str
    restore: VolumeRestore
    holder: str = ""


class AdvanceCheckpoint(Command, frozen=True, kw_only=True, tag="advance-checkpoint"):
    """Apply what is due for a checkpoint, or the outcome of a step on its node. Only the leader sends it."""

    id: str
    step: Step | None = None
    refusal: str = ""
    error: str = ""
    """Set if the outcome is unknown."""


class ReportSurvey(Command, frozen=True, kw_only=True, tag="report-survey"):
    """Record which nodes have the volumes `names`, asked on behalf of `tasks` at the state's `version`.

    `volumes` has an entry for each node that answered, by ID.
    """

    version: int
    names: tuple[str, ...]
    tasks: tuple[str, ...]
    volumes: dict[str, tuple[LocalVolume, ...]]


class ReportBindSources(Command, frozen=True, kw_only=True, tag="report-bind-sources"):
    """Record what the nodes have at `paths`, asked on behalf of `tasks`. `sources` is by node ID and path."""

    paths: tuple[str, ...]
    tasks: tuple[str, ...]
    sources: dict[str, dict[str, Source]]


class RecordImage(Command, frozen=True, kw_only=True, tag="record-image"):
    """Record an image that the managers have stored, and make `name` refer to it. Without a name, only the
    layers of a known image are replaced.
    """

    image: Image
    name: str


class RecordPlatforms(Command, frozen=True, kw_only=True, tag="record-platforms"):
    """Record stored `images` by platform under one name. With `merge`, the name keeps its other platforms."""

    images: dict[str, Image]
    name: str
    merge: bool = False


class UntagImage(Command, frozen=True, kw_only=True, tag="untag-image"):
    """Make `name` refer to no pushed image."""

    name: str


class PruneImages(Command, frozen=True, kw_only=True, tag="prune-images"):
    """Remove those of the images `ids` that no task, service spec or previous spec refers to."""

    ids: tuple[str, ...]


class PurgeHistory(Command, frozen=True, kw_only=True, tag="purge-history"):
    """Have every node delete a part of its kept logs, including the nodes that are away now."""

    purge: HistoryPurge


class ExpireImages(Command, frozen=True, kw_only=True, tag="expire-images"):
    """Record which pushed images are in use, and remove those that have dropped out of history."""


class UpdateAcme(Command, frozen=True, kw_only=True, tag="update-acme"):
    """POST /swarmpy/v1/acme. None keeps a setting, and "" restores its default.

    The caller generates `key`, which becomes the account's unless it has one.
    """

    email: str | None = None
    directory: str | None = None
    ca_bundle: str | None = None
    dns_secret: str | None = None
    self_check: bool | None = None
    agreed: bool | None = None
    eab_kid: str | None = None
    eab_key: str | None = None
    key: str
    thumbprint: str

    def __repr__(self) -> str:
        return "UpdateAcme()"


class CreateInternalCA(Command, frozen=True, kw_only=True, tag="create-internal-ca"):
    """Store the CA for `tls=internal`, unless there is one."""

    authority: InternalCA


class RecordCertificate(Command, frozen=True, kw_only=True, tag="record-certificate"):
    """Store `certificate`, or `remove` it. Its version must be the stored one, or 0 if it is new."""

    certificate: Certificate
    remove: bool = False


class UpdateApi(Command, frozen=True, kw_only=True, tag="update-api"):
    """POST /swarmpy/v1/listener. A `port` of None keeps it, and 0 turns the listener off.

    The caller generates the root `cert` and `key`, which are used if there are none yet, or with `rotate`.
    """

    port: int | None = None
    rotate: bool = False
    cert: str
    key: str

    def __repr__(self) -> str:
        return f"UpdateApi(port={self.port})"


class CreateUser(Command, frozen=True, kw_only=True, tag="create-user"):
    """POST /swarmpy/v1/users. The caller generates the ID and the credentials, and sends only hashes."""

    user: User


class Rotation(codec.StrictStruct, frozen=True, kw_only=True):
    """New credentials for a user, made at `at`. The old ones work until `old_until` (both wall-clock ns)."""

    credentials: tuple[Credential, ...]
    hosts: tuple[str, ...] = ()
    at: int
    old_until: int


class UpdateUser(Command, frozen=True, kw_only=True, tag="update-user"):
    """POST /swarmpy/v1/users/{id}, and its /rotate. None keeps a setting."""

    id: str
    role: UserRole | None = None
    add_stacks: tuple[str, ...] = ()
    remove_stacks: tuple[str, ...] = ()
    all_stacks: bool = False
    add_grants: tuple[str, ...] = ()
    remove_grants: tuple[str, ...] = ()
    expires_at: int | None = None
    rotation: Rotation | None = None
    resume: bool = False


class RemoveUser(Command, frozen=True, kw_only=True, tag="remove-user"):
    """DELETE /swarmpy/v1/users/{id}."""

    id: str


class SignIn(Command, frozen=True, kw_only=True, tag="sign-in"):
    """Open a session of the dashboard. The manager generates it, and sends only its hash."""

    session: Session


class RenewSession(Command, frozen=True, kw_only=True, tag="renew-session"):
    """Record that a session was used `at` this time (wall-clock ns)."""

    digest: str
    at: int


class SignOut(Command, frozen=True, kw_only=True, tag="sign-out"):
    """End a session."""

    digest: str


UserCommand = UpdateApi | CreateUser | UpdateUser | RemoveUser

SessionCommand = SignIn | RenewSession | SignOut

CertificateCommand = UpdateAcme | CreateInternalCA | RecordCertificate

TunnelCommand = UpdateUnderlay | RotateTunnelKeys | ReportTunnels


class StartClone(Command, frozen=True, kw_only=True, tag="start-clone"):
    """Store a stack's `clone`, and start the release that makes or changes it, as `StartRelease` does."""

    clone: Clone
    release: Release
    follows: int | None = None


class CancelRelease(Command, frozen=True, kw_only=True, tag="cancel-release"):
    """Stop the stack's latest release from applying its remaining steps. `stack rm` needs this."""

    stack: str


class BeginTakeover(Command, frozen=True, kw_only=True, tag="begin-takeover"):
    """Store a take-over. This is a step of the command that starts its release."""

    takeover: Takeover


class AdvanceTakeover(Command, frozen=True, kw_only=True, tag="advance-takeover"):
    """Report that the work of a take-over's `phase` is done, or report the `error` that holds it up."""

    stack: str
    release_id: str
    phase: TakeoverPhase
    error: str = ""
    gives_up: bool = False
    snapshot: str = ""
    """The ID of the snapshot that the phase has taken. While a stack is being handed back, the phase
    continues after this report.
    """
    lacks: tuple[str, ...] = ()
    down: tuple[str, ...] = ()
    """The project's services that did not start again. In the phase `trial`, the services that could not be
    started again.
    """
    chore: TakeoverChore | None = None


class HandBack(Command, frozen=True, kw_only=True, tag="hand-back"):
    """Remove a stack, and start the containers that it took over. With `with_data`, they get the data from
    the time of the take-over.
    """

    stack: str
    with_data: bool = False


class StartRelease(Command, frozen=True, kw_only=True, tag="start-release"):
    """Have the leader carry out the steps of `release`. The caller generates its ID, and the leader its
    number and author. It is refused if the stack's latest release no longer has the number `follows`.
    """

    release: Release
    follows: int | None = None


class FollowStack(Command, frozen=True, kw_only=True, tag="follow-stack"):
    """Follow a repository. Without `settings`, only keep the deploy key."""

    stack: str
    repository: GitRepository
    settings: FollowSettings | None = None
    redeploy: bool = True
    """Whether the newest commit is deployed even if it has been tried."""
    repeat_running: bool = False
    """Whether the commit that runs is deployed again, with the new settings."""
    stack_settings: StackSettings | None = None
    """The stack's settings after `--route` and `--route-rm`."""
    take_over: bool = False


class ChangeVariables(Command, frozen=True, kw_only=True, tag="change-variables"):
    """Change some stored variables of a followed stack or its `previews`, or those of the env file `path`."""

    stack: str
    previews: bool = False
    path: str = ""
    values: dict[str, str] = {}
    remove: tuple[str, ...] = ()
    remove_file: bool = False
    confirm: tuple[str, ...] = ()
    """Names whose stored values are to replace those that the services have kept."""
    deploy: bool = True
    content: bytes = b""
    """What to store as the secret's file `path`."""

    def __repr__(self) -> str:
        return f"ChangeVariables(stack={self.stack!r})"


class UnfollowStack(Command, frozen=True, kw_only=True, tag="unfollow-stack"):
    """Stop following, and have the stack's previews removed. Its settings stay."""

    stack: str
    forget: bool = False
    """Whether to delete the settings instead. It is refused while the stack is followed."""


class RequestPoll(Command, frozen=True, kw_only=True, tag="request-poll"):
    """Have the leader poll early. With `redeploy`, a commit that has been tried is deployed again."""

    stack: str
    redeploy: bool = False


class RequestRun(Command, frozen=True, kw_only=True, tag="request-run"):
    """Have the leader add `service`, a key in the commit that runs, for `swarmpy run`."""

    stack: str
    service: str
    no_deps: bool = False


class RecordPoll(Command, frozen=True, kw_only=True, tag="record-poll"):
    """Record a poll that began `at`: the commit of each branch and the digest of each tag, or the error."""

    stack: str
    at: int
    heads: dict[str, str] = {}
    digests: dict[str, str] = {}
    error: str = ""
    registry_error: str = ""
    tag: str = ""
    """For a stack that follows git tags, the tag that was found. `heads` has its commit under the name that
    the stack follows.
    """


class UpdateBuild(Command, frozen=True, kw_only=True, tag="update-build"):
    """Record the progress of a build, and its `outcome` if it has one. Refused unless it is still building.

    With "deployed", the same Raft log entry starts `release`, if the commit changes anything.
    """

    id: str
    author: str = ""
    subject: str = ""
    log: bytes = b""
    reason: str = ""
    digests: dict[str, str] = {}
    outcome: Literal["", "deployed", "failed", "expired"] = ""
    release: Release | None = None
    has_closed_ports: bool = False
    """Whether one of the commit's ports was left out."""


class SettleBuilds(Command, frozen=True, kw_only=True, tag="settle-builds"):
    """Record the outcome of the builds whose release has ended."""


class ForgetPreview(Command, frozen=True, kw_only=True, tag="forget-preview"):
    """Delete the record of a preview whose objects and volumes have been removed."""

    stack: str


class AdvanceRelease(Command, frozen=True, kw_only=True, tag="advance-release"):
    """Apply a release's next steps, or record how it ended. Changes nothing if neither is due."""

    id: str


class AdvanceData(Command, frozen=True, kw_only=True, tag="advance-data"):
    """The leader's report on the volumes that a release restores."""

    id: str
    data: ReleaseData


class JudgeRelease(Command, frozen=True, kw_only=True, tag="judge-release"):
    """The leader's verdict on a release's routes. After a failure, `service` names the routed service."""

    id: str
    state: RouteCheckState
    reason: str = ""
    service: str = ""
    baselines: tuple[RouteBaseline, ...] = ()
    answered_after: int | None = None
    statuses: dict[str, int] = {}
    """Once it has passed, the latest HTTP status of each route whose probe failed before the release."""


class AddReceiver(Command, frozen=True, kw_only=True, tag="add-receiver"):
    """POST /swarmpy/v1/receivers. The caller generates the ID. The default name is its service's."""

    receiver: Receiver


class RemoveReceiver(Command, frozen=True, kw_only=True, tag="remove-receiver"):
    """DELETE /swarmpy/v1/receivers/{id}."""

    id: str


class RecordAlerts(Command, frozen=True, kw_only=True, tag="record-alerts"):
    """Replace the alerts of a receiver at `version`, and queue the messages that report the difference."""

    id: str
    version: int
    alerts: tuple[Alert, ...]
    messages: tuple[Notification, ...] = ()


class ClaimDelivery(Command, frozen=True, kw_only=True, tag="claim-delivery"):
    """Record that the manager `sender` is about to send the first message of a receiver at `version`."""

    id: str
    version: int
    sender: str


class RecordDelivery(Command, frozen=True, kw_only=True, tag="record-delivery"):
    """Record that a receiver has accepted its message `number`, or why it has not. Idempotent."""

    id: str
    number: int
    sender: str
    error: str = ""


class RecordOutage(Command, frozen=True, kw_only=True, tag="record-outage"):
    """Record that quorum was lost. `told` has the IDs of the receivers that were sent `message` at the time.
    Idempotent.
    """

    since: int
    message: Notification
    told: tuple[str, ...] = ()


DeliveryCommand = RecordAlerts | ClaimDelivery | RecordDelivery | RecordOutage

ReceiverCommand = AddReceiver | RemoveReceiver | DeliveryCommand


class AddAddress(Command, frozen=True, kw_only=True, tag="add-address"):
    """POST /swarmpy/v1/addresses. The caller generates the ID."""

    address: Address


class RemoveAddress(Command, frozen=True, kw_only=True, tag="remove-address"):
    """DELETE /swarmpy/v1/addresses/{id}."""

    id: str


class ResumeAddress(Command, frozen=True, kw_only=True, tag="resume-address"):
    """POST /swarmpy/v1/addresses/{id}/resume."""

    id: str


class RecordDns(Command, frozen=True, kw_only=True, tag="record-dns"):
    """From the leader: the status of a DNS name."""

    id: str
    records: DnsRecords


class ReportFloating(Command, frozen=True, kw_only=True, tag="report-floating"):
    """Record what the nodes, by ID, report about their floating addresses. Only the leader sends it."""

    reports: dict[str, FloatingReport]


AddressCommand = AddAddress | RemoveAddress | ResumeAddress | ReportFloating | RecordDns


class ConfigureSnapshots(Command, frozen=True, kw_only=True, tag="configure-snapshots"):
    """Replace the snapshot settings. None turns snapshots off."""

    settings: SnapshotSettings | None


class StartSnapshot(Command, frozen=True, kw_only=True, tag="start-snapshot"):
    """Have the leader carry out `snapshot`, unless an equivalent one is already queued. The caller generates
    its ID.
    """

    snapshot: Snapshot


class RecordSnapshot(Command, frozen=True, kw_only=True, tag="record-snapshot"):
    """Store the progress or the outcome of a snapshot. Only the leader sends it."""

    snapshot: Snapshot


class PlaceSnapshots(Command, frozen=True, kw_only=True, tag="place-snapshots"):
    """Replace the holders of a directory of the built-in repository, if they are still those in `previous`.

    None deletes the record. With `when_idle`, the command is refused while a snapshot may be writing.
    """

    directory: str
    previous: tuple[str, ...]
    holders: tuple[str, ...] | None
    when_idle: bool = False


SnapshotCommand = PlaceSnapshots | ConfigureSnapshots | StartSnapshot | RecordSnapshot

ImageCommand = RecordImage | RecordPlatforms | UntagImage | PruneImages | ExpireImages

MoveCommand = MoveVolume | CancelMove | ReportMove

RestoreCommand = RestoreVolumes | EmptyVolumes | CancelRestore | AdvanceRestores | ReportRestore

VolumeCommand = (
    HoldVolume
    | ReleaseVolume
    | RecordVolume
    | ForgetVolume
    | ReportSurvey
    | ReportBindSources
    | MoveCommand
    | RestoreCommand
)

NetworkCommand = CreateNetwork | RemoveNetwork | AttachContainer | DetachContainer

NodeCommand = (
    UpdateNode
    | RemoveNode
    | JoinNode
    | RenewCertificate
    | SetRole
    | ObserveNode
    | ObserveHostAlive
    | AdoptTask
    | LeaveCluster
    | DaemonStopping
)

AnyCommand = (
    InitCluster
    | UpdateCluster
    | ConfirmRotation
    | AddPools
    | PauseRepairs
    | TunnelCommand
    | CreateService
    | UpdateService
    | AutoscaleService
    | RestartService
    | SetChoices
    | ConfirmPassword
    | RecordComposeReading
    | ChooseOverride
    | StartClone
    | BeginTakeover
    | AdvanceTakeover
    | HandBack
    | ControlUpdate
    | DecideCanary
    | JudgeUpdate
    | RecordRouteHealth
    | RecordLastProbe
    | RunJob
    | CreateOneOff
    | AdvanceOneOff
    | RebalanceServices
    | RemoveService
    | ReportTasks
    | WithdrawTask
    | CreateFile
    | UpdateFile
    | ReviseFile
    | RemoveFile
    | NetworkCommand
    | NodeCommand
    | VolumeCommand
    | ReplicateVolume
    | UseReplica
    | RemoveReplicas
    | AdvanceReplicas
    | AdvanceCheckpoint
    | ImageCommand
    | PurgeHistory
    | SnapshotCommand
    | CertificateCommand
    | UserCommand
    | SessionCommand
    | UpdateGrants
    | ReceiverCommand
    | AddressCommand
    | StartRelease
    | CancelRelease
    | AdvanceRelease
    | AdvanceData
    | JudgeRelease
    | FollowStack
    | ChangeVariables
    | UnfollowStack
    | RequestPoll
    | RequestRun
    | RecordPoll
    | UpdateBuild
    | SettleBuilds
    | ForgetPreview
)


class Result(msgspec.Struct, frozen=True, kw_only=True):
    """The result of an admitted command: the object's ID and warnings for the user.

    The writer sets `index` to the Raft log index at which the changes were applied.
    """

    id: str = ""
    warnings: tuple[str, ...] = ()
    index: int = 0


def decode_command(data: bytes) -> AnyCommand:
    """Decode a command. Raises codec.CodecError with the path of the invalid field."""
    command: AnyCommand = codec.decode_any(AnyCommand, data)
    return command

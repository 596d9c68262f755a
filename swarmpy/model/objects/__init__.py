"""The objects in the cluster state.

Objects are immutable; a change replaces the object. Each field has one writer: the user owns specs, the
leader owns `desired` and task states up to ASSIGNED, and the node's agent owns `status` from ACCEPTED on.

Data decided by managers derives from `StrictStruct`. Data reported by nodes does not: an older manager drops
unknown fields, and nodes report everything again to each new leader.
"""

from typing import get_args

from swarmpy.model.objects.addresses import Address
from swarmpy.model.objects.base import Object
from swarmpy.model.objects.certificates import AcmeAccount, Certificate, InternalCA, OrderFailure
from swarmpy.model.objects.checkpoints import Checkpoint, CheckpointPhase
from swarmpy.model.objects.choices import Choices
from swarmpy.model.objects.clones import Clone
from swarmpy.model.objects.cluster import (
    Action,
    ApiListener,
    Cluster,
    HistoryPurge,
    RevokedNode,
    RootRotation,
)
from swarmpy.model.objects.files import Config, Secret, StoredFile
from swarmpy.model.objects.git import (
    Build,
    BuildLimits,
    BuildState,
    EnvSettings,
    Follow,
    FollowSettings,
    GitRepository,
    StoredValue,
    Undeployed,
)
from swarmpy.model.objects.images import Blob, Image, Variant
from swarmpy.model.objects.networks import Attachment, Network, StandaloneContainer, Subnet, Vip
from swarmpy.model.objects.nodes import (
    DeviceAccess,
    ForeignWriter,
    Liveness,
    Node,
    NodeDescription,
    NodeStatus,
    ReplicaSupport,
    Resource,
    StandbyImage,
)
from swarmpy.model.objects.notifications import Alert, Notification, NotificationLevel, Receiver
from swarmpy.model.objects.releases import (
    ComposeReading,
    Override,
    PassedProbe,
    Release,
    ReleaseData,
    ReleaseSpec,
    ReleaseState,
    RouteBaseline,
    RouteCheck,
    RouteCheckState,
)
from swarmpy.model.objects.replicas import (
    Replica,
    ReplicaState,
    ReplicatedVolume,
    ReplicationPhase,
    ReplicationStep,
)
from swarmpy.model.objects.route_health import Ejection, Replacement, RouteFailure, RouteHealth
from swarmpy.model.objects.services import (
    AllocatedPort,
    AutoscaleDecision,
    AutoscaleStatus,
    Canary,
    CanaryAction,
    CanaryDecision,
    DependencyHold,
    InitialPasswords,
    JobRun,
    JobRuns,
    RebalanceMove,
    RebalanceStatus,
    Service,
    SharedVolume,
    SharingReason,
    TrafficCheck,
    UpdateStatus,
    VersionFigures,
)
from swarmpy.model.objects.snapshots import (
    BuiltInRepository,
    LeftOut,
    Repository,
    Snapshot,
    SnapshotPlacement,
    SnapshotScope,
    SnapshotSettings,
    SnapshotState,
    VolumeSnapshot,
)
from swarmpy.model.objects.stack_settings import (
    Declared,
    OverrideChoice,
    RouteOptions,
    RouteSetting,
    StackSettings,
)
from swarmpy.model.objects.takeovers import (
    AdoptedVolume,
    OldContainer,
    OldProject,
    Takeover,
    TakeoverChore,
    TakeoverPhase,
)
from swarmpy.model.objects.tasks import (
    ADOPTED,
    ADOPTED_LABEL,
    KEPT,
    PULL_LABEL,
    PULLED_ON_LABEL,
    RELEASED,
    RESUMABLE_LABEL,
    RUN_ACTIVE,
    RUN_ENDED,
    HealthAction,
    ImageCheck,
    InPlace,
    LastProbe,
    OneOff,
    PortStatus,
    RebootWait,
    Reuse,
    Task,
    TaskHealth,
    TaskStatus,
)
from swarmpy.model.objects.users import Credential, Session, StackGrants, User, UserRole
from swarmpy.model.objects.volumes import (
    BindContent,
    BindSource,
    ImageVolume,
    MovePhase,
    RestorePhase,
    Volume,
    VolumeHold,
    VolumeMove,
    VolumeRestore,
    VolumeUser,
)

__all__ = [
    "ADOPTED",
    "ADOPTED_LABEL",
    "KEPT",
    "KINDS",
    "PULLED_ON_LABEL",
    "PULL_LABEL",
    "RELEASED",
    "RESUMABLE_LABEL",
    "RUN_ACTIVE",
    "RUN_ENDED",
    "AcmeAccount",
    "Action",
    "Address",
    "AdoptedVolume",
    "Alert",
    "AllocatedPort",
    "AnyObject",
    "ApiListener",
    "Attachment",
    "AutoscaleDecision",
    "AutoscaleStatus",
    "BindContent",
    "BindSource",
    "Blob",
    "Build",
    "BuildLimits",
    "BuildState",
    "BuiltInRepository",
    "Canary",
    "CanaryAction",
    "CanaryDecision",
    "Certificate",
    "Checkpoint",
    "CheckpointPhase",
    "Choices",
    "Clone",
    "Cluster",
    "ComposeReading",
    "Config",
    "Credential",
    "Declared",
    "DependencyHold",
    "DeviceAccess",
    "Ejection",
    "EnvSettings",
    "Follow",
    "FollowSettings",
    "ForeignWriter",
    "GitRepository",
    "HealthAction",
    "HistoryPurge",
    "Image",
    "ImageCheck",
    "ImageVolume",
    "InPlace",
    "InitialPasswords",
    "InternalCA",
    "JobRun",
    "JobRuns",
    "LastProbe",
    "LeftOut",
    "Liveness",
    "MovePhase",
    "Network",
    "Node",
    "NodeDescription",
    "NodeStatus",
    "Notification",
    "NotificationLevel",
    "Object",
    "OldContainer",
    "OldProject",
    "OneOff",
    "OrderFailure",
    "Override",
    "OverrideChoice",
    "PassedProbe",
    "PortStatus",
    "RebalanceMove",
    "RebalanceStatus",
    "RebootWait",
    "Receiver",
    "Release",
    "ReleaseData",
    "ReleaseSpec",
    "ReleaseState",
    "Replacement",
    "Replica",
    "ReplicaState",
    "ReplicaSupport",
    "ReplicatedVolume",
    "ReplicationPhase",
    "ReplicationStep",
    "Repository",
    "Resource",
    "RestorePhase",
    "Reuse",
    "RevokedNode",
    "RootRotation",
    "RouteBaseline",
    "RouteCheck",
    "RouteCheckState",
    "RouteFailure",
    "RouteHealth",
    "RouteOptions",
    "RouteSetting",
    "Secret",
    "Service",
    "Session",
    "SharedVolume",
    "SharingReason",
    "Snapshot",
    "SnapshotPlacement",
    "SnapshotScope",
    "SnapshotSettings",
    "SnapshotState",
    "StackGrants",
    "StackSettings",
    "StandaloneContainer",
    "StandbyImage",
    "StoredFile",
    "StoredValue",
    "Subnet",
    "Takeover",
    "TakeoverChore",
    "TakeoverPhase",
    "Task",
    "TaskHealth",
    "TaskStatus",
    "TrafficCheck",
    "Undeployed",
    "UpdateStatus",
    "User",
    "UserRole",
    "Variant",
    "VersionFigures",
    "Vip",
    "Volume",
    "VolumeHold",
    "VolumeMove",
    "VolumeRestore",
    "VolumeSnapshot",
    "VolumeUser",
    "kind_of",
]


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
    | ComposeReading
    | Clone
    | Takeover
    | Choices
    | StackSettings
    | Receiver
    | Release
    | ReleaseSpec
    | Snapshot
    | SnapshotPlacement
    | Action
    | Follow
    | Build
    | ReplicatedVolume
    | Checkpoint
    | BindSource
    | RouteHealth
    | Address
)
KINDS: dict[str, type[AnyObject]] = {kind.__struct_config__.tag: kind for kind in get_args(AnyObject)}


_KIND_OF: dict[type[Object], str] = {kind: name for name, kind in KINDS.items()}


def kind_of(item: AnyObject) -> str:
    """Return the name of the object's kind."""
    return _KIND_OF[type(item)]

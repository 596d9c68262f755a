"""Ports: the interfaces to time, randomness, disk, RPC, Raft, the Engine and the kernel's networking.

The real implementations are in adapters/ and the simulated ones in sim/. A contract test suite per port holds
both to the same behavior.

Code that uses ports may use asyncio freely: the simulator's event loop has virtual time, which covers
`asyncio.sleep`, timeouts and `loop.time()`. It must go through a port to read the wall clock, generate random
numbers, access files, open sockets or start threads.
"""

from __future__ import annotations

from swarmpy.model.network.dataplane import (
    DnsAnswer,
    DnsQuery,
    FirewallTable,
    IpsecKey,
    IpsecTable,
    L2Endpoint,
    Link,
    MeshPort,
    MeshTable,
    Neighbor,
    ObservedLink,
    Return,
    SandboxTable,
    VethPort,
    VirtualService,
)
from swarmpy.ports.cluster import (
    AttachRequest,
    ControlPlane,
    Diagnosis,
    InitRequest,
    JoinRequest,
    LocalNode,
    ManagersView,
    NodeView,
    RestoreRequest,
    TaskLogFrame,
)
from swarmpy.ports.engine import (
    ContainerPorts,
    DownloadError,
    Engine,
    EngineError,
    EngineEvent,
    EngineUnavailableError,
    LogFrame,
    LogQuery,
    NameConflictError,
    ObservedContainer,
    RateLimitError,
)
from swarmpy.ports.log import (
    AmbiguousError,
    MemberRemovedError,
    NoQuorumError,
    NotLeaderError,
    RaftError,
    RaftMember,
    RaftRole,
    RaftStatus,
    ReadIndex,
    ReplicatedLog,
    SnapshotData,
    StateMachine,
    UnreadableEntryError,
)
from swarmpy.ports.mounts import TaskMounts
from swarmpy.ports.network import (
    Balancer,
    Connections,
    DnsServers,
    Driver,
    EndpointHandler,
    EndpointRequest,
    Firewall,
    Ipsec,
    JoinResponse,
    NetworkError,
    NetworkPorts,
    Overlay,
    PathProber,
    Prober,
    ReplyCallback,
    RoutingMesh,
    SandboxWatcher,
)
from swarmpy.ports.sockets import HostSocket, Sockets
from swarmpy.ports.streams import MAX_CHUNK_BYTES, Stream, StreamHandler
from swarmpy.ports.system import Clock, Disk, Entropy, Instant, NodeClock
from swarmpy.ports.transport import (
    Body,
    CallHandler,
    Channel,
    ChannelHandler,
    Peer,
    RemoteError,
    RpcTransport,
    TransportError,
    UntrustedPeerError,
)
from swarmpy.ports.volumes import CopyLink, StagedVolume, VolumeError, Volumes

__all__ = [
    "MAX_CHUNK_BYTES",
    "AmbiguousError",
    "AttachRequest",
    "Balancer",
    "Body",
    "CallHandler",
    "Channel",
    "ChannelHandler",
    "Clock",
    "Connections",
    "ContainerPorts",
    "ControlPlane",
    "CopyLink",
    "Diagnosis",
    "Disk",
    "DnsAnswer",
    "DnsQuery",
    "DnsServers",
    "DownloadError",
    "Driver",
    "EndpointHandler",
    "EndpointRequest",
    "Engine",
    "EngineError",
    "EngineEvent",
    "EngineUnavailableError",
    "Entropy",
    "Firewall",
    "FirewallTable",
    "HostSocket",
    "InitRequest",
    "Instant",
    "Ipsec",
    "IpsecKey",
    "IpsecTable",
    "JoinRequest",
    "JoinResponse",
    "L2Endpoint",
    "Link",
    "LocalNode",
    "LogFrame",
    "LogQuery",
    "ManagersView",
    "MemberRemovedError",
    "MeshPort",
    "MeshTable",
    "NameConflictError",
    "Neighbor",
    "NetworkError",
    "NetworkPorts",
    "NoQuorumError",
    "NodeClock",
    "NodeView",
    "NotLeaderError",
    "ObservedContainer",
    "ObservedLink",
    "Overlay",
    "PathProber",
    "Peer",
    "Prober",
    "RaftError",
    "RaftMember",
    "RaftRole",
    "RaftStatus",
    "RateLimitError",
    "ReadIndex",
    "RemoteError",
    "ReplicatedLog",
    "ReplyCallback",
    "RestoreRequest",
    "Return",
    "RoutingMesh",
    "RpcTransport",
    "SandboxTable",
    "SandboxWatcher",
    "SnapshotData",
    "Sockets",
    "StagedVolume",
    "StateMachine",
    "Stream",
    "StreamHandler",
    "TaskLogFrame",
    "TaskMounts",
    "TransportError",
    "UnreadableEntryError",
    "UntrustedPeerError",
    "VethPort",
    "VirtualService",
    "VolumeError",
    "Volumes",
]

# Names that version 0.1.0 exported.
Answer = DnsAnswer
Cipher = Ipsec
CipherTable = IpsecTable
ContainerSeen = ObservedContainer
Control = ControlPlane
EngineGoneError = EngineUnavailableError
Examination = Diagnosis
FabricError = NetworkError
FabricPorts = NetworkPorts
Guard = Firewall
GuardTable = FirewallTable
Heard = ReplyCallback
Image = SnapshotData
Joined = JoinResponse
Latest = ReadIndex
LinkSeen = ObservedLink
Log = ReplicatedLog
LogError = RaftError
LogRole = RaftRole
LogStatus = RaftStatus
Machine = StateMachine
Member = RaftMember
Mesh = RoutingMesh
NameTakenError = NameConflictError
Names = DnsServers
Neighbour = Neighbor
Plug = VethPort
Plugged = EndpointRequest
Plumber = EndpointHandler
Question = DnsQuery
RefusedError = RemoteError
Sandboxes = SandboxWatcher
SeatSpentError = MemberRemovedError
Secret = IpsecKey
Station = L2Endpoint
Trials = PathProber
UnreadableError = UnreadableEntryError
Wire = RpcTransport
WireError = TransportError

"""What an agent is given: its ports, and its link to the rest of the node."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass

from swarmpy.agent.network.attachments import CallLeader
from swarmpy.model import messages as m
from swarmpy.ports import (
    Disk,
    Engine,
    Entropy,
    NetworkPorts,
    NodeClock,
    RpcTransport,
    Sockets,
    TaskMounts,
    Volumes,
)
from swarmpy.ports.bind_sources import BindSources
from swarmpy.ports.devices import HostDevices
from swarmpy.ports.system import MemoryCounters, NetworkWait
from swarmpy.ports.task_access import TaskAccess


@dataclass(frozen=True, slots=True, kw_only=True)
class AgentPorts:
    """The agent's ports. The simulator lacks those that are optional."""

    engine: Engine
    sockets: Sockets
    mounts: TaskMounts
    volumes: Volumes
    transport: RpcTransport
    disk: Disk
    clock: NodeClock
    entropy: Entropy
    network: NetworkPorts
    memory_counters: Callable[[], MemoryCounters] = MemoryCounters
    wait_for_network: NetworkWait | None = None
    task_access: TaskAccess | None = None
    devices: HostDevices | None = None
    bind_sources: BindSources | None = None


@dataclass(frozen=True, slots=True, kw_only=True)
class Membership:
    """The node's place in its cluster, and whom the agent tells when that changes."""

    node_id: str
    cluster_id: str
    managers: list[tuple[str, str]]
    """(node ID, HOST:PORT) of the managers that are known at the start."""
    address: Callable[[], str] = str
    """Returns the node's own address, or "" to use the one that others observe."""
    local_manager: Callable[[], str] = str
    """Returns the address of the node's own manager."""
    call_leader: CallLeader
    on_cluster: Callable[[m.Welcome | m.ClusterUpdate], None]
    """Receives updates of the manager list and of the node's role."""
    on_removed: Callable[[], Awaitable[None]]
    """Called when the node has been removed from the cluster. There is no session after that."""
    on_duplicate: Callable[[str], None] = lambda _error: None
    """Called with the leader's error when this machine is a copy of another node. The session ends too."""

"""The interface through which a node gets its ports, implemented by the daemon and the simulator."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.node.feature import Feature
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.encryption import Encryptor
from swarmpy.pki.identity import IdentityHolder
from swarmpy.pki.keyring import Keyring
from swarmpy.ports import (
    Body,
    Disk,
    Engine,
    Entropy,
    NetworkPorts,
    NodeClock,
    ReplicatedLog,
    RpcTransport,
    Sockets,
    StateMachine,
    TaskMounts,
    Volumes,
)
from swarmpy.ports.bind_sources import BindSources
from swarmpy.ports.devices import HostDevices
from swarmpy.ports.doctor import HostDoctor
from swarmpy.ports.system import MemoryCounters, NetworkWait
from swarmpy.ports.task_access import TaskAccess


@dataclass(frozen=True, slots=True)
class Interface:
    """A network interface and one of its addresses."""

    name: str
    address: str


class NodeDependencies(Protocol):
    """A node's ports, and factories for those that need its identity."""

    @property
    def clock(self) -> NodeClock:
        """The node's clocks."""

    @property
    def entropy(self) -> Entropy:
        """The node's source of randomness."""

    @property
    def disk(self) -> Disk:
        """The node's state directory."""

    @property
    def engine(self) -> Engine:
        """The node's container engine."""

    @property
    def volumes(self) -> Volumes:
        """The volumes of the node's container engine."""

    @property
    def task_access(self) -> TaskAccess | None:
        """Exec, file copies and port forwarding; None in the simulator, whose containers run no programs."""

    @property
    def devices(self) -> HostDevices | None:
        """The devices and privileges that tasks may have; None if the node allows none."""

    @property
    def memory_counters(self) -> Callable[[], MemoryCounters]:
        """Reads the counters that show a past shortage of memory."""

    @property
    def wait_for_network(self) -> NetworkWait | None:
        """Waits for a change of the host's addresses or routes; None in the simulator."""

    @property
    def bind_sources(self) -> BindSources | None:
        """The paths that tasks bind-mount; None in the simulator, whose nodes have no such files."""

    @property
    def doctor(self) -> HostDoctor | None:
        """The checks of `swarmpy doctor`; None in the simulator, whose nodes have no host to check."""

    @property
    def features(self) -> Sequence[Feature]:
        """The node's features, each with its own ports."""

    @property
    def sockets(self) -> Sockets:
        """Inspects the listening sockets of the node's containers."""

    @property
    def network(self) -> NetworkPorts:
        """The node's networking ports."""

    def make_mounts(self, node_id: str) -> TaskMounts:
        """Create the manager of the tmpfs directories for tasks' secrets, configs and API sockets."""

    def wipe_mounts(self) -> None:
        """Remove the tmpfs directories of all tasks, for a node that no longer knows its own ID."""

    def interfaces(self) -> Sequence[Interface]:
        """List the host's global unicast addresses, including those of the Engine's bridges."""

    def has_address(self, address: str) -> bool:
        """Return whether the IP address is local. Called frequently, so it must be cheap."""

    def source_address_for(self, host: str) -> str:
        """Return the local source IP address for reaching `host`, or "" if there is no route."""

    def free_disk_bytes(self) -> int:
        """Return the free bytes on the state directory's file system."""

    async def check_listen(self, listen: str) -> None:
        """Check that HOST:PORT can be bound. Raises TransportError with a user-facing message."""

    def make_transport(self, identity: IdentityHolder, revoked: RevocationList) -> RpcTransport:
        """Create an RPC transport that authenticates with `identity`."""

    def make_log(
        self,
        member_id: str,
        address: str,
        transport: RpcTransport,
        machine: StateMachine,
        encryptor: Encryptor,
        *,
        bootstrap: bool,
        on_empty_log: Callable[[], None],
    ) -> ReplicatedLog:
        """Create the Raft log in the `raft` directory, for the member ID `member_id`.

        With `bootstrap`, start a new single-member log; otherwise recover from disk or wait to be added.
        `on_empty_log` is called whenever the disk has no log, and raises ValueError if there should be one.
        """

    def make_encryptor(self, *, create: bool, unlock_key: str = "") -> Keyring:
        """Return the encryptor for this node's disk. `create` generates its key first.

        Raises LockedError if it needs an unlock key and none is given, or another PkiError.
        """

    async def fetch_bundle(self, address: str, token: str) -> bytes:
        """Fetch the CA bundle pinned by `token`. Raises PkiError, TransportError or RemoteError."""

    async def bootstrap_call(self, address: str, bundle: bytes, method: str, body: Body) -> Body:
        """Make an RPC without a client certificate. Raises PkiError, TransportError or RemoteError."""

    def wipe(self) -> None:
        """Delete all of this node's on-disk state."""

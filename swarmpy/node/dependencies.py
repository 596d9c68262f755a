"""What a node needs from outside, gathered: the ports, and makers of those that need an identity.

What belongs here: the Protocol that the daemon (real adapters) and the simulator implement. What does not:
any implementation.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.encryption import Encryptor
from swarmpy.pki.identity import IdentityHolder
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
)


@dataclass(frozen=True, slots=True)
class Interface:
    """An address of this machine, and the network interface that has it."""

    name: str
    address: str


class NodeDependencies(Protocol):
    """See the file's charter."""

    @property
    def clock(self) -> NodeClock:
        """The node's clocks."""

    @property
    def entropy(self) -> Entropy:
        """The node's randomness."""

    @property
    def disk(self) -> Disk:
        """The node's state directory."""

    @property
    def engine(self) -> Engine:
        """The node's container engine."""

    @property
    def sockets(self) -> Sockets:
        """The sockets of what the node's containers run."""

    @property
    def network(self) -> NetworkPorts:
        """The node's network."""

    def make_mounts(self, node_id: str) -> TaskMounts:
        """The folders for the secrets, configs and API sockets of that node's tasks."""

    def interfaces(self) -> Sequence[Interface]:
        """The machine's global unicast addresses, those of the Engine's own bridges as well."""

    def has_address(self, address: str) -> bool:
        """Whether the IP address is one of the machine's. Cheap: it is asked again and again."""

    def source_address_for(self, host: str) -> str:
        """The machine's IP address that a machine there sees; "" where there is no way to it."""

    def free_disk_bytes(self) -> int:
        """Free bytes on the disk of the state directory."""

    async def check_listen(self, listen: str) -> None:
        """Listen on HOST:PORT for a moment. Raises WireError with a sentence where that cannot be."""

    def make_transport(self, identity: IdentityHolder, revoked: RevocationList) -> RpcTransport:
        """A wire speaking with this identity."""

    def make_log(
        self,
        seat: str,
        address: str,
        transport: RpcTransport,
        machine: StateMachine,
        encryptor: Encryptor,
        *,
        bootstrap: bool,
        on_empty_log: Callable[[], None],
    ) -> ReplicatedLog:
        """A replicated log in the folder `raft`. `bootstrap`: begin a new one with this seat as its only
        member; otherwise recover what is on disk, or wait to be added. `begins` is called whenever nothing
        is on the disk, and raises ValueError where that must not be."""

    def make_encryptor(self, *, create: bool) -> Encryptor:
        """The sealing of this node's disk; `create` makes its key first. Raises SealError."""

    async def fetch_bundle(self, address: str, token: str) -> bytes:
        """The CA bundle that the token pins. Raises PkiError, WireError, RefusedError."""

    async def bootstrap_call(self, address: str, bundle: bytes, method: str, body: Body) -> Body:
        """A call without a certificate. Raises PkiError, WireError, RefusedError."""

    def wipe(self) -> None:
        """Remove everything this node keeps on disk."""

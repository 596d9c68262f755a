"""A node's dependencies, implemented on a `SimMachine`, and deterministic PKI."""

import asyncio
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from functools import lru_cache
from typing import TYPE_CHECKING, Any, cast

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from swarmpy.adapters.raft import RaftLog, RaftSettings
from swarmpy.features.addresses.feature import Addresses
from swarmpy.features.checkpoints.feature import Checkpoints
from swarmpy.features.clones.feature import Clones
from swarmpy.features.dashboard.feature import Dashboard
from swarmpy.features.data_rollback.feature import DataRollback
from swarmpy.features.disks.feature import DiskFailures, Disks
from swarmpy.features.git.feature import Git
from swarmpy.features.git.port import GitPorts
from swarmpy.features.history.feature import Charts, History
from swarmpy.features.images.feature import Images
from swarmpy.features.memory.feature import Memory
from swarmpy.features.notifications.feature import Notifications
from swarmpy.features.oneoff.feature import OneOffs
from swarmpy.features.replication.feature import Replication
from swarmpy.features.routes.feature import Routes
from swarmpy.features.snapshots.feature import Snapshots
from swarmpy.features.stacks.feature import Stacks
from swarmpy.features.status.feature import Overview
from swarmpy.features.takeover.feature import Takeovers
from swarmpy.features.users.feature import Users
from swarmpy.features.wireguard.feature import WireGuard
from swarmpy.node.dependencies import Interface
from swarmpy.node.feature import Feature
from swarmpy.pki import identity as identities
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.ca import digest
from swarmpy.pki.encryption import Encryptor, PlaintextEncryptor
from swarmpy.pki.errors import CertificateError
from swarmpy.pki.identity import IdentityHolder, is_trusted
from swarmpy.pki.keyring import Keyring
from swarmpy.pki.roots import with_endorsed_root
from swarmpy.pki.tokens import parse_token
from swarmpy.ports import (
    Body,
    Clock,
    Peer,
    RaftMember,
    ReplicatedLog,
    RpcTransport,
    StateMachine,
    TransportError,
)
from swarmpy.ports.system import MemoryCounters
from swarmpy.sim.fakes.channel import SimChannel, fail_future
from swarmpy.sim.fakes.checkpoints import checkpoint_ports
from swarmpy.sim.fakes.disk import SimDiskTester
from swarmpy.sim.fakes.environment import SimMachine
from swarmpy.sim.fakes.history_records import SimRecords
from swarmpy.sim.fakes.mounts import SimMounts
from swarmpy.sim.fakes.oneoff import SimConsoles
from swarmpy.sim.fakes.snapshots.restic import SimLiveVolumes, frozen_containers
from swarmpy.sim.fakes.takeover import SimProjects
from swarmpy.sim.fakes.transport import ANONYMOUS_PEER, SimTransport
from swarmpy.sim.fakes.volumes import SimBindSources, SimVolumes
from swarmpy.sim.runtime.clock import SimEntropy
from swarmpy.sim.runtime.network import ChannelEnd

if TYPE_CHECKING:
    from swarmpy.features.snapshots.port.live_volumes import LiveVolumes
    from swarmpy.features.snapshots.port.restic import Restic

LogCreatedHook = Callable[[SimMachine, str, RaftLog, StateMachine], None]

MACHINE_ADDRESS_PREFIX = "192.168."
"""Prefix of all primary machine addresses. Secondary interfaces are on another network."""
STREAM_DRAIN_SECONDS = 10.0
"""How long streams outlive the root CA that authenticated them, as in the real transport."""


class IdentityTransport(SimTransport):
    """A transport that presents the node's current certificate, and checks the root CA of its peers."""

    def use_identity(self, identity: IdentityHolder, clock: Clock) -> None:
        """Authenticate with `identity`, following renewals. Calls fail while its certificate is not valid."""
        self._identity = identity
        self._clock = clock
        self._peer_certificates: dict[str, bytes] = {}
        """The DER of each certificate that a peer has presented, by serial."""

    def is_trusted_by(self, bundle: bytes) -> bool:
        """Whether a root in `bundle` signed this node's certificate."""
        return is_trusted(_der(self._identity.current), bundle)

    async def close_untrusted(self) -> None:
        """Abort the channels whose peer's root CA is no longer trusted. Streams get time to finish."""
        deadline = self.net.loop.time() + STREAM_DRAIN_SECONDS
        while untrusted := [end for _, end in sorted(self.net.channels.items()) if self._is_untrusted(end)]:
            for end in untrusted:
                reopens = isinstance(end, SimChannel) and end.method in ("session", "raft")
                if reopens or self.net.loop.time() >= deadline:
                    end.abort("the root CA was rotated")
            await asyncio.sleep(0.1)

    def _is_untrusted(self, end: ChannelEnd) -> bool:
        der = self._peer_certificates.get(end.peer.serial) if end.transport is self else None
        return der is not None and not self._identity.trusts(der)

    def _find_server(self, address: str, future: asyncio.Future[Any]) -> SimTransport | None:
        server = super()._find_server(address, future)
        if isinstance(server, IdentityTransport):
            for one, other in ((self, server), (server, self)):
                if not other.is_trusted_by(one._identity.current.bundle_pem):
                    error = TransportError(f"TLS handshake with {address} failed: unknown CA")
                    self.net.schedule(self.net.delay(server.host, self.host), fail_future, future, error)
                    return None
                one._peer_certificates[other.identity.serial] = _der(other._identity.current)
        return server

    def _send_request(self, *args: Any) -> None:
        try:
            self._identity.certificate.check_time(self._clock.now())
        except CertificateError as error:
            raise TransportError(f"this node cannot call others: {error}") from error
        super()._send_request(*args)

    @property
    def identity(self) -> Peer:
        """The identity in the current certificate."""
        identity: IdentityHolder | None = getattr(self, "_identity", None)
        if identity is None:
            return self._initial_peer
        certificate = identity.certificate
        return Peer(certificate.node_id, certificate.role, certificate.cluster_id, str(certificate.serial))

    @identity.setter
    def identity(self, peer: Peer) -> None:
        self._initial_peer = peer


@lru_cache(maxsize=256)
def _der(identity: identities.NodeIdentity) -> bytes:
    return identity.der


class SimKeyring(PlaintextEncryptor):
    """A `Keyring` without keys or a key file, so a simulated node is never locked."""

    has_old_keys = False

    def __init__(self, unlock_key: str = "") -> None:
        self._unlock_key = unlock_key

    @property
    def autolock(self) -> bool:
        """Whether an unlock key is set."""
        return bool(self._unlock_key)

    def uses(self, unlock_key: str) -> bool:
        """Return whether `unlock_key` is the one that is set."""
        return unlock_key == self._unlock_key

    def rekey(self, unlock_key: str) -> None:
        """Set the unlock key."""
        self._unlock_key = unlock_key

    def drop_old_keys(self) -> None:
        """Do nothing."""


class SimDependencies:
    """Simulated dependencies of a node. `on_log_created` is called with each Raft log before it starts."""

    def __init__(self, machine: SimMachine, settings: RaftSettings, on_log_created: LogCreatedHook) -> None:
        self._machine = machine
        self._settings = settings
        self._on_log_created = on_log_created
        self.clock = machine.clock
        self.entropy = machine.make_entropy()
        self.disk = machine.make_disk()
        self._bulk_disk = machine.make_disk()
        self.engine = machine.make_engine()
        self.doctor = None
        self.volumes = SimVolumes(machine.volumes, machine.dockerd)
        self.task_access = self.devices = None
        self.bind_sources = SimBindSources(machine.volumes)
        self.memory_counters = MemoryCounters
        self.wait_for_network = None
        self.restic = cast("Restic", machine.sim.restic)
        frozen = frozen_containers(machine.program_state)
        live = SimLiveVolumes(machine.name, machine.volumes, machine.dockerd, machine.sim.restic, frozen)
        self.live_volumes = cast("LiveVolumes", live)
        self.sockets = machine.make_sockets()
        self.network = machine.make_network_ports()
        self.features = self._make_features()

    def _make_features(self) -> Sequence[Feature]:
        """Return the features with their fakes, in the daemon's order."""
        machine = self._machine
        records = SimRecords()
        return [
            Images(ports=None),
            Disks(ports=None, blobs=None),
            DiskFailures(SimDiskTester(machine.storage)),
            Routes(machine.kernel.proxy, machine.sim.acme),
            Addresses(dns=machine.sim.dns),
            WireGuard(lambda: machine.tunnel, lambda: machine.tunnel.table is not None),
            Users(),
            Dashboard(server=None),
            OneOffs(SimConsoles(machine.dockerd)),
            Stacks(),
            History(),
            Charts(records),
            Overview(records),
            Snapshots(lambda: self.restic, lambda: self.live_volumes, None, lambda: machine.snapshot_files),
            DataRollback(lambda: self.restic),
            Clones(lambda: self.restic),
            Takeovers(lambda: SimProjects(machine.dockerd, machine.volumes), lambda: self.restic),
            Replication(machine.replicas),
            Checkpoints(
                lambda: checkpoint_ports(
                    self.live_volumes, machine.volumes, machine.sim.restic, machine.dockerd
                ),
            ),
            Memory(host=None),
            Notifications(machine.sim.messenger, self.disk),
            Git(lambda: GitPorts(machine.sim.git, machine.sim.git), images=None),
        ]

    def make_mounts(self, node_id: str) -> SimMounts:
        """Return in-memory mounts. Unlike real mounts, they are lost when the process exits."""
        mounts = self._machine.program_state["mounts"] = SimMounts()
        return mounts

    def wipe_mounts(self) -> None:
        """Drop the in-memory mounts."""
        self._machine.program_state["mounts"] = SimMounts()

    def interfaces(self) -> Sequence[Interface]:
        """Return the primary interface only."""
        return [Interface("eth0", self._machine.host)]

    def has_address(self, address: str) -> bool:
        """Whether `address` is currently on the primary or secondary interface."""
        machine = self._machine
        return address == machine.secondary_address or (address == machine.host and not machine.unplugged)

    def source_address_for(self, host: str) -> str:
        """Return the primary address if it routes to `host`, otherwise the default route's address."""
        machine = self._machine
        same_network = host.startswith(MACHINE_ADDRESS_PREFIX)
        return (
            machine.host
            if not machine.unplugged and (same_network or not machine.secondary_address)
            else machine.secondary_address
        )

    def free_disk_bytes(self) -> int:
        """Return the free space on the simulated disk."""
        return self._machine.storage.free_bytes

    async def check_listen(self, listen: str) -> None:
        """Check that `listen` can be bound on the simulated network."""
        transport = self._anonymous_transport()
        try:
            await transport.start(listen)
        except OSError as error:
            raise TransportError(f"cannot listen on {listen}: {error.strerror}") from error
        await transport.stop()

    def make_transport(self, identity: IdentityHolder, revoked: RevocationList) -> RpcTransport:
        """Create a transport for the current process."""
        machine = self._machine
        assert machine.process is not None
        transport = IdentityTransport(machine.sim.net, machine.host, machine.process, revoked=revoked)
        transport.use_identity(identity, self.clock)
        machine.program_state.setdefault("wires", []).append(transport)
        return transport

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
        """Create the Raft log under `raft/`."""
        log = RaftLog(
            member_id,
            address,
            self.disk,
            transport,
            self.clock,
            self.entropy,
            machine,
            encryptor,
            bootstrap_members=(RaftMember(member_id, address),) if bootstrap else None,
            settings=self._settings,
            snapshot_disk=self._bulk_disk,
            on_empty_disk=on_empty_log,
        )
        self._on_log_created(self._machine, member_id, log, machine)
        return log

    def make_encryptor(self, *, create: bool, unlock_key: str = "") -> Keyring:
        """Return a no-op encryptor. Encryption at rest is not simulated."""
        return SimKeyring(unlock_key)

    async def fetch_bundle(self, address: str, token: str) -> bytes:
        """Fetch the CA bundle and verify it against the digest in `token`."""
        pinned = parse_token(token)
        reply = await self._anonymous_transport().call(address, "ca.bundle", {})
        bundle = reply.get("bundle")
        if not isinstance(bundle, bytes):
            raise TransportError(f"{address} sent no CA bundle")
        pinned.check_digest(digest(bundle))
        return with_endorsed_root(bundle, reply)

    async def bootstrap_call(self, address: str, bundle: bytes, method: str, body: Body) -> Body:
        """Make a call without a client certificate, to a manager under `bundle`."""
        server = self._machine.sim.net.listeners.get(address)
        if isinstance(server, IdentityTransport) and not server.is_trusted_by(bundle):
            raise TransportError(f"TLS handshake with {address} failed: unknown CA")
        return await self._anonymous_transport().call(address, method, body, timeout=10.0)

    def _anonymous_transport(self) -> SimTransport:
        assert self._machine.process is not None
        return SimTransport(self._machine.sim.net, self._machine.host, self._machine.process)

    def wipe(self) -> None:
        """Erase the disk and the machine's identity."""
        self._machine.storage.wipe()
        self._machine.identity = ANONYMOUS_PEER


@contextmanager
def deterministic_pki(seed: str) -> Generator[None]:
    """Derive keys, serial numbers and signatures from `seed`, and skip TLS contexts, within the block.

    OpenSSL uses its own randomness, which no port controls. The simulated transport reads certificates but
    performs no handshakes, so TLS contexts (1 ms each) are not needed.
    """
    rng = SimEntropy(f"{seed} pki").random
    sign = x509.CertificateBuilder.sign
    sign_request = x509.CertificateSigningRequestBuilder.sign

    def key(curve: ec.EllipticCurve, backend: Any = None) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(rng.getrandbits(250) + 1, curve)

    replaced: list[tuple[Any, str, Any]] = [
        (ec, "generate_private_key", key),
        (x509, "random_serial_number", lambda: rng.getrandbits(120) | 1 << 121),
        (
            x509.CertificateBuilder,
            "sign",
            lambda *args, **kwargs: sign(*args, **kwargs, ecdsa_deterministic=True),
        ),
        (
            x509.CertificateSigningRequestBuilder,
            "sign",
            lambda *args, **kwargs: sign_request(*args, **kwargs, ecdsa_deterministic=True),
        ),
        (identities, "server_context", lambda identity: None),
        (identities, "client_context", lambda identity: None),
    ]
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in replaced]
    for owner, name, value in replaced:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in before:
            setattr(owner, name, value)

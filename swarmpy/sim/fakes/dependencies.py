"""What a simulated node needs: node.toolbox.Toolbox over a Box, and certificates that replay.

What belongs here: the simulated counterpart of the daemon's RealTools. What does not: the node (node/).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from swarmpy.adapters.raft import RaftLog, RaftSettings
from swarmpy.node.dependencies import Interface
from swarmpy.pki import identity as identities
from swarmpy.pki.authorization import Revoked
from swarmpy.pki.ca import digest
from swarmpy.pki.encryption import PlainSealer, Sealing
from swarmpy.pki.errors import CertificateError
from swarmpy.pki.identity import Identity
from swarmpy.pki.tokens import parse_token
from swarmpy.ports import Body, Clock, Log, Machine, Member, Peer, Wire, WireError
from swarmpy.sim.fakes.environment import Box
from swarmpy.sim.fakes.mounts import SimMounts
from swarmpy.sim.fakes.transport import STRANGER, SimWire
from swarmpy.sim.runtime.clock import SimEntropy

MadeLog = Callable[[Box, str, RaftLog, Machine], None]

MACHINES = "192.168."
"""What the addresses of all machines begin with. A second interface leads elsewhere."""


class IdentityWire(SimWire):
    """A wire that shows what the node's certificate says at the moment."""

    def follow(self, identity: Identity, clock: Clock) -> None:
        """Speak as this identity, whatever it is swapped for, and while its certificate is valid."""
        self._identity, self._clock = identity, clock

    def _depart(self, *args: Any) -> None:
        try:
            self._identity.certificate.check_time(self._clock.now())
        except CertificateError as error:
            raise WireError(f"this node cannot call others: {error}") from error
        super()._depart(*args)

    @property
    def me(self) -> Peer:
        """What the certificate says."""
        identity: Identity | None = getattr(self, "_identity", None)
        if identity is None:
            return self._first
        known = identity.certificate
        return Peer(known.node_id, known.role, known.cluster_id, str(known.serial))

    @me.setter
    def me(self, peer: Peer) -> None:
        self._first = peer


class SimTools:
    """See the file's charter. `made_log` is told of each log before it starts."""

    def __init__(self, box: Box, settings: RaftSettings, made_log: MadeLog) -> None:
        self._box, self._settings, self._made_log = box, settings, made_log
        self.clock = box.clock
        self.entropy = box.make_entropy()
        self.disk, self._bulk = box.make_disk(), box.make_disk()
        self.engine = box.make_engine()
        self.sockets = box.make_sockets()
        self.fabric = box.make_fabric()

    def mounts(self, node_id: str) -> SimMounts:
        """In memory; they are lost with the process, which real ones outlive."""
        mounts = self._box.program_state["mounts"] = SimMounts()
        return mounts

    def interfaces(self) -> Sequence[Interface]:
        """One that counts."""
        return [Interface("eth0", self._box.host)]

    def has_address(self, address: str) -> bool:
        """The usual one, and that of a second interface."""
        box = self._box
        return address == box.second or (address == box.host and not box.unplugged)

    def address_towards(self, host: str) -> str:
        """The usual one where that is on the way there, else that of the default route."""
        box = self._box
        near = host.startswith(MACHINES)
        return box.host if not box.unplugged and (near or not box.second) else box.second

    def room(self) -> int:
        """What the platter has left."""
        return self._box.platter.room

    async def try_listening(self, listen: str) -> None:
        """On the simulated network."""
        wire = self._stranger()
        try:
            await wire.start(listen)
        except OSError as error:
            raise WireError(f"cannot listen on {listen}: {error.strerror}") from error
        await wire.stop()

    def wire(self, identity: Identity, revoked: Revoked) -> Wire:
        """A wire of this life."""
        box = self._box
        assert box.process is not None
        wire = IdentityWire(box.stage.net, box.host, box.process, revoked=revoked)
        wire.follow(identity, self.clock)
        box.program_state.setdefault("wires", []).append(wire)
        return wire

    def log(
        self,
        seat: str,
        address: str,
        wire: Wire,
        machine: Machine,
        sealer: Sealing,
        *,
        bootstrap: bool,
        begins: Callable[[], None],
    ) -> Log:
        """The Raft log under `raft/`."""
        log = RaftLog(
            seat, address, self.disk, wire, self.clock, self.entropy, machine, sealer,
            bootstrap_members=(Member(seat, address),) if bootstrap else None, settings=self._settings,
            bulk=self._bulk, begins=begins,
        )  # fmt: skip
        self._made_log(self._box, seat, log, machine)
        return log

    def sealer(self, *, create: bool) -> Sealing:
        """No sealing: what is on the simulated disk is not read by strangers."""
        return PlainSealer()

    async def fetch_bundle(self, address: str, token: str) -> bytes:
        """The CA bundle pinned by the token."""
        pinned = parse_token(token)
        reply = await self._stranger().call(address, "ca.bundle", {})
        bundle = reply.get("bundle")
        if not isinstance(bundle, bytes):
            raise WireError(f"{address} sent no CA bundle")
        pinned.check_digest(digest(bundle))
        return bundle

    async def bootstrap_call(self, address: str, bundle: bytes, method: str, body: Body) -> Body:
        """A call without a certificate."""
        return await self._stranger().call(address, method, body, timeout=10.0)

    def _stranger(self) -> SimWire:
        assert self._box.process is not None
        return SimWire(self._box.stage.net, self._box.host, self._box.process)

    def wipe(self) -> None:
        """Forget everything."""
        self._box.platter.wipe()
        self._box.me = STRANGER


@contextmanager
def repeatable_pki(seed: str) -> Generator[None, None, None]:
    """Keys, serial numbers and signatures from the seed, and no TLS contexts, inside the block.

    OpenSSL draws its own randomness, which no port can reach; the simulated wire reads certificates but
    performs no handshakes, so contexts (a millisecond each) are not made.
    """
    chance = SimEntropy(f"{seed} pki").random
    sign, sign_request = x509.CertificateBuilder.sign, x509.CertificateSigningRequestBuilder.sign

    def key(curve: ec.EllipticCurve, backend: Any = None) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(chance.getrandbits(250) + 1, curve)

    replaced: list[tuple[Any, str, Any]] = [
        (ec, "generate_private_key", key),
        (x509, "random_serial_number", lambda: chance.getrandbits(120) | 1 << 121),
        (x509.CertificateBuilder, "sign",
         lambda *args, **more: sign(*args, **more, ecdsa_deterministic=True)),
        (x509.CertificateSigningRequestBuilder, "sign",
         lambda *args, **more: sign_request(*args, **more, ecdsa_deterministic=True)),
        (identities, "server_context", lambda identity: None),
        (identities, "client_context", lambda identity: None),
    ]  # fmt: skip
    before = [(owner, name, getattr(owner, name)) for owner, name, _ in replaced]
    for owner, name, value in replaced:
        setattr(owner, name, value)
    try:
        yield
    finally:
        for owner, name, value in before:
            setattr(owner, name, value)

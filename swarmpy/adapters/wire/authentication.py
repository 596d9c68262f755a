"""Who is on the other end of a connection, and whether it is still trusted.

What belongs here: from a TLS connection to a Peer, past cluster, expiry and revocation; the bound on callers
without a certificate. What does not: what a trusted peer may call (pki.rpc).
"""

from __future__ import annotations

import asyncio
import math

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.pki import authorization
from swarmpy.pki.certs import load_der
from swarmpy.pki.errors import CertificateError
from swarmpy.pki.rate_limit import RateLimiter, source_key
from swarmpy.ports import Clock, Peer, RemoteError


def peer_certificate(transport: asyncio.BaseTransport) -> bytes | None:
    """The certificate that the other side of a connection showed. Raises RefusedError where TLS does not know
    any more: a connection on which it failed is still there for a moment."""
    tls = transport.get_extra_info("ssl_object")
    try:
        der: bytes | None = tls.getpeercert(binary_form=True) if tls is not None else None
    except ValueError as error:
        raise codec.rpc_error(
            authorization.BAD_REQUEST, f"TLS on this connection has failed: {error}"
        ) from None
    return der


class Authenticator:
    """The check of both halves of the wire, made at every call and opened channel."""

    def __init__(
        self,
        cluster_id: str,
        clock: Clock,
        revoked: authorization.RevocationList,
        settings: TransportSettings,
    ) -> None:
        self._rate_limit = RateLimiter(settings.anonymous_rate, settings.total_anonymous_rate)
        self._cluster_id = cluster_id
        self._clock = clock
        self._revoked = revoked

    def authenticate(self, transport: asyncio.BaseTransport | None) -> tuple[Peer, int]:
        """The peer and when its certificate expires (ns; 0 without one). Raises RefusedError.

        The handshake has already proved the chain to our CA. Expiry is checked again because connections
        outlive it, and the cluster because a CA could be carried from one cluster to another.
        """
        if transport is None:
            raise codec.rpc_error(authorization.BAD_REQUEST, "the connection is gone")
        address = _peer_ip(transport)
        der = peer_certificate(transport)
        if not der:
            return Peer("", authorization.NO_ROLE, "", "", address), 0
        try:
            certificate = load_der(der)
            certificate.check_cluster(self._cluster_id)
            certificate.check_time(self._clock.now())
        except CertificateError as error:
            raise codec.rpc_error(authorization.FORBIDDEN, str(error)) from error
        denial = self._revoked.check(certificate.node_id, certificate.serial)
        if denial is not None:
            raise codec.error_from_denial(denial)
        peer = Peer(
            certificate.node_id,
            certificate.role,
            certificate.cluster_id,
            certificate.serial,
            address,
        )
        return peer, certificate.not_after

    def check_rate_limit(self, peer: Peer) -> None:
        """Count a call; nodes call as they like. Raises RefusedError, which says when to try again."""
        if peer.role != authorization.NO_ROLE:
            return
        host = peer.address
        wait = self._rate_limit.admit(source_key(host), self._clock.monotonic())
        if wait:
            seconds = math.ceil(wait)
            error = codec.rpc_error(
                authorization.RATE_LIMITED,
                f"too many calls without a certificate from {host}: try again in {seconds} s",
            )
            error.data["retry_after"] = round(wait, 3)
            raise error

    def is_trusted(self, transport: asyncio.BaseTransport | None) -> bool:
        """Whether `look` would let it pass."""
        try:
            self.authenticate(transport)
        except RemoteError:
            return False
        return True

    def is_expired(self, not_after: int) -> bool:
        """Whether a certificate that was good until `not_after` has expired."""
        return self._clock.now() > not_after

    def revocation_error(self, peer: Peer) -> RemoteError | None:
        """Why a peer that was let in is no longer trusted; None when it is."""
        denial = self._revoked.check(peer.node_id, peer.serial)
        return codec.error_from_denial(denial) if denial is not None else None

    @staticmethod
    def node_id(transport: asyncio.BaseTransport) -> str:
        """Whose connection this is; "" for a stranger's."""
        try:
            der = peer_certificate(transport)
            return load_der(der).node_id if der else ""
        except (CertificateError, RemoteError):
            return ""


def _peer_ip(transport: asyncio.BaseTransport) -> str:
    """The peer's IP without its port, which says nothing of where the peer listens. An IPv4 peer of an IPv6
    socket is told by its IPv4 address."""
    name = transport.get_extra_info("peername")
    host = str(name[0]).partition("%")[0] if name else ""
    return host.removeprefix("::ffff:") if "." in host else host

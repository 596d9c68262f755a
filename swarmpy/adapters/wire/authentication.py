"""Peer authentication: cluster, expiry and revocation checks, and rate limits for unauthenticated clients."""

import asyncio
import math
from collections.abc import Callable

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.pki import authorization
from swarmpy.pki.certs import load_der
from swarmpy.pki.errors import CertificateError
from swarmpy.pki.rate_limit import RateLimiter, source_key
from swarmpy.ports import Clock, Peer, RemoteError


def peer_certificate(transport: asyncio.BaseTransport) -> bytes | None:
    """Return the peer's DER certificate, if it presented one.

    Raise `RemoteError` if TLS has failed; such a connection lingers briefly.
    """
    tls = transport.get_extra_info("ssl_object")
    try:
        der: bytes | None = tls.getpeercert(binary_form=True) if tls is not None else None
    except ValueError as error:
        raise codec.rpc_error(authorization.BAD_REQUEST, f"TLS failed on this connection: {error}") from None
    return der


class Authenticator:
    """Authenticates peers, inbound and outbound, on every call served and every channel opened."""

    def __init__(
        self,
        cluster_id: str,
        clock: Clock,
        revoked: authorization.RevocationList,
        settings: TransportSettings,
        trusts: Callable[[bytes], bool],
    ) -> None:
        self._trusts = trusts
        self._rate_limit = RateLimiter(settings.anonymous_rate, settings.total_anonymous_rate)
        self._cluster_id = cluster_id
        self._clock = clock
        self._revoked = revoked

    def authenticate(self, transport: asyncio.BaseTransport | None) -> tuple[Peer, int]:
        """Return the peer and its certificate's expiry (ns; 0 without one). Raise `RemoteError` if untrusted.

        The handshake has already verified the chain. Expiry and the root are rechecked because connections
        can outlive both, and the cluster ID because two clusters could share a CA.
        """
        if transport is None:
            raise codec.rpc_error(authorization.BAD_REQUEST, "the connection is closed")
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
        if not self._trusts(der):
            raise codec.rpc_error(
                authorization.FORBIDDEN,
                f"the certificate of node {certificate.node_id} is from a root CA that has been replaced",
            )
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
        """Count an unauthenticated call. Over the limit, raise `RemoteError` with `retry_after`.

        Nodes are not rate-limited.
        """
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
        """Return whether `authenticate` would accept the connection."""
        try:
            self.authenticate(transport)
        except RemoteError:
            return False
        return True

    def is_expired(self, not_after: int) -> bool:
        """Return whether a certificate valid until `not_after` has expired."""
        return self._clock.now() > not_after

    def revocation_error(self, peer: Peer) -> RemoteError | None:
        """Return the error for a peer that has been revoked, or None."""
        denial = self._revoked.check(peer.node_id, peer.serial)
        return codec.error_from_denial(denial) if denial is not None else None

    @staticmethod
    def node_id(transport: asyncio.BaseTransport) -> str:
        """Return the peer's node ID, or "" for an unauthenticated client."""
        try:
            der = peer_certificate(transport)
            return load_der(der).node_id if der else ""
        except CertificateError, RemoteError:
            return ""


def _peer_ip(transport: asyncio.BaseTransport) -> str:
    """Return the peer's IP address without the ephemeral port, converting IPv4-mapped addresses to IPv4."""
    name = transport.get_extra_info("peername")
    host = str(name[0]).partition("%")[0] if name else ""
    return host.removeprefix("::ffff:") if "." in host else host

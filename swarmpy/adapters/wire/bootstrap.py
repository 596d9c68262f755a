"""The bootstrap client, for a host that has a join token but no certificate yet."""

from typing import Any

from swarmpy.adapters.wire import dialer
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.pki.ca import digest
from swarmpy.pki.identity import bootstrap_context, unverified_context
from swarmpy.pki.roots import with_endorsed_root
from swarmpy.pki.tokens import parse_token
from swarmpy.ports import Body, TransportError


async def fetch_bundle(address: str, token: str, *, timeout: float = 5.0) -> bytes:
    """Fetch the cluster's CA bundle (PEM) over unverified TLS and check it against the token's digest.

    During a CA rotation it includes the next root. Raise `PkiError`, `TransportError` or `RemoteError`.
    """
    pinned = parse_token(token)
    async with dialer.new_session(TransportSettings()) as session:
        reply = await dialer.post(session, unverified_context(), address, "ca.bundle", {}, timeout)
    bundle = reply.get("bundle")
    if not isinstance(bundle, bytes):
        raise TransportError(f"{address} sent no CA bundle: is it a swarmpy manager?")
    pinned.check_digest(digest(bundle))
    return with_endorsed_root(bundle, reply)


async def bootstrap_call(
    address: str, bundle_pem: bytes, method: str, body: Body, *, timeout: float = 10.0
) -> dict[str, Any]:
    """Call a manager without a client certificate, verifying it against `bundle_pem`. Used for `join`.

    Raise `TransportError`, `RemoteError`, or `CertificateError` for an invalid bundle.
    """
    context = bootstrap_context(bundle_pem)
    async with dialer.new_session(TransportSettings()) as session:
        return await dialer.post(session, context, address, method, body, timeout)

"""Every authorization rule against every kind of credentials, on a real loopback server."""

import io
import ssl
import time

import aiohttp
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from swarmpy.adapters.wire import TlsTransport, TransportSettings, codec, dialer
from swarmpy.adapters.wire.errors import dial_error
from swarmpy.pki import authorization
from swarmpy.pki.ca import DAY, CertificateAuthority
from swarmpy.pki.certs import to_datetime
from swarmpy.pki.identity import NodeIdentity, bootstrap_context, load_key
from swarmpy.ports import RemoteError, TransportError
from tests.adapters.wire.conftest import NodeFactory, address_of

GOOD = {"none": "none", "worker": "worker", "manager": "manager"}
"""Credentials that authenticate, and the resulting role."""
REVOKED = ("removed node", "demoted manager")
BROKEN = ("expired", "not yet valid", "other CA", "cloned node", "signed by a node", "signed by itself")
"""Credentials that fail the TLS handshake."""
FOREIGN = ("other cluster",)
EVERY = (*GOOD, *REVOKED, *BROKEN, *FOREIGN)


def credentials(town: NodeFactory, kind: str, role: str) -> NodeIdentity | None:
    """Return a caller's identity. Invalid ones get `role`, which the rule would allow."""
    if kind == "none":
        return None
    if kind in GOOD:
        return town.identity("n1", kind)
    if kind == "expired":
        return town.identity("n1", role, age=91 * DAY)
    if kind == "not yet valid":
        ours = NodeIdentity(town.authority.cert_pem, town.authority.key_pem, b"")
        return forged(town.identity("n1", role), ours, ours, time.time_ns() + DAY)
    if kind == "other CA":
        return town.identity("n1", role, authority=CertificateAuthority.create(time.time_ns()))
    if kind == "cloned node":
        # A foreign CA with the real CA's name and key ID, and a copy of a live node's certificate.
        return forged(town.identity("n1", role), issuer_of(town.authority.cert_pem), None)
    if kind in ("signed by a node", "signed by itself"):
        signer = town.identity("n1", "manager")
        by_itself = kind == "signed by itself"
        return forged(town.identity("n1", role), None if by_itself else signer, None if by_itself else signer)
    if kind == "other cluster":
        return town.identity("n1", role, cluster="c2uster")
    identity = town.identity("n1", role)
    if kind == "removed node":
        town.revoked.revoke(node_id="n1")
    else:
        town.revoked.revoke(serial=identity.certificate.serial)
    return identity


def issuer_of(pem: bytes) -> NodeIdentity:
    """Return a keyless identity to copy issuer names from."""
    return NodeIdentity(pem, b"", b"")


def forged(
    model: NodeIdentity, named: NodeIdentity | None, signer: NodeIdentity | None, begins: int = 0
) -> NodeIdentity:
    """Copy a node's certificate, including its extensions, for a new key.

    The issuer name comes from `named` (default: unchanged) and the signature from `signer` (default: a new
    key). `begins` overrides the start of validity.
    """
    original = x509.load_pem_x509_certificate(model.cert_pem)
    key = ec.generate_private_key(ec.SECP256R1())
    ours = x509.load_pem_x509_certificate(named.cert_pem).subject if named else original.subject
    builder = (
        x509.CertificateBuilder()
        .subject_name(original.subject)
        .issuer_name(ours)
        .public_key(key.public_key())
        .serial_number(original.serial_number)
        .not_valid_before(to_datetime(begins) if begins else original.not_valid_before_utc)
        .not_valid_after(original.not_valid_after_utc)
    )
    for extension in original.extensions:
        builder = builder.add_extension(extension.value, extension.critical)
    signing: PrivateKeyTypes = key
    if signer is not None:
        signing = serialization.load_pem_private_key(signer.key_pem, None)
    elif named is not None:
        signing = ec.generate_private_key(ec.SECP256R1())
    assert isinstance(signing, ec.EllipticCurvePrivateKey)
    cert = builder.sign(signing, hashes.SHA256()).public_bytes(serialization.Encoding.PEM)
    chain = signer.cert_pem if signer is not None else b""
    text = key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    return NodeIdentity(cert + chain, text, model.bundle_pem)


def context_of(town: NodeFactory, identity: NodeIdentity | None) -> ssl.SSLContext:
    context = bootstrap_context(town.authority.cert_pem)
    if identity is not None:
        load_key(context, identity.cert_pem, identity.key_pem)
    return context


async def use(transport: TlsTransport, context: ssl.SSLContext, method: str, kind: str) -> None:
    """Call or open `method` with this TLS context, bypassing the client-side checks."""
    async with dialer.new_session(TransportSettings()) as session:
        if kind == "call":
            await dialer.post(session, context, address_of(transport), method, {}, 5.0)
            return
        try:
            frames, release = await dialer.connect(
                session, context, address_of(transport), method, TransportSettings()
            )
            try:
                await dialer.send_hello(frames, {}, 1000)
            finally:
                release()
        except (aiohttp.ClientError, OSError) as error:
            raise dial_error(address_of(transport), error, 5.0) from error


async def serving_everything(town: NodeFactory) -> TlsTransport:
    transport = await town.server("m1")

    async def call(peer, body):
        return {}

    async def channel(channel, hello):
        return

    for rule in authorization.RULES.values():
        if rule.kind == "call":
            transport.on_call(rule.method, call)
        else:
            transport.on_channel(rule.method, channel)
    return transport


async def outcome(transport: TlsTransport, context: ssl.SSLContext, rule: authorization.Rule) -> object:
    try:
        await use(transport, context, rule.method, rule.kind)
    except RemoteError as refused:
        return refused.code, refused.data
    except TransportError:
        return "no connection"
    return "served"


def expected_outcome(kind: str, rule: authorization.Rule) -> object:
    if kind in GOOD and GOOD[kind] in rule.roles:
        return "served"
    if kind in BROKEN:
        return "no connection"
    reason = authorization.REVOKED if kind in REVOKED else authorization.FORBIDDEN
    if kind == "none":
        reason = authorization.UNAUTHENTICATED
    return "PermissionDenied", {"reason": reason}


@pytest.mark.parametrize("kind", EVERY)
async def test_every_rule(town: NodeFactory, kind: str) -> None:
    transport = await serving_everything(town)
    contexts = {role: context_of(town, credentials(town, kind, role)) for role in ("worker", "manager")}
    found, expected = {}, {}
    for method, rule in authorization.RULES.items():
        role = "worker" if "worker" in rule.roles else "manager"
        found[method] = await outcome(transport, contexts[role], rule)
        expected[method] = expected_outcome(kind, rule)
    assert found == expected


@pytest.mark.parametrize("kind", ["none", "worker", "manager"])
@pytest.mark.parametrize("path", ["/rpc/", "/rpc/raft", "/rpc/nothing", "/", "/rpc/ping/x", "/rpc/%00"])
async def test_unlisted_call_is_rejected(town: NodeFactory, kind: str, path: str) -> None:
    transport = await serving_everything(town)
    context = context_of(town, credentials(town, kind, ""))
    url = f"https://{address_of(transport)}{path}"
    async with (
        dialer.new_session(TransportSettings()) as session,
        session.post(url, data=codec.pack({}), ssl=context) as response,
    ):
        error = codec.error_from_body(codec.unpack_body(await response.read()))
    assert response.status == 404
    assert error.data == {"reason": authorization.UNKNOWN_METHOD}


@pytest.mark.parametrize("method", ["nothing", "ping"])
async def test_unlisted_channel_is_rejected(town: NodeFactory, method: str) -> None:
    transport = await serving_everything(town)
    context = context_of(town, town.identity("m2"))
    async with dialer.new_session(TransportSettings()) as session:
        url = f"https://{address_of(transport)}/channel/{method}"
        async with session.ws_connect(url, ssl=context) as socket:
            kind, rest = codec.unpack_frame((await socket.receive()).data)
    assert kind == codec.REJECT
    assert codec.error_from_body(rest[0]).data == {"reason": authorization.UNKNOWN_METHOD}


@pytest.mark.parametrize(
    "rule", [rule for rule in authorization.RULES.values() if rule.own_node], ids=lambda r: r.method
)
async def test_node_cannot_impersonate_another(town: NodeFactory, rule: authorization.Rule) -> None:
    transport = await serving_everything(town)
    for role in rule.roles:
        client = town.transport("n1", role)
        ask = client.call if rule.kind == "call" else client.open
        for node_id in ("n2", "", None, 1, ["n1"]):
            with pytest.raises(RemoteError, match="only for itself"):
                await ask(address_of(transport), rule.method, {"node_id": node_id})
        await ask(address_of(transport), rule.method, {"node_id": "n1"})


@pytest.mark.parametrize(
    "rule", [rule for rule in authorization.RULES.values() if rule.kind == "call"], ids=lambda r: r.method
)
async def test_large_bodies_are_rejected(town: NodeFactory, rule: authorization.Rule) -> None:
    transport = await serving_everything(town)
    role = "none" if "none" in rule.roles else "manager"
    context = context_of(town, credentials(town, role, ""))
    exact = codec.pack({"x": b""})
    fill = rule.max_body - len(exact) - 4
    async with dialer.new_session(TransportSettings()) as session:
        for size, status in ((fill - 4, 200), (fill + 64, 400)):
            data = codec.pack({"x": bytes(size)})
            url = f"https://{address_of(transport)}/rpc/{rule.method}"
            async with session.post(url, data=io.BytesIO(data), ssl=context) as response:
                await response.read()
            assert response.status == status

        # Without a declared length the server counts as it reads.
        async def parts():
            for _ in range(0, rule.max_body + 70_000, 65_536):
                yield bytes(65_536)

        async with session.post(url, data=parts(), ssl=context) as response:
            error = codec.error_from_body(codec.unpack_body(await response.read()))
        assert error.data == {"reason": authorization.TOO_LARGE}
    if rule.roles != frozenset({"none"}):
        with pytest.raises(RemoteError, match="at most"):
            await town.transport("m2").call(address_of(transport), rule.method, {"x": bytes(rule.max_body)})

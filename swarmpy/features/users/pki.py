"""The root of the API's TLS listener, and the managers' and users' certificates that it signs.

It is unrelated to the node CA. A rotation of that CA therefore leaves tokens valid, and no user's certificate
can pass for a node's.
"""

import ipaddress
import re
import ssl
from collections.abc import Iterable
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from swarmpy.model import user_tokens
from swarmpy.pki.ca import BACKDATE, ROOT_LIFETIME, key_usage
from swarmpy.pki.certs import to_instant
from swarmpy.pki.identity import base_context, load_key
from swarmpy.pki.server_certs import certificate_builder, key_pem

_PEM = serialization.Encoding.PEM
_DNS_NAME = re.compile(r"(?=.{1,253}\Z)[A-Za-z0-9_-]{1,63}(?:\.[A-Za-z0-9_-]{1,63})*")


def create_root(now: int) -> tuple[str, str]:
    """Return the certificate and key of a new root. It also signs handshakes itself."""
    key = ec.generate_private_key(ec.SECP256R1())
    name = _name("swarmpy API root")
    builder = (
        certificate_builder(name, name, key.public_key(), now - BACKDATE, now + ROOT_LIFETIME)
        .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
        .add_extension(key_usage(sign=True, ca=True), critical=True)
    )
    return builder.sign(key, hashes.SHA256()).public_bytes(_PEM).decode(), key_pem(key)


def digest(certificate: str) -> str:
    """Return the hash by which a PEM certificate is stored or pinned."""
    return user_tokens.digest(ssl.PEM_cert_to_DER_cert(certificate))


def host_name(host: str) -> x509.GeneralName | None:
    """Return how a certificate names `host`, or None if that is neither an IP address nor a DNS name."""
    with suppress(ValueError):
        return None if "%" in host else x509.IPAddress(ipaddress.ip_address(host))
    return x509.DNSName(host) if _DNS_NAME.fullmatch(host) else None


def issue_client(root: str, root_key: str, user: str) -> tuple[str, str]:
    """Return a client certificate and its key. It is valid for as long as the cluster state has its hash."""
    return _issue(root, root_key, user, ExtendedKeyUsageOID.CLIENT_AUTH, [])


def server_context(root: str, root_key: str, hosts: Iterable[str]) -> ssl.SSLContext:
    """Return a context that presents the root to swarmpy's client, and a certificate for `hosts` to others.

    A client certificate is requested but not required, since a token may follow instead.
    """
    names = list(filter(None, map(host_name, hosts)))
    named = _context(root, *_issue(root, root_key, "swarmpy manager", ExtendedKeyUsageOID.SERVER_AUTH, names))
    pinned = _context(root, root, root_key)

    def choose(connection: ssl.SSLSocket | ssl.SSLObject, name: str | None, _context: object) -> None:
        if name == user_tokens.SERVER_NAME:
            connection.context = pinned

    named.sni_callback = choose
    return named


def _context(root: str, certificate: str, key: str) -> ssl.SSLContext:
    context = base_context(ssl.PROTOCOL_TLS_SERVER)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0
    context.load_verify_locations(cadata=root)
    load_key(context, certificate.encode(), key.encode())
    return context


def _issue(
    root: str, root_key: str, subject: str, purpose: x509.ObjectIdentifier, names: list[x509.GeneralName]
) -> tuple[str, str]:
    issuer = x509.load_pem_x509_certificate(root.encode())
    signer = serialization.load_pem_private_key(root_key.encode(), None)
    assert isinstance(signer, ec.EllipticCurvePrivateKey)
    key = ec.generate_private_key(ec.SECP256R1())
    start = to_instant(issuer.not_valid_before_utc)
    end = to_instant(issuer.not_valid_after_utc)
    builder = (
        certificate_builder(_name(subject), issuer.subject, key.public_key(), start, end)
        .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(key_usage(sign=True, ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage([purpose]), critical=False)
        .add_extension(
            x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()), critical=False
        )
    )
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return builder.sign(signer, hashes.SHA256()).public_bytes(_PEM).decode(), key_pem(key)


def _name(text: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, text)])

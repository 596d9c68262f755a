"""Validation of supplied root certificates, and the endorsement of a next root."""

import time

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID

from swarmpy.pki import roots
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.errors import CertificateError
from swarmpy.pki.identity import NodeIdentity, make_key_and_csr
from tests.pki.roots import IS_CA, make_root, rsa_key

NOW = time.time_ns()
CERT, KEY = make_root()


def encrypted(pem: bytes) -> bytes:
    return serialization.load_pem_private_key(pem, None).private_bytes(
        serialization.Encoding.PEM,
        serialization.PrivateFormat.PKCS8,
        serialization.BestAvailableEncryption(b"passphrase"),
    )


@pytest.mark.parametrize("use_rsa", [False, True])
def test_supplied_root_issues_certificates_and_endorses_the_next(use_rsa: bool) -> None:
    cert, key = make_root(rsa_key() if use_rsa else None)
    authority = roots.load_supplied(b"a comment\n" + cert + key, key, NOW)
    assert authority.cert_pem == cert, "a key in the certificate's file must not become part of the root"
    node_key, csr = make_key_and_csr()
    NodeIdentity(authority.issue(csr, "n1", "worker", "c1", NOW), node_key, cert).check(NOW)
    reply = {"next": CERT, "endorsement": roots.endorse(authority, CERT)}
    assert roots.with_endorsed_root(cert, reply) == cert + CERT
    assert roots.with_endorsed_root(cert, {}) == cert
    with pytest.raises(CertificateError, match="has not signed"):
        roots.with_endorsed_root(cert, {**reply, "next": CertificateAuthority.create(NOW).cert_pem})


REFUSED = {
    "cannot read the CA certificate": (b"text", KEY),
    "cannot read the CA key": (CERT, CERT),
    "at most 16384 bytes": (CERT * 100, KEY),
    "is encrypted": (CERT, encrypted(KEY)),
    "does not belong": (CERT, make_root()[1]),
    "not a chain": (CERT + make_root()[0], KEY),
    "P-256": make_root(ec.generate_private_key(ec.SECP521R1())),
    "2048": make_root(rsa_key(1024)),
    "CA:TRUE": make_root(extensions=()),
    "self-signed": make_root(signer=ec.generate_private_key(ec.SECP256R1())),
    "key identifier": make_root(identifier=False),
    "name constraints": make_root(extensions=(IS_CA, x509.NameConstraints([x509.DNSName("example")], None))),
    "not valid before": make_root(days=(2, 3650)),
    "another year": make_root(days=(-1, 300)),
    "TLS rejects": make_root(extensions=(IS_CA, x509.ExtendedKeyUsage([ExtendedKeyUsageOID.SERVER_AUTH]))),
}


@pytest.mark.parametrize("message", REFUSED)
def test_unusable_root_is_refused(message: str) -> None:
    with pytest.raises(CertificateError, match=message):
        roots.load_supplied(*REFUSED[message], NOW)


def test_new_root_needs_a_new_key() -> None:
    roots.check_distinct(CERT, make_root()[0])
    with pytest.raises(CertificateError, match="use a new key"):
        roots.check_distinct(make_root(rsa_key())[0], make_root(rsa_key())[0])

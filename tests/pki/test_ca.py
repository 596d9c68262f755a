import contextlib
import dataclasses
import subprocess

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.pki import ca
from swarmpy.pki.ca import DAY, HOUR, CertificateAuthority
from swarmpy.pki.certs import load_der, load_pem
from swarmpy.pki.errors import CertificateError, CsrError, PkiError
from swarmpy.pki.identity import make_key_and_csr
from tests.pki.conftest import NOW


def csr_for(key, subject=(), extensions=()) -> bytes:
    builder = x509.CertificateSigningRequestBuilder().subject_name(
        x509.Name([x509.NameAttribute(oid, value) for oid, value in subject])
    )
    for extension in extensions:
        builder = builder.add_extension(extension, critical=True)
    algorithm = None if isinstance(key, ed25519.Ed25519PrivateKey) else hashes.SHA256()
    return builder.sign(key, algorithm).public_bytes(serialization.Encoding.PEM)


def test_root_matches_swarm(authority: CertificateAuthority) -> None:
    root = x509.load_pem_x509_certificate(authority.cert_pem)
    assert root.subject.rfc4514_string() == "CN=swarm-ca" == root.issuer.rfc4514_string()
    assert isinstance(root.public_key().curve, ec.SECP256R1)
    assert root.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    years = (root.not_valid_after_utc - root.not_valid_before_utc).days / 365
    assert 19.9 < years < 20.1
    assert "PRIVATE" not in repr(authority)


@pytest.mark.parametrize("role", ["worker", "manager"])
def test_leaf_identifies_node(authority: CertificateAuthority, role: str) -> None:
    _, csr = make_key_and_csr()
    pem = authority.issue(csr, "node1", role, "cluster1", NOW, 90 * DAY)
    read = load_pem(pem)
    assert (read.node_id, read.role, read.cluster_id) == ("node1", role, "cluster1")
    assert read.key_not_before == NOW - HOUR
    assert read.not_after == NOW + 90 * DAY
    names = {f"swarm-{role}", "node1"} | ({"swarm-ca"} if role == "manager" else set())
    assert read.names == names
    leaf = x509.load_pem_x509_certificate(pem)
    usage = leaf.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    assert set(usage) == {ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH}
    basic = leaf.extensions.get_extension_for_class(x509.BasicConstraints)
    assert basic.critical
    assert not basic.value.ca
    leaf.verify_directly_issued_by(x509.load_pem_x509_certificate(authority.cert_pem))


def test_leaf_validity_starts_with_root(authority: CertificateAuthority) -> None:
    """A certificate issued while the clock was ahead stays usable after the clock is corrected."""
    _, csr = PAIR
    read = load_pem(authority.issue(csr, "n", "worker", "c", NOW + 400 * DAY))
    read.check_time(NOW)
    assert read.key_not_before == NOW + 400 * DAY - HOUR
    with pytest.raises(CertificateError, match="in the future"):
        read.check_issue_time(NOW)
    behind = load_pem(authority.issue(csr, "n", "worker", "c", NOW - 400 * DAY))
    behind.check_time(NOW - 400 * DAY)


def test_legacy_certificate_uses_not_before_as_issue_time(
    authority: CertificateAuthority,
) -> None:
    made = x509.load_pem_x509_certificate(authority.issue(PAIR[1], "n", "worker", "c", NOW))
    builder = (
        x509.CertificateBuilder(made.issuer, made.subject, made.public_key(), made.serial_number)
        .not_valid_before(made.not_valid_before_utc)
        .not_valid_after(made.not_valid_after_utc)
    )
    key = serialization.load_pem_private_key(PAIR[0], None)
    read = load_der(builder.sign(key, hashes.SHA256()).public_bytes(serialization.Encoding.DER))
    assert read.key_not_before == read.not_before


def test_serials_differ(authority: CertificateAuthority) -> None:
    _, csr = make_key_and_csr()
    made = [load_pem(authority.issue(csr, "n", "worker", "c", NOW)).serial for _ in range(20)]
    assert len(set(made)) == 20


def test_only_public_key_is_taken_from_csr(authority: CertificateAuthority) -> None:
    key = ec.generate_private_key(ec.SECP384R1())
    csr = csr_for(
        key,
        [(NameOID.COMMON_NAME, "m1"), (NameOID.ORGANIZATIONAL_UNIT_NAME, "swarm-manager")],
        [
            x509.BasicConstraints(ca=True, path_length=None),
            x509.SubjectAlternativeName([x509.DNSName("swarm-ca")]),
        ],
    )
    pem = authority.issue(csr, "w1", "worker", "c", NOW)
    read = load_pem(pem)
    assert (read.node_id, read.role, read.names) == ("w1", "worker", {"swarm-worker", "w1"})
    leaf = x509.load_pem_x509_certificate(pem)
    assert not leaf.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    assert leaf.public_key() == key.public_key()


@pytest.mark.parametrize(
    "make",
    [
        lambda: ec.generate_private_key(ec.SECP256R1()),
        lambda: ec.generate_private_key(ec.SECP384R1()),
        ed25519.Ed25519PrivateKey.generate,
    ],
)
def test_supported_keys_are_accepted(authority: CertificateAuthority, make) -> None:
    assert authority.issue(csr_for(make()), "n", "worker", "c", NOW)


@pytest.mark.parametrize(
    "make",
    [
        lambda: ec.generate_private_key(ec.SECP521R1()),
        lambda: ec.generate_private_key(ec.SECP256K1()),
        lambda: rsa.generate_private_key(65537, 2048),
    ],
)
def test_unsupported_keys_are_rejected(authority: CertificateAuthority, make) -> None:
    with pytest.raises(CsrError, match="must be ECDSA"):
        authority.issue(csr_for(make()), "n", "worker", "c", NOW)


def test_forged_csr_is_rejected(authority: CertificateAuthority) -> None:
    _, csr = make_key_and_csr()
    der = bytearray(x509.load_pem_x509_csr(csr).public_bytes(serialization.Encoding.DER))
    der[-1] ^= 1
    forged = x509.load_der_x509_csr(bytes(der)).public_bytes(serialization.Encoding.PEM)
    with pytest.raises(CsrError, match="signature"):
        authority.issue(forged, "n", "worker", "c", NOW)


@settings(max_examples=200, deadline=None)
@given(st.binary(max_size=300), st.integers(0, 400), st.booleans())
def test_corrupt_csr_is_rejected_or_unchanged(data: bytes, place: int, damage: bool) -> None:
    _, csr = PAIR
    bad = csr[:place] + data + csr[place + len(data) :] if damage else data
    with contextlib.suppress(CsrError):
        # Corruption of only the text around the CSR may pass; anything else must be rejected.
        assert ca.check_csr(bad).public_numbers() == x509.load_pem_x509_csr(csr).public_key().public_numbers()


PAIR = make_key_and_csr()


@settings(max_examples=200, deadline=None)
@given(st.binary(max_size=300))
def test_arbitrary_bytes_as_certificate(data: bytes) -> None:
    for load in (load_der, load_pem):
        with pytest.raises(CertificateError):
            load(data)


@pytest.mark.parametrize("bad", ["", "a b", "x" * 65, "-x", "é", "a/b", "a\n"])
def test_invalid_names_are_rejected(authority: CertificateAuthority, bad: str) -> None:
    _, csr = PAIR
    with pytest.raises(CertificateError, match="invalid node id"):
        authority.issue(csr, bad, "worker", "c", NOW)
    with pytest.raises(CertificateError, match="invalid cluster id"):
        authority.issue(csr, "n", "worker", bad, NOW)


def test_invalid_roles_and_times_are_rejected(authority: CertificateAuthority) -> None:
    _, csr = PAIR
    with pytest.raises(PkiError, match="invalid role"):
        authority.issue(csr, "n", "none", "c", NOW)
    with pytest.raises(PkiError, match="one hour"):
        authority.issue(csr, "n", "worker", "c", NOW, HOUR - 1)
    late = NOW + 20 * 365 * DAY - 10 * DAY
    assert load_pem(authority.issue(csr, "n", "worker", "c", late)).not_after < late + 11 * DAY
    with pytest.raises(PkiError, match="rotate the CA"):
        authority.issue(csr, "n", "worker", "c", late + 11 * DAY)


def test_ca_without_key(authority: CertificateAuthority) -> None:
    with pytest.raises(CertificateError, match="cannot read the CA"):
        dataclasses.replace(authority, key_pem=b"x").issue(PAIR[1], "n", "worker", "c", NOW)


def test_openssl_verifies_chain(authority: CertificateAuthority, tmp_path) -> None:
    (tmp_path / "leaf").write_bytes(authority.issue(PAIR[1], "m1", "manager", "c", NOW))
    for root, good in ((authority, True), (CertificateAuthority.create(NOW), False)):
        (tmp_path / "root").write_bytes(root.cert_pem)
        done = subprocess.run(
            ["openssl", "verify", "-x509_strict", "-purpose", "sslclient", "-CAfile", "root", "leaf"],
            cwd=tmp_path, capture_output=True, check=False,
        )  # fmt: skip
        assert (done.returncode == 0) is good

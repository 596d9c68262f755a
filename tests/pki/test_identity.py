import dataclasses

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.pki import identity
from swarmpy.pki.ca import BACKDATE, DAY, CertificateAuthority
from swarmpy.pki.encryption import AesGcmEncryptor, PlaintextEncryptor
from swarmpy.pki.errors import CertificateError, EncryptionError
from swarmpy.pki.identity import IdentityHolder, NodeIdentity, make_key_and_csr, renewal_time
from tests.pki.conftest import NOW

ENCRYPTOR = AesGcmEncryptor(bytes(32))


def node(authority: CertificateAuthority, node_id="n1", role="worker", cluster="c") -> NodeIdentity:
    key, csr = make_key_and_csr()
    return NodeIdentity(authority.issue(csr, node_id, role, cluster, NOW), key, authority.cert_pem)


def test_identity_is_saved_encrypted(authority: CertificateAuthority, store) -> None:
    mine = node(authority)
    mine.save(store, ENCRYPTOR)
    assert NodeIdentity.load(store, ENCRYPTOR) == mine
    assert mine.check(NOW).node_id == "n1"
    on_disk = b"".join(store.files.values())
    assert b"PRIVATE" not in on_disk
    assert b"PRIVATE" not in repr(mine).encode()
    with pytest.raises(EncryptionError):
        NodeIdentity.load(store, AesGcmEncryptor(b"x" * 32))


def test_missing_or_invalid_identity_file(store) -> None:
    with pytest.raises(FileNotFoundError):
        NodeIdentity.load(store, ENCRYPTOR)
    for nonsense in (b"", b"[]", b"{}", b'{"cert": 1}', b'{"cert": "AA=="}'):
        store.files[identity.IDENTITY_FILE] = PlaintextEncryptor().encrypt(nonsense, identity._AAD)
        with pytest.raises(EncryptionError, match="invalid format"):
            NodeIdentity.load(store, PlaintextEncryptor())


def test_check_detects_mismatches(authority: CertificateAuthority) -> None:
    mine, other = node(authority), node(authority)
    with pytest.raises(CertificateError, match="does not match this node's private key"):
        dataclasses.replace(mine, key_pem=other.key_pem).check(NOW)
    with pytest.raises(CertificateError, match="not signed"):
        dataclasses.replace(mine, bundle_pem=CertificateAuthority.create(NOW).cert_pem).check(NOW)
    with pytest.raises(CertificateError, match="expired"):
        mine.check(NOW + 91 * DAY)
    with pytest.raises(CertificateError, match="clocks"):
        mine.check(NOW - 2 * BACKDATE)
    with pytest.raises(CertificateError, match="cannot read the node's identity"):
        dataclasses.replace(mine, key_pem=b"?").check(NOW)


@given(st.floats(0, 1, exclude_max=True))
def test_renewal_is_at_50_to_80_percent_of_lifetime(chance: float) -> None:
    when = renewal_time(CERTIFICATE, chance)
    assert NOW + 45 * DAY <= when <= NOW + 72 * DAY


CERTIFICATE = node(CertificateAuthority.create(NOW)).certificate


def test_swap_rejects_another_node(authority: CertificateAuthority) -> None:
    live = IdentityHolder(node(authority))
    before = live.client_context(), live.server_context()
    assert before == (live.client_context(), live.server_context())
    for unauthenticated in (node(authority, "n2"), node(authority, cluster="c2")):
        with pytest.raises(CertificateError, match="not for this node"):
            live.swap(unauthenticated)
    live.swap(node(authority, role="manager"))
    assert live.certificate.role == "manager"
    assert live.client_context() is not before[0]
    assert live.server_context() is not before[1]
    assert (live.node_id, live.cluster_id) == ("n1", "c")


def test_invalid_pem_raises_certificate_error(authority: CertificateAuthority) -> None:
    mine, other = node(authority), node(authority)
    with pytest.raises(CertificateError, match="cannot load the node's key and certificate"):
        IdentityHolder(dataclasses.replace(mine, key_pem=other.key_pem))
    with pytest.raises(CertificateError, match="CA bundle"):
        IdentityHolder(dataclasses.replace(mine, bundle_pem=b"junk"))

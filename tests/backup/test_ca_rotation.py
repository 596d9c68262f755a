"""Restoring a backup that was taken during a root CA rotation."""

import os
from typing import Literal

import pytest
from msgspec.structs import replace

from swarmpy.model.objects import Cluster, RootRotation
from swarmpy.node.restore import issue_identity, with_new_tokens
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.identity import is_trusted
from swarmpy.pki.tokens import make_token, parse_token

NOW = 1_800_000_000 * 10**9


@pytest.mark.parametrize("phase", ["trust", "issue"])
def test_manager_trusts_both_roots_and_uses_the_issuer_of_the_phase(phase: Literal["trust", "issue"]) -> None:
    old, new = CertificateAuthority.create(NOW), CertificateAuthority.create(NOW)
    rotation = RootRotation(
        old_cert=old.cert_pem.decode(), new_cert=new.cert_pem.decode(), new_key=new.key_pem.decode()
    )
    cluster = Cluster(id="c" * 25, root_cert=old.cert_pem.decode(), root_key=old.key_pem.decode())
    identity = issue_identity(replace(cluster, root_rotation=replace(rotation, phase=phase)), "n" * 25, NOW)
    assert identity.bundle_pem == old.cert_pem + new.cert_pem
    assert is_trusted(identity.der, (old if phase == "trust" else new).cert_pem)


def test_no_join_token_of_the_backup_works_now_or_after_the_rotation() -> None:
    def tokens(digest: bytes) -> dict[str, str]:
        return {"worker_token": make_token(digest), "manager_token": make_token(digest)}

    rotation = RootRotation(old_cert="", new_cert="", **tokens(b"2" * 32))
    old = Cluster(id="c", root_rotation=rotation, **tokens(b"1" * 32))
    new = with_new_tokens(old, os.urandom)
    for before, after in ((old, new), (rotation, new.root_rotation)):
        for name in ("worker_token", "manager_token"):
            one, other = (parse_token(getattr(holder, name)) for holder in (before, after))
            assert one.digest == other.digest
            assert one.secret != other.secret
    retiring = RootRotation(phase="retire", old_cert="", new_cert="")
    assert with_new_tokens(replace(old, root_rotation=retiring), os.urandom).root_rotation == retiring

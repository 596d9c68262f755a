"""Restoring a backup that was taken during a root CA rotation."""

from __future__ import annotations

from typing import Literal

import pytest
from msgspec.structs import replace

from swarmpy.model.objects import Cluster, RootRotation
from swarmpy.node.restore import issue_identity
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.pki.identity import is_trusted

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

"""Root CA rotation through POST /swarm/update, as the API and both CLIs present it."""

import asyncio
import json
import sys
from pathlib import Path
from typing import Any

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import ConfirmRotation
from swarmpy.model.objects import Cluster
from swarmpy.pki.ca import CertificateAuthority
from swarmpy.plan.cluster import ca_rotation
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.api.fakes import START
from tests.pki.roots import make_root

CERT, KEY = (pem.decode() for pem in make_root())


def stored(rig: Rig) -> Cluster:
    assert rig.control.current.cluster is not None
    return rig.control.current.cluster


@pytest.fixture(autouse=True)
def _with_key(rig: Rig) -> None:
    authority = CertificateAuthority.create(START)
    pems = {"root_cert": authority.cert_pem.decode(), "root_key": authority.key_pem.decode()}
    rig.control.evolve([Put(replace(stored(rig), **pems))])


async def update(rig: Rig, **config: Any) -> tuple[int, Any]:
    return await rig.call("POST", f"/swarm/update?version={stored(rig).version}", {"CAConfig": config})


async def confirm(rig: Rig, count: int = 3) -> None:
    rotation = stored(rig).root_rotation
    assert rotation is not None
    for node in ca_rotation.waiting_for(rig.control.current, rotation)[:count]:
        await rig.control.submit(ConfirmRotation(node=node.id, step=ca_rotation.step_id(rotation)))


async def docker_progress(rig: Rig) -> tuple[int, int, bool]:
    """Return what Docker's CLI counts: nodes with the right issuer and root, and whether it must wait."""
    (_, swarm), (_, nodes) = await rig.call("GET", "/swarm"), await rig.call("GET", "/nodes")
    issuers, trusted = (
        sum(node["Description"]["TLSInfo"][field] == swarm["TLSInfo"][field] for node in nodes)
        for field in ("CertIssuerPublicKey", "TrustRoot")
    )
    return issuers, trusted, swarm["RootRotationInProgress"]


async def test_tls_info_follows_the_rotation(rig: Rig) -> None:
    assert await update(rig, ForceRotate=1) == (200, None)
    seen = [await docker_progress(rig)]
    for count in (3, 1, 2, 1, 2):
        await confirm(rig, count)
        seen.append(await docker_progress(rig))
    assert seen == [(0, 3, True), (0, 3, True), (1, 3, True), (3, 0, True), (3, 1, True), (3, 3, False)]
    assert await rig.call("GET", "/swarmpy/v1/ca") == (200, {"root": stored(rig).root_cert, "rotation": None})


async def test_only_a_changed_counter_rotates(rig: Rig) -> None:
    await update(rig, ForceRotate=1)
    first = stored(rig).root_rotation
    for config in ({"ForceRotate": 1}, {}, {"ForceRotate": 0}, {"forcerotate": 1}):
        assert (await update(rig, **config))[0] == 200
        assert stored(rig).root_rotation == first
        assert (await rig.call("GET", "/swarm"))[1]["Spec"]["CAConfig"]["ForceRotate"] == 1
    await update(rig, ForceRotate=2)
    assert stored(rig).root_rotation not in (first, None)


async def test_supplied_key_is_never_shown_and_repeating_it_changes_nothing(rig: Rig) -> None:
    for _ in ca_rotation.PHASES:
        assert await update(rig, SigningCACert=CERT, signingcakey=KEY) == (200, None)
        replies = [await rig.call("GET", path) for path in ("/swarm", "/info", "/nodes", "/swarmpy/v1/ca")]
        assert "PRIVATE KEY" not in json.dumps(replies) + stored(rig).spec
        await confirm(rig)
    assert await update(rig, SigningCACert=CERT, SigningCAKey=KEY) == (200, None)
    assert (stored(rig).root_cert, stored(rig).root_rotation) == (CERT, None)


@pytest.mark.parametrize(
    ("config", "message"),
    [
        ({"SigningCACert": CERT}, "must be given together"),
        ({"SigningCAKey": KEY}, "must be given together"),
        ({"SigningCACert": KEY, "SigningCAKey": KEY}, "cannot read the CA certificate"),
        ({"SigningCACert": CERT, "SigningCAKey": [KEY]}, "SigningCAKey"),
        ({"ForceRotate": -1}, "ForceRotate"),
        ({"ForceRotate": 1, "NodeCertExpiry": 1}, "minimum certificate expiry"),
        ({"ForceRotate": 1, "ExternalCAs": [{"URL": "https://ca.example"}]}, "ExternalCAs is not supported"),
    ],
    ids=range(7),
)
async def test_bad_request_changes_nothing(rig: Rig, config: dict[str, Any], message: str) -> None:
    before = stored(rig)
    status, reply = await update(rig, **config)
    assert status == 400
    assert message in reply["message"]
    assert "PRIVATE KEY" not in reply["message"]
    assert stored(rig) == before


async def swarm_ca(rig: Rig, *words: str) -> tuple[int | None, str, str]:
    pipe, command = asyncio.subprocess.PIPE, ("-m", "swarmpy", "-H", f"unix://{rig.socket}", "swarm", "ca")
    process = await asyncio.create_subprocess_exec(sys.executable, *command, *words, stdout=pipe, stderr=pipe)
    out, err = await process.communicate()
    return process.returncode, out.decode(), err.decode()


async def test_cli_detaches_and_shows_what_the_rotation_waits_for(rig: Rig) -> None:
    root = stored(rig).root_cert
    assert await swarm_ca(rig, "--rotate", "--detach", "--cert-expiry", "2h") == (0, "", "")
    assert stored(rig).view.certificate_ns == 2 * 3600 * 10**9
    await confirm(rig, 2)
    code, out, err = await swarm_ca(rig)
    assert (code, out) == (0, root)
    assert "trust the new root: 2/3\nWaiting for node host3" in err


async def test_cli_refuses_incomplete_flags(rig: Rig, tmp_path: Path) -> None:
    before, missing = stored(rig), str(tmp_path / "missing")
    for words, message in {
        ("--cert-expiry", "2h"): "requires the `--rotate` flag",
        ("--rotate", "--ca-key", missing): "must be given together",
        ("--rotate", "--ca-key", missing, "--ca-cert", missing): "cannot read --ca-cert",
    }.items():
        code, _, err = await swarm_ca(rig, *words)
        assert (code, message in err) == (1, True), err
    assert stored(rig) == before

"""The backup file format."""

import dataclasses
import hashlib

import pytest
from msgspec.structs import replace

from swarmpy.model.objects import Cluster
from swarmpy.pki import backup
from swarmpy.pki.backup import CHUNK_BYTES, BackupError, Cost
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.sim.checkers import invariants
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import backup_file
from swarmpy.streams.backup_file import Manifest
from tests.backup.sample import PASSPHRASE, SAMPLE

HEADER_BYTES, SEALED_CHUNK = 51, CHUNK_BYTES + 16


def encrypt(plaintext: bytes, passphrase: str = PASSPHRASE) -> bytes:
    return bytes(backup.encrypt(plaintext, passphrase, bytes(32), Cost(1, 1, 1)))


def with_checksum(body: bytes) -> bytes:
    return body + hashlib.sha256(body).digest()


def test_sample_of_the_first_release_opens() -> None:
    opened = backup_file.read(SAMPLE.read_bytes(), PASSPHRASE)
    state = opened.state
    assert opened.manifest.swarmpy_version == "0.2.0"
    assert sorted(node.hostname for node in state.nodes) == ["m1", "m2", "m3", "w1", "w2"]
    assert [(item.name, len(state.tasks_of(item.id))) for item in state.services] == [("web", 5)]
    assert sorted(item.name for item in state.networks) == ["back", "ingress"]
    assert [item.data for item in (*state.secrets, *state.configs)] == [b"hunter2", b"debug=false"]
    assert {item.name for item in state.volumes} == {"data"}
    assert not invariants.check(state)
    assert b"hunter2" not in SAMPLE.read_bytes()


@pytest.mark.parametrize("size", [0, 1, CHUNK_BYTES, CHUNK_BYTES + 1, 2 * CHUNK_BYTES])
def test_round_trip(size: int) -> None:
    assert backup.decrypt(encrypt(b"x" * size), PASSPHRASE) == b"x" * size


def test_passphrase_must_match_up_to_unicode_normalization() -> None:
    data = encrypt(b"state", "caf\u00e9 au lait")
    assert backup.decrypt(data, "cafe\u0301 au lait") == b"state"
    with pytest.raises(BackupError, match="wrong passphrase"):
        backup.decrypt(data, "cafe au lait")


def test_any_truncation_or_flipped_bit_is_reported_as_such() -> None:
    data = encrypt(b"state")
    for at in range(16, len(data)):
        for damaged in (data[:at], data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :], data + b"\n"):
            with pytest.raises(BackupError, match="damaged or truncated"):
                backup.decrypt(damaged, PASSPHRASE)


@pytest.mark.parametrize("order", [(0,), (0, 1), (1, 0, 2), (0, 2), (0, 1, 2, 2)])
def test_chunks_cannot_be_rearranged_even_with_a_new_checksum(order: tuple[int, ...]) -> None:
    data = encrypt(bytes(3 * CHUNK_BYTES))
    chunks = [data[HEADER_BYTES + number * SEALED_CHUNK :][:SEALED_CHUNK] for number in order]
    with pytest.raises(BackupError, match="altered"):
        backup.decrypt(with_checksum(data[:HEADER_BYTES] + b"".join(chunks)), PASSPHRASE)


@pytest.mark.parametrize(
    ("at", "patch", "said"),
    [
        (0, b"S", "not a swarmpy backup"),
        (14, b"\x00\x02", "format version 2.*upgrade"),
        *((16, bytes(cost), "outside the limits") for cost in ((19, 8, 1), (255, 255, 1), (4, 8, 17))),
        *((16, bytes(cost), "outside the limits") for cost in ((0, 8, 1), (4, 0, 1), (4, 8, 0), (16, 1, 1))),
    ],
)
def test_unsupported_header(at: int, patch: bytes, said: str) -> None:
    body = encrypt(b"state")[:-32]
    with pytest.raises(BackupError, match=said):
        backup.decrypt(with_checksum(body[:at] + patch + body[at + len(patch) :]), PASSPHRASE)


def test_state_of_a_newer_version_is_refused() -> None:
    cluster, manifest = Cluster(id="c", root_key="key"), Manifest(0, "9.0.0")
    state = ClusterState(cluster=cluster)
    unknown_field = backup_file.encode(state, manifest).replace(b"root_key", b"root_kez")
    newer = dataclasses.replace(state, cluster=replace(cluster, feature_level=FEATURE_LEVEL + 1))
    for plaintext in (unknown_field, backup_file.encode(newer, manifest)):
        with pytest.raises(BackupError, match=r"swarmpy 9\.0\.0 wrote: upgrade"):
            backup_file.decode(plaintext)

"""The content of a backup, inside the container of `pki.backup`: a JSON manifest and a state image.

The manifest is preceded by its length. Everything here blocks, and belongs in a thread.
"""

import struct
from dataclasses import dataclass

import msgspec

from swarmpy import __version__
from swarmpy.migrations.state import convert, readable_by_previous
from swarmpy.model import codec, decoding
from swarmpy.model.objects import Cluster
from swarmpy.pki import backup
from swarmpy.pki.backup import BackupError, Data
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state import serialization
from swarmpy.state.cluster_state import ClusterState

MAX_BYTES = 1 << 30
_LENGTH = struct.Struct(">I")


class Manifest(msgspec.Struct, frozen=True):
    """When a backup was taken (ns since the epoch), and by which version. Unknown fields are ignored."""

    created_at: int
    swarmpy_version: str


@dataclass(frozen=True, slots=True)
class Backup:
    """An opened backup. Its state is in today's format, and has a cluster object."""

    manifest: Manifest
    state: ClusterState
    stored_cluster: Cluster
    """The cluster object before its conversion, which may have changed settings."""


def write(
    state: ClusterState, now: int, passphrase: str, salt: bytes, cost: backup.Cost = backup.DEFAULT_COST
) -> bytearray:
    """Return the backup file for `state`."""
    return backup.encrypt(encode(state, Manifest(now, __version__)), passphrase, salt, cost)


def read(data: Data, passphrase: str) -> Backup:
    """Open a backup file. Raises BackupError."""
    return decode(backup.decrypt(data, passphrase))


def encode(state: ClusterState, manifest: Manifest) -> bytearray:
    """Return the plaintext of a backup."""
    text = msgspec.json.encode(manifest)
    data = serialization.save(readable_by_previous(state))
    data[:0] = _LENGTH.pack(len(text)) + text
    return data


def decode(plaintext: Data) -> Backup:
    """Parse the plaintext of a backup. Raises BackupError."""
    view = memoryview(plaintext)
    try:
        end = _LENGTH.size + _LENGTH.unpack_from(view)[0]
        manifest = decoding.from_json(view[_LENGTH.size : end], Manifest)
    except (struct.error, ValueError, RecursionError) as error:
        raise BackupError(f"the backup's manifest is invalid ({error}): use another backup") from None
    too_new = (
        f"swarmpy {__version__} cannot read this backup, which swarmpy {manifest.swarmpy_version} wrote: "
        "upgrade swarmpy on this machine"
    )
    try:
        state = serialization.load(view[end:])
    except codec.CodecError as error:
        raise BackupError(f"{too_new} ({error})") from None
    if state.cluster is None:
        raise BackupError("the backup holds no cluster: use another backup")
    if state.cluster.feature_level > FEATURE_LEVEL:
        raise BackupError(too_new)
    return Backup(manifest, convert(state).state, state.cluster)

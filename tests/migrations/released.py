"""The cluster states in the backups that released versions wrote, before their conversion."""

import functools
import struct

from swarmpy.pki import backup
from swarmpy.state import serialization
from tests.upgrade.release import BACKUPS, passphrase

VERSIONS = tuple(BACKUPS)


@functools.cache
def plaintext(version):
    return bytes(backup.decrypt(BACKUPS[version].read_bytes(), passphrase(version)))


def image(version):
    """Return the state image, which is also what a Raft snapshot holds."""
    (manifest_size,) = struct.unpack_from(">I", plaintext(version))
    return plaintext(version)[4 + manifest_size :]


@functools.cache
def stored_state(version):
    return serialization.load(image(version))

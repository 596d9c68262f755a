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


def image_in(data):
    """Return the state image in a backup's plaintext. It is also what a Raft snapshot holds."""
    (manifest_size,) = struct.unpack_from(">I", data)
    return data[4 + manifest_size :]


def image(version):
    return image_in(plaintext(version))


@functools.cache
def stored_state(version):
    return serialization.load(image(version))

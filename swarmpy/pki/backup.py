"""The encrypted container of a backup file: scrypt and chunked AES-256-GCM.

    magic (14) | version (2) | log2 N, r, p (1 each) | salt (32) | chunks | SHA-256 of all of the above (32)

Each chunk is authenticated with the header, its number and whether it is the last one, so chunks cannot be
reordered or dropped. The final checksum adds no security: it tells a damaged file from a wrong passphrase.
Everything here blocks, and belongs in a thread.
"""

import hashlib
import struct
import unicodedata
from dataclasses import dataclass

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

MAGIC = b"swarmpy-backup"
FORMAT_VERSION = 1
SALT_BYTES = 32
CHUNK_BYTES = 1 << 20
"""Plaintext bytes per chunk. One call of the cipher is short enough not to stall other threads."""
MAX_MEMORY = 256 << 20
MAX_PARALLELISM = 16
"""With `MAX_MEMORY`, bounds the work that a file can demand before it is authenticated."""

_PREFIX = struct.Struct(f">{len(MAGIC)}sH")
_HEADER = struct.Struct(f"{_PREFIX.format}BBB{SALT_BYTES}s")
_NONCE = struct.Struct(">3xQ?")
_TAG_BYTES, _CHECKSUM_BYTES = 16, 32

Data = bytes | bytearray | memoryview


class BackupError(ValueError):
    """A backup cannot be opened. The message is for the user."""


@dataclass(frozen=True, slots=True)
class Cost:
    """The scrypt parameters. The default takes 64 MiB, which a small manager can spare."""

    log2_n: int = 16
    r: int = 8
    p: int = 2

    @property
    def is_allowed(self) -> bool:
        """Whether the parameters are valid (RFC 7914) and within the bounds."""
        memory = 128 * self.r << self.log2_n
        return 0 < self.log2_n < 16 * self.r and 0 < self.p <= MAX_PARALLELISM and memory <= MAX_MEMORY


DEFAULT_COST = Cost()
LEAST_COST = Cost(1, 1, 1)
"""For a random passphrase that swarmpy generated, which needs no stretching."""


def encrypt(plaintext: Data, passphrase: str, salt: bytes, cost: Cost = DEFAULT_COST) -> bytearray:
    """Return the file's content. `salt` must be `SALT_BYTES` fresh random bytes: it makes the key unique."""
    header = _HEADER.pack(MAGIC, FORMAT_VERSION, cost.log2_n, cost.r, cost.p, salt)
    cipher = _cipher(passphrase, salt, cost)
    data = bytearray(header)
    for nonce, chunk in _chunks(memoryview(plaintext), CHUNK_BYTES):
        data += cipher.encrypt(nonce, bytes(chunk), header)
    data += hashlib.sha256(data).digest()
    return data


def decrypt(data: Data, passphrase: str) -> bytearray:
    """Verify a whole file and return its plaintext. Raises BackupError."""
    view = memoryview(data)
    _check_integrity(view)
    header = bytes(view[: _HEADER.size])
    _, _, log2_n, r, p, salt = _HEADER.unpack(header)
    cost = Cost(log2_n, r, p)
    if not cost.is_allowed:
        raise BackupError(
            f"the backup's scrypt parameters (N=2^{log2_n}, r={r}, p={p}) are outside the limits of this "
            "version of swarmpy: restore it with the version that wrote it"
        )
    cipher = _cipher(passphrase, salt, cost)
    plaintext = bytearray()
    try:
        for nonce, chunk in _chunks(view[_HEADER.size : -_CHECKSUM_BYTES], CHUNK_BYTES + _TAG_BYTES):
            plaintext += cipher.decrypt(nonce, bytes(chunk), header)
    except InvalidTag:
        raise BackupError("cannot decrypt the backup: wrong passphrase, or the file was altered") from None
    return plaintext


def _check_integrity(view: memoryview) -> None:
    if view[: len(MAGIC)] != MAGIC:
        raise BackupError("the file is not a swarmpy backup: use one that 'swarmpy backup' wrote")
    if len(view) >= _PREFIX.size and (version := _PREFIX.unpack_from(view)[1]) != FORMAT_VERSION:
        raise BackupError(
            f"the backup has format version {version}, and this swarmpy reads only version "
            f"{FORMAT_VERSION}: upgrade swarmpy on this machine"
        )
    body = view[:-_CHECKSUM_BYTES]
    checksum = view[-_CHECKSUM_BYTES:]
    if len(body) < _HEADER.size + _TAG_BYTES or hashlib.sha256(body).digest() != checksum:
        raise BackupError("the backup is damaged or truncated (checksum mismatch): use another copy")


def _chunks(view: memoryview, size: int) -> list[tuple[bytes, memoryview]]:
    """Split `view` into at least one (nonce, chunk)."""
    return [
        (_NONCE.pack(number, start + size >= len(view)), view[start : start + size])
        for number, start in enumerate(range(0, max(len(view), 1), size))
    ]


def _cipher(passphrase: str, salt: bytes, cost: Cost) -> AESGCM:
    # hashlib releases the GIL meanwhile. Holding it for that long could cost a leader its term.
    secret = unicodedata.normalize("NFC", passphrase).encode()
    n = 1 << cost.log2_n
    return AESGCM(hashlib.scrypt(secret, salt=salt, n=n, r=cost.r, p=cost.p, maxmem=2 * MAX_MEMORY, dklen=32))

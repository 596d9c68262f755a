"""Encryption at rest: AES-256-GCM for journals, snapshots and keys, and the data key file.

The data encryption key (DEK) is wrapped with a key encryption key (KEK). WITHOUT AUTOLOCK, THE KEK IS STORED
IN THE SAME FILE AS THE DEK: anyone who can read the state directory can decrypt everything, and only copies
of individual files are protected. With autolock, the KEK is the cluster's unlock key. The operator supplies
it at every start, which also protects a stolen disk. Docker Swarm has the same two modes.
"""

import base64
import hashlib
import hmac
import json
import os
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Protocol

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.ciphers.aead import AESGCM
from cryptography.hazmat.primitives.kdf.hkdf import HKDF

from swarmpy.pki.errors import EncryptionError, LockedError, UnknownKeyError, WrongUnlockKeyError

KEY_BYTES = 32
KEY_FILE = "pki/seal.json"
OVERHEAD = 1 + 4 + 16 + 12 + 16
"""Bytes added by encryption: version, key ID, salt, nonce and tag."""

_VERSION = 1
_MESSAGES_PER_SALT = 1 << 28
"""Well below the limit of 2^32 messages per key with random 96-bit nonces (NIST SP 800-38D, 8.3)."""
_MAX_CACHED_SALTS = 64

Random = Callable[[int], bytes]


class KeyStore(Protocol):
    """The subset of `ports.Disk` that this package uses."""

    def exists(self, path: str) -> bool:
        """Return whether the file exists."""

    def read(self, path: str) -> bytes:
        """Return the file's content. Raises FileNotFoundError."""

    def replace(self, path: str, data: bytes) -> None:
        """Atomically and durably replace the file."""

    def mkdir(self, directory: str) -> None:
        """Create the directory if it does not exist."""


class Encryptor(Protocol):
    """Authenticated encryption of data at rest."""

    def encrypt(self, data: bytes, aad: bytes = b"") -> bytes:
        """Encrypt `data`, binding it to the associated data `aad` (its type and location)."""

    def decrypt(self, encrypted: bytes, aad: bytes = b"") -> bytes:
        """Decrypt and verify `encrypted`. Raises EncryptionError."""


class AesGcmEncryptor:
    """AES-256-GCM that encrypts with the first data key and decrypts with any of them.

    Each instance derives its own key from the data key and a random 128-bit salt (HKDF-SHA-256), so the limit
    on random nonces applies per process, not over the cluster's lifetime. Layout: version, key ID (4 bytes),
    salt (16), nonce (12), ciphertext and tag.
    """

    def __init__(self, *keys: bytes, random: Random = os.urandom) -> None:
        if not keys or any(len(key) != KEY_BYTES for key in keys):
            raise EncryptionError(f"data keys must be {KEY_BYTES} bytes long, and at least one is required")
        self._keys = {_key_id(key): key for key in keys}
        self._primary_key_id = _key_id(keys[0])
        self._random = random
        self._cache: dict[bytes, AESGCM] = {}
        self._messages_left = 0
        self._header = b""

    def __repr__(self) -> str:
        return f"AesGcmEncryptor(keys={len(self._keys)})"

    def encrypt(self, data: bytes, aad: bytes = b"") -> bytes:
        """Encrypt `data`, binding it to `aad`. The result is `OVERHEAD` bytes longer."""
        if self._messages_left == 0:
            self._header = bytes([_VERSION]) + self._primary_key_id + self._random(16)
            self._messages_left = _MESSAGES_PER_SALT
        self._messages_left -= 1
        header, nonce = self._header, self._random(12)  # read once: another thread may replace it
        return header + nonce + self._cipher(header).encrypt(nonce, data, header + aad)

    def decrypt(self, encrypted: bytes, aad: bytes = b"") -> bytes:
        """Decrypt `encrypted`. Raises EncryptionError if it is corrupt, or `aad` or the key does not
        match.
        """
        if len(encrypted) < OVERHEAD or encrypted[0] != _VERSION:
            raise EncryptionError("the encrypted data is corrupt: invalid header")
        header = encrypted[:21]
        nonce = encrypted[21:33]
        ciphertext = encrypted[33:]
        if header[1:5] not in self._keys:
            raise UnknownKeyError("the data was encrypted with a key that this node does not have")
        try:
            return self._cipher(header).decrypt(nonce, ciphertext, header + aad)
        except InvalidTag as error:
            raise EncryptionError(
                "decryption failed: the data is corrupt or was moved from another location"
            ) from error

    def _cipher(self, header: bytes) -> AESGCM:
        cipher = self._cache.get(header)
        if cipher is None:
            hkdf = HKDF(hashes.SHA256(), KEY_BYTES, salt=header[5:], info=b"swarmpy seal 1")
            cipher = AESGCM(hkdf.derive(self._keys[header[1:5]]))
            while len(self._cache) >= _MAX_CACHED_SALTS:
                self._cache.pop(next(iter(self._cache)))
            self._cache[header] = cipher
        return cipher


class PlaintextEncryptor:
    """An `Encryptor` for tests and simulations that does not encrypt.

    A checksum still detects corruption and mismatched associated data.
    """

    def encrypt(self, data: bytes, aad: bytes = b"") -> bytes:
        """Prefix `data` with a checksum of `data` and `aad`."""
        return b"\x00" + self._checksum(data, aad) + data

    def decrypt(self, encrypted: bytes, aad: bytes = b"") -> bytes:
        """Verify the checksum and return the data. Raises EncryptionError."""
        data = encrypted[9:]
        if encrypted[:1] != b"\x00" or encrypted[1:9] != self._checksum(data, aad):
            raise EncryptionError("checksum mismatch: the data is corrupt or was moved from another location")
        return data

    @staticmethod
    def _checksum(data: bytes, aad: bytes) -> bytes:
        return hashlib.sha256(len(aad).to_bytes(8, "big") + aad + data).digest()[:8]


@dataclass(frozen=True, slots=True)
class DataKeys:
    """The node's unwrapped data keys, newest first. With `autolock`, the KEK is not stored on disk."""

    keys: tuple[bytes, ...] = field(repr=False)
    kek: bytes = field(repr=False)
    autolock: bool = False

    @classmethod
    def create(cls, store: KeyStore, kek: bytes | None = None, random: Random = os.urandom) -> DataKeys:
        """Generate and save a data key. A `kek` (32 bytes) enables autolock.

        Raises EncryptionError if a key already exists.
        """
        if store.exists(KEY_FILE):
            raise EncryptionError(
                "this node already has a data key: leave the cluster before you init or join again"
            )
        data_keys = cls((random(KEY_BYTES),), kek or random(KEY_BYTES), kek is not None)
        data_keys.save(store)
        return data_keys

    @classmethod
    def load(cls, store: KeyStore, kek: bytes | None = None) -> DataKeys:
        """Load the key file. Raises LockedError if autolock is on and `kek` is missing, or
        EncryptionError.
        """
        try:
            data = json.loads(store.read(KEY_FILE))
            autolock = bool(data["autolock"])
            wrapped = [base64.b64decode(text, validate=True) for text in data["keys"]]
            stored_kek = None if autolock else base64.b64decode(data["kek"], validate=True)
        except FileNotFoundError as error:
            raise EncryptionError("this node has no data key: it has not joined a cluster") from error
        except (ValueError, KeyError, TypeError) as error:
            raise EncryptionError("the data key file is corrupt and cannot be read") from error
        key = stored_kek or kek
        if key is None:
            raise LockedError(
                "this node is locked: its data is encrypted with the cluster's unlock key; provide the "
                "key with 'swarm unlock'"
            )
        if not wrapped or len(key) != KEY_BYTES:
            raise EncryptionError("the data key file is corrupt: it contains no usable key")
        return cls(tuple(_unwrap(key, item, autolock=autolock) for item in wrapped), key, autolock)

    def save(self, store: KeyStore) -> None:
        """Write the key file atomically, so that the KEK and the wrapped keys always match."""
        store.mkdir(KEY_FILE.rpartition("/")[0])
        cipher = AESGCM(self.kek)
        data: dict[str, object] = {"version": _VERSION, "autolock": self.autolock, "keys": []}
        encrypted = []
        for key in self.keys:
            nonce = os.urandom(12)
            encrypted.append(base64.b64encode(nonce + cipher.encrypt(nonce, key, _WRAP_AAD)).decode())
        data["keys"] = encrypted
        if not self.autolock:
            data["kek"] = base64.b64encode(self.kek).decode()
        store.replace(KEY_FILE, json.dumps(data, indent=1).encode())

    def encryptor(self, random: Random = os.urandom) -> AesGcmEncryptor:
        """Return an encryptor that uses these keys."""
        return AesGcmEncryptor(*self.keys, random=random)


_WRAP_AAD = b"swarmpy data key 1"


def _unwrap(kek: bytes, wrapped: bytes, *, autolock: bool) -> bytes:
    try:
        return AESGCM(kek).decrypt(wrapped[:12], wrapped[12:], _WRAP_AAD)
    except (InvalidTag, ValueError) as error:
        if autolock:
            raise WrongUnlockKeyError("invalid unlock key") from error
        raise EncryptionError("the data key file is corrupt: the key cannot be decrypted") from error


def _key_id(key: bytes) -> bytes:
    return hmac.digest(key, b"swarmpy key id", "sha256")[:4]

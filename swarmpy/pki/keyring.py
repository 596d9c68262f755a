"""A running node's data keys, which are replaced whenever the unlock key changes."""

import os
from dataclasses import replace
from typing import Protocol

from swarmpy.pki.encryption import KEY_BYTES, DataKeys, Encryptor, KeyStore
from swarmpy.pki.tokens import parse_unlock_key, unlock_key_text


class Keyring(Encryptor, Protocol):
    """An `Encryptor` whose keys can change while it is in use. An unlock key of "" means no autolock."""

    @property
    def autolock(self) -> bool:
        """Whether the key file needs an unlock key."""

    @property
    def has_old_keys(self) -> bool:
        """Whether files may still be encrypted with a data key that has been replaced."""

    def uses(self, unlock_key: str) -> bool:
        """Return whether the key file is known to be protected by `unlock_key`."""

    def rekey(self, unlock_key: str) -> None:
        """Protect the key file with `unlock_key`, and encrypt with a new data key. Blocks; raises OSError."""

    def drop_old_keys(self) -> None:
        """Forget the replaced data keys, once no file needs them. Blocks; raises OSError."""


class FileKeyring:
    """The `Keyring` in the node's key file. A key is on disk before anything is encrypted with it."""

    def __init__(self, store: KeyStore, keys: DataKeys) -> None:
        self._store = store
        self._keys = keys
        self._encryptor = keys.encryptor()
        self._write_failed = False
        """A write that failed may still have replaced the file."""

    @classmethod
    def open(cls, store: KeyStore, *, create: bool, unlock_key: str = "") -> FileKeyring:
        """Create or load the key file. Raises TokenError, LockedError or another EncryptionError."""
        kek = parse_unlock_key(unlock_key) if unlock_key else None
        return cls(store, DataKeys.create(store, kek) if create else DataKeys.load(store, kek))

    def encrypt(self, data: bytes, aad: bytes = b"") -> bytes:
        """Encrypt with the newest data key."""
        return self._encryptor.encrypt(data, aad)

    def decrypt(self, encrypted: bytes, aad: bytes = b"") -> bytes:
        """Decrypt with any data key. Raises EncryptionError."""
        return self._encryptor.decrypt(encrypted, aad)

    @property
    def autolock(self) -> bool:
        """Whether the key file needs an unlock key."""
        return self._keys.autolock

    @property
    def has_old_keys(self) -> bool:
        """Whether the key file holds replaced data keys."""
        return len(self._keys.keys) > 1

    def uses(self, unlock_key: str) -> bool:
        """Return whether the key file is known to be protected by `unlock_key`."""
        current = unlock_key_text(self._keys.kek) if self._keys.autolock else ""
        return current == unlock_key and not self._write_failed

    def rekey(self, unlock_key: str) -> None:
        """Add a data key and wrap all of them with `unlock_key`, in one atomic write."""
        kek = parse_unlock_key(unlock_key) if unlock_key else os.urandom(KEY_BYTES)
        self._save(DataKeys((os.urandom(KEY_BYTES), *self._keys.keys), kek, bool(unlock_key)))

    def drop_old_keys(self) -> None:
        """Keep only the newest data key."""
        self._save(replace(self._keys, keys=self._keys.keys[:1]))

    def _save(self, keys: DataKeys) -> None:
        try:
            keys.save(self._store)
        except OSError:
            self._write_failed = True
            raise
        self._keys, self._encryptor, self._write_failed = keys, keys.encryptor(), False

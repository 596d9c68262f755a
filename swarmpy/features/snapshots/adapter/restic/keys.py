"""The two parts of restic's repository format that the gateway needs: key files and the headers of packs.

Both are specified in restic's design document, and are the same in repository versions 1 and 2.
"""

import hashlib
import os
from dataclasses import dataclass, field

import msgspec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from swarmpy.model import decoding

NONCE_BYTES = MAC_BYTES = 16
HEADER_LENGTH_BYTES = 4
"""A pack ends with the length of its header, which is just before that."""
_SALT_BYTES = 64
_SCRYPT = {"N": 2, "r": 1, "p": 1}
"""The least effort. The password is random, so it needs no stretching."""
_TREE_ENTRY_BYTES = {1: 37, 3: 41}
"""The length of a header's entry for a tree, by type: plain or compressed."""


class _Keys(msgspec.Struct):
    encrypt: bytes


def _aes_ctr(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)


@dataclass(frozen=True, slots=True)
class MasterKey:
    """A repository's keys, as `restic cat masterkey` prints them."""

    text: bytes = field(repr=False)

    def key_file(self, password: str) -> bytes:
        """Return a key file with which a random `password` opens the repository."""
        salt = os.urandom(_SALT_BYTES)
        nonce = os.urandom(NONCE_BYTES)
        derived = hashlib.scrypt(password.encode(), salt=salt, n=_SCRYPT["N"], r=1, p=1, dklen=64)
        cipher_key = derived[:32]
        mac_k = derived[32:48]
        mac_r = derived[48:]
        sealed = _aes_ctr(cipher_key, nonce, self.text)
        encrypted_nonce = _aes_ctr(mac_k, nonce, bytes(NONCE_BYTES))  # Poly1305-AES
        tag = Poly1305.generate_tag(mac_r + encrypted_nonce, sealed)
        return msgspec.json.encode({"kdf": "scrypt", **_SCRYPT, "salt": salt, "data": nonce + sealed + tag})

    def lists_only_trees(self, header: bytes) -> bool:
        """Return whether a pack with this header holds directory listings, and no content of files."""
        if len(header) <= NONCE_BYTES + MAC_BYTES:
            return False
        key = decoding.from_json(self.text, _Keys).encrypt
        entries = _aes_ctr(key, header[:NONCE_BYTES], header[NONCE_BYTES:-MAC_BYTES])
        offset = 0
        while offset < len(entries) and entries[offset] in _TREE_ENTRY_BYTES:
            offset += _TREE_ENTRY_BYTES[entries[offset]]
        return offset == len(entries)

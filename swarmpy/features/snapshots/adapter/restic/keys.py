"""The parts of restic's repository format that swarmpy handles itself: keys, `config` and packs' headers.

They are specified in restic's design document, and are the same in repository versions 1 and 2.
"""

import hashlib
import os
import secrets
from dataclasses import dataclass, field

import msgspec
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes
from cryptography.hazmat.primitives.poly1305 import Poly1305

from swarmpy.model import decoding

NONCE_BYTES = MAC_BYTES = 16
HEADER_LENGTH_BYTES = 4
"""A pack ends with the length of its header, which is just before that."""
_SALT_BYTES = _KEY_BYTES = 64
_SCRYPT = {"N": 2, "r": 1, "p": 1}
"""The least effort. The password is random, so it needs no stretching."""
_TREE_ENTRY_BYTES = {1: 37, 3: 41}
"""The length of a header's entry for a tree, by type: plain or compressed."""
_DEGREE = 53
"""The degree of the polynomial with which restic finds the boundaries of chunks."""


class _Mac(msgspec.Struct):
    k: bytes
    r: bytes


class _Keys(msgspec.Struct):
    mac: _Mac
    encrypt: bytes

    @classmethod
    def split(cls, material: bytes) -> _Keys:
        return cls(encrypt=material[:32], mac=_Mac(k=material[32:48], r=material[48:]))

    def seal(self, plaintext: bytes) -> bytes:
        nonce = os.urandom(NONCE_BYTES)
        sealed = _aes_ctr(self.encrypt, nonce, plaintext)
        encrypted_nonce = _aes_ctr(self.mac.k, nonce, bytes(NONCE_BYTES))  # Poly1305-AES
        return nonce + sealed + Poly1305.generate_tag(self.mac.r + encrypted_nonce, sealed)


def _aes_ctr(key: bytes, nonce: bytes, data: bytes) -> bytes:
    return Cipher(algorithms.AES(key), modes.CTR(nonce)).encryptor().update(data)


def is_irreducible(polynomial: int) -> bool:
    """Apply Rabin's test to a polynomial over GF(2) of `_DEGREE`, whose coefficients are the number's bits.

    The degree is prime, so it is enough that neither 0 nor 1 is a root, and that it divides x^(2^degree) - x.
    """
    if polynomial % 2 == 0 or polynomial.bit_count() % 2 == 0:
        return False
    x = power = 0b10
    for _ in range(_DEGREE):
        power = int(f"{power:b}", 4)  # squaring doubles each exponent
        while (excess := power.bit_length() - polynomial.bit_length()) >= 0:
            power ^= polynomial << excess
    return power == x


def random_polynomial() -> int:
    """Return a secret polynomial, which keeps the sizes of packs from revealing known files."""
    while True:
        candidate = 1 << _DEGREE | secrets.randbits(_DEGREE)
        if is_irreducible(candidate):
            return candidate


@dataclass(frozen=True, slots=True)
class MasterKey:
    """A repository's keys, as `restic cat masterkey` prints them."""

    text: bytes = field(repr=False)

    @classmethod
    def generate(cls) -> MasterKey:
        """Return the keys for a new repository."""
        return cls(msgspec.json.encode(_Keys.split(os.urandom(_KEY_BYTES))))

    def seal(self, plaintext: bytes) -> bytes:
        """Encrypt and authenticate a file or a blob."""
        return decoding.from_json(self.text, _Keys).seal(plaintext)

    def key_file(self, password: str) -> bytes:
        """Return a key file with which a random `password` opens the repository."""
        salt = os.urandom(_SALT_BYTES)
        derived = hashlib.scrypt(password.encode(), salt=salt, n=_SCRYPT["N"], r=1, p=1, dklen=_KEY_BYTES)
        data = _Keys.split(derived).seal(self.text)
        return msgspec.json.encode({"kdf": "scrypt", **_SCRYPT, "salt": salt, "data": data})

    def config_file(self, version: int) -> bytes:
        """Return the `config` of a new repository."""
        polynomial = f"{random_polynomial():x}"
        config = {"version": version, "id": secrets.token_hex(32), "chunker_polynomial": polynomial}
        return self.seal(msgspec.json.encode(config))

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

"""WireGuard's X25519 keys, in base64."""

import base64
from collections.abc import Callable

from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey


def generate(random_bytes: Callable[[int], bytes]) -> str:
    """Return a new private key. It is clamped (RFC 7748), so that it reads back unchanged from a device."""
    raw = bytearray(random_bytes(32))
    raw[0] &= 248
    raw[31] = raw[31] & 127 | 64
    return base64.b64encode(raw).decode()


def public_key(private_key: str) -> str:
    """Return the public key of a private key."""
    key = X25519PrivateKey.from_private_bytes(base64.b64decode(private_key))
    return base64.b64encode(key.public_key().public_bytes_raw()).decode()

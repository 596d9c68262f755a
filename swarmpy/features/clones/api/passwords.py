"""Hashes a clone's password with the system's crypt(3), which is also what the proxies check it with."""

import ctypes

USER = "clone"
_SHA_256 = "$5$"


def basic_auth(password: str, salt: str) -> str:
    """Return the USER:HASH entry of a route. `salt` has letters and digits."""
    crypt = ctypes.CDLL("libcrypt.so.1").crypt
    crypt.restype = ctypes.c_char_p
    hashed: bytes = crypt(password.encode(), f"{_SHA_256}{salt[:16]}".encode())
    return f"{USER}:{hashed.decode()}"

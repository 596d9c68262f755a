"""The format of users' tokens: `SWMUSR-1-PIN-SECRET`, where PIN is the SHA-256 of the API's root certificate.

The secret is random, so a plain hash protects a stored token and no key stretching is needed.
"""

import hashlib
import re

SECRET_BYTES = 20
SERVER_NAME = "api.swarmpy.invalid"
"""The TLS server name that asks a manager to present the root itself, which a token's pin then verifies."""
SESSION_PATH = "/session"
RENEWAL_PATH = "/session/renewal"
"""Where the dashboard's web server opens, checks and ends sessions."""
RETRY_HEADER = "X-Swarmpy-Not-Served"
"""Marks a refusal that came before the request's handler, so that another manager may be tried."""
_TOKEN = re.compile(r"SWMUSR-1-([0-9a-f]{64})-[0-9a-f]{40}")


def digest(credential: bytes) -> str:
    """Return the hash by which a token or a certificate (DER) is stored or pinned."""
    return hashlib.sha256(credential).hexdigest()


def make_token(pin: str, secret: bytes) -> str:
    """Return a token for the root with the digest `pin`."""
    return f"SWMUSR-1-{pin}-{secret.hex()}"


def pin_of(token: str) -> str:
    """Return the digest of the root that a token pins. Raises ValueError, which does not quote the token."""
    if match := _TOKEN.fullmatch(token):
        return match[1]
    if token.startswith("SWMTKN-"):
        raise ValueError("it is a join token; 'swarmpy user create' prints a user's token")
    raise ValueError("it should look like SWMUSR-1-<64 characters>-<40 characters>; copy the whole token")


def bearer_digest(authorization: str) -> str:
    """Return the hash of a token or session, which may follow `Bearer`."""
    return digest(authorization.removeprefix("Bearer ").encode(errors="replace"))

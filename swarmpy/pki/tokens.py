"""Join tokens and unlock keys.

`swarm join-token` must be able to show the tokens again, so the cluster state stores them unhashed. That
state is encrypted at rest, and tokens must be kept out of all logs and diffs.

The formats are Docker Swarm's:

    SWMTKN-1-<SHA-256 of the CA bundle, 50 base-36 digits>-<16 random bytes, 25 base-36 digits>
    SWMKEY-1-<32 random bytes, unpadded base64>
"""

import base64
import hmac
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field

from swarmpy.pki.errors import TokenError, WrongClusterError

SECRET_BYTES = 16
DIGEST_BYTES = 32
KEK_BYTES = 32

_DIGEST_DIGITS = 50
_SECRET_DIGITS = 25
_TOKEN = re.compile(r"SWMTKN-1-([0-9a-z]{50})-([0-9a-z]{25})")
_UNLOCK_KEY = re.compile(r"SWMKEY-1-([A-Za-z0-9+/]{43})")
_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"

Random = Callable[[int], bytes]


@dataclass(frozen=True, slots=True)
class JoinToken:
    """A parsed join token: the CA digest (32 bytes) and the role's secret (16 bytes)."""

    digest: bytes
    secret: bytes = field(repr=False)

    def text(self) -> str:
        """Return the token in its SWMTKN format."""
        return f"SWMTKN-1-{_base36(self.digest, _DIGEST_DIGITS)}-{_base36(self.secret, _SECRET_DIGITS)}"

    def check_digest(self, digest: bytes) -> None:
        """Raise WrongClusterError unless the token pins this CA digest."""
        if not hmac.compare_digest(self.digest, digest):
            raise WrongClusterError(
                "the join token belongs to another cluster: its CA digest does not match the CA at "
                "this address; check the address, or run 'join-token' on a manager to get the token, which "
                "changes when the CA is rotated"
            )


def make_token(ca_digest: bytes, random: Random = os.urandom) -> str:
    """Generate a join token for the CA with this digest (see `ca.digest`)."""
    if len(ca_digest) != DIGEST_BYTES:
        raise TokenError(f"a CA digest must be {DIGEST_BYTES} bytes, got {len(ca_digest)}")
    return JoinToken(ca_digest, random(SECRET_BYTES)).text()


def parse_token(text: str) -> JoinToken:
    """Parse a join token. Raises TokenError, whose message omits `text` because it may be a secret."""
    match = _TOKEN.fullmatch(text)
    if match is None:
        raise TokenError(
            "invalid join token: it should look like SWMTKN-1-<50 characters>-<25 characters>; "
            "copy the whole token that 'join-token' prints"
        )
    return JoinToken(
        _from_base36(match[1], DIGEST_BYTES, "join token"),
        _from_base36(match[2], SECRET_BYTES, "join token"),
    )


def role_of_token(text: str, tokens: Mapping[str, str]) -> str:
    """Return the role that the token `text` grants. `tokens` maps each role to its current token.

    All tokens are compared, in constant time. Raises TokenError if the token is malformed or not current, or
    WrongClusterError.
    """
    presented = parse_token(text)
    granted = ""
    same_cluster = False
    for role, stored_text in tokens.items():
        stored = parse_token(stored_text)
        same_digest = hmac.compare_digest(presented.digest, stored.digest)
        same_cluster |= same_digest
        if same_digest & hmac.compare_digest(presented.secret, stored.secret):
            granted = role
    if granted:
        return granted
    if not same_cluster:
        raise WrongClusterError(
            "the join token belongs to another cluster: check the address, or run 'join-token' on a "
            "manager of this cluster to get the token"
        )
    raise TokenError(
        "a valid join token is necessary to join this cluster: this token is not current and may have "
        "been rotated; run 'join-token' on a manager to get the current one"
    )


def make_unlock_key(random: Random = os.urandom) -> str:
    """Generate an unlock key from 32 random bytes."""
    return unlock_key_text(random(KEK_BYTES))


def unlock_key_text(key: bytes) -> str:
    """Return an unlock key in its SWMKEY format."""
    if len(key) != KEK_BYTES:
        raise TokenError(f"an unlock key must be {KEK_BYTES} bytes, got {len(key)}")
    return "SWMKEY-1-" + base64.b64encode(key).decode("ascii").rstrip("=")


def parse_unlock_key(text: str) -> bytes:
    """Return the bytes of an unlock key, ignoring surrounding whitespace. Raises TokenError."""
    match = _UNLOCK_KEY.fullmatch(text.strip())
    if match is None:
        raise TokenError(
            "invalid key string: an unlock key is SWMKEY-1- followed by 43 characters; copy it again in full"
        )
    return base64.b64decode(match[1] + "=")


def _base36(data: bytes, width: int) -> str:
    number = int.from_bytes(data, "big")
    digits = []
    while number:
        number, digit = divmod(number, 36)
        digits.append(_DIGITS[digit])
    return "".join(reversed(digits)).rjust(width, "0")


def _from_base36(text: str, size: int, label: str) -> bytes:
    number = int(text, 36)
    if number >> (8 * size):
        raise TokenError(f"invalid {label}: one of its parts is too large; copy it again in full")
    return number.to_bytes(size, "big")

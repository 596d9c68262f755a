"""Object IDs and Raft member IDs.

As in Docker, an object ID is 25 base-36 characters. Planners cannot use randomness, so instead of `random_id`
they call `derive_id` with the values that make the object unique.
"""

import hashlib
from collections.abc import Callable

_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
_PAIRS = [high + low for high in _DIGITS for low in _DIGITS]
_DIGIT_OF = bytes(ord(_DIGITS[byte % 36]) for byte in range(256))
ID_LENGTH = 25
_ENTROPY_BYTES = 17
SHORT_ID_LENGTH = 12
"""Length of an ID truncated for display."""


def base36(number: int) -> str:
    """Format `number` in lower-case base 36."""
    digits: list[str] = []
    while number:
        number, rest = divmod(number, 36 * 36)
        digits.append(_PAIRS[rest])
    digits.reverse()
    return "".join(digits).lstrip("0") or "0"


def random_id(random_bytes: Callable[[int], bytes]) -> str:
    """Generate an ID as SwarmKit does: 17 random bytes, top bit set, base 36, first digit dropped."""
    number = int.from_bytes(random_bytes(_ENTROPY_BYTES), "big") | 1 << (_ENTROPY_BYTES * 8 - 1)
    return base36(number)[1 : ID_LENGTH + 1]


def derive_id(*parts: str | int) -> str:
    """Derive a deterministic ID from the SHA-256 of `parts`."""
    text = "\x00".join(map(str, parts))
    # One digit per byte, for speed: the leader derives thousands of IDs at once.
    return hashlib.sha256(text.encode()).digest()[:ID_LENGTH].translate(_DIGIT_OF).decode()


def derive_ids(count: int, *parts: str | int) -> list[str]:
    """Derive `count` distinct IDs from `parts`. Faster than calling `derive_id` repeatedly."""
    text = "\x00".join(map(str, parts))
    digits = hashlib.shake_256(text.encode()).digest(count * ID_LENGTH).translate(_DIGIT_OF).decode()
    return [digits[start : start + ID_LENGTH] for start in range(0, len(digits), ID_LENGTH)]


def is_engine_hostname(text: str) -> bool:
    """Return whether a hostname has the form of the Engine's default, which is a container's short ID."""
    return len(text) == SHORT_ID_LENGTH and set(text) <= set("0123456789abcdef")


def derive_hostname(service: str, slot_key: int | str) -> str:
    """Return the hostname for a slot that has none stored with its data. It has the form of the Engine's
    default hostname.
    """
    return hashlib.sha256(f"{service}.{slot_key}".encode()).hexdigest()[:SHORT_ID_LENGTH]


def volume_id(name: str, node_id: str) -> str:
    """Return the ID of the object for the volume `name` on a node."""
    return derive_id("volume", name, node_id)


def raft_member_id(node_id: str, generation: int) -> str:
    """Return the Raft member ID for a node's `generation`-th membership, counting from 0.

    Member IDs are never reused, so a node that is demoted and promoted again gets a new one.
    """
    return f"{node_id}.{generation}" if generation else node_id


def node_id_of(member_id: str) -> str:
    """Return the node ID part of a Raft member ID."""
    return member_id.partition(".")[0]


def member_generation(member_id: str) -> int:
    """Return the generation part of a Raft member ID, or -1 if it is malformed."""
    generation = member_id.partition(".")[2] or "0"
    return int(generation) if generation.isdecimal() else -1

"""Identifiers: how they look and how they are made.

Docker's ids are 25 characters of base 36. Random ids come from bytes that a shell draws (`fresh`);
judgement, which may not draw, derives them from what makes the object unique (`derive`).
What does not belong here: how a user's reference finds an object (plan/references.py).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable

_DIGITS = "0123456789abcdefghijklmnopqrstuvwxyz"
_PAIRS = [high + low for high in _DIGITS for low in _DIGITS]
_DIGIT_OF = bytes(ord(_DIGITS[byte % 36]) for byte in range(256))
ID_LENGTH = 25
_ENTROPY_BYTES = 17
SHORT_ID_LENGTH = 12
"""Length to which ids are cut for display."""


def base36(number: int) -> str:
    """The number in base 36, lower case."""
    digits: list[str] = []
    while number:
        number, rest = divmod(number, 36 * 36)
        digits.append(_PAIRS[rest])
    digits.reverse()
    return "".join(digits).lstrip("0") or "0"


def random_id(random_bytes: Callable[[int], bytes]) -> str:
    """An id from 17 random bytes, as SwarmKit shapes them: top bit set, base 36, first digit dropped."""
    number = int.from_bytes(random_bytes(_ENTROPY_BYTES), "big") | 1 << (_ENTROPY_BYTES * 8 - 1)
    return base36(number)[1 : ID_LENGTH + 1]


def derive_id(*parts: str | int) -> str:
    """The id determined by the parts (SHA-256 of their joined text): same parts, same id."""
    text = "\x00".join(map(str, parts))
    # Each byte gives a digit; a leader makes thousands of them at once, so it must not take long.
    return hashlib.sha256(text.encode()).digest()[:ID_LENGTH].translate(_DIGIT_OF).decode()


def derive_ids(count: int, *parts: str | int) -> list[str]:
    """So many different ids determined by the parts: cheaper than one after the other."""
    text = "\x00".join(map(str, parts))
    digits = hashlib.shake_256(text.encode()).digest(count * ID_LENGTH).translate(_DIGIT_OF).decode()
    return [digits[start : start + ID_LENGTH] for start in range(0, len(digits), ID_LENGTH)]


def raft_member_id(node_id: str, generation: int) -> str:
    """The id under which a node takes its `number`-th seat in the replicated log (from 0).

    The log never takes an id again, so a node that was demoted and promoted comes back under another one.
    """
    return f"{node_id}.{generation}" if generation else node_id


def node_id_of(member_id: str) -> str:
    """The node that holds a seat."""
    return member_id.partition(".")[0]


def member_generation(member_id: str) -> int:
    """Which of its node's seats this one is; -1 where the text names no seat."""
    generation = member_id.partition(".")[2] or "0"
    return int(generation) if generation.isdecimal() else -1

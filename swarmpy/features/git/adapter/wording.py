"""Finds the fixed parts of swarmpy's own messages that happen to contain a stored value.

Masking the value `other` in "otherwise" would reveal it. Messages are plain strings by the time they are
masked, and come from most packages, so their fixed parts are read from the code's string constants. Text
that is not found there stays masked.
"""

import asyncio
from collections.abc import Iterable, Iterator
from functools import lru_cache
from importlib.machinery import SourceFileLoader
from pathlib import Path
from types import CodeType

import swarmpy

_PACKAGES = ("compose", "features", "model", "plan", "streams")
"""The packages whose messages can reach a build's log."""
MAX_WORD_LENGTH = 24
"""No message has a longer word, so most keys and tokens need no search."""


async def phrases_with(values: frozenset[str]) -> frozenset[str]:
    """Implement `GitPorts.wording`."""
    wanted = frozenset(value for value in values if 0 < len(_longest_word(value)) <= MAX_WORD_LENGTH)
    return await asyncio.to_thread(_search, wanted) if wanted else frozenset()


def _longest_word(value: str) -> str:
    return max(value.split(), key=len, default="")


@lru_cache(maxsize=32)
def _search(values: frozenset[str]) -> frozenset[str]:
    words = set(map(_longest_word, values))  # a line break in the source may divide a longer value
    found = set[str]()
    for package in _PACKAGES:
        for path in Path(swarmpy.__file__).with_name(package).rglob("*.py"):
            source = path.read_text(encoding="utf-8")
            if any(word in source for word in words):
                code = SourceFileLoader(path.stem, str(path)).get_code(path.stem)
                found.update(line for line in _lines([code]) if any(value in line for value in values))
    return frozenset(found)


def _lines(constants: Iterable[object]) -> Iterator[str]:
    for constant in constants:
        if isinstance(constant, str):
            yield from constant.splitlines()
        elif isinstance(constant, CodeType):
            yield from _lines(constant.co_consts)
        elif isinstance(constant, tuple):
            yield from _lines(constant)

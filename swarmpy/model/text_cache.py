"""A cache for functions of a text, such as a spec, that is bounded by the texts' size as well."""

from collections.abc import Callable
from functools import lru_cache, wraps

MAX_TEXTS = 20_000
MAX_CHARACTERS = 32 << 20


def text_cache[T](function: Callable[[str], T]) -> Callable[[str], T]:
    """Like `lru_cache`, and as fast on a hit, but the cache is emptied whenever its texts exceed
    MAX_CHARACTERS.

    That bound is needed because a service with many routes has a new, large spec for each host that it gains.
    """
    taken = 0

    @lru_cache(maxsize=MAX_TEXTS)
    @wraps(function)
    def cached(text: str) -> T:
        nonlocal taken
        taken += len(text)
        if taken > MAX_CHARACTERS:
            cached.cache_clear()
            taken = len(text)
        return function(text)

    return cached

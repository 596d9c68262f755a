"""Verifies servers outside the cluster with the machine's CA store, as curl, git and the Engine do.

Python's default adds OpenSSL's strict checks, which reject many private CAs, such as one without a key usage
extension. The cluster's own connections do not use this module.
"""

import asyncio
import os
import ssl
from functools import lru_cache

_VERIFY_FLAGS: property = vars(ssl.SSLContext)["verify_flags"]


def disable_strict_checks() -> None:
    """Keep the strict checks out of every context that this process makes from now on.

    Apprise and Lexicon make their own contexts, and have no option for this.
    """

    def set_flags(context: ssl.SSLContext, flags: int) -> None:
        _VERIFY_FLAGS.__set__(context, flags & ~ssl.VERIFY_X509_STRICT)

    ssl.SSLContext.verify_flags = _VERIFY_FLAGS.setter(set_flags)  # type: ignore[assignment]  # it is a property


async def client_context() -> ssl.SSLContext:
    """Return a context with the CAs that the store has now. aiohttp's own has those of the daemon's start."""
    return await asyncio.to_thread(_current_context)


def _current_context() -> ssl.SSLContext:
    path = ssl.get_default_verify_paths().cafile
    return _load(path, os.stat(path).st_ctime_ns if path else 0)


@lru_cache(maxsize=1)
def _load(_path: str | None, _changed_at: int) -> ssl.SSLContext:
    context = ssl.create_default_context()
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    return context

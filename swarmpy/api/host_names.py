"""Resolving host names for `doctor --cluster`, with the resolver of the manager's host."""

import asyncio
import socket
from collections.abc import Iterable
from contextlib import suppress

from swarmpy.model.network.resolution import Resolution

TIMEOUT = 10.0
"""Seconds for all names together."""
CONCURRENCY = 2
"""Each lookup blocks a thread of the pool that the whole daemon shares."""


async def resolve(name: str) -> Resolution | None:
    """Return what a name resolves to, or None if the name servers gave no answer."""
    loop = asyncio.get_running_loop()
    try:
        found = await loop.getaddrinfo(name, None, type=socket.SOCK_STREAM, flags=socket.AI_CANONNAME)
    except UnicodeError:
        return Resolution(name, frozenset())
    except OSError as error:
        if error.errno in (socket.EAI_NONAME, socket.EAI_NODATA):
            return Resolution(name, frozenset())
        return None
    canonical = found[0][3] or name
    return Resolution(canonical.lower(), frozenset(str(entry[4][0]) for entry in found))


async def resolve_all(names: Iterable[str]) -> dict[str, Resolution]:
    """Return the answers that arrive within TIMEOUT, by name."""
    answers: dict[str, Resolution] = {}
    pending = iter(sorted(set(names)))

    async def work() -> None:
        for name in pending:
            answer = await resolve(name)
            if answer is not None:
                answers[name] = answer

    with suppress(TimeoutError):
        async with asyncio.timeout(TIMEOUT):
            await asyncio.gather(*(work() for _ in range(CONCURRENCY)))
    return answers

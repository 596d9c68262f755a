"""Requests a node's health path at its public address, as a visitor would reach it."""

from contextlib import suppress

import aiohttp
from yarl import URL

from swarmpy.model.labels.routes import HEALTH_PATH

TIMEOUT = 2.0


async def probe(address: str, http_port: int, https_port: int) -> bool | None:
    """Return whether the node serves, or None without its answer. A firewall may admit only HTTPS."""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(TIMEOUT)) as session:
        for scheme, port in (("http", http_port), ("https", https_port)):
            url = URL.build(scheme=scheme, host=address, port=port, path=HEALTH_PATH)
            with suppress(aiohttp.ClientError, OSError):
                # No certificate names the bare address.
                async with session.get(url, allow_redirects=False, ssl=False) as reply:
                    if reply.status == 503:
                        return False
                    # Another server at the address, such as a router's, may answer 200 to any path.
                    if reply.status == 200 and await reply.content.read(16) == b"ok":
                        return True
    return None

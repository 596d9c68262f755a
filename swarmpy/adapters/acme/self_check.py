"""Rehearses HTTP-01 validation, so that a name that cannot pass it costs none of the CA's limits."""

from __future__ import annotations

import asyncio
import os
import secrets
import socket

import aiohttp

from swarmpy.ports.acme import AcmeError

TIMEOUT = 5.0
MAX_ADDRESSES = 16


class _OtherServerError(AcmeError):
    """An address answered, but not as this cluster does."""


async def run(host: str, port: int, thumbprint: str) -> None:
    """Raise AcmeError unless an address of `host` answers as this cluster, and none answers otherwise.

    Addresses that do not answer are tolerated: a node may be down, and the leader may lack IPv6.
    """
    try:
        found = await asyncio.get_running_loop().getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise AcmeError(
            f"{host} does not resolve ({error.strerror}): add a DNS record that points to the nodes"
        ) from None
    addresses = sorted({str(entry[4][0]) for entry in found})[:MAX_ADDRESSES]
    results = await asyncio.gather(*(_request(host, address, port, thumbprint) for address in addresses))
    wrong = [result for result in results if isinstance(result, _OtherServerError)]
    if wrong or None not in results:
        raise next(filter(None, wrong or results))


async def _request(host: str, address: str, port: int, thumbprint: str) -> AcmeError | None:
    token = secrets.token_urlsafe(32)
    expected, literal = f"{token}.{thumbprint}".encode(), f"[{address}]" if ":" in address else address
    url = f"http://{literal}:{port}/.well-known/acme-challenge/{token}"
    try:
        async with (
            aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(TIMEOUT)) as session,
            session.get(url, headers={"Host": host}, allow_redirects=False) as reply,
        ):
            # A CDN may redirect to HTTPS. The CA follows that, and is left to judge the result.
            if reply.headers.get("Location", "").endswith(token):
                return None
            if reply.status == 200 and (await reply.content.read(1024)).strip() == expected:
                return None
            answer = f"HTTP {reply.status}"
    except (aiohttp.ClientResponseError, ValueError):
        answer = "something other than HTTP"
    except (aiohttp.ClientError, OSError) as error:
        code = getattr(error, "errno", None)
        return AcmeError(
            f"{host} points to {address}, where port {port} is closed "
            f"({os.strerror(code) if code else 'no answer'}): open the port or correct the DNS record; "
            "if only the managers cannot reach it, set --acme-self-check=false"
        )
    return _OtherServerError(
        f"{host} points to {address}, which answers the test challenge with {answer} instead of this "
        "cluster's token: point its A and AAAA records to the nodes"
    )

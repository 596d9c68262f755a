"""Rehearses HTTP-01 validation before an order, so that a host name that would fail it does not use up the
CA's rate limits.
"""

import asyncio
import os
import secrets
import socket

import aiohttp
from yarl import URL

from swarmpy.features.routes.port.acme import AcmeError
from swarmpy.model.routes import SELF_CHECK_PREFIX

TIMEOUT = 5.0
MAX_ADDRESSES = 16


class _OtherServerError(AcmeError):
    """An address answered, but not as this cluster does."""


def resolve(host: str, port: int) -> list[str]:
    """Return the addresses of `host`. Blocking. Raises AcmeError."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except OSError as error:
        raise AcmeError(
            f"{host} does not resolve ({error.strerror}): add a DNS record that points to the nodes"
        ) from None
    return sorted({str(entry[4][0]) for entry in found})[:MAX_ADDRESSES]


async def run(host: str, addresses: list[str], port: int, thumbprint: str) -> list[str]:
    """Raise AcmeError unless an address of `host` answers as this cluster, and none answers otherwise.

    Return the addresses that do not answer. They are tolerated, because a node may be down, and the leader
    may lack IPv6.
    """
    results = await asyncio.gather(*(_request(host, address, port, thumbprint) for address in addresses))
    wrong = [result for result in results if isinstance(result, _OtherServerError)]
    if wrong or None not in results:
        raise next(filter(None, wrong or results))
    return [address for address, error in zip(addresses, results, strict=True) if error]


async def _request(host: str, address: str, port: int, thumbprint: str) -> AcmeError | None:
    token = SELF_CHECK_PREFIX + secrets.token_urlsafe(32)
    url = URL.build(scheme="http", host=address, port=port, path=f"/.well-known/acme-challenge/{token}")
    try:
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(TIMEOUT)) as session:
            status, location, body = await _get(session, url, host)
            if location.scheme == "https" and location.host == host:  # as a CDN in front of the nodes may do
                status, _, body = await _get(session, location.with_host(address), host)
        if status == 200 and body.strip() == f"{token}.{thumbprint}".encode():
            return None
        answer = f"HTTP {status}"
    except aiohttp.ClientResponseError, aiohttp.ClientSSLError, ValueError:
        answer = "an invalid reply"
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


async def _get(session: aiohttp.ClientSession, url: URL, host: str) -> tuple[int, URL, bytes]:
    """Return the status, the Location and the start of the body. Like the CA, accept any certificate."""
    name = host if url.scheme == "https" else None
    async with session.get(
        url, headers={"Host": host}, allow_redirects=False, ssl=False, server_hostname=name
    ) as reply:
        try:
            body = await reply.content.readexactly(1024)
        except asyncio.IncompleteReadError as short:
            body = short.partial
        return reply.status, URL(reply.headers.get("Location", "")), body

"""The stream handler that reads the access log of this node's proxy (model/streams/access_log.py)."""

import asyncio
from collections import Counter
from collections.abc import Sequence
from contextlib import aclosing

from swarmpy.features.routes.port.proxy import Proxy, ProxyError
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.access_log import READ, AccessEntry, AccessLogReply, AccessLogRequest
from swarmpy.ports import Channel

MAX_BATCH = 256
"""Entries per message, and entries that may wait for a slow manager."""


async def serve(proxy: Proxy | None, channel: Channel, request: AccessLogRequest) -> None:
    """Send the existing entries and, with `follow`, later ones until the manager closes the stream."""
    if proxy is None or not proxy.is_running():
        raise Unavailable("the proxy is not running: see 'swarmpy net doctor'")
    try:
        existing = [entry async for entry in proxy.access_log(follow=False) if request.selects(entry)]
    except ProxyError as error:
        raise Unavailable(str(error)) from None
    wanted = [entry for entry in existing if entry.at >= request.since]
    for start in range(0, len(wanted), MAX_BATCH):
        await _send(channel, wanted[start : start + MAX_BATCH])
    await channel.send(READ.encode_reply(AccessLogReply(live=True)))
    if request.follow:
        await _follow(proxy, channel, request, Counter(existing))


async def _follow(
    proxy: Proxy, channel: Channel, request: AccessLogRequest, sent: Counter[AccessEntry]
) -> None:
    """Send new access log entries until the stream ends.

    A followed log begins with the existing entries again, which `sent` holds.
    """
    queue = asyncio.Queue[AccessEntry](MAX_BATCH)

    async def read() -> None:
        async with aclosing(proxy.access_log(follow=True)) as entries:
            async for entry in entries:
                if sent[entry]:
                    sent[entry] -= 1
                elif request.selects(entry):
                    await queue.put(entry)

    async def forward() -> None:
        while True:
            await _send(channel, [await queue.get(), *(queue.get_nowait() for _ in range(queue.qsize()))])

    jobs = [asyncio.ensure_future(job) for job in (read(), forward(), channel.recv())]
    try:
        done, _ = await asyncio.wait(jobs, return_when=asyncio.FIRST_COMPLETED)
        done.pop().result()
    finally:
        for job in jobs:
            job.cancel()
        await asyncio.gather(*jobs, return_exceptions=True)


async def _send(channel: Channel, entries: Sequence[AccessEntry]) -> None:
    await channel.send(READ.encode_reply(AccessLogReply(entries=tuple(entries))))

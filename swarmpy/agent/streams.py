"""The agent's end of streams: dials the requesting manager and runs the handler for the stream's kind."""

import asyncio
import logging
from collections import Counter
from collections.abc import Iterable
from contextlib import suppress

from swarmpy import __version__
from swarmpy.model.errors import ClusterError, Internal, Unavailable, Unimplemented
from swarmpy.model.messages import StreamRequest
from swarmpy.model.streams import task_access as task_streams
from swarmpy.ports import Channel, RemoteError, RpcTransport, TransportError
from swarmpy.streams.calls import Handler

logger = logging.getLogger(__name__)

MAX_STREAMS = 64
"""Maximum concurrent streams. Each uses a connection, and possibly a child process."""
OWN_LIMITS = {task_streams.EXEC.kind: 128, task_streams.READ.kind: 128, task_streams.CONNECT.kind: 256}
"""Limits of the kinds that users keep open. They are counted apart, so that they cannot starve the others."""
LINGER_TIMEOUT = 60.0
"""Seconds that a stream stays open after its handler has ended."""


async def _linger(channel: Channel) -> None:
    """Give the manager time to close first, since closing discards what a slow connection has not sent.

    A manager that is still sending has not noticed the end of the stream, so any message ends the wait.
    """
    with suppress(TimeoutError):
        async with asyncio.timeout(LINGER_TIMEOUT):
            await channel.recv()


class StreamServer:
    """Serves stream requests, each in its own asyncio task."""

    def __init__(self, transport: RpcTransport, handlers: Iterable[Handler]) -> None:
        self._transport = transport
        self._handlers = dict(handlers)
        self._streams: dict[str, asyncio.Task[None]] = {}
        self._open: Counter[str] = Counter()
        """The number of streams by kind in `OWN_LIMITS`, and under "" of all other kinds."""

    def add(self, handlers: Iterable[Handler]) -> None:
        """Add handlers for further kinds of stream."""
        self._handlers.update(handlers)

    def start(self, request: StreamRequest) -> None:
        """Start serving a request, unless it is already being served."""
        if request.stream not in self._streams:
            pool = request.kind if request.kind in OWN_LIMITS else ""
            serving = self._serve(request, busy=self._open[pool] >= OWN_LIMITS.get(pool, MAX_STREAMS))
            self._open[pool] += 1
            task = self._streams[request.stream] = asyncio.create_task(serving, name="stream")
            task.add_done_callback(lambda _: self._streams.pop(request.stream))
            task.add_done_callback(lambda _: self._open.subtract([pool]))

    async def stop(self) -> None:
        """Cancel all streams and wait for them to end."""
        tasks = list(self._streams.values())
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _serve(self, request: StreamRequest, *, busy: bool) -> None:
        try:
            channel = await self._transport.open(request.address, "stream.attach", {"stream": request.stream})
            try:
                await channel.recv()  # the manager's confirmation: no handler runs for an abandoned request
                if error := await self._run_handler(channel, request, busy=busy):
                    await channel.send({"error": error.message, "code": type(error).__name__})
                await _linger(channel)
            finally:
                await channel.close()
        except (TransportError, RemoteError) as error:
            logger.debug("stream ended: kind=%s manager=%s reason=%s", request.kind, request.address, error)

    async def _run_handler(
        self, channel: Channel, request: StreamRequest, *, busy: bool
    ) -> ClusterError | None:
        """Run the handler and return its error, if any. Raises TransportError."""
        handler = self._handlers.get(request.kind)
        if handler is None:
            return Unimplemented(f"swarmpy {__version__} does not support {request.kind}: upgrade the node")
        if busy:
            limit = OWN_LIMITS.get(request.kind, MAX_STREAMS)
            return Unavailable(f"{limit} streams are already open: try again later")
        try:
            await handler(channel, request.params)
        except ClusterError as error:
            return error
        except TransportError:
            raise
        except Exception:
            logger.exception("stream handler failed: kind=%s", request.kind)
            return Internal("internal error in swarmpy: see that node's daemon log for details")
        return None

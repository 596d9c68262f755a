"""Relays an authenticated TLS connection to a socket pair, as `TlsConnection.relay` does, on the event loop.

Threads would add two wake-ups to every request, which take milliseconds on a busy manager.
"""

import asyncio
import socket
from contextlib import suppress

from swarmpy.api.proxy.passthrough import LINGER_TIMEOUT
from swarmpy.api.task_access.relay import HANGUP_INTERVAL, has_hung_up
from swarmpy.client.tls_connection import CHUNK_BYTES, TlsConnection
from swarmpy.streams.tunnel import running


async def relay(tls: TlsConnection, plain: socket.socket, received: bytes) -> None:
    """Deliver `received`, and then copy in both directions until either peer has gone.

    Once `plain` is closed the client may still send briefly, so that a refused upload gets to read why.
    """
    loop = asyncio.get_running_loop()
    tls.plain = plain
    tls.sock.setblocking(False)
    plain.setblocking(False)
    async with running(_copy_in(tls, plain, received)) as inbound:
        with suppress(OSError):
            with suppress(ConnectionResetError):  # it closed with input unread, which ends its output too
                while data := await loop.sock_recv(plain, CHUNK_BYTES):
                    await loop.sock_sendall(tls.sock, tls.encrypt(data))
            await loop.sock_sendall(tls.sock, tls.close_notify())
            while not inbound[0].done() and not has_hung_up(plain):
                await asyncio.wait(inbound, timeout=HANGUP_INTERVAL)
            await asyncio.wait(inbound, timeout=LINGER_TIMEOUT)


async def _copy_in(tls: TlsConnection, plain: socket.socket, received: bytes) -> None:
    loop = asyncio.get_running_loop()
    with suppress(OSError):
        data = received + tls.decrypt(b"")
        while True:
            with suppress(ConnectionError):  # nobody reads any more: discard the rest
                await loop.sock_sendall(plain, data)
            if tls.has_ended:
                plain.shutdown(socket.SHUT_WR)
                await loop.sock_recv(tls.sock, 1)  # returns when the client closes the connection for good
                break
            if not (records := await loop.sock_recv(tls.sock, CHUNK_BYTES)):
                break
            data = tls.decrypt(records)
    tls.abort()

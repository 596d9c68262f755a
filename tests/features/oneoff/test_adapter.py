"""The buffer between the Engine and a slow client."""

import asyncio
import os
import socket

from swarmpy.features.oneoff.adapter import OutputBuffer
from swarmpy.streams import tunnel


async def test_output_is_held_back_until_the_process_exits_and_then_read_ahead():
    process = await asyncio.create_subprocess_exec("cat", stdin=asyncio.subprocess.PIPE)
    data = os.urandom(8 << 20)
    engine, sock = socket.socketpair()

    async def find_pid():
        return process.pid

    with engine, sock:
        engine.setblocking(False)
        sock.setblocking(False)
        output = OutputBuffer(sock)
        sending = asyncio.get_running_loop().sock_sendall(engine, data)
        async with tunnel.running(sending, output.fill(), output.watch(find_pid)) as (sent, *_):
            done, _ = await asyncio.wait([sent], timeout=0.3)
            process.stdin.close()
            await process.wait()
            assert not done
            await sent
            engine.close()
            assert b"".join([chunk async for chunk in output.chunks()]) == data

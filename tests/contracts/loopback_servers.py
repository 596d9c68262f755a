"""HTTP and HTTPS servers on the loopback address, for the ACME contracts."""

import asyncio
import ssl
import time

from aiohttp import web

from swarmpy.pki import server_certs

LOOPBACK = "127.0.0.1"


async def serve(app: web.Application, port: int, context: ssl.SSLContext | None = None) -> web.AppRunner:
    runner = web.AppRunner(app)
    await runner.setup()
    await web.TCPSite(runner, LOOPBACK, port, ssl_context=context).start()
    return runner


async def stop(runner: web.AppRunner) -> None:
    """Wait for the client to close its connections. uvloop cannot close with a TLS connection open."""
    async with asyncio.timeout(60):
        while runner.server.connections:
            await asyncio.sleep(0.01)
    await runner.cleanup()


def server_identity(folder) -> tuple[str, server_certs.Bundle, ssl.SSLContext]:
    root, root_key = server_certs.create_ca("test", time.time_ns())
    own = server_certs.issue(root, root_key, "localhost", time.time_ns())
    (folder / "own.pem").write_text(own.chain + own.key)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "own.pem")
    return root, own, context

"""The `swarmpy dashboard` command."""

import asyncio
import os
import signal
import socket
import sys

from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.errors import CommandError
from swarmpy.web.server import Dashboard

LOOPBACK = "127.0.0.1"


def dashboard(parsed: ParsedArgs) -> int:
    """Serve the dashboard until interrupted."""
    port = parsed.values.get("port") or 0
    if port > 65535:
        raise CommandError(f"invalid --port {port}: use a port from 1 to 65535, or 0 for any free port")
    client = Client(parsed.host)
    _require_manager(client)
    with _listen(port) as listener:
        asyncio.run(_serve(client, listener, read_only=parsed.get_bool("read-only")))
    return 0


def _require_manager(client: Client) -> None:
    """Raise CommandError unless the daemon is a manager. The page says if it is locked or has no leader."""
    node = client.get("/swarmpy/v1/status")["node"]
    if not node["manager"] and node["state"] != "locked":
        raise CommandError(
            f"cannot show the cluster: the node at {client.host} is not a manager; run this command on a "
            "manager, or name one with -H"
        )


def _listen(port: int) -> socket.socket:
    try:
        return socket.create_server((LOOPBACK, port))
    except OSError as error:
        raise CommandError(
            f"cannot listen on {LOOPBACK}:{port}: {os.strerror(error.errno or 0)}; choose another --port, or "
            "omit it to use a free one"
        ) from None


async def _serve(client: Client, listener: socket.socket, *, read_only: bool) -> None:
    stop = asyncio.Event()
    for number in (signal.SIGINT, signal.SIGTERM):
        asyncio.get_running_loop().add_signal_handler(number, stop.set)
    async with Dashboard(client, read_only=read_only).serve(listener) as url:
        access = "view" if read_only else "view and change"
        warn(f"Open this URL in a browser. Whoever has it can {access} the cluster. Press Ctrl-C to stop.")
        echo(url)
        sys.stdout.flush()
        await stop.wait()

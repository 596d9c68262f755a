"""A private Unix socket that leads to the daemon, for the docker SDK and CLI.

They then reach the same Engine as this command does, however it is connected.
"""

import socketserver
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager

from swarmpy.cli.commands.task_access.port_forward import relay
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client

POLL_INTERVAL = 0.02
"""Seconds until the listener notices that it should stop."""


@contextmanager
def engine_socket(client: Client) -> Iterator[str]:
    """Yield a unix:// address that is forwarded to the client's daemon during the block."""
    opening = threading.Lock()

    class Forwarder(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            try:
                with opening:
                    daemon = client.open_socket()
            except CommandError as error:
                warn(error.message)
                return
            with daemon:
                upload = threading.Thread(target=relay, args=(self.request, daemon), daemon=True)
                upload.start()
                relay(daemon, self.request)
                upload.join()

    class Server(socketserver.ThreadingUnixStreamServer):
        daemon_threads = True
        request_queue_size = 64

    with (
        tempfile.TemporaryDirectory(prefix="swarmpy-") as directory,
        Server(f"{directory}/engine.sock", Forwarder) as server,
    ):
        threading.Thread(target=server.serve_forever, args=(POLL_INTERVAL,), daemon=True).start()
        try:
            yield f"unix://{directory}/engine.sock"
        finally:
            server.shutdown()

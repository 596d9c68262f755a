"""A webhook receiver for tests of notifications."""

import json
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TOKEN = "s3cret-t0ken"


class Webhook(ThreadingHTTPServer):
    """Records the bodies that it is sent, and answers with `status` once `answering` is set."""

    def __init__(self, host: str) -> None:
        super().__init__((host, 0), _Handler)
        self.address = f"{host}:{self.server_port}"
        self.url = f"json://{self.address}/{TOKEN}"
        self.bodies: list[bytes] = []
        self.status = 200
        self.asked, self.answering = threading.Event(), threading.Event()
        self.answering.set()

    @property
    def messages(self) -> list[dict]:
        return [json.loads(body) for body in self.bodies]

    def handle_error(self, request, client_address) -> None:
        """Ignore a client that has given up."""


class _Handler(BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        self.server.bodies.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.server.asked.set()
        self.server.answering.wait()
        reply = json.dumps({"path": self.path}).encode()
        self.send_response(self.server.status)
        self.send_header("Content-Length", str(len(reply)))
        self.end_headers()
        self.wfile.write(reply)

    def log_message(self, *_) -> None:
        pass


@contextmanager
def serving(server: Webhook) -> Iterator[Webhook]:
    with server:
        thread = threading.Thread(target=server.serve_forever, args=(0.05,))
        thread.start()
        try:
            yield server
        finally:
            server.answering.set()
            server.shutdown()
            thread.join()

"""An HTTPS server with a private CA, and each client with which a node reaches such a server.

python -m tests.outside_https URL     for each line of input, prints the clients that accept the server
"""

import asyncio
import json
import os
import ssl
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler
from pathlib import Path

from tests.webhook import Webhook, serving

CLIENTS = "apprise botocore dns pip requests"
_NEW = ("openssl", "req", "-x509", "-config", "/dev/null", "-noenc", "-newkey", "ed25519", "-days", "2")


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_POST = do_GET

    def log_message(self, *_) -> None:
        pass


@contextmanager
def server(folder: Path, *, key_usage: bool) -> Iterator[str]:
    """Yield the URL. The CA is written to ca.pem."""
    ca = ["-subj", "/CN=Private CA", "-addext", "basicConstraints=critical,CA:TRUE"]
    if key_usage:
        ca += ["-addext", "keyUsage=critical,keyCertSign"]
    leaf = [
        "-subj",
        "/CN=server",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-CA",
        "ca.pem",
        "-CAkey",
        "ca.key",
    ]
    for name, words in (("ca", ca), ("server", leaf)):
        command = [*_NEW, *words, "-keyout", f"{name}.key", "-out", f"{name}.pem"]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(folder / "server.pem", folder / "server.key")
    listener = Webhook("127.0.0.1")
    listener.RequestHandlerClass = _Handler
    listener.socket = context.wrap_socket(listener.socket, server_side=True)
    with serving(listener):
        yield f"https://{listener.address}/"


def accepting(process: subprocess.Popen[str]) -> str:
    """Ask a process of this module which clients accept the server now."""
    print(file=process.stdin, flush=True)
    return process.stdout.readline().removesuffix("\n")


def _pip(url: str) -> None:
    with tempfile.TemporaryDirectory() as place:
        command = [sys.executable, "-m", "pip", "download", "--no-cache-dir", "--retries=0", "--no-index"]
        command += ["--disable-pip-version-check", "--dest", place, "-r", f"{url}requirements.txt"]
        subprocess.run(command, check=True, capture_output=True)


def main(url: str) -> None:
    import requests
    from botocore.awsrequest import AWSRequest
    from botocore.httpsession import URLLib3Session

    from swarmpy.adapters import ca_store
    from swarmpy.adapters.python_child import run_module
    from swarmpy.features.addresses.adapter.dns.base import request_json
    from swarmpy.features.notifications.adapter.messenger import CHILD

    def notify() -> None:
        request = {"url": url.replace("https", "jsons"), "title": "", "body": "b", "level": "info"}
        stdin = json.dumps(request | {"parent": os.getpid()}).encode()
        assert "service" in json.loads(asyncio.run(run_module(CHILD, stdin=stdin, timeout=100)))

    clients = {
        "apprise": notify,
        "botocore": lambda: URLLib3Session().send(AWSRequest("GET", url).prepare()),
        "dns": lambda: asyncio.run(request_json("GET", url, {})),
        "pip": lambda: _pip(url),
        "requests": lambda: requests.get(url, timeout=100),  # as ACME and Lexicon do
    }
    ca_store.disable_strict_checks()  # as the daemon does
    for _ in sys.stdin:
        names = []
        for name, client in clients.items():
            try:
                client()
                names.append(name)
            except Exception as error:
                print(name, repr(error), file=sys.stderr)
        print(*names, flush=True)


if __name__ == "__main__":
    main(sys.argv[1])

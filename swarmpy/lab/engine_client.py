"""Minimal Docker Engine API client for the lab, using only the standard library."""

import base64
import http.client
import json
from pathlib import Path
from typing import IO
from urllib.parse import quote

from swarmpy.client.unixhttp import UnixHTTPConnection
from swarmpy.lab.errors import LabError
from swarmpy.lab.processes import timeout_scale

NO_AUTH = base64.urlsafe_b64encode(b"{}").decode()


def ping(path: Path) -> bool:
    """Return whether GET /_ping on the socket responds with 200."""
    try:
        return request(path, "GET", "/_ping", timeout=5)[0] == 200
    except OSError, http.client.HTTPException:
        return False


def request(
    path: Path,
    method: str,
    target: str,
    body: bytes | IO[bytes] | None = None,
    *,
    headers: dict[str, str] | None = None,
    timeout: float = 60,
) -> tuple[int, bytes]:
    """Send a request and return (status, body). Raises OSError or http.client.HTTPException.

    `timeout` is in seconds and is multiplied by `timeout_scale()`.
    """
    connection = UnixHTTPConnection(path, timeout * timeout_scale())
    try:
        connection.request(method, target, body=body, headers=headers or {})
        reply = connection.getresponse()
        return reply.status, reply.read()
    finally:
        connection.close()


def checked_request(
    path: Path, method: str, target: str, body: bytes | None = None, *, kind: str = "json"
) -> None:
    """Send a request and raise LabError on an error status or an error in the response stream."""
    headers = {"X-Registry-Auth": NO_AUTH, "Content-Type": f"application/{kind}"}
    status, reply = request(path, method, target, body, headers=headers)
    output = reply.decode(errors="replace").strip()
    failed = status >= 400
    for line in output.splitlines():
        if line.startswith("{") and "error" in json.loads(line):
            failed = True
    if failed:
        raise LabError(f"Engine request {method} {target} failed: {output.splitlines()[-1:]}")


def load_image(path: Path, archive: bytes) -> None:
    """Load an image archive into the Engine."""
    checked_request(path, "POST", "/images/load?quiet=1", archive, kind="x-tar")


def push_image(path: Path, image: str, repository: str) -> None:
    """Push `image` (NAME:TAG) to `repository`, then remove the temporary tag from the Engine."""
    name, _, tag = image.rpartition(":")
    remote_name = f"{repository}/{name}"
    checked_request(path, "POST", f"/images/{quote(image)}/tag?repo={quote(remote_name)}&tag={tag}")
    checked_request(path, "POST", f"/images/{quote(remote_name)}/push?tag={tag}")
    checked_request(path, "DELETE", f"/images/{quote(remote_name)}:{tag}?noprune=1")


def pull_image(path: Path, image: str) -> None:
    """Pull NAME:TAG through the Engine's configured registry mirror."""
    name, _, tag = image.rpartition(":")
    checked_request(path, "POST", f"/images/create?fromImage={quote(name)}&tag={tag}")

"""Blocking HTTP over a Unix socket. Standard library only."""

import os
import socket
from http.client import HTTPConnection


class UnixHTTPConnection(HTTPConnection):
    """An HTTP connection to the Unix socket at `path`. `timeout` is in seconds; `host` is the Host header."""

    def __init__(self, path: str | os.PathLike[str], timeout: float, host: str = "localhost") -> None:
        super().__init__(host, timeout=timeout)
        self._path = os.fspath(path)

    def connect(self) -> None:
        """Connect to the socket. Raises OSError."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        sock.settimeout(self.timeout)
        try:
            sock.connect(self._path)
        except OSError:
            sock.close()
            raise
        self.sock = sock

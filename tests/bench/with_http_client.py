"""Runs the CLI with http.client in place of swarmpy/client/http1.py, for commands that only read JSON."""

import http.client
import sys
from types import SimpleNamespace

from swarmpy.__main__ import main


def send_request(sock, method, target, headers, body=b""):
    connection = http.client.HTTPConnection("swarmpy")
    connection.sock = sock
    connection.request(method, target, body, {"Connection": "close", **headers})


def read_response(source, method):
    response = http.client.HTTPResponse(SimpleNamespace(makefile=lambda _: source), method=method)
    response.begin()
    return response


if __name__ == "__main__":
    sys.modules["swarmpy.client.http1"] = SimpleNamespace(
        ProtocolError=http.client.HTTPException, Response=read_response, send_request=send_request
    )
    sys.exit(main())

"""Passes requests on to a registry. While a file exists, it refuses pulls as Docker Hub does at its limit.

Usage: limited_registry.py ADDRESS PORT REGISTRY_PORT FILE
"""

import http.client
import http.server
import json
import sys
from pathlib import Path

REFUSAL = {"errors": [{"code": "TOOMANYREQUESTS", "message": "You have reached your pull rate limit."}]}


class Handler(http.server.BaseHTTPRequestHandler):
    # containerd falls back to plain HTTP only if the reply to its TLS handshake has a status line.
    default_request_version = "HTTP/1.0"

    def do_GET(self):
        if self.command == "GET" and "/manifests/" in self.path and Path(sys.argv[4]).exists():
            self.send_response(429)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(REFUSAL).encode())
            return
        registry = http.client.HTTPConnection(sys.argv[1], int(sys.argv[3]))
        accepted = ", ".join(self.headers.get_all("Accept", ["*/*"]))
        registry.request(self.command, self.path, headers={"Accept": accepted})
        reply = registry.getresponse()
        self.send_response_only(reply.status)
        for name, value in reply.getheaders():
            self.send_header(name, value)
        self.end_headers()
        self.wfile.write(reply.read())

    def do_HEAD(self):
        self.do_GET()

    def log_message(self, *_):
        pass


if __name__ == "__main__":
    http.server.ThreadingHTTPServer((sys.argv[1], int(sys.argv[2])), Handler).serve_forever()

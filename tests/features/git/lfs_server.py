"""An HTTP server with Git LFS's batch API, and git's own for one repository. It records what it is sent."""

import base64
import hashlib
import json
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

TOKEN = "the-repository-token"
LOGIN = "Basic " + base64.b64encode(f"x-access-token:{TOKEN}".encode()).decode()


class LfsServer(ThreadingHTTPServer):
    """`link` is the URL below which the batch API says that the objects are."""

    def __init__(self, host="127.0.0.1", origin=None, tls=None):
        super().__init__((host, 0), _Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = self.link = f"{'https' if tls else 'http'}://{host}:{self.server_port}"
        self.origin = origin
        self.objects = {}
        self.requests = []
        self.demands_login = False

    def store(self, content):
        """Keep the content, and return its pointer."""
        oid = hashlib.sha256(content).hexdigest()
        self.objects[oid] = content
        return pointer(oid, len(content))

    def login(self):
        """Return what git-lfs-authenticate prints."""
        return json.dumps({"href": f"{self.url}/shop.git/info/lfs", "header": {"Authorization": LOGIN}})

    @contextmanager
    def serving(self):
        thread = threading.Thread(target=self.serve_forever, args=(0.02,))
        thread.start()
        with self:
            try:
                yield self
            finally:
                self.shutdown()
                thread.join()


def pointer(oid, size):
    return f"version https://git-lfs.github.com/spec/v1\noid sha256:{oid}\nsize {size}\n"


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        server = self.server
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        server.requests.append((self.path, self.headers["Authorization"]))
        is_object = self.path.startswith("/objects/")
        if self.headers["Authorization"] != LOGIN and (server.demands_login or not is_object):
            self._reply(b"", status=401)
        elif is_object:
            self._reply(server.objects[self.path.rpartition("/")[2]])
        elif self.path.endswith("/objects/batch"):
            objects = [one | self._action(one["oid"]) for one in json.loads(body)["objects"]]
            self._reply(json.dumps({"objects": objects}).encode(), "application/vnd.git-lfs+json")
        else:
            command = ["git", "upload-pack", "--stateless-rpc", *([] if body else ["--advertise-refs"])]
            output = subprocess.run([*command, server.origin], input=body, capture_output=True, check=False)
            head = b"" if body else b"001e# service=git-upload-pack\n0000"
            kind = f"application/x-git-upload-pack-{'result' if body else 'advertisement'}"
            self._reply(head + output.stdout, kind)

    do_POST = do_GET

    def _action(self, oid):
        if oid not in self.server.objects:
            return {"error": {"code": 404, "message": "Object does not exist"}}
        return {"actions": {"download": {"href": f"{self.server.link}/objects/{oid}"}}}

    def _reply(self, body, kind="application/octet-stream", status=200):
        self.send_response(status)
        self.send_header("Content-Type", kind)
        self.send_header("Content-Length", str(len(body)))
        if status == 401:
            self.send_header("WWW-Authenticate", 'Basic realm="git"')
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass

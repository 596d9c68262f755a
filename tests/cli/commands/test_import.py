"""`swarmpy import` against a small HTTP server: addresses, TLS, and what happens to the directory."""

import json
import os
import ssl
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path
from typing import Any

import pytest

from swarmpy.cli.commands.migrate.directory import new_directory, write_file
from swarmpy.cli.parser.definitions import CommandError

SPEC = {"Name": "app", "TaskTemplate": {"ContainerSpec": {"Image": "app:1", "Groups": ["\x9b7"]}}}


class Api(HTTPServer):
    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"tcp://127.0.0.1:{self.server_port}"
        self.tls: ssl.SSLContext | None = None
        self.responses: dict[str, Any] = {
            "/info": {"Swarm": {"ControlAvailable": True}},
            "/services": [{"ID": "1", "Spec": SPEC}],
            "/secrets": [{"Spec": {"Name": "token"}}],
            **{path: [] for path in ("/tasks", "/nodes", "/networks", "/configs")},
        }

    def get_request(self) -> Any:
        sock, peer = super().get_request()
        return self.tls.wrap_socket(sock, server_side=True) if self.tls else sock, peer


class Handler(BaseHTTPRequestHandler):
    """Answers any method but GET with an error."""

    server: Api

    def do_GET(self) -> None:
        self.send_response(200 if self.path in self.server.responses else 503)
        self.end_headers()
        self.wfile.write(json.dumps(self.server.responses.get(self.path)).encode())


@pytest.fixture
def api() -> Iterator[Api]:
    with Api() as server:
        thread = threading.Thread(target=server.serve_forever, args=(0.02,))
        thread.start()
        yield server
        server.shutdown()
        thread.join()


def run(address: str, directory: Path, **variables: str) -> subprocess.CompletedProcess[str]:
    env = {key: value for key, value in os.environ.items() if not key.startswith("DOCKER_")}
    command = [sys.executable, "-m", "swarmpy", "import", "--from", address, str(directory)]
    return subprocess.run(command, env=env | variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("exists", [False, True])
def test_the_directory_is_private(api: Api, tmp_path: Path, exists: bool) -> None:
    out = tmp_path / "out"
    if exists:
        out.mkdir(0o755)
    result = run(api.address, out)
    assert result.returncode == 0, result.stderr
    assert {str(path.relative_to(out)): path.stat().st_mode & 0o777 for path in tmp_path.rglob("*")} == {
        **dict.fromkeys((".", "stacks", "secrets", "setup.sh", "nodes.sh"), 0o700),
        **dict.fromkeys(("stacks/standalone.yaml", "secrets.txt", "report.txt"), 0o600),
    }
    assert (out / "secrets.txt").read_text() == "secrets/token\n"
    for text in (result.stderr, (out / "report.txt").read_text()):
        assert "service app: TaskTemplate.ContainerSpec.Groups: left out" in text
        assert "\x9b" not in text
    assert "new or empty directory" in run(api.address, out).stderr


@pytest.mark.parametrize(
    ("path", "response", "message"),
    [
        ("/info", {}, "is not a manager"),
        ("/configs", None, "status 503"),
        ("/services", [1], "cannot convert"),
    ],
)
def test_a_failure_leaves_nothing(api: Api, tmp_path: Path, path: str, response: Any, message: str) -> None:
    api.responses[path] = response
    if response is None:
        del api.responses[path]
    result = run(api.address, tmp_path / "out")
    assert (result.returncode, message in result.stderr, list(tmp_path.iterdir())) == (1, True, [])


def test_a_failed_write_leaves_an_existing_directory_empty(tmp_path: Path) -> None:
    def write_twice() -> None:
        with new_directory(str(tmp_path)) as staging:
            write_file(staging / "a/b", b"")
            write_file(staging / "a/b", b"")

    with pytest.raises(CommandError, match="File exists"):
        write_twice()
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("address", ["", "m1", "unix://", "tcp://", "tcp://127.0.0.1:x", "ssh://-oX"])
def test_an_invalid_address_is_refused(tmp_path: Path, address: str) -> None:
    result = run(address, tmp_path / "out")
    assert (result.returncode, list(tmp_path.iterdir())) == (1, [])
    assert result.stderr.startswith(("invalid", "--from is required"))


def test_tls_follows_dockers_variables(api: Api, tmp_path: Path) -> None:
    for name in ("right", "wrong"):
        (folder := tmp_path / name).mkdir()
        request = "req -x509 -newkey ed25519 -nodes -keyout key.pem -out cert.pem -subj /CN=test"
        command = ["openssl", *request.split(), "-addext", "subjectAltName=IP:127.0.0.1"]
        subprocess.run(command, cwd=folder, check=True, capture_output=True)
        (folder / "ca.pem").symlink_to("cert.pem")
    api.tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=tmp_path / "right/ca.pem")
    api.tls.load_cert_chain(tmp_path / "right/cert.pem", tmp_path / "right/key.pem")
    api.tls.verify_mode = ssl.CERT_REQUIRED
    results = {
        name: run(api.address, tmp_path / "out", DOCKER_TLS_VERIFY="1", DOCKER_CERT_PATH=str(tmp_path / name))
        for name in ("missing", "wrong", "right")
    }
    assert "cannot load ca.pem" in results["missing"].stderr
    assert "CERTIFICATE_VERIFY_FAILED" in results["wrong"].stderr
    assert results["right"].returncode == 0

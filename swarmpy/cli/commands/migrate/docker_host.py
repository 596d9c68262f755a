"""Read-only client for the Docker API at a DOCKER_HOST address. It can send only GET requests."""

import json
import os
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection, HTTPException, HTTPSConnection
from typing import Any, BinaryIO
from urllib.parse import urlsplit

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import REQUEST_TIMEOUT
from swarmpy.client.ssh import command as ssh
from swarmpy.client.ssh.address import SshAddress, parse_address
from swarmpy.client.unixhttp import UnixHTTPConnection

MAX_RESPONSE_BYTES = 1 << 30


class DockerHost:
    """One connection to a Docker Engine or a swarmpy daemon."""

    def __init__(self, address: str, connection: HTTPConnection) -> None:
        self.address = address
        self._connection = connection

    def get(self, path: str, *, missing_ok: bool = False) -> Any:
        """Return the decoded response, or with `missing_ok` None for a 404. Raises CommandError."""
        try:
            self._connection.request("GET", path)
            response = self._connection.getresponse()
            data = response.read(MAX_RESPONSE_BYTES)
        except (OSError, HTTPException) as error:
            raise self._failure(error) from None
        if response.status == 404 and missing_ok:
            return None
        if response.status != 200:
            text = data[:500].decode(errors="replace").strip()
            raise CommandError(f"{self.address} answered GET {path} with status {response.status}: {text}")
        try:
            return json.loads(data)
        except ValueError:
            raise CommandError(
                f"the response to GET {path} from {self.address} is not JSON: check that it is a Docker API"
            ) from None

    def _failure(self, error: Exception) -> CommandError:
        if isinstance(self._connection, _SshConnection):
            return self._connection.failure()
        advice = "check the address, and that Docker is running there"
        if isinstance(error, PermissionError):
            advice = "run the command as root, or as a member of the group docker"
        elif isinstance(error, ssl.SSLError):
            advice = "check DOCKER_TLS_VERIFY and the certificates in DOCKER_CERT_PATH"
        return CommandError(
            f"cannot read from {self.address}: {str(error) or type(error).__name__}; {advice}"
        )


@contextmanager
def connect(address: str) -> Iterator[DockerHost]:
    """Open `address` for the length of the block. Raises CommandError."""
    scheme, _, rest = address.partition("://")
    if scheme == "ssh":
        target = parse_address(address)
        words = ["docker", *(["--host", f"unix://{target.socket}"] if target.socket else [])]
        with ssh.running(target, [*words, "system", "dial-stdio"]) as process:
            yield DockerHost(address, _SshConnection(target, process))
        return
    if scheme == "unix" and rest:
        connection: HTTPConnection = UnixHTTPConnection(rest, REQUEST_TIMEOUT)
    elif scheme == "tcp":
        connection = _tcp_connection(address)
    else:
        raise _invalid(address)
    with closing(connection):
        yield DockerHost(address, connection)


def _invalid(address: str) -> CommandError:
    shown = "" if "@" in address else f' "{address}"'  # it may hold a password
    return CommandError(
        f"invalid address{shown} for --from: use unix://PATH, ssh://[USER@]HOST[:PORT] or tcp://HOST[:PORT]"
    )


def _tcp_connection(address: str) -> HTTPConnection:
    try:
        url = urlsplit(address)
        if not url.hostname or "@" in url.netloc or url.path.strip("/") or url.query or url.port == 0:
            raise _invalid(address)
        url.hostname.encode("idna")
        if os.environ.get("DOCKER_TLS_VERIFY") or os.environ.get("DOCKER_TLS"):
            return HTTPSConnection(url.hostname, url.port or 2376, timeout=REQUEST_TIMEOUT, context=_tls())
        return HTTPConnection(url.hostname, url.port or 2375, timeout=REQUEST_TIMEOUT)
    except ValueError, HTTPException:
        raise _invalid(address) from None


def _tls() -> ssl.SSLContext:
    """Return the TLS settings that the docker CLI takes from the environment."""
    folder = (
        os.environ.get("DOCKER_CERT_PATH")
        or os.environ.get("DOCKER_CONFIG")
        or os.path.expanduser("~/.docker")
    )
    ca, certificate, key = (os.path.join(folder, f"{name}.pem") for name in ("ca", "cert", "key"))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    try:
        if os.environ.get("DOCKER_TLS_VERIFY"):
            context.load_verify_locations(ca)
        else:
            context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
        if os.path.exists(certificate):
            context.load_cert_chain(certificate, key)
    except OSError as error:
        raise CommandError(
            f"cannot load ca.pem, cert.pem and key.pem from {folder}: {error.strerror}; set DOCKER_CERT_PATH"
        ) from None
    return context


class _Pipes:
    """A process's stdin and stdout, with the methods of a socket that http.client uses."""

    def __init__(self, process: subprocess.Popen[bytes]) -> None:
        assert process.stdin
        assert process.stdout
        self._sink = process.stdin.fileno()
        self._source = process.stdout.fileno()

    def sendall(self, data: bytes) -> None:
        while data:
            data = data[os.write(self._sink, data) :]

    def makefile(self, _mode: str) -> BinaryIO:
        return open(self._source, "rb", closefd=False)

    def close(self) -> None:
        """Do nothing, because the pipes are closed with the process."""


class _SshConnection(HTTPConnection):
    """HTTP through `docker system dial-stdio` on another machine, as the docker CLI does it."""

    def __init__(self, address: SshAddress, process: subprocess.Popen[bytes]) -> None:
        super().__init__("docker")
        self._address = address
        self._process = process

    def connect(self) -> None:
        self.sock = _Pipes(self._process)

    def failure(self) -> CommandError:
        """End the session, and explain why it broke."""
        status = ssh.stop_ssh(self._process)
        if status == ssh.EXIT_SSH_FAILED:
            return ssh.ssh_failure(self._address)
        return CommandError(
            f"logged in to {self._address.host}, but Docker did not answer there (exit status {status}). The "
            "account needs the docker CLI, access to the socket, and a shell that prints nothing at login."
        )

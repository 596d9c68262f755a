"""The files of a storage, through rclone: restic itself cannot serve a repository to another restic.

rclone is configured through its environment, from the location and the credentials that restic is given.
"""

from __future__ import annotations

import asyncio
import posixpath
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Mapping
from contextlib import ExitStack, asynccontextmanager, suppress
from typing import IO
from urllib.parse import unquote

import aiohttp

from swarmpy.adapters.linux.background import launcher
from swarmpy.features.snapshots.adapter.restic.process import PATH, memory_file, read_line
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.objects import Repository
from swarmpy.model.restic import sftp_server

LISTING_TYPE = "application/vnd.x.restic.rest.v2"
USER = "swarmpy"
TIMEOUT = 600.0
"""Seconds for its start, a command or a reply. At low priority, it may get 1% of a busy manager's CPU."""
MAX_UPLOADS = 8
"""How many files are on their way to one storage. rclone keeps a part of each in memory."""
_DIRECTORY_NOT_FOUND = 3
_MAX_MESSAGE_LENGTH = 400
_S3 = re.compile(r"s3:(?:(?P<scheme>https?)://|//)?(?P<host>[^/]+)/(?P<path>.*)")
_AWS = re.compile(r"s3(?:-fips)?(?:[.-](?:dualstack\.)?(?P<region>[a-z0-9-]+))?\.amazonaws\.com(?:\.cn)?")
_SERVING = re.compile(r"Serving restic REST API on \[?(http://127\.0\.0\.1:\d+/)")
_HINTS = {
    "AuthorizationHeaderMalformed|[Rr]egion": "set AWS_DEFAULT_REGION in --env-file",
    "knownhosts:": "give all of the server's keys in --known-hosts, as ssh-keyscan prints them",
}
_COMMON = {
    "PATH": PATH,
    "HOME": "/nonexistent",
    "RCLONE_CONFIG": "/dev/null",
    "RCLONE_CONTIMEOUT": "15s",
    "RCLONE_LOW_LEVEL_RETRIES": "3",
    "RCLONE_RETRIES": "1",
    "RCLONE_USE_SERVER_MODTIME": "true",
}


def _s3(repository: Repository) -> tuple[str, dict[str, str]]:
    found = _S3.fullmatch(repository.location)
    assert found is not None
    aws = _AWS.fullmatch(found["host"])
    region = repository.env.get("AWS_DEFAULT_REGION") or (aws["region"] if aws else "")
    # Without an endpoint, rclone follows AWS's redirection to the bucket's region.
    endpoint = f"{found['scheme'] or 'https'}://{found['host']}"
    options = {
        "PROVIDER": "AWS" if aws else "Other",
        "ENDPOINT": "" if found["host"] == "s3.amazonaws.com" else endpoint,
        "REGION": region or "us-east-1",
        "ACCESS_KEY_ID": repository.env["AWS_ACCESS_KEY_ID"],
        "SECRET_ACCESS_KEY": repository.env["AWS_SECRET_ACCESS_KEY"],
        "SESSION_TOKEN": repository.env.get("AWS_SESSION_TOKEN", ""),
        "NO_CHECK_BUCKET": "true",
        "UPLOAD_CUTOFF": "0",  # only an upload in parts has the checksums that Object Lock demands
        "CHUNK_SIZE": "24M",
        "UPLOAD_CONCURRENCY": "1",
    }
    path = unquote(found["path"]) if found["scheme"] else found["path"]
    return f":s3:{posixpath.normpath(path)}", {f"RCLONE_S3_{key}": text for key, text in options.items()}


def _sftp(files: ExitStack, repository: Repository) -> tuple[str, dict[str, str]]:
    server = sftp_server(repository.location)
    location = repository.location
    assert server is not None
    options = {
        "HOST": f"[{server.host}]" if ":" in server.host else server.host,
        "PORT": str(server.port),
        "USER": server.user,
        "KEY_FILE": memory_file(files, repository.ssh_key.strip() + "\n"),
        "KNOWN_HOSTS_FILE": memory_file(files, repository.known_hosts),
        "SHELL_TYPE": "none",
        "DISABLE_HASHCHECK": "true",
        "SET_MODTIME": "false",
    }
    is_url = location.startswith("sftp://")
    path = unquote(location.split("/", 3)[3]) if is_url else location.split(":", 2)[2]
    path = re.sub(r"^/+", "/", posixpath.normpath(path))
    return f":sftp:{path}", {f"RCLONE_SFTP_{key}": text for key, text in options.items()}


def configure(files: ExitStack, repository: Repository) -> tuple[str, dict[str, str]]:
    """Return rclone's name for the repository's location, and the environment in which it can open that."""
    remote = repository.location
    env = dict[str, str]()
    if remote.startswith("s3:"):
        remote, env = _s3(repository)
    elif remote.startswith("sftp:"):
        remote, env = _sftp(files, repository)
    if repository.ca_bundle:
        env["RCLONE_CA_CERT"] = memory_file(files, repository.ca_bundle)
    proxies = {name: value for name, value in repository.env.items() if name.endswith("_PROXY")}
    return remote, _COMMON | proxies | {name: value for name, value in env.items() if value}


def _error(repository: Repository, log: str) -> ResticError:
    lines = [re.sub(r"^[\d/]+ [\d:]+ ", "", line) for line in log.splitlines() if line[:1].isdigit()]
    message = lines[-1] if lines else "the storage did not answer"
    for secret in repository.secrets:
        message = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "***", message)
    hints = [hint for pattern, hint in _HINTS.items() if re.search(pattern, message)]
    return ResticError("; ".join([f"rclone: {message[:_MAX_MESSAGE_LENGTH]}", *hints]))


@asynccontextmanager
async def _started(
    repository: Repository, directory: str, arguments: tuple[str, ...], extra: Mapping[str, str]
) -> AsyncIterator[asyncio.subprocess.Process]:
    """Run rclone on a directory of the storage for the duration of the block."""
    if (program := shutil.which("rclone", path=PATH)) is None:
        raise ResticError("rclone is not installed: install it on every manager")
    pipe = asyncio.subprocess.PIPE
    with ExitStack() as files:
        try:
            remote, env = configure(files, repository)
            prefix = await asyncio.to_thread(launcher, low=True)
            process = await asyncio.create_subprocess_exec(
                *(*prefix, program, *arguments, "--", posixpath.join(remote, directory)),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=pipe,
                stderr=pipe,
                env=env | dict(extra),
                cwd="/",
                start_new_session=True,
            )
        except OSError as error:
            raise ResticError(f"cannot start rclone: {error}") from error
        try:
            yield process
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            with suppress(TimeoutError):  # a process that waits for a dead NFS server cannot be killed
                await asyncio.wait_for(process.wait(), 5)


async def output(repository: Repository, directory: str, *arguments: str) -> bytes | None:
    """Run a command on a directory of the storage. Returns None if that does not exist."""
    async with _started(repository, directory, arguments, {}) as process:
        try:
            printed, log = await asyncio.wait_for(process.communicate(), TIMEOUT)
        except TimeoutError:
            raise _error(repository, "") from None
    if process.returncode == _DIRECTORY_NOT_FOUND and not (printed.strip(b"[]\n")):
        return None
    if process.returncode or b" ERROR : " in log:
        raise _error(repository, log.decode(errors="replace"))
    return printed


class Server:
    """A running `rclone serve restic`, which only this process has the password for."""

    def __init__(self, repository: Repository, session: aiohttp.ClientSession) -> None:
        self._repository = repository
        self._session = session
        self._uploads = asyncio.Semaphore(MAX_UPLOADS)
        self._url = ""
        self._log = ""
        self._known = asyncio.Event()
        self.ended = False

    async def follow(self, log: asyncio.StreamReader) -> None:
        """Read rclone's log until it ends."""
        while line := (await read_line(log)).decode(errors="replace"):
            if found := _SERVING.search(line):
                self._url = found[1]
                self._known.set()
            elif line[:1].isdigit() and "NOTICE" not in line:
                self._log = line
        self.ended = True
        self._known.set()

    async def wait_ready(self) -> None:
        """Wait until it listens. Raises ResticError."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._known.wait(), TIMEOUT)
        if not self._url:
            raise self.error()

    def error(self) -> ResticError:
        """Return the error that it logged last."""
        return _error(self._repository, self._log)

    @asynccontextmanager
    async def request(
        self, method: str, path: str, *, byte_range: str = "", body: IO[bytes] | None = None
    ) -> AsyncIterator[aiohttp.ClientResponse]:
        """Make a request of restic's REST protocol. Raises ResticError, except for a missing file.

        Older versions answer 404 to any failure, so a listing with that status has failed.
        """
        headers = {"Accept": LISTING_TYPE} | ({"Range": byte_range} if byte_range else {})
        try:
            async with self._session.request(method, self._url + path, headers=headers, data=body) as reply:
                if not reply.ok and (reply.status != 404 or path.endswith("/") or method == "POST"):
                    raise self.error()
                yield reply
        except (aiohttp.ClientError, TimeoutError):
            raise self.error() from None

    async def read(self, path: str, byte_range: str = "") -> bytes | None:
        """Return a small file, a part of a file or a listing, or None if there is no such file."""
        async with self.request("GET", path, byte_range=byte_range) as reply:
            return await reply.read() if reply.ok else None

    async def size(self, path: str) -> int | None:
        """Return the length of a file, or None if there is none."""
        async with self.request("HEAD", path) as reply:
            return reply.content_length if reply.ok else None

    async def write(self, path: str, body: IO[bytes]) -> None:
        """Store a file."""
        async with self._uploads, self.request("POST", path, body=body):
            pass

    async def remove(self, path: str) -> None:
        """Remove a file, if it exists."""
        async with self.request("DELETE", path):
            pass


@asynccontextmanager
async def serving(repository: Repository) -> AsyncIterator[Server]:
    """Serve the storage on a loopback port. Raises ResticError."""
    password = secrets.token_hex()
    env = {"RCLONE_USER": USER, "RCLONE_PASS": password}
    command = ("serve", "restic", "--addr=127.0.0.1:0", "--cache-objects=false")
    timeout = aiohttp.ClientTimeout(sock_read=TIMEOUT)
    async with (
        _started(repository, "", command, env) as process,
        aiohttp.ClientSession(
            headers={"Authorization": aiohttp.encode_basic_auth(USER, password)},
            timeout=timeout,
            connector=aiohttp.TCPConnector(limit=0),
            auto_decompress=False,
        ) as session,
    ):
        assert process.stderr is not None
        server = Server(repository, session)
        following = asyncio.create_task(server.follow(process.stderr), name="rclone-log")
        try:
            await server.wait_ready()
            yield server
        finally:
            following.cancel()

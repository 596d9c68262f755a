"""The files of a storage, through rclone: restic itself cannot serve a repository to another restic.

rclone is configured through its environment, from the location and the credentials that restic is given.
"""

import asyncio
import posixpath
import re
import secrets
import shutil
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, nullcontext, suppress
from typing import IO, Any
from urllib.parse import unquote

import aiohttp

from swarmpy.adapters.linux import children
from swarmpy.features.snapshots.adapter.restic.process import PATH, memory_file, read_line
from swarmpy.features.snapshots.adapter.restic.storage import MAX_UPLOADS, Download, Storage
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.objects import Repository
from swarmpy.model.restic import sftp_server
from swarmpy.ports import MAX_CHUNK_BYTES

LISTING_TYPE = "application/vnd.x.restic.rest.v2"
USER = "swarmpy"
TIMEOUT = 600.0
"""Seconds for its start, a command or a reply. At low priority, it may get 1% of a busy manager's CPU."""
MAX_SFTP_REQUESTS = 4
"""rclone opens a connection for each request in progress, and some hosted servers allow only 10."""
MAX_SFTP_LISTINGS = 3
"""How many directories a command lists at a time, each over a connection of its own."""
LOG_TIMEOUT = 3.0
"""Seconds to wait for the log line that explains a failed request. The reply can overtake it."""
UPLOADS = "uploads"
"""The directory of a repository that has the files that are still being written."""
_DIRECTORY_NOT_FOUND = 3
_MAX_MESSAGE_LENGTH = 400
_S3 = re.compile(r"s3:(?:(?P<scheme>https?)://|//)?(?P<host>[^/]+)/(?P<path>.*)")
_AWS = re.compile(r"s3(?:-fips)?(?:[.-](?:dualstack\.)?(?P<region>[a-z0-9-]+))?\.amazonaws\.com(?:\.cn)?")
_SERVING = re.compile(r"Serving restic REST API on \[?(http://127\.0\.0\.1:\d+/)")
_CONTROL = re.compile(r"Serving remote control on \[?(http://127\.0\.0\.1:\d+/)")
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
        # The storage checks each part's Content-MD5. rclone's own checks fail on uploads that succeeded:
        "NO_HEAD": "true",  # 1.60 asks for the new version, which R2 and restic's usual AWS policy refuse
        "USE_MULTIPART_ETAG": "false",  # with SSE-KMS, an ETag is no MD5 sum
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
        env["RCLONE_CHECKERS"] = str(MAX_SFTP_LISTINGS)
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
) -> AsyncIterator[tuple[asyncio.subprocess.Process, str]]:
    """Run rclone on a directory of the storage during the block. Also yields its name for that directory."""
    if (program := shutil.which("rclone", path=PATH)) is None:
        raise ResticError("rclone is not installed: install it on every manager")
    pipe = asyncio.subprocess.PIPE
    with ExitStack() as files:
        try:
            remote, env = configure(files, repository)
            remote = posixpath.join(remote, directory)
            process = await children.start(
                children.BACKGROUND,
                *(*children.ends_with_daemon("INT"), program, *arguments, "--", remote),
                stdin=asyncio.subprocess.DEVNULL,
                stdout=pipe,
                stderr=pipe,
                env=env | dict(extra),
                cwd="/",
            )
        except OSError as error:
            raise ResticError(f"cannot start rclone: {error}") from error
        try:
            yield process, remote
        finally:
            with suppress(ProcessLookupError):
                process.kill()
            with suppress(TimeoutError):  # a process that waits for a dead NFS server cannot be killed
                await asyncio.wait_for(process.wait(), 5)


async def output(repository: Repository, directory: str, *arguments: str) -> bytes | None:
    """Run a command on a directory of the storage. Returns None if that does not exist."""
    async with _started(repository, directory, arguments, {}) as (process, _):
        try:
            printed, log = await asyncio.wait_for(process.communicate(), TIMEOUT)
        except TimeoutError:
            raise _error(repository, "") from None
    if process.returncode == _DIRECTORY_NOT_FOUND and not (printed.strip(b"[]\n")):
        return None
    if process.returncode or b" ERROR : " in log:
        raise _error(repository, log.decode(errors="replace"))
    return printed


async def _flush(path: str) -> None:
    """Have a file or directory written to disk. On a dead mount, a thread would be lost to the daemon.

    Without --data, the sync of uutils, which Ubuntu 26.04 has, flushes every disk and reports no error.
    """
    try:
        process = await children.start(
            children.BRIEF, "sync", "--data", "--", path, stderr=asyncio.subprocess.PIPE, env={"PATH": PATH}
        )
    except OSError as error:
        raise ResticError(f"cannot start sync: {error}") from error
    try:
        _, log = await asyncio.wait_for(process.communicate(), TIMEOUT)
    except TimeoutError:
        raise ResticError(f"the storage did not write {path} to disk: check its mount") from None
    finally:
        with suppress(ProcessLookupError):
            process.kill()
    if process.returncode:
        raise ResticError(log.decode(errors="replace").strip() or f"cannot write {path} to disk")


class Server(Storage):
    """A running `rclone serve restic` for `remote`, which only this process has the password for.

    restic's protocol cannot rename, so that goes through the same process's remote control API.
    """

    def __init__(self, repository: Repository, remote: str, session: aiohttp.ClientSession) -> None:
        self.location = repository.location
        self._repository = repository
        self._remote = remote
        self._session = session
        self._uploads = asyncio.Semaphore(MAX_UPLOADS)
        self._requests: AbstractAsyncContextManager[None] = nullcontext()
        if sftp_server(self.location):
            self._requests = asyncio.Semaphore(MAX_SFTP_REQUESTS)
        self._url = ""
        self._control_url = ""
        self._log = ""
        self._next_error = asyncio.Event()
        self._known = asyncio.Event()

    async def follow(self, log: asyncio.StreamReader) -> None:
        """Read rclone's log until it ends."""
        while line := (await read_line(log)).decode(errors="replace"):
            if found := _CONTROL.search(line):
                self._control_url = self._control_url or found[1]
            elif found := _SERVING.search(line):
                self._url = self._url or found[1]
                self._known.set()
            elif line[:1].isdigit() and "NOTICE" not in line:
                self._note(line)
        self.ended = True
        self._next_error.set()
        self._known.set()

    def _note(self, failure: str) -> None:
        """Take a line as the explanation of the requests that are failing."""
        self._log = failure
        self._next_error.set()
        self._next_error = asyncio.Event()

    async def wait_ready(self) -> None:
        """Wait until rclone listens. Raises ResticError."""
        with suppress(TimeoutError):
            await asyncio.wait_for(self._known.wait(), TIMEOUT)
        if not (self._url and self._control_url):
            raise self.error()

    def error(self) -> ResticError:
        """Return the error that it logged last."""
        return _error(self._repository, self._log)

    def request(
        self, method: str, path: str, *, byte_range: str = "", body: IO[bytes] | None = None
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Make a request of restic's REST protocol. Raises ResticError, except for a missing file.

        Older versions answer 404 to any failure, so a listing with that status has failed.
        """
        headers = {"Accept": LISTING_TYPE} | ({"Range": byte_range} if byte_range else {})
        return self._exchange(method, self._url + path, headers=headers, data=body)

    @asynccontextmanager
    async def _exchange(self, method: str, url: str, **options: Any) -> AsyncIterator[aiohttp.ClientResponse]:
        """Send a request to rclone's server, and yield the response.

        A download shares its connection once it has begun, so a slow reader holds up no other request.
        """
        try:
            async with self._requests:
                explained = self._next_error
                reply = await self._session.request(method, url, **options)
            async with reply:
                if reply.status != 404 or url.endswith("/") or method == "POST":
                    reply.raise_for_status()
                yield reply
        except aiohttp.ClientError, TimeoutError:
            with suppress(TimeoutError):
                await asyncio.wait_for(explained.wait(), LOG_TIMEOUT)
            raise self.error() from None

    @asynccontextmanager
    async def download(self, method: str, path: str, byte_range: str = "") -> AsyncIterator[Download | None]:
        """See `Storage.download`."""
        async with self.request(method, path, byte_range=byte_range) as reply:
            chunks = reply.content.iter_chunked(MAX_CHUNK_BYTES)
            yield Download(reply.status, reply.content_length, chunks) if reply.ok else None

    async def write(self, path: str, body: IO[bytes]) -> None:
        """See `Storage.write`."""
        async with self._uploads:
            if self.location.startswith("s3:"):  # whose uploads are atomic
                await self._upload(path, body)
            else:
                await self._upload_and_rename(path, body)

    async def _upload(self, path: str, body: IO[bytes]) -> None:
        async with self.request("POST", path, body=body):
            pass

    async def _upload_and_rename(self, path: str, body: IO[bytes]) -> None:
        directory, kind, name = path.rsplit("/", 2)
        parent = f"{directory}/{kind}"
        if kind == "data":
            parent += f"/{name[:2]}"  # the REST protocol's paths leave this level out
        temporary = f"{directory}/{UPLOADS}/{secrets.token_hex(16)}"
        is_mounted = self.location.startswith("/")
        await self._upload(temporary, body)
        if is_mounted:
            await _flush(f"{self.location}/{temporary}")
        await self.move(temporary, f"{parent}/{name}")
        if is_mounted:
            with suppress(ResticError):  # some network file systems cannot flush a directory
                await _flush(f"{self.location}/{parent}")

    async def move(self, source: str, target: str) -> None:
        """Rename a file. A target of the same size is kept: rclone would delete it before the rename."""
        arguments = {
            "srcFs": self._remote,
            "srcRemote": source,
            "dstFs": self._remote,
            "dstRemote": target,
            "_config": {"SizeOnly": True, "IgnoreChecksum": True},
        }
        async with self._exchange("POST", f"{self._control_url}operations/movefile", json=arguments) as reply:
            await reply.read()

    async def remove(self, path: str) -> None:
        """Remove a file, if it exists."""
        async with self.request("DELETE", path):
            pass


@asynccontextmanager
async def serving(repository: Repository) -> AsyncIterator[Server]:
    """Serve the storage on a loopback port. Raises ResticError."""
    password = secrets.token_hex()
    env = {"RCLONE_USER": USER, "RCLONE_PASS": password, "RCLONE_RC_USER": USER, "RCLONE_RC_PASS": password}
    env["RCLONE_CHECKERS"] = "1"  # so that a listing takes one connection, like any other request
    command = (
        "serve",
        "restic",
        "--addr=127.0.0.1:0",
        "--cache-objects=false",
        "--rc",
        "--rc-addr=127.0.0.1:0",
    )
    timeout = aiohttp.ClientTimeout(sock_read=TIMEOUT)
    async with (
        _started(repository, "", command, env) as (process, remote),
        aiohttp.ClientSession(
            headers={"Authorization": aiohttp.encode_basic_auth(USER, password)},
            timeout=timeout,
            connector=aiohttp.TCPConnector(limit=0),
            auto_decompress=False,
        ) as session,
    ):
        assert process.stderr is not None
        server = Server(repository, remote, session)
        following = asyncio.create_task(server.follow(process.stderr), name="rclone-log")
        try:
            await server.wait_ready()
            yield server
        finally:
            following.cancel()

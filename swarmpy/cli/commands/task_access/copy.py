"""Handler for `swarmpy cp`. It follows the rules of `docker cp`, and uses Docker's archive routes."""

import base64
import io
import json
import os
import posixpath
import re
import sys
import tarfile
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPException, HTTPResponse
from typing import Any, NamedTuple
from urllib.parse import urlencode

from swarmpy.cli.commands.task_access import archive
from swarmpy.cli.commands.task_access.connection import CHUNK_BYTES, container_path, request, target_path
from swarmpy.cli.commands.volumes.progress import Progress
from swarmpy.cli.format.human import format_bytes
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
lazy from swarmpy.cli.commands.backup.times import snapshot_query

_GO_DIRECTORY, _GO_SYMLINK = 1 << 31, 1 << 27
"""Bits of Go's FileMode, in which the Engine describes a path."""
_MAX_ID = (1 << 32) - 2
_MAX_ACCOUNTS_BYTES = 16 << 20


class _Stat(NamedTuple):
    """What a path in a container is. `link` is the target of a symbolic link, or ""."""

    is_dir: bool
    link: str
    size: int


def split_argument(text: str) -> tuple[str, str]:
    """Split [TASK:]PATH. A local path with a colon must begin with "/" or "."."""
    task, colon, path = text.partition(":")
    return (task, path) if colon and task and not text.startswith(("/", ".")) else ("", text)


def run(parsed: ParsedArgs) -> int:
    """Copy files to or from a task."""
    (source_task, source), (target_task, destination) = map(split_argument, parsed.args)
    if bool(source_task) == bool(target_task):
        raise CommandError(
            "exactly one of the paths must be in a task, as SERVICE[.SLOT]:PATH; "
            "begin a local path that contains a colon with ./"
        )
    if not source or not destination:
        raise CommandError("a path is empty: name a file or a directory")
    _check_flags(parsed, is_download=bool(source_task))
    client = Client(parsed.host)
    with Progress(quiet=parsed.get_bool("quiet") or not sys.stderr.isatty()) as progress:
        if parsed.has("at"):
            copy = _Copy(client, f"{target_path(source_task)}/snapshot", parsed, progress)
            copy.download_past(source, destination, snapshot_query(parsed))
        elif source_task:
            copy = _Copy(client, container_path(client, source_task), parsed, progress)
            copy.download(source, destination)
        else:
            copy = _Copy(client, container_path(client, target_task), parsed, progress)
            copy.upload(source, destination, parsed.get_str("chown"))
        progress.say(f"Copied {format_bytes(copy.size)} to {parsed.args[1]}")
    return 0


def _check_flags(parsed: ParsedArgs, *, is_download: bool) -> None:
    has_archive = "-" in parsed.args
    if parsed.has("at") and (has_archive or not is_download or parsed.get_bool("follow-link")):
        raise CommandError("--at copies from a snapshot to a local path, and cannot be combined with -L")
    if parsed.has("chown") and (has_archive or is_download or parsed.get_bool("archive")):
        raise CommandError("--chown copies from a local path to a task, and cannot be combined with -a")
    if parsed.has("chown") and not re.fullmatch(r"[^:]+(:[^:]+)?", parsed.get_str("chown")):
        raise CommandError("invalid --chown: use USER or USER:GROUP, such as www-data or 33:33")


def _number(text: str) -> int | None:
    """Parse the ID of a user or a group."""
    return int(text) if re.fullmatch(r"[0-9]{1,10}", text) and int(text) <= _MAX_ID else None


def _base_name(source: str) -> str:
    """Return the name that `source` gets inside a directory, or "" if it means a directory's content."""
    last = posixpath.basename(source.rstrip("/"))
    return "" if last in (".", "..") else last


def _goes_inside(destination: str, *, source_is_dir: bool, is_dir: bool | None) -> bool:
    """Return whether the source is copied into `destination` instead of becoming it.

    `is_dir` is None if the destination does not exist. Raises CommandError.
    """
    if is_dir is False and source_is_dir:
        raise CommandError(f"cannot copy a directory to the file {destination}")
    if not is_dir and not source_is_dir and destination.endswith(("/", "/.")):
        raise CommandError(f"no such directory: {destination}")
    return bool(is_dir)


def _parse_stat(response: HTTPResponse) -> _Stat:
    try:
        found = json.loads(base64.b64decode(response.getheader("X-Docker-Container-Path-Stat", "")))
        link = str(found["linkTarget"]) if found["mode"] & _GO_SYMLINK else ""
        return _Stat(bool(found["mode"] & _GO_DIRECTORY), link, int(found["size"]))
    except ValueError, KeyError, TypeError:
        raise CommandError("the task's node sent a malformed description of the path") from None


class _ChunkReader(io.RawIOBase):
    """A readable file over an iterator of non-empty chunks."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._rest = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._rest = self._rest or memoryview(next(self._chunks, b""))
        size = min(len(buffer), len(self._rest))
        buffer[:size], self._rest = self._rest[:size], self._rest[size:]
        return size


class _Copy:
    """One copy to or from the container at the API path `container`. `size` counts the archive's bytes."""

    def __init__(self, client: Client, container: str, parsed: ParsedArgs, progress: Progress) -> None:
        self._client = client
        self._container = container
        self._progress = progress
        self._follow_link = parsed.get_bool("follow-link")
        self._owners = parsed.get_bool("archive")
        self._quiet = parsed.get_bool("quiet")
        self.size = 0

    def download(self, source: str, destination: str) -> None:
        if destination == "-" and sys.stdout.isatty():
            raise CommandError("cannot write an archive to a terminal: redirect stdout, or name a path")
        name = _base_name(source)
        if not name:
            source = posixpath.join(posixpath.normpath(source), ".")
        elif self._follow_link:
            source = self._resolve(source)[0]
        with request(self._client, "GET", self._url(source)) as response:
            found = _parse_stat(response)
            chunks = self._counted(_read(response), source, None if found.is_dir else found.size)
            if destination == "-":
                sys.stdout.buffer.writelines(chunks)
                return
            target = _local_target(destination, name, source_is_dir=found.is_dir)
            self._extract(chunks, target, strip=1 if _base_name(source) else 0)

    def download_past(self, source: str, destination: str, query: dict[str, str]) -> None:
        with request(self._client, "GET", self._url(source, **query)) as response:
            headers = response.headers
            size = int(headers["X-Swarmpy-Size"]) if headers["X-Swarmpy-Size"] else None
            target = _local_target(destination, _base_name(source), source_is_dir=size is None)
            if not self._quiet:
                warn(f"Reading snapshot {headers['X-Swarmpy-Snapshot']} of {headers['X-Swarmpy-Taken-At']}")
            chunks = self._counted(_read(response), source, size)
            self._extract(chunks, target, strip=int(headers["X-Swarmpy-Depth"]))

    def _extract(self, chunks: Iterator[bytes], target: str, *, strip: int) -> None:
        file = io.BufferedReader(_ChunkReader(chunks))
        archive.extract(file, target, strip=strip, owners=self._owners, warn=warn)
        for _ in chunks:  # only the end of the response proves that the archive was complete
            continue

    def upload(self, source: str, destination: str, owner: str) -> None:
        if source == "-" and sys.stdin.isatty():
            raise CommandError("cannot read an archive from a terminal: redirect stdin, or name a path")
        directory, found = self._resolve(destination)
        total = None
        if source == "-":
            if found is None or not found.is_dir:
                raise CommandError(f"cannot extract an archive to {destination}: it is not a directory")
            chunks = iter(lambda: sys.stdin.buffer.read(CHUNK_BYTES), b"")
        else:
            path = os.path.realpath(source) if self._follow_link else source
            name = _base_name(source)
            size = os.lstat(path).st_size
            is_dir = os.path.isdir(path) and not os.path.islink(path)
            if not _goes_inside(destination, source_is_dir=is_dir, is_dir=found.is_dir if found else None):
                directory, name = posixpath.split(posixpath.normpath(posixpath.join("/", directory)))
            chunks = archive.pack(path, name or ".", self._ids(owner) if owner else None)
            total = None if is_dir else size
        url = self._url(
            directory, noOverwriteDirNonDir="true", **({"copyUIDGID": "true"} if self._owners else {})
        )
        with request(self._client, "PUT", url, self._counted(chunks, source, total)):
            return

    def _ids(self, owner: str) -> tuple[int, int]:
        """Look up USER[:GROUP] in the container. The default is the user's group, or that with its number."""
        user, _, group = owner.partition(":")
        uid = gid = _number(user)
        if uid is None or gid is None:
            uid, gid = self._account("/etc/passwd", user, 2)
        if group:
            gid = _number(group)
        if gid is None:
            (gid,) = self._account("/etc/group", group, 1)
        return uid, gid

    def _account(self, database: str, name: str, count: int) -> list[int]:
        """Return the first `count` IDs in the line of a user or a group."""
        path, found = self._resolve(database)
        text = ""
        if found is not None and not found.is_dir and found.size <= _MAX_ACCOUNTS_BYTES:
            with request(self._client, "GET", self._url(path)) as response, suppress(tarfile.TarError):
                file = io.BufferedReader(_ChunkReader(_read(response)))
                with tarfile.open(fileobj=file, mode="r|") as tar:
                    member = tar.next()
                    content = tar.extractfile(member) if member else None
                    text = content.read(_MAX_ACCOUNTS_BYTES).decode(errors="replace") if content else ""
        for fields in (line.split(":") for line in text.splitlines()):
            ids = [one for one in map(_number, fields[2 : 2 + count]) if one is not None]
            if fields[0] == name and len(ids) == count:
                return ids
        raise CommandError(f"the task's {database} has no {name}: check the name, or use a number")

    def _resolve(self, path: str) -> tuple[str, _Stat | None]:
        """Follow a symbolic link in the container, and describe the result; None if it does not exist."""
        found = self._stat(path)
        if found is None or not found.link:
            return path, found
        path = posixpath.join(posixpath.dirname(path), found.link)  # the Engine has resolved chains of links
        return path, self._stat(path)

    def _stat(self, path: str) -> _Stat | None:
        try:
            with request(self._client, "HEAD", self._url(path)) as response:
                return _parse_stat(response)
        except ApiError as error:
            if error.status == 404:
                return None
        with request(self._client, "GET", self._url(path)) as response:  # only this has an error message
            return _parse_stat(response)

    def _url(self, path: str, **query: str) -> str:
        return f"{self._container}/archive?{urlencode({'path': path, **query})}"

    def _counted(self, chunks: Iterator[bytes], label: str, total: int | None) -> Iterator[bytes]:
        for chunk in chunks:
            self.size += len(chunk)
            self._progress.count(label, self.size, total)
            yield chunk


def _read(response: HTTPResponse) -> Iterator[bytes]:
    try:
        yield from iter(lambda: response.read1(CHUNK_BYTES), b"")
    except OSError, HTTPException:
        raise CommandError("the copy is incomplete: lost the connection to the task; try again") from None


def _local_target(destination: str, name: str, *, source_is_dir: bool) -> str:
    """Return the local path that the source becomes. The names in the archive have no say in it."""
    path = os.path.realpath(destination)
    is_dir = os.path.isdir(path) if os.path.exists(path) else None
    if is_dir is False and not os.path.isfile(path):
        raise CommandError(f"cannot write to {destination}: it is not a directory or a regular file")
    if not os.path.isdir(os.path.dirname(path)):
        raise CommandError(f"no such directory: {os.path.dirname(path)}")
    inside = _goes_inside(destination, source_is_dir=source_is_dir, is_dir=is_dir)
    return os.path.join(path, name) if inside and name else path

"""Builds with the Engine's classic builder, which needs no other program: one request with the context."""

import base64
import io
import json
import re
import tarfile
import tempfile
from collections.abc import Generator, Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import IO
from urllib.parse import urlencode

from swarmpy.cli import credentials
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.client.http1 import Response, send_request
from swarmpy.compose.build import Build
from swarmpy.features.images.cli import dockerignore
from swarmpy.model.text import decode_text

ADDED_DOCKERFILE = ".swarmpy.Dockerfile"
"""The name of a Dockerfile that is not in the context. A random name would defeat the build cache."""
IGNORE_FILE = ".dockerignore"
CHUNK_BYTES = 1 << 18
_DIFFERENCES = {
    r"USER\s+(?!(?:root|0)\b)": (r"WORKDIR\s", "a WORKDIR that it creates after USER belongs to root"),
    r"VOLUME\s": (r"RUN\s", "it discards what RUN writes to a VOLUME"),
}
"""By instruction, a later one in the same stage that the builders treat differently without failing."""


def _ignore_text(build: Build) -> str:
    path = Path(build.context, IGNORE_FILE)
    return decode_text(path.read_bytes(), str(path)) if not build.is_remote and path.exists() else ""


def differences(build: Build, dockerfile: str) -> Iterator[str]:
    """Yield the ways in which the image may differ from the one that BuildKit would build."""
    stages = re.split(r"(?im)^[ \t]*FROM\s", dockerfile)
    for first, (second, effect) in _DIFFERENCES.items():
        if any(re.search(rf"(?ims)^[ \t]*{first}.*^[ \t]*{second}", stage) for stage in stages):
            yield effect
    for key in ("entitlements", "no_cache_filter"):
        if getattr(build, key):
            yield f"it ignores build.{key}"


def pack_context(build: Build, dockerfile: str, target: IO[bytes]) -> str:
    """Write the context to `target` as a tar archive, and return the Dockerfile's name in it.

    The Dockerfile and `.dockerignore` are always sent. The Engine hides them if they are listed there.
    """
    context = Path(build.context).resolve()
    path = Path(build.dockerfile).resolve()
    inside = bool(build.dockerfile) and path.is_relative_to(context)
    name = str(path.relative_to(context)) if inside else ADDED_DOCKERFILE
    ignore = _ignore_text(build)
    rules = [*dockerignore.parse(ignore), *map(dockerignore.exception_for, (IGNORE_FILE, name))]
    added = {} if inside else {IGNORE_FILE: f"{ignore or IGNORE_FILE}\n{name}\n", name: dockerfile}
    with tarfile.open(fileobj=target, mode="w") as tar:
        for member in dockerignore.select(str(context), rules):
            if member not in added:
                tar.add(context / member, member, recursive=False, filter=_owned_by_root)
        for member, text in added.items():
            info, data = tarfile.TarInfo(member), text.encode()
            info.size = len(data)
            tar.addfile(info, io.BytesIO(data))
    return name


def _owned_by_root(info: tarfile.TarInfo) -> tarfile.TarInfo:
    info.uid, info.gid, info.uname, info.gname, info.mtime = 0, 0, "", "", int(info.mtime)
    return info


def run_classic(client: Client, build: Build, dockerfile: str) -> Generator[str]:
    """Build and tag an image, and yield the lines of output. Raises CommandError, OSError or ValueError."""
    logins, problems = credentials.all_logins()
    yield from (f"Warning: {problem}; building without them" for problem in problems)
    headers = {
        "Content-Type": "application/x-tar",
        "X-Registry-Config": base64.urlsafe_b64encode(json.dumps(logins).encode()).decode(),
    }
    with tempfile.TemporaryFile() as archive:
        name = build.dockerfile if build.is_remote else pack_context(build, dockerfile, archive)
        archive.seek(0)
        with client.open_socket() as sock, sock.makefile("rb") as source:
            with suppress(ConnectionError):  # the Engine rejected the request early: read its reason
                body = iter(lambda: archive.read(CHUNK_BYTES), b"")
                send_request(sock, "POST", f"/build?{_query(build, name)}", headers, body)
            response = Response(source, "POST")
            if response.status >= 400:
                text = response.read().decode(errors="replace")
                raise CommandError(json.loads(text).get("message", text) if text.startswith("{") else text)
            yield from _output(response.chunks())


def _query(build: Build, dockerfile: str) -> str:
    ulimits = [{"Name": name, "Soft": soft, "Hard": hard} for name, (soft, hard) in build.ulimits.items()]
    parameters = {
        "t": (build.image, *build.tags),
        "remote": build.context if build.is_remote else "",
        "dockerfile": dockerfile,
        "buildargs": json.dumps(credentials.proxy_variables() | build.args),
        "labels": json.dumps(build.labels),
        "cachefrom": json.dumps(build.cache_from),
        "ulimits": json.dumps(ulimits),
        "extrahosts": build.extra_hosts,
        "target": build.target,
        "networkmode": build.network,
        "platform": ",".join(build.platforms),
        "nocache": build.no_cache,
        "pull": build.pull,
        "shmsize": build.shm_size,
        "rm": True,
        "forcerm": True,
    }
    return urlencode({key: value for key, value in parameters.items() if value}, doseq=True)


def _output(chunks: Iterable[bytes]) -> Iterator[str]:
    unread = b""
    pending = ""
    built = False
    for chunk in chunks:
        *complete, unread = (unread + chunk).split(b"\n")
        for message in map(json.loads, filter(bytes.strip, complete)):
            if error := message.get("errorDetail") or message.get("error"):
                yield from pending.splitlines()
                raise CommandError(str(error.get("message") if isinstance(error, dict) else error).strip())
            built |= "aux" in message
            if "status" in message and not message.get("progressDetail"):  # the steps of a pull
                pending += f"{message.get('id', '')} {message['status']}\n".lstrip()
            *lines, pending = (pending + message.get("stream", "")).split("\n")
            yield from filter(str.strip, (line.rstrip("\r").rpartition("\r")[2] for line in lines))
    if not built:
        raise CommandError("the Engine ended the build without an image")

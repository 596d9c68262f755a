"""Handlers for `swarmpy volume move`, `export` and `import`, and for `node update --move-volumes`."""

import json
import os
import shutil
import stat
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from itertools import chain
from typing import BinaryIO

from swarmpy.cli.commands.volumes.handlers import print_remarks, volume_path
from swarmpy.cli.commands.volumes.progress import Progress
from swarmpy.cli.format.human import format_bytes
from swarmpy.cli.format.output import echo
from swarmpy.cli.output_file import open_output
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.frames import split_frames
from swarmpy.model import compression

MULTIPLEXED = "application/vnd.docker.multiplexed-stream"
_ARCHIVE_FRAME = 1
_CHUNK_BYTES = 1 << 18
_MOVE_GOES_ON = "The move continues: see `swarmpy volume ls`, or `swarmpy volume move --cancel`."
_INTERRUPTED = "the daemon ended the transfer without a result: check `swarmpy volume ls` and try again"


def _query(parsed: ParsedArgs, *switches: str) -> dict[str, str]:
    return {"node": parsed.get_str("node")} | {name: "1" for name in switches if parsed.get_bool(name)}


def follow(
    client: Client,
    path: str,
    query: dict[str, str],
    *,
    quiet: bool,
    method: str = "POST",
    goes_on: str = _MOVE_GOES_ON,
) -> None:
    """Start an operation and show its events, one per line, until it ends. Raises CommandError."""
    rest = b""
    with Progress(quiet=quiet) as progress:
        try:
            for chunk in client.stream(path, query, method=method):
                *lines, rest = (rest + chunk).split(b"\n")
                for line in lines:
                    progress.handle(json.loads(line))
        except KeyboardInterrupt:
            progress.say(goes_on)
            raise
    if not progress.done:
        raise CommandError(_INTERRUPTED)


def move(parsed: ParsedArgs) -> int:
    """Move a volume, and those that its tasks also use, to another node."""
    client = Client(parsed.host)
    path = f"{volume_path(parsed.args[0])}/move"
    if parsed.get_bool("cancel"):
        client.call("DELETE", path, query=_query(parsed))
    elif not parsed.get_str("to"):
        raise CommandError("no target node: name one with --to NODE")
    else:
        query = _query(parsed, "overwrite", "no-snapshot") | {"to": parsed.get_str("to")}
        follow(client, path, query, quiet=parsed.get_bool("quiet"))
    echo(parsed.args[0])
    return 0


def move_all(host: str, node_id: str) -> None:
    """Move the volumes of a node's tasks to other nodes. Raises CommandError."""
    follow(Client(host), f"/swarmpy/v1/nodes/{node_id}/move-volumes", {}, quiet=False)


def _is_regular(file: BinaryIO) -> bool:
    return stat.S_ISREG(os.fstat(file.fileno()).st_mode)


def _free_space(file: BinaryIO) -> dict[str, str]:
    """Return the parameter with which the daemon refuses an export that does not fit into the file."""
    usage = shutil.disk_usage(file.fileno())
    return {"free": str(usage.free)} if _is_regular(file) and usage.total else {}


def export(parsed: ParsedArgs) -> int:
    """Write a volume to a tar archive, compressed as its name says."""
    name, destination = parsed.args
    path = f"{volume_path(name)}/export"
    headers = {"Accept": MULTIPLEXED}
    try:
        compressor = compression.compressor_for(destination)
    except ValueError as error:
        raise CommandError(f"cannot write {destination}: {error}") from None
    with open_output(destination) as file, Progress(quiet=parsed.get_bool("quiet")) as progress:
        query = _query(parsed, "stop") | ({} if compressor or destination == "-" else _free_space(file))
        chunks = Client(parsed.host).stream(path, query, method="POST", headers=headers)
        for kind, payload in split_frames(chunks):
            if kind == _ARCHIVE_FRAME:
                file.write(compressor.compress(payload) if compressor else payload)
            else:
                progress.handle(json.loads(payload))
        if not progress.done:
            raise CommandError(_INTERRUPTED)
        if compressor:
            file.write(compressor.flush())
    progress.say(f"Exported volume {name} to {'stdout' if destination == '-' else destination}")
    return 0


def _read(file: BinaryIO, name: str, progress: Progress) -> Iterator[bytes]:
    size = 0
    total = os.fstat(file.fileno()).st_size
    while data := file.read(_CHUNK_BYTES):
        yield data
        size += len(data)
        progress.count(name, size, total)


def _measure(file: BinaryIO, source: str, progress: Progress) -> int:
    """Return the uncompressed size of the rest of a regular file, and keep its position."""
    start = file.tell()
    compressed = compression.detect(file.read(compression.HEAD_BYTES))
    file.seek(start)
    if not compressed:
        return os.fstat(file.fileno()).st_size - start
    progress.say(f"Checking {source}")
    decompressor = compression.Decompressor()
    chunks = chain(_read(file, source, progress), [b""])
    try:
        size = sum(len(output) for data in chunks for output in decompressor.feed(data))
    except ValueError as error:
        raise CommandError(f"cannot extract {source}: {error}") from None
    file.seek(start)
    progress.say(f"Importing {format_bytes(size)}")
    return size


def import_(parsed: ParsedArgs) -> int:
    """Create or replace a volume from a tar archive. The daemon decompresses it."""
    name, source = parsed.args
    if source == "-" and sys.stdin.isatty():
        raise CommandError("cannot read an archive from a terminal: redirect stdin, or name a file")
    path = f"{volume_path(name)}/import"
    query = _query(parsed, "stop", "overwrite", "no-snapshot")
    with (
        nullcontext(sys.stdin.buffer) if source == "-" else open(source, "rb") as file,
        Progress(quiet=parsed.get_bool("quiet")) as progress,
    ):
        if _is_regular(file):
            query["size"] = str(_measure(file, "stdin" if source == "-" else source, progress))
        reply = Client(parsed.host).upload(path, query, _read(file, name, progress), "application/x-tar")
        progress.say(f"Imported volume {name} on node {reply['node']['name']}")
    print_remarks(reply)
    echo(name)
    return 0

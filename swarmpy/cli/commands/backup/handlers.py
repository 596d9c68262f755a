"""Handlers for `swarmpy backup`, `restore` and `node reconnect`. The daemon does the cryptography."""

import hashlib
import os
import sys
from contextlib import nullcontext
from pkgutil import resolve_name

from swarmpy.cli.commands.backup.passphrase import passphrase_header
from swarmpy.cli.commands.backup.report import describe, next_steps, restore_query
from swarmpy.cli.commands.backup.table import CREDENTIAL_FLAGS, RESTORE_FROM_SNAPSHOT
from swarmpy.cli.commands.swarm.handlers import (
    connect_or_start_daemon,
    report_interrupted,
)
from swarmpy.cli.format.human import format_bytes
from swarmpy.cli.format.output import echo, echo_lines, warn
from swarmpy.cli.output_file import open_output
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client

_CHECKSUM_BYTES = 32
_CHUNK_BYTES = 1 << 18
_SNAPSHOT_FLAGS = ("at", "cluster", *(flag.name for flag in CREDENTIAL_FLAGS))


def backup(parsed: ParsedArgs) -> int:
    """Write an encrypted backup of the cluster state."""
    path = parsed.args[0]
    source = parsed.get_str("passphrase-file")
    if source not in ("", "-") and os.path.realpath(source) == os.path.realpath(path):
        raise CommandError(f"the backup would overwrite the passphrase file {source}: name another file")
    client = Client(parsed.host)
    client.ping()  # fail before the prompt
    with open_output(path) as file:
        headers = passphrase_header(source, confirm=True)
        data = b"".join(client.stream("/swarmpy/v1/backup", {}, method="POST", headers=headers))
        if hashlib.sha256(memoryview(data)[:-_CHECKSUM_BYTES]).digest() != data[-_CHECKSUM_BYTES:]:
            raise CommandError("the daemon sent an incomplete backup, so none was written: try again")
        file.write(data)
    if not parsed.get_bool("quiet"):
        warn(
            f"Backed up the cluster state to {'stdout' if path == '-' else path} ({format_bytes(len(data))})"
        )
    return 0


def restore(parsed: ParsedArgs) -> int:
    """Restore a cluster from a backup or a snapshot, or only verify that."""
    if parsed.has("from-snapshot"):
        if parsed.args or parsed.has("passphrase-file"):
            raise CommandError("--from-snapshot takes no backup file and no passphrase: use --password-file")
        code: int = resolve_name(RESTORE_FROM_SNAPSHOT)(parsed)
        return code
    if not parsed.args:
        raise CommandError("nothing to restore: name a backup file, or a repository with --from-snapshot")
    if misplaced := [name for name in _SNAPSHOT_FLAGS if parsed.has(name)]:
        raise CommandError(f"--{misplaced[0]} applies only to --from-snapshot")
    path = parsed.args[0]
    source = parsed.get_str("passphrase-file")
    dry_run = parsed.get_bool("dry-run")
    if path == "-" and source in ("", "-"):
        raise CommandError("stdin carries the backup, so the passphrase needs a file: use --passphrase-file")
    if path == "-" and sys.stdin.isatty():
        raise CommandError("cannot read a backup from a terminal: redirect stdin, or name a file")
    query = restore_query(parsed)
    try:
        opened = nullcontext(sys.stdin.buffer) if path == "-" else open(path, "rb")  # noqa: SIM115  closed below
    except OSError as error:
        raise CommandError(f"cannot read {path}: {error.strerror}") from None
    with opened as file:
        headers = passphrase_header(source, confirm=False)
        client = connect_or_start_daemon(parsed)
        chunks = iter(lambda: file.read(_CHUNK_BYTES), b"")
        try:
            reply = client.upload("/swarmpy/v1/restore", query, chunks, "application/octet-stream", headers)
        except KeyboardInterrupt:
            if dry_run:
                raise
            return report_interrupted("restore the cluster")
    echo_lines(describe(reply["backup"]))
    echo_lines(["", "The backup is intact. Nothing was restored."] if dry_run else next_steps(reply))
    return 0


def reconnect(parsed: ParsedArgs) -> int:
    """Point this node at a manager's address."""
    body = {"Address": parsed.args[0], "Force": parsed.get_bool("force")}
    try:
        reply = Client(parsed.host).call("POST", "/swarmpy/v1/reconnect", body)
    except KeyboardInterrupt:
        return report_interrupted("reconnect")
    echo(f"This node is connected. Managers: {', '.join(item['address'] for item in reply['managers'])}")
    return 0

"""Handlers for `swarmpy backup`, `restore` and `node reconnect`. The daemon does the cryptography."""

from __future__ import annotations

import hashlib
import os
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from typing import Any

from swarmpy.cli.commands.backup.passphrase import passphrase_header
from swarmpy.cli.commands.swarm.handlers import (
    connect_or_start_daemon,
    listen_address,
    report_interrupted,
    unlock_instructions,
)
from swarmpy.cli.format.human import format_bytes, go_duration, time_ago
from swarmpy.cli.format.output import echo, echo_lines, warn
from swarmpy.cli.output_file import open_output
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client

SECOND = 1_000_000_000
_CHECKSUM_BYTES = 32
_CHUNK_BYTES = 1 << 18
_KINDS = ("services", "networks", "secrets", "configs", "volumes")


def backup(parsed: ParsedArgs) -> int:
    """Write an encrypted backup of the cluster state."""
    path, source = parsed.args[0], parsed.get_str("passphrase-file")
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
    """Restore a cluster from a backup, or only verify the backup."""
    path, source, dry_run = parsed.args[0], parsed.get_str("passphrase-file"), parsed.get_bool("dry-run")
    if path == "-" and source in ("", "-"):
        raise CommandError("stdin carries the backup, so the passphrase needs a file: use --passphrase-file")
    if path == "-" and sys.stdin.isatty():
        raise CommandError("cannot read a backup from a terminal: redirect stdin, or name a file")
    query = _restore_query(parsed)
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
    echo_lines(_describe(reply["backup"]))
    echo_lines(["", "The backup is intact. Nothing was restored."] if dry_run else _next_steps(reply))
    return 0


def _restore_query(parsed: ParsedArgs) -> dict[str, str]:
    query = {
        "listen_addr": listen_address(parsed),
        "advertise_addr": parsed.get_str("advertise-addr"),
        "data_path_addr": parsed.get_str("data-path-addr"),
        "availability": parsed.get_str("availability").lower(),
        "dry_run": str(int(parsed.get_bool("dry-run"))),
        "force": str(int(parsed.get_bool("force"))),
    }
    if parsed.has("grace-period"):
        query["grace_period"] = str(parsed.values["grace-period"] // SECOND)
    return query


def _describe(summary: dict[str, Any]) -> Iterator[str]:
    yield f"Cluster:   {summary['cluster']}"
    taken = f"{summary['created_at'][:19]}Z ({time_ago(summary['created_at']).lower()})"
    yield f"Taken:     {taken} by swarmpy {summary['version']}"
    names = {
        f"{role}s": [node["name"] for node in summary["nodes"] if node["role"] == role]
        for role in ("manager", "worker")
    }
    for kind, items in (names | {kind: summary[kind] for kind in _KINDS}).items():
        yield f"{kind.capitalize() + ':':11}{', '.join(items) or 'none'}"
    yield from _describe_images(summary.get("images", []))


def _describe_images(images: list[dict[str, Any]]) -> Iterator[str]:
    for number, item in enumerate(images):
        source = "pushed" if item["pushed"] else "registry"
        yield f"{'' if number else 'Images:':11}{item['image']} ({source}; for {', '.join(item['services'])})"
    if any(item["pushed"] for item in images):
        yield ""
        yield "Pushed images are not in the backup. The manager copies each from an Engine that still has"
        yield "it. After a restore, push or deploy again those for which 'swarmpy image ls' shows no copies."


def _next_steps(reply: dict[str, Any]) -> Iterator[str]:
    manager = reply["manager"]
    nodes = [node for node in reply["backup"]["nodes"] if node["id"] != manager["id"]]
    yield from ("", f"Cluster restored: current node ({manager['id']}) is now its only manager.", "")
    if unlock_key := manager.get("unlock_key"):
        yield from ("Autolock is on, with the key that the cluster had when the backup was taken.", "")
        yield from (*unlock_instructions(unlock_key).splitlines(), "")
    if workers := [node for node in nodes if node["role"] == "worker"]:
        listed = ", ".join(f"{node['name']} at {node['address']}" for node in workers)
        yield from (f"Run this on each worker ({listed}):", "")
        yield from (f"    swarmpy node reconnect {manager['address']}", "")
        grace = go_duration(manager["grace_period"] * SECOND)
        yield from (
            f"A worker that has not reconnected in {grace} is marked down and its tasks are replaced.",
            "",
        )
    if others := [node["id"] for node in nodes if node["role"] == "manager"]:
        yield from ("The old managers are now workers, and down. Remove those that are gone for good:", "")
        yield f"    swarmpy node rm {' '.join(others)}"


def reconnect(parsed: ParsedArgs) -> int:
    """Point this node at a manager's address."""
    body = {"Address": parsed.args[0], "Force": parsed.get_bool("force")}
    try:
        reply = Client(parsed.host).call("POST", "/swarmpy/v1/reconnect", body)
    except KeyboardInterrupt:
        return report_interrupted("reconnect")
    echo(f"This node is connected. Managers: {', '.join(item['address'] for item in reply['managers'])}")
    return 0

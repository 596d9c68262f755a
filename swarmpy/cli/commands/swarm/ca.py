"""Handler for `swarmpy swarm ca`: shows the root certificate, or rotates it and follows the progress."""

import io
import sys
import time
from pathlib import Path
from typing import Any

from swarmpy.cli.commands.service.spec import apply_fields
from swarmpy.cli.commands.swarm.table import CERT_EXPIRY
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.format.progress import POLL_INTERVAL, ProgressWriter
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.conflicts import update_cluster
from swarmpy.client.outage import outlast_outage
from swarmpy.model.text import decode_text

PHASES = {
    "trust": "nodes that trust the new root",
    "issue": "nodes with a new certificate",
    "retire": "nodes that dropped the old root",
}
MAX_FILE_BYTES = 16 * 1024
ADVICE_DELAY, SLOW_NODE_DELAY = 2.0, 15.0
"""Seconds in one phase before the nodes that need attention, and then all that are waited for, are reported.
Every node reconnects once during a rotation, which is not worth a warning.
"""
SLOW_NODE = "it is ready but has not confirmed: check 'swarmpy info' and the daemon's log there"
MAX_NAMES = 5


def run(parsed: ParsedArgs) -> int:
    """Show or rotate the root CA."""
    client = Client(parsed.host)
    if parsed.get_bool("internal"):
        if others := sorted(parsed.given - {"internal", "quiet"}):
            raise CommandError(f"--{others[0]} applies to the nodes' CA: omit it or --internal")
        echo(client.get("/swarmpy/v1/internal-ca")["Certificate"].strip())
        return 0
    if not parsed.get_bool("rotate"):
        for flag in ("ca-cert", "ca-key", "cert-expiry"):
            if parsed.has(flag):
                raise CommandError(f"`--{flag}` flag requires the `--rotate` flag to update the CA")
        _show(client)
        return 0
    _start(client, parsed)
    if not parsed.get_bool("detach"):
        root = _follow(client, quiet=parsed.get_bool("quiet"))
        if not parsed.get_bool("quiet"):
            echo(root.strip())
            warn("The join tokens have changed, and earlier backups hold the old CA: take a new backup.")
    return 0


def _show(client: Client) -> None:
    cluster = client.get("/swarm")
    echo(cluster["TLSInfo"]["TrustRoot"].strip())
    if cluster.get("RootRotationInProgress") and (rotation := client.get("/swarmpy/v1/ca")["rotation"]):
        warn(f"A rotation is in progress; {PHASES[rotation['phase']]}: {_count(rotation)}")
        for node in rotation["waiting"]:
            warn(_waiting_message(node, node["advice"] or "it has not confirmed yet"))


def _start(client: Client, parsed: ParsedArgs) -> None:
    if parsed.has("ca-cert") != parsed.has("ca-key"):
        raise CommandError("--ca-cert and --ca-key must be given together: external CAs are not supported")
    supplied = {
        field: _read_pem(flag, parsed.get_str(flag))
        for flag, field in (("ca-cert", "SigningCACert"), ("ca-key", "SigningCAKey"))
        if parsed.has(flag)
    }

    def edit(spec: dict[str, Any]) -> None:
        apply_fields(spec, (CERT_EXPIRY,), parsed)
        config = spec["CAConfig"]
        config.update(supplied or {"ForceRotate": config.get("ForceRotate", 0) + 1})

    update_cluster(client, edit)


def _read_pem(flag: str, path: str) -> str:
    try:
        with Path(path).open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
    except OSError as error:
        raise CommandError(f"cannot read --{flag} {path}: {error.strerror}") from None
    if len(data) > MAX_FILE_BYTES or b"-----BEGIN " not in data:
        raise CommandError(
            f"invalid --{flag} {path}: it must be a PEM file of at most {MAX_FILE_BYTES} bytes"
        )
    return decode_text(data, path)


def _follow(client: Client, *, quiet: bool) -> str:
    """Display the progress until no rotation is left, and return the root certificate."""
    writer = ProgressWriter(io.StringIO() if quiet else sys.stdout, plain=quiet or not sys.stdout.isatty())
    phase = ""
    since = 0.0
    total = 0
    reported = set[str]()
    try:
        while True:
            status = outlast_outage(lambda: client.get("/swarmpy/v1/ca"), writer.report)
            rotation = status["rotation"]
            if not rotation:
                break
            if rotation["phase"] != phase:
                phase, since = rotation["phase"], time.monotonic()
            total = rotation["nodes"]
            _draw(writer, rotation)
            for message in _warnings(rotation, time.monotonic() - since):
                if message not in reported:
                    reported.add(message)
                    writer.report(message)
            time.sleep(POLL_INTERVAL)
    except KeyboardInterrupt:
        warn("Operation continuing in background. Run `swarmpy swarm ca` to check its progress.")
        raise
    if total:
        for label in PHASES.values():
            writer.update_line(label, f"{total}/{total}")
    return str(status["root"])


def _draw(writer: ProgressWriter, rotation: dict[str, Any]) -> None:
    writer.update_line("desired root digest", rotation["digest"])
    for phase, label in PHASES.items():
        if phase == rotation["phase"]:
            names = [node["name"] for node in rotation["waiting"]]
            listed = ", ".join(names[:MAX_NAMES]) + (", ..." if len(names) > MAX_NAMES else "")
            writer.update_line(label, _count(rotation) + (f", waiting for {listed}" if names else ""))
            return
        writer.update_line(label, f"{rotation['nodes']}/{rotation['nodes']}")


def _count(rotation: dict[str, Any]) -> str:
    return f"{rotation['nodes'] - len(rotation['waiting'])}/{rotation['nodes']}"


def _warnings(rotation: dict[str, Any], seconds: float) -> list[str]:
    """Return the advice that is due after `seconds` in the current phase."""
    return [
        _waiting_message(node, node["advice"] or SLOW_NODE)
        for node in rotation["waiting"]
        if seconds >= (ADVICE_DELAY if node["advice"] else SLOW_NODE_DELAY)
    ]


def _waiting_message(node: dict[str, Any], reason: str) -> str:
    return escape_control(f"Waiting for node {node['name']}; {reason}")

"""`swarmpy doctor`: checks this machine and its node, before or after it joins a cluster."""

from __future__ import annotations

import json
import os
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from swarmpy.cli.client import Client, Unreachable, socket_path
from swarmpy.cli.format.output import out
from swarmpy.cli.parser.definitions import CommandError, Parsed
from swarmpy.host import checks, probe
from swarmpy.host.changes import InstallError
from swarmpy.host.installation import DAEMON_JSON, STATE_DIR, engine_config

ENGINE = "unix:///var/run/docker.sock"


def doctor(parsed: Parsed) -> int:
    """Print the findings. Exits 1 if any is an error."""
    found = checks.findings(_observe(parsed))
    healthy = all(finding.status != "error" for finding in found)
    if parsed.text("format") == "json":
        out(json.dumps({"healthy": healthy, "findings": [asdict(finding) for finding in found]}))
    else:
        for finding in found:
            label = finding.status if finding.status == "ok" else finding.status.upper()
            out(f"{label:9}{finding.check:14}{finding.message}")
            if finding.fix:
                out(f"{'':23}Fix: {finding.fix}")
    return 0 if healthy else 1


def ask(host: str, path: str, who: str) -> tuple[dict[str, Any] | None, str]:
    """A server's JSON answer, or None and the reason."""
    client = Client(host)
    socket = socket_path(client.host)
    if os.path.exists(socket) and not os.access(socket, os.W_OK):
        return None, f"{checks.DENIED} to {who} at {client.host}"
    try:
        answer = client.get(path)
    except Unreachable:
        return None, f"{who} does not answer at {client.host}"
    except CommandError as error:
        return None, f"cannot ask {who} at {client.host}: {error.message}"
    return (answer, "") if isinstance(answer, dict) else (None, f"what answers at {client.host} is not {who}")


def _engine_config_error() -> str:
    try:
        if os.access(DAEMON_JSON, os.R_OK):
            engine_config(probe.files([DAEMON_JSON]))
    except InstallError as error:
        return str(error)
    return ""


def _observe(parsed: Parsed) -> checks.Observed:
    status, daemon_error = ask(parsed.host, "/swarmpy/v1/status", "the swarmpy daemon")
    # The daemon says where its Engine and its state are; an older one does not.
    paths = (status or {}).get("paths", {})
    engine, engine_error = ask(paths.get("engine", ENGINE), "/info", "the Docker Engine")
    folders = [paths.get("state", str(STATE_DIR)), (engine or {}).get("DockerRootDir")]
    managers = [manager["address"] for manager in status["node"]["managers"]] if status else []
    with ThreadPoolExecutor() as pool:
        errors = dict(zip(managers, pool.map(probe.connect_error, managers), strict=True))
    return checks.Observed(
        now=datetime.now(UTC),
        kernel=os.uname().release,
        missing_modules=probe.missing_modules(),
        libnftables=probe.has_libnftables(),
        engine=engine,
        engine_error=engine_error,
        engine_config_error=_engine_config_error(),
        status=status,
        daemon_error=daemon_error,
        bound_ports=probe.bound_ports(),
        managers=errors,
        free_bytes={folder: probe.free_bytes(Path(folder)) for folder in folders if folder},
        clock_synchronized=probe.clock_synchronized(),
    )

"""`swarmpy doctor`: check this host and its node, before or after it joins a cluster."""

import json
import os
import shutil
from concurrent.futures import ThreadPoolExecutor
from dataclasses import asdict
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from swarmpy.cli.commands.system import cluster_doctor
from swarmpy.cli.format.output import echo
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import DEFAULT_HOST, Client, is_remote, is_tcp, resolve_host, socket_path
from swarmpy.client.errors import CommandError, DaemonUnreachableError
from swarmpy.host import checks, kernels, probe, processes
from swarmpy.host.changes import InstallError
from swarmpy.host.installation import (
    DAEMON_JSON,
    REBOOT_REQUIRED,
    SHUTDOWN_UNIT,
    STATE_DIR,
    UNIT,
    engine_config,
)
from swarmpy.model import haproxy, restic, rsync
lazy from swarmpy.client.ssh import address, command

ENGINE_HOST = "unix:///var/run/docker.sock"


def doctor(parsed: ParsedArgs) -> int:
    """Print the findings. Exits 1 if any is an error."""
    if parsed.args and not parsed.get_list("without"):
        raise CommandError("'swarmpy doctor' takes nodes only after --without")
    if parsed.get_bool("cluster") or parsed.get_list("without"):
        return cluster_doctor.doctor(parsed)
    if is_tcp(parsed.host):
        raise CommandError(
            "`swarmpy doctor` examines a machine, which tcp:// gives no access to: use -H ssh://HOST, or "
            "--context default for this one"
        )
    if is_remote(parsed.host):
        findings = _remote_findings(resolve_host(parsed.host))
    else:
        findings = checks.findings(_observe(parsed))
    healthy = all(finding.status != "error" for finding in findings)
    if parsed.get_str("format") == "json":
        echo(json.dumps({"healthy": healthy, "findings": [asdict(finding) for finding in findings]}))
    else:
        for finding in findings:
            label = finding.status if finding.status == "ok" else finding.status.upper()
            echo(f"{label:9}{finding.check:14}{finding.message}")
            if finding.fix:
                echo(f"{'':23}Fix: {finding.fix}")
    return 0 if healthy else 1


def _remote_findings(host: str) -> list[checks.Finding]:
    """Run `swarmpy doctor` on the daemon's machine, since most checks look at the machine itself."""
    machine = address.parse_address(host)
    with command.running(machine, command.swarmpy_command(machine, "doctor", "--format", "json")) as ssh:
        output = ssh.communicate()[0]
    try:
        report = json.loads(output[output.index(b'{"healthy"') :].splitlines()[0])
        return [
            checks.Finding(*(item[key] for key in ("check", "status", "message", "fix")))
            for item in report["findings"]
        ]
    except ValueError, KeyError, TypeError:
        raise command.swarmpy_failure(machine, ssh.returncode) from None


def try_get(host: str, path: str, server_name: str) -> tuple[dict[str, Any] | None, str]:
    """GET `path` and return (JSON object, ""), or (None, error message) on failure."""
    client = Client(host)
    socket = socket_path(client.host)
    if os.path.exists(socket) and not os.access(socket, os.W_OK):
        return None, f"{checks.DENIED} to {server_name} at {client.host}"
    try:
        response = client.get(path)
    except DaemonUnreachableError:
        return None, f"{server_name} is not responding at {client.host}"
    except CommandError as error:
        return None, f"cannot query {server_name} at {client.host}: {error.message}"
    return (
        (response, "")
        if isinstance(response, dict)
        else (None, f"the server at {client.host} is not {server_name}")
    )


def _engine_config_error() -> str:
    try:
        if os.access(DAEMON_JSON, os.R_OK):
            engine_config(probe.files([DAEMON_JSON]))
    except InstallError as error:
        return str(error)
    return ""


def _engine_of_daemon(host: str) -> tuple[dict[str, Any] | None, str]:
    """Return the Engine's /info as the daemon at `host` reports it, in the manner of `try_get`."""
    info, error = try_get(host, "/info", "the swarmpy daemon")
    if info is None:
        return None, error
    if errors := info.get("ServerErrors"):
        return None, "; ".join(errors)
    info.pop("Swarm", None)  # it describes the swarmpy cluster
    if state := info.get("SwarmpyEngineSwarmState"):
        info["Swarm"] = {"LocalNodeState": state}
    return info, ""


def _observe(parsed: ParsedArgs) -> checks.Observed:
    status, daemon_error = try_get(parsed.host, "/swarmpy/v1/status", "the swarmpy daemon")
    paths = (status or {}).get("paths", {})
    # Another daemon may be in a mount namespace of its own, where the Engine's paths mean other files.
    other_daemon = status is not None and resolve_host(parsed.host) != DEFAULT_HOST
    if other_daemon:
        engine, engine_error = _engine_of_daemon(parsed.host)
    else:
        engine, engine_error = try_get(paths.get("engine", ENGINE_HOST), "/info", "the Docker Engine")
    directories = [paths.get("state", str(STATE_DIR)), (engine or {}).get("DockerRootDir")]
    managers = checks.other_managers(status["node"]) if status else []
    with ThreadPoolExecutor() as pool:
        errors = dict(zip(managers, pool.map(probe.connect_error, managers), strict=True))
    return checks.Observed(
        now=datetime.now(UTC),
        kernel=os.uname().release,
        missing_modules=probe.missing_modules(),
        libnftables=probe.has_libnftables(),
        gnu_tar="GNU tar" in (probe.output("tar", "--version") or ""),
        rsync=rsync.is_suitable(probe.output("rsync", "--version") or ""),
        restic=restic.is_suitable(probe.output("restic", "version") or ""),
        rclone=bool(probe.output("rclone", "version")),
        git=bool(probe.output("git", "--version")),
        ssh=probe.output("ssh", "-V") is not None,
        haproxy=haproxy.is_suitable(probe.output(_haproxy_path(), "-v") or ""),
        keepalived=shutil.which("keepalived", path=haproxy.SEARCH_PATH) is not None,
        wireguard=probe.has_wireguard(),
        drbd_module=probe.has_drbd_module(),
        next_kernel_without_drbd=probe.output("sh", "-c", kernels.NEWEST_WITHOUT_DRBD) or "",
        drbd_utils=probe.has_drbd_utils(),
        buildx=probe.output("docker", "buildx", "version") is not None,
        engine=engine,
        engine_error=engine_error,
        engine_config_error="" if other_daemon else _engine_config_error(),
        status=status,
        daemon_error=daemon_error,
        bound_ports=probe.bound_ports(),
        managers=errors,
        free_bytes={directory: probe.free_bytes(Path(directory)) for directory in directories if directory},
        clock_synchronized=probe.clock_synchronized(),
        needs_reboot=os.path.exists(REBOOT_REQUIRED),
        outdated=processes.outdated(socket_path(resolve_host(parsed.host)), UNIT.name) if status else (),
        lacks_shutdown_unit=probe.is_active(UNIT.name) and not probe.is_active(SHUTDOWN_UNIT.name),
    )


def _haproxy_path() -> str:
    return shutil.which("haproxy", path=haproxy.SEARCH_PATH) or "haproxy"

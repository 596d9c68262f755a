"""Automatic daemon startup for `init` and `join`.

Uses the systemd unit if it is installed. Otherwise `swarmpy daemon` is started detached, with its output in a
log file. Requires root, because the daemon configures host networking.
"""

import os
import sys
import time
lazy import subprocess

from swarmpy.cli.format.output import warn
from swarmpy.client.api import DEFAULT_HOST, Client, socket_path
from swarmpy.client.errors import CommandError, DaemonUnreachableError

UNIT = "swarmpy.service"
SYSTEMD_RUN_DIR = "/run/systemd/system"
DEFAULT_LOG_PATH = "/var/log/swarmpy/daemon.log"
STARTUP_TIMEOUT = 30.0
"""Seconds to wait for a new daemon to respond on its socket."""
POLL_INTERVAL = 0.05
DAEMON_COMMAND = (sys.executable, "-m", "swarmpy", "daemon")
"""The daemon's command line; `--socket PATH` is appended."""


def start_daemon(host: str) -> None:
    """Start a daemon at `host` and wait until it responds. Raises CommandError."""
    if os.geteuid() != 0:
        raise CommandError(
            f"no swarmpy daemon is running at {host}, and only root can start one: run the command as "
            "root, or start the daemon with systemctl start swarmpy"
        )
    if host == DEFAULT_HOST and _is_unit_installed():
        _start_unit(host)
    else:
        _spawn_detached(host)


def _is_unit_installed() -> bool:
    if not os.path.isdir(SYSTEMD_RUN_DIR):
        return False
    result = subprocess.run(["systemctl", "cat", UNIT], capture_output=True, check=False)
    return result.returncode == 0


def _start_unit(host: str) -> None:
    result = subprocess.run(["systemctl", "start", UNIT], capture_output=True, text=True, check=False)
    if result.returncode:
        raise CommandError(
            f"systemd could not start {UNIT}: {result.stderr.strip() or 'no reason given'}; see "
            f"`journalctl -u {UNIT}`"
        )
    deadline = time.monotonic() + STARTUP_TIMEOUT
    while not _is_responding(host):
        if time.monotonic() > deadline:
            raise CommandError(
                f"systemd started {UNIT}, but the daemon did not respond at {host} within "
                f"{STARTUP_TIMEOUT:.0f} seconds; see `journalctl -u {UNIT}`"
            )
        time.sleep(POLL_INTERVAL)


def log_path(host: str) -> str:
    """Return the log path for a detached daemon: next to its socket, unless that is the default socket."""
    return (
        DEFAULT_LOG_PATH
        if host == DEFAULT_HOST
        else os.path.join(os.path.dirname(socket_path(host)), "daemon.log")
    )


def _spawn_detached(host: str) -> None:
    """Start `swarmpy daemon` in a new session."""
    path = log_path(host)
    os.makedirs(os.path.dirname(path), mode=0o755, exist_ok=True)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o640)
    log_offset = os.fstat(descriptor).st_size
    try:
        child = subprocess.Popen(
            [*DAEMON_COMMAND, "--socket", socket_path(host)],
            stdin=subprocess.DEVNULL,
            stdout=descriptor,
            stderr=descriptor,
            start_new_session=True,
            cwd="/",
        )
    finally:
        os.close(descriptor)
    deadline = time.monotonic() + STARTUP_TIMEOUT
    while not _is_responding(host):
        try:
            code = child.wait(POLL_INTERVAL)
        except subprocess.TimeoutExpired:
            if time.monotonic() < deadline:
                continue
            child.kill()
            child.wait()
            raise CommandError(
                f"the swarmpy daemon did not respond at {host} within {STARTUP_TIMEOUT:.0f} seconds of "
                f"starting and was stopped; {_last_log_line(path, log_offset)}"
            ) from None
        raise CommandError(
            f"the swarmpy daemon for {host} exited with code {code} during startup; "
            f"{_last_log_line(path, log_offset)}"
        )
    # The daemon outlives this command. Suppress Popen's ResourceWarning about that.
    child.returncode = 0
    warn(
        f"Started the swarmpy daemon (process {child.pid}); its log is {path}. To start it at boot, "
        "run `swarmpy install`"
    )


def _is_responding(host: str) -> bool:
    client = Client(host)
    try:
        client.ping()
    except DaemonUnreachableError:
        return False
    except CommandError:
        return False  # the socket exists, but the daemon is still starting
    return True


def _last_log_line(path: str, log_offset: int) -> str:
    """Describe the last line logged after `log_offset`, for use in an error message."""
    with open(path, "rb") as file:
        file.seek(log_offset)
        lines = [line for line in file.read().decode(errors="replace").splitlines() if line.strip()]
    return f"last line of {path}: {lines[-1].strip()}" if lines else f"it logged nothing to {path}"

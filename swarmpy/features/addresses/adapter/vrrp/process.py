"""One keepalived process and its directory: starting, finding, signalling and stopping it. Blocking.

It shares no file with an operator's own keepalived, and is recognized by the path of its configuration.
"""

import os
import shutil
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

from swarmpy import syscalls
from swarmpy.adapters.linux import priority
from swarmpy.adapters.linux.descriptors import wait_readable
from swarmpy.features.addresses.adapter.vrrp.config import MAIN_FILE
from swarmpy.features.addresses.plan.election import NO_KEEPALIVED
from swarmpy.features.addresses.port.vrrp import VrrpError
from swarmpy.model.haproxy import SEARCH_PATH

START_TIMEOUT = 15.0
STOP_TIMEOUT = 3.0
_SEE_LOG = "see 'journalctl -t Keepalived -t Keepalived_vrrp'"
_PARENT = "parent.pid"
_CHILD = "vrrp.pid"


def find_program() -> str | None:
    """Return the path of keepalived, if it is installed."""
    return shutil.which("keepalived", path=SEARCH_PATH)


def _only_vrrp(program: str) -> list[str]:
    """Return the options that turn off the other subsystems, whose PID files all keepaliveds would share."""
    usage = subprocess.run([program, "--help"], capture_output=True, timeout=START_TIMEOUT, check=False)
    return [
        option for option in ("--vrrp", "--no_bfd") if f"{option} ".encode() in usage.stderr + usage.stdout
    ]


class Process:
    """The keepalived that is configured by the files in `directory`. Methods raise OSError or VrrpError."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._config = directory / MAIN_FILE

    def is_running(self) -> bool:
        """Return whether both the parent and its child, which speaks VRRP, are running."""
        return bool(self._pid(_PARENT) and self._pid(_CHILD))

    def start(self) -> None:
        """Start keepalived, detached from the daemon. It logs to syslog."""
        program = find_program()
        if program is None:
            raise VrrpError(NO_KEEPALIVED)
        pid_files = (f"--pid={self._directory / _PARENT}", f"--vrrp_pid={self._directory / _CHILD}")
        errors = self._directory / "stderr"
        with suppress(subprocess.TimeoutExpired), errors.open("wb") as stderr:
            done = subprocess.run(
                [
                    program,
                    *_only_vrrp(program),
                    "--dont-respawn",
                    "--use-file",
                    str(self._config),
                    *pid_files,
                ],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=stderr,
                env={"TMPDIR": str(self._directory)},
                cwd="/",
                start_new_session=True,
                timeout=START_TIMEOUT,
                check=False,
            )
            if done.returncode:
                reason = errors.read_text(errors="replace").strip() or _SEE_LOG
                raise VrrpError(f"keepalived failed with exit status {done.returncode}: {reason}")
        deadline = time.monotonic() + START_TIMEOUT
        while not self.is_running():
            if time.monotonic() > deadline:
                raise VrrpError(f"keepalived did not start: {_SEE_LOG}")
            time.sleep(0.05)

    def protect(self) -> None:
        """Give the daemon's OOM score to a keepalived that an earlier daemon has started."""
        priority.protect_running("keepalived", str(self._config))

    def reload(self) -> None:
        """Have keepalived read its configuration again. A holder keeps the address."""
        self._signal(_PARENT, signal.SIGHUP, wait=0)

    def stop(self) -> None:
        """End both processes. If they can, they first tell the standbys to take over."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            for name in (_PARENT, _CHILD):
                self._signal(name, number, wait=STOP_TIMEOUT)

    def _signal(self, name: str, number: int, *, wait: float) -> None:
        pid = self._pid(name)
        if not pid:
            return
        with suppress(ProcessLookupError):
            process = syscalls.pidfd_open(pid)
            try:
                syscalls.pidfd_send_signal(process, number)
                wait_readable(process, wait)
            finally:
                os.close(process)

    def _pid(self, name: str) -> int:
        """Return the PID in a file, or 0 if that process has ended. Another may have its number by now."""
        with suppress(OSError, ValueError):
            pid = int((self._directory / name).read_bytes())
            if bytes(self._config) in Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0"):
                return pid
        return 0

"""HAProxy's master process and its directory: starting, finding, signalling and stopping it. Blocking.

The process runs as the distribution's `haproxy` user from the start. It can read the directory, but write
only to `run/`, which holds its sockets and its PID file.
"""

import os
import pwd
import shutil
import signal
import subprocess
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmpy import syscalls
from swarmpy.adapters.linux import priority
from swarmpy.adapters.linux.descriptors import wait_readable
from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.features.routes.adapter.proxy.config import MAIN_FILE
from swarmpy.features.routes.port.proxy import ProxyError
from swarmpy.model import haproxy
from swarmpy.ports import NetworkError

START_TIMEOUT = 60.0
STOP_TIMEOUT = 5.0
_SHARED_POOLS = "-dMglobal"
"""Keeps freed buffers for the next request. A thread's own cache holds only a dozen of the size that large
headers need, and the rest would go through malloc.
"""


class MasterProcess:
    """The HAProxy that is configured by the files in `directory`. Methods raise OSError or ProxyError."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.socket = directory / "run/master.sock"
        self._pid_file = directory / "run/pid"
        self._own_arguments = {bytes(self.socket), bytes(directory / MAIN_FILE)}

    def prepare(self) -> None:
        """Create the directory, whose files inherit the proxy's group, and protect a proxy that runs."""
        user = proxy_user()
        priority.protect_running("haproxy", str(self.socket), user.pw_uid)
        for path, owner, mode in ((self.directory, 0, 0o2750), (self.socket.parent, user.pw_uid, 0o700)):
            path.mkdir(mode=0o700, exist_ok=True)
            os.chown(path, owner, user.pw_gid)
            path.chmod(mode)

    def write(self, name: str, data: bytes) -> Path:
        """Replace a file atomically, and return its path."""
        temporary = self.directory / ".new"
        temporary.write_bytes(data)
        temporary.chmod(0o640)
        return temporary.replace(self.directory / name)

    def pid(self) -> int:
        """Return the master's PID, or 0 if it is not running. The proxy writes the file, so it is checked."""
        with suppress(OSError, ValueError):
            descriptor = os.open(self._pid_file, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK)
            with open(descriptor, "rb", buffering=0) as file:
                pid = int(file.read(16) or b"")
            return pid if self._is_ours(pid) else 0
        return 0

    def _is_ours(self, pid: int) -> bool:
        with suppress(OSError), open(f"/proc/{pid}/cmdline", "rb", buffering=0) as file:
            return self._own_arguments.issubset(file.read().split(b"\0"))
        return False

    def runs_in(self, namespace: str) -> bool:
        """Return whether the master is running, in the network namespace at this path."""
        with suppress(OSError):
            return os.path.samefile(f"/proc/{self.pid()}/ns/net", namespace)
        return False

    def start(self, namespace: str) -> None:
        """Start the master, detached from the daemon. It listens when this returns."""

        def start_inside() -> None:
            Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")  # for this namespace only
            self._run("-W", "-D", _SHARED_POOLS, "-S", str(self.socket), "-p", str(self._pid_file))

        try:
            run_in_netns(namespace, start_inside)
        except NetworkError as error:
            raise ProxyError(f"cannot start HAProxy: {error}") from None

    def check(self) -> None:
        """Raise ProxyError with HAProxy's reason if it refuses the files."""
        self._run("-c")

    def _run(self, *arguments: str) -> None:
        program = shutil.which("haproxy", path=haproxy.SEARCH_PATH)
        user = proxy_user()
        if program is None:
            raise ProxyError(f"this node serves no routes: install {haproxy.REQUIREMENT} (package haproxy)")
        nice = ("nice", "-n", str(max(0, -os.nice(0))))  # a flood of requests must not delay the daemon
        try:
            result = subprocess.run(
                [*nice, program, "-f", str(self.directory / MAIN_FILE), *arguments],
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.PIPE,
                text=True,
                errors="replace",
                env={},
                cwd="/",
                user=user.pw_uid,
                group=user.pw_gid,
                extra_groups=[],
                start_new_session=True,
                timeout=START_TIMEOUT,
                check=False,
            )
        except subprocess.TimeoutExpired:
            raise ProxyError(f"HAProxy did not start within {START_TIMEOUT:g} s") from None
        if result.returncode:
            alerts = [line.partition(" : ")[2] for line in result.stderr.splitlines() if "[ALERT]" in line]
            reason = alerts[0] if alerts else f"exit status {result.returncode}"
            raise ProxyError(f"HAProxy failed (routes need {haproxy.REQUIREMENT}): {reason[:300]}")

    def reload(self) -> None:
        """Ask the master to start a new worker. The old one finishes its requests."""
        with self._opened(self.pid()) as process:
            syscalls.pidfd_send_signal(process, signal.SIGUSR2)

    def end_worker(self, pid: int) -> None:
        """End an old worker at once. With any other signal, the master would end all workers."""
        with suppress(ProcessLookupError), self._opened(pid) as process:
            if self._is_ours(pid):
                syscalls.pidfd_send_signal(process, signal.SIGTERM)

    def kill(self) -> None:
        """End the master and all workers, including those that have lost their master."""
        for pid in [int(name) for name in os.listdir("/proc") if name.isdigit() and self._is_ours(int(name))]:
            with suppress(ProcessLookupError), self._opened(pid) as process:
                syscalls.pidfd_send_signal(process, signal.SIGKILL)
                wait_readable(process, STOP_TIMEOUT)

    def remove(self) -> None:
        """End the processes and delete the directory."""
        if self.directory.exists():
            self.kill()
            shutil.rmtree(self.directory)

    @contextmanager
    def _opened(self, pid: int) -> Generator[int]:
        if not pid:
            raise ProcessLookupError("HAProxy is not running")
        process = syscalls.pidfd_open(pid)
        try:
            yield process
        finally:
            os.close(process)


def proxy_user() -> pwd.struct_passwd:
    """Return the user that HAProxy runs as. Raises ProxyError."""
    for name in ("haproxy", "nobody"):
        with suppress(KeyError):
            return pwd.getpwnam(name)
    raise ProxyError("cannot run HAProxy unprivileged: create the user haproxy")

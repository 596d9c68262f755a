"""An isolated dockerd with its own containerd, in a temporary directory and without network access.

It provides an image built from the system's static busybox, and can be killed, frozen and cleaned up.
"""

import io
import json
import os
import re
import shutil
import signal
import socket
import subprocess
import tarfile
import tempfile
import time
from pathlib import Path

import docker
import docker.errors
import requests.exceptions

from swarmpy.lab.nodes import uses_containerd_store

IMAGE = "127.0.0.1:1/probe:1"
"""An image whose registry refuses connections, so that a pull fails quickly and locally."""
UNREACHABLE_IMAGE = [
    "--bridge=none",
    "--iptables=false",
    "--ip-forward=false",
    "--ip-masq=false",
    "--userland-proxy=false",
]
NEW_NETNS_PREFIX = ["unshare", "-n", "sh", "-c", 'ip link set lo up && exec "$@"', "sh"]


class PrivateEngine:
    """A private dockerd and containerd, listening at `url`."""

    network = UNREACHABLE_IMAGE

    has_containerd_store = uses_containerd_store()

    def __init__(self) -> None:
        # The path is short because socket paths are limited to 108 bytes.
        self.root = Path(tempfile.mkdtemp(prefix="pe-", dir="/tmp"))
        self.url = f"unix://{self.root}/d.sock"
        self._containerd: subprocess.Popen[bytes] | None = None
        self._dockerd: subprocess.Popen[bytes] | None = None
        self._logs = (self.root / "log").open("ab")

    def start(self) -> None:
        """Start both and wait until the socket answers."""
        self._start_containerd()
        self.start_dockerd()

    def _start_containerd(self) -> None:
        sock = self.root / "c.sock"
        command = ["containerd", "--address", str(sock), "--root", str(self.root / "c-root")]
        command += ["--state", str(self.root / "c-state"), "--log-level", "warn"]
        config = self.root / "c.toml"
        config.write_text('version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri"]\n')
        command += ["--config", str(config)]
        self._containerd = self._spawn(command)
        self._until(sock.exists, self._containerd)

    def start_dockerd(self) -> None:
        """Start dockerd alone (after `kill_dockerd`)."""
        command = ["dockerd", "-H", self.url, "--containerd", str(self.root / "c.sock")]
        command += ["--data-root", str(self.root / "data"), "--exec-root", str(self.root / "x")]
        command += ["--pidfile", str(self.root / "pid"), "--config-file", self._write_config()]
        command += ["--live-restore", "--cgroup-parent", f"/{self.root.name}"]
        command += ["--storage-driver", "native" if self.has_containerd_store else "vfs"]
        command += ["--log-level", "warn", *self.network]
        self._dockerd = self._spawn(command)
        self._until(self._answers, self._dockerd)

    def _write_config(self) -> str:
        path = self.root / "daemon.json"
        path.write_text(json.dumps({"features": {"containerd-snapshotter": self.has_containerd_store}}))
        return str(path)

    def _spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=self._logs, stderr=self._logs, start_new_session=True
        )

    def _until(self, condition, process: subprocess.Popen[bytes], seconds: float = 40) -> None:
        deadline = time.monotonic() + seconds
        while not condition():
            if process.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(self.log()[-3000:])
            time.sleep(0.05)

    def log(self) -> str:
        """Return the dockerd and containerd logs so far."""
        return (self.root / "log").read_text(errors="replace")

    def _answers(self) -> bool:
        with socket.socket(socket.AF_UNIX) as probe:
            if probe.connect_ex(str(self.root / "d.sock")):
                return False
        try:
            with docker.APIClient(self.url, version="auto", timeout=5) as client:
                return bool(client.ping())
        except docker.errors.DockerException, requests.exceptions.RequestException:
            return False

    def load_image(self, name: str = IMAGE) -> None:
        """Import an image that contains only busybox and its symlinks."""
        client = docker.APIClient(self.url, version="auto", timeout=60)
        try:
            client.import_image_from_data(_busybox_tar(), repository=name.rpartition(":")[0], tag="1")
        finally:
            client.close()

    def kill_dockerd(self) -> None:
        """Kill dockerd to simulate a crash. Containers keep running."""
        assert self._dockerd is not None
        self._dockerd.kill()
        self._dockerd.wait()

    def freeze(self) -> None:
        """Suspend dockerd. It still accepts connections but does not respond."""
        assert self._dockerd is not None
        self._dockerd.send_signal(signal.SIGSTOP)
        os.waitid(os.P_PID, self._dockerd.pid, os.WSTOPPED)

    def thaw(self) -> None:
        """Resume dockerd."""
        assert self._dockerd is not None
        self._dockerd.send_signal(signal.SIGCONT)

    def stop(self) -> None:
        """Remove all containers, stop both daemons, then unmount and delete everything."""
        if self._dockerd is not None and self._dockerd.poll() is None:
            self._remove_containers()
            self._end(self._dockerd)
        if self._containerd is not None:
            self._end(self._containerd)
        self._kill_leftovers()
        self._logs.close()
        for mount in sorted(self._mounts(), key=len, reverse=True):
            subprocess.run(["umount", "-l", mount], check=False)
        shutil.rmtree(self.root, ignore_errors=True)
        self._remove_cgroups()

    def _remove_containers(self) -> None:
        client = docker.APIClient(self.url, version="auto", timeout=60)
        try:
            for container in client.containers(all=True):
                client.remove_container(container["Id"], force=True)
        finally:
            client.close()

    @staticmethod
    def _end(process: subprocess.Popen[bytes]) -> None:
        process.terminate()
        try:
            process.wait(timeout=20)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()

    def _kill_leftovers(self) -> None:
        """Kill leftover shims by PID. They are identified by our directory in their command line."""
        for entry in Path("/proc").iterdir():
            if not entry.name.isdigit() or int(entry.name) == os.getpid():
                continue
            try:
                words = (entry / "cmdline").read_bytes()
            except OSError:
                continue
            if b"containerd-shim" in words and str(self.root).encode() in words:
                os.kill(int(entry.name), signal.SIGKILL)

    def _mounts(self) -> list[str]:
        text = Path("/proc/self/mountinfo").read_text()
        return re.findall(rf" ({re.escape(str(self.root))}\S*) ", text)

    def _remove_cgroups(self) -> None:
        for directory in sorted(Path("/sys/fs/cgroup").glob(f"*/{self.root.name}")):
            for inner in sorted(directory.rglob("*/"), key=lambda path: len(str(path)), reverse=True):
                if inner.is_dir():
                    inner.rmdir()
            directory.rmdir()


class BridgedEngine(PrivateEngine):
    """An Engine in its own network namespace with a loopback and a bridge, so that ports can be published."""

    network = ("--bip=172.31.250.1/24", *UNREACHABLE_IMAGE[1:])

    def _spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        # containerd owns the namespace, because it starts first and outlives dockerd.
        return super()._spawn([*(self.inside() if self._containerd else NEW_NETNS_PREFIX), *command])

    def inside(self) -> list[str]:
        """Return the command prefix that enters the Engine's network namespace."""
        assert self._containerd is not None
        return ["nsenter", "-t", str(self._containerd.pid), "-n"]


def _busybox_tar() -> bytes:
    """Build a root file system with /bin/busybox, its symlinks, /tmp and /etc."""
    binary = Path("/bin/busybox").resolve().read_bytes()
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        for directory in ("bin", "tmp", "etc", "data"):
            entry = tarfile.TarInfo(directory)
            entry.type, entry.mode = tarfile.DIRTYPE, 0o1777
            tar.addfile(entry)
        entry = tarfile.TarInfo("bin/busybox")
        entry.size, entry.mode = len(binary), 0o755
        tar.addfile(entry, io.BytesIO(binary))
        for name in ("sh", "sleep", "echo", "cat", "true", "false", "test", "kill", "touch", "rm"):
            entry = tarfile.TarInfo(f"bin/{name}")
            entry.type, entry.linkname = tarfile.SYMTYPE, "busybox"
            tar.addfile(entry)
    return buffer.getvalue()

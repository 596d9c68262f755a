"""Runs commands inside the tasks of a lab."""

import fcntl
import os
import select
import socket
import subprocess
import sys
import termios
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from swarmpy.lab import nodes
from swarmpy.lab.processes import timeout_scale
from tests.e2e.cluster import Cluster, wait_until

SERVICE = "my-web"


def inside(cluster: Cluster, service: str, *words: str) -> str:
    """Run a command in one of the service's containers."""
    node = cluster.tasks(service)[0]["Node"]
    container = next(iter(cluster.containers(service, node)))
    return cluster.engine("exec", container, *words, node=node, check=False).stdout


def request_loop(count: int, host: str = "web") -> tuple[str, str, str]:
    return "sh", "-c", f"for i in $(seq {count}); do timeout 5 wget -qO- http://{host}/; done"


class Shell:
    """Runs either CLI against the manager m2, with binary input and output. The task runs on w1."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.host = cluster, cluster.socket("m2", "SWARMPY_HOST")
        self.timeout = 45 * timeout_scale()
        cluster.create(SERVICE, "--constraint", "node.hostname==w1", "--stop-grace-period", "1s")
        self.task = cluster.wait_running(SERVICE, 1, via="m2")[0]["ID"]
        self.name = f"{SERVICE}.1.{self.task}"

    def argv(self, cli: str, *args: object) -> list[str]:
        program = ["docker"] if cli == "docker" else [sys.executable, "-m", "swarmpy"]
        return [*program, "-H", self.host, *map(str, args)]

    def run(self, cli: str, *args: object, stdin: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        argv = self.argv(cli, *args)
        return subprocess.run(argv, input=stdin, capture_output=True, timeout=self.timeout, check=False)

    def out(self, cli: str, *args: object, stdin: bytes = b"") -> bytes:
        result = self.run(cli, *args, stdin=stdin)
        assert result.returncode == 0, (args, result.stderr, result.stdout[:300])
        return result.stdout

    def error(self, cli: str, *args: object) -> str:
        result = self.run(cli, *args)
        assert result.returncode == 1, (args, result)
        return result.stderr.decode()

    def script(self, text: str) -> str:
        return self.out("docker", "exec", self.name, "sh", "-ec", text).decode()

    @contextmanager
    def started(self, cli: str, *args: object, **options: Any) -> Iterator[subprocess.Popen[bytes]]:
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        with subprocess.Popen(self.argv(cli, *args), **pipes | options) as process:
            try:
                yield process
            finally:
                process.kill()

    @contextmanager
    def in_terminal(self, cli: str, *args: object) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
        """Start a command in a pty of 30 rows and 100 columns, which it must leave as it found it."""
        master, slave = os.openpty()
        try:
            termios.tcsetwinsize(master, (30, 100))
            before = termios.tcgetattr(slave)
            with self.started(
                cli, *args, stdin=slave, stdout=slave, stderr=slave, start_new_session=True,
                preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
            ) as process:  # fmt: skip
                yield process, master
            assert termios.tcgetattr(master) == before
        finally:
            os.close(master)
            os.close(slave)

    def expect(self, descriptor: int, text: bytes, *, typing: bytes = b"") -> bytes:
        """Read until `text` appears, sending `typing` whenever there is no output."""
        seen = bytearray()

        def appeared() -> bool:
            if select.select([descriptor], [], [], 0.3)[0]:
                seen.extend(os.read(descriptor, 65536))
            elif typing:
                os.write(descriptor, typing)
            return text in seen

        try:
            wait_until(appeared, 30, f"{text!r} is printed")
        except AssertionError as error:
            raise AssertionError(f"{error}: {bytes(seen)!r}") from None
        return bytes(seen)

    @contextmanager
    def forwarding(self, *ports: int) -> Iterator[tuple[subprocess.Popen[bytes], list[int]]]:
        with self.started("swarmpy", "port-forward", SERVICE, *(f":{port}" for port in ports)) as process:
            lines = self.expect(process.stdout.fileno(), f"port {ports[-1]}\n".encode()).decode().splitlines()
            yield process, [int(line.split()[1].removeprefix("127.0.0.1:")) for line in lines]

    def exchange(self, port: int, data: bytes) -> bytes:
        """Send `data`, half-close, and return the whole response."""
        with socket.create_connection(("127.0.0.1", port), self.timeout) as sock, sock.makefile("rb") as file:
            sock.sendall(data)
            sock.shutdown(socket.SHUT_WR)
            return file.read()

    def logged(self, phrase: str) -> list[str]:
        lab = self.cluster.lab
        lines = nodes.log_path(lab, lab.node("m2"), "daemon").read_text().splitlines()
        return [line for line in lines if phrase in line and self.task in line]

"""`-H ssh://` through a real ssh client and server, which allows no forwarding and one session."""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from swarmpy.client.api import Client
from swarmpy.client.errors import DaemonUnreachableError
from swarmpy.client.ssh import tunnel
from swarmpy.client.ssh.multiplexer import WINDOW
from tests.cli.conftest import Run, start
from tests.cli.fake_swarm_daemon import FakeDaemon
from tests.cli.ssh.server import SWARMPY, Ssh, write_script
from tests.e2e.cluster import wait_until

pytestmark = pytest.mark.ssh


def address(daemon: FakeDaemon) -> str:
    return f"ssh://root@manager:2222{daemon.host.removeprefix('unix://')}"


@pytest.fixture
def listener(tmp_path: Path) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_UNIX) as made:
        made.bind(str(tmp_path / "raw.sock"))
        made.listen(128)
        yield made


def connect(listener: socket.socket) -> tuple[socket.socket, socket.socket]:
    """Return both ends of a connection through ssh."""
    return Client(f"ssh://manager{listener.getsockname()}").open_socket(), listener.accept()[0]


def read_all(sock: socket.socket) -> bytes:
    with sock.makefile("rb") as file:
        return file.read()


def test_commands_print_what_they_print_locally(ssh: Ssh, swarmpy: Run, daemon: FakeDaemon) -> None:
    write_script(ssh.folder / "manager/bin/swarmpy", f"printf 'a startup file\\nis chatty'; {SWARMPY}")
    ssh.config.write_text(f"RequestTTY force\nRemoteCommand tmux\n{ssh.config.read_text()}")
    daemon.cluster.logs = [(1, b"hello\n")]
    assert swarmpy("-H", address(daemon), "service", "create", "-q", "--name", "web", "nginx").code == 0
    for words in (("node", "ls"), ("service", "logs", "--raw", "web"), ("service", "rm", "missing")):
        assert vars(swarmpy("-H", address(daemon), *words)) == vars(swarmpy(*words))


def test_parallel_connections_with_half_close_share_one_login(ssh: Ssh, listener: socket.socket) -> None:
    def exchange(seed: int, near: socket.socket, far: socket.socket) -> None:
        data = random.Random(seed).randbytes(WINDOW * 2 if seed < 2 else 70_000)

        def send(sock: socket.socket) -> None:
            sock.sendall(data)
            sock.shutdown(socket.SHUT_WR)

        with near, far, ThreadPoolExecutor(1) as sender:
            for source, sink in ((near, far), (far, near)):
                sender.submit(send, source)
                assert read_all(sink) == data

    pairs = [connect(listener) for _ in range(64)]
    with ThreadPoolExecutor(len(pairs)) as pool:
        list(pool.map(exchange, range(len(pairs)), *zip(*pairs, strict=True)))
    assert ssh.logins("manager") == 1
    (opened,) = tunnel._tunnels.values()
    wait_until(lambda: not opened._session._channels, 30, "all channels are released")


def test_an_unread_connection_blocks_only_its_own_writer(ssh: Ssh, listener: socket.socket) -> None:
    (stalled, flooder), (near, far) = connect(listener), connect(listener)
    with stalled, flooder, near, far:
        flooder.settimeout(1)
        with pytest.raises(TimeoutError):
            flooder.sendall(bytes(WINDOW * 4))
        far.sendall(b"ping")
        assert near.recv(4) == b"ping"
        stalled.close()
        flooder.settimeout(None)
        with pytest.raises(ConnectionError):
            flooder.sendall(bytes(WINDOW * 4))


def test_a_close_after_a_half_close_reaches_the_daemon(ssh: Ssh, listener: socket.socket) -> None:
    near, far = connect(listener)
    with far:
        with near:
            near.shutdown(socket.SHUT_WR)
            assert far.recv(1) == b""

        def is_closed() -> bool:
            try:
                return bool(far.send(b""))
            except BrokenPipeError:
                return True

        wait_until(is_closed, 30, "the relay closes its connection")


def test_a_lost_session_ends_its_connections_and_the_next_one_logs_in_again(
    ssh: Ssh, listener: socket.socket
) -> None:
    near, far = connect(listener)
    (opened,) = tunnel._tunnels.values()
    with near, far:
        opened._process.kill()
        assert (near.recv(1), far.recv(1)) == (b"", b"")
    wait_until(lambda: not opened.is_open, 30, "the loss is noticed")
    near, far = connect(listener)
    with near, far:
        near.sendall(b"x")
        assert far.recv(1) == b"x"
    assert ssh.logins("manager") == 2


@pytest.mark.parametrize("signum", [signal.SIGINT, signal.SIGKILL])
def test_nothing_outlives_an_interrupted_stream(
    ssh: Ssh, swarmpy: Run, daemon: FakeDaemon, signum: signal.Signals
) -> None:
    swarmpy("service", "create", "-d", "--name", "web", "nginx")
    daemon.cluster.logs, daemon.hold_streams = [(1, b"hello\n")], threading.Event()
    with start(dict(os.environ), "-H", address(daemon), "service", "logs", "--raw", "-f", "web") as process:
        assert process.stdout.readline() == "hello\n"
        assert any("ssh-relay" in command for command in ssh.processes())
        process.send_signal(signum)
        assert process.communicate()[1] == ""
    wait_until(lambda: not ssh.processes(), 30, "ssh, sshd and the relay exit")
    assert ssh.logins("manager") == 1


def test_an_unknown_host_key_is_refused(ssh: Ssh, swarmpy: Run, daemon: FakeDaemon) -> None:
    ssh.known_hosts.write_text("")
    done = swarmpy("-H", address(daemon), "node", "ls")
    assert done.code == 1
    assert "Host key verification failed" in done.err
    assert "ssh could not connect or log in to ssh://root@manager:2222;" in done.err
    assert ssh.known_hosts.read_text() == ""


@pytest.mark.parametrize(
    ("remote", "message"),
    [
        (None, "swarmpy is not installed there"),
        ("echo 'unknown command' >&2; exit 1", "needs swarmpy on that machine"),
        ("echo swarmpy ssh-relay 2; cat", "another version of the ssh relay protocol"),
    ],
)
def test_a_missing_or_different_swarmpy_is_named(
    ssh: Ssh, swarmpy: Run, remote: str | None, message: str
) -> None:
    program = ssh.folder / "manager/bin/swarmpy"
    write_script(program, remote or "exec not-installed")
    done = swarmpy("-H", "ssh://manager", "node", "ls")
    assert (done.code, message in done.err) == (1, True), done.err


def test_a_stopped_daemon_is_named_and_none_is_started_here(ssh: Ssh, swarmpy: Run, tmp_path: Path) -> None:
    host = f"ssh://manager{tmp_path}/none.sock"
    done = swarmpy("-H", host, "init")
    assert done.code == 1
    assert done.err.startswith(f"logged in to manager, but no swarmpy daemon is listening at {tmp_path}/none")
    client = Client(host)
    for _ in range(2):
        with pytest.raises(DaemonUnreachableError):
            client.call("POST", "/swarm/leave")


def test_a_denied_socket_names_the_group_to_join(ssh: Ssh, swarmpy: Run, daemon: FakeDaemon) -> None:
    path = daemon.host.removeprefix("unix://")
    os.chown(path, 1000, 999)
    os.chmod(path, 0o660)
    unprivileged = SWARMPY.replace("exec", "exec setpriv --bounding-set -dac_override --inh-caps -all")
    write_script(ssh.folder / "manager/bin/swarmpy", unprivileged)
    done = swarmpy("-H", address(daemon), "node", "ls")
    assert done.code == 1
    assert f"has no permission to use {path}" in done.err
    assert "sudo usermod -aG docker root" in done.err


def test_doctor_examines_the_remote_machine(ssh: Ssh, swarmpy: Run, tmp_path: Path) -> None:
    done = swarmpy("-H", f"ssh://manager{tmp_path}/none.sock", "doctor", "--format", "json")
    findings = {finding["check"]: finding["message"] for finding in json.loads(done.out)["findings"]}
    assert done.code == 1
    assert f"unix://{tmp_path}/none.sock" in findings["daemon"]
    assert ssh.logins("manager") == 1


def test_local_commands_refuse_a_remote_address(ssh: Ssh, swarmpy: Run) -> None:
    for words in (
        ["install", "--dry-run"],
        ["uninstall", "--dry-run"],
        ["daemon", "--help"],
        ["lab", "--help"],
    ):
        done = swarmpy("-H", "ssh://manager", *words)
        assert (done.code, done.out, "og in" in done.err) == (1, "", True), done.err
    assert ssh.logins("manager") == 0


def test_completion_lists_remote_objects(ssh: Ssh, swarmpy: Run, daemon: FakeDaemon) -> None:
    words = ("node", "inspect", "")
    assert swarmpy("__complete", "-H", address(daemon), *words).out == swarmpy("__complete", *words).out != ""


def test_the_cli_imports_without_linux_only_names() -> None:
    program = """
import importlib, os, pkgutil, select, signal, socket, sys, time, urllib.request
linux_only = {
    os: "memfd_create pidfd_open pipe2 splice eventfd setns unshare sched_getaffinity getxattr fdatasync "
        "posix_fallocate waitid O_PATH O_TMPFILE O_DIRECT O_NOATIME MFD_CLOEXEC",
    socket: "AF_NETLINK AF_PACKET SO_PEERCRED SO_MARK SOCK_CLOEXEC SOCK_NONBLOCK TCP_KEEPIDLE TCP_USER_TIMEOUT",
    select: "epoll POLLRDHUP", signal: "pidfd_send_signal SIGPWR SIGRTMIN", time: "CLOCK_BOOTTIME",
}
for module, names in linux_only.items():
    for name in names.split():
        vars(module).pop(name, None)
import swarmpy.cli, swarmpy.compose
for package in (swarmpy.cli, swarmpy.compose):
    for found in pkgutil.walk_packages(package.__path__, package.__name__ + "."):
        importlib.import_module(found.name)
"""
    subprocess.run([sys.executable, "-c", program], check=True)

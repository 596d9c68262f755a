"""`-H ssh://` and `node add` against real nodes, each with a real ssh server."""

import io
import json
import os
import random
import shutil
import signal
import socket
import subprocess
import sys
import tarfile
import zipfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from swarmpy.host import wheel
from swarmpy.lab import lab as labs
from tests import lab_installs
from tests.cli.ssh.server import Ssh, write_script
from tests.e2e.cluster import Cluster, CommandResult, wait_until
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.ssh]
MANAGER = ("-H", "ssh://root@m1")
SYSTEMCTL = r"""
case "$*" in
"cat docker.service") echo ExecStart=dockerd ;;
"restart swarmpy.service")
    command=$(sed -n 's/^ExecStart=//p' /etc/systemd/system/swarmpy.service)
    setsid sh -c "exec $command" </dev/null >>/var/log/swarmpy/daemon.log 2>&1 &
    until swarmpy info >/dev/null 2>&1; do kill -0 $! || exit; sleep 0.2; done ;;
esac
"""
"""Lab nodes have no systemd. `make test-vagrant` covers it, and the installation of packages."""


def serve_ssh(cluster: Cluster, folder: Path, monkeypatch: pytest.MonkeyPatch) -> Ssh:
    ssh = Ssh(folder / "ssh")
    for name in ("m1", "w1"):
        ssh.add_host(name, enter=labs.node_command(cluster.lab, cluster.lab.node(name), []), setup="")
    monkeypatch.setenv("PATH", ssh.path)
    return ssh


def test_commands_work_over_ssh(cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    ssh = serve_ssh(cluster, tmp_path, monkeypatch)
    listed = cluster.swarmpy("node", "ls", "-q").stdout
    assert cluster.swarmpy(*MANAGER, "node", "ls", "-q", node="w2").stdout == listed
    docker = cluster.docker("-H", "ssh://root@m1/run/swarmpy/swarmpy.sock", "node", "ls", "-q", node="w2")
    assert sorted(docker.stdout.split()) == sorted(listed.split())

    data = random.Random(1).randbytes(5_000_000)
    with tarfile.open(tmp_path / "in.tar", "w") as archive:
        entry = tarfile.TarInfo("data")
        entry.size = len(data)
        archive.addfile(entry, io.BytesIO(data))
    logins = ssh.logins("m1")
    try:
        cluster.swarmpy(*MANAGER, "volume", "import", "--node", "w1", "over-ssh", str(tmp_path / "in.tar"))
        cluster.swarmpy(*MANAGER, "volume", "export", "--node", "w1", "over-ssh", str(tmp_path / "out.tar"))
    finally:
        cluster.engine("volume", "rm", "over-ssh", node="w1", check=False)
    with tarfile.open(tmp_path / "out.tar") as archive:
        assert archive.extractfile("./data").read() == data

    before = cluster.nodes()["w1"]["ID"]
    again = cluster.swarmpy(*MANAGER, "node", "add", "--role", "manager", "ssh://root@w1")
    assert "nothing is installed" in again.stdout
    assert again.stdout.endswith(f"Node w1 ({before}) is Ready as a worker.\n")
    assert 'w1 keeps the role "worker"' in again.stderr
    assert (ssh.logins("m1") - logins, ssh.logins("w1")) == (3, 1)
    wait_until(lambda: not ssh.processes(), 30, "no ssh process is left")


@contextmanager
def serving(*words: str) -> Iterator[subprocess.Popen[str]]:
    """Run a command over ssh until the end of the block, and then press Ctrl-C."""
    command = [sys.executable, "-m", "swarmpy", *MANAGER, *words]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True, start_new_session=True) as process:
        try:
            yield process
        finally:
            os.killpg(process.pid, signal.SIGINT)


@pytest.mark.full
@pytest.mark.timeout(900)
def test_streams_and_node_add(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, subtests: pytest.Subtests
) -> None:
    with new_lab("add", workers=1) as cluster:
        ssh = serve_ssh(cluster, tmp_path, monkeypatch)
        with subtests.test("streams"):
            check_exec_port_forward_and_dashboard(cluster, ssh)
        cluster.swarmpy("service", "rm", "web")
        check_node_add_installs_and_joins(cluster, ssh, tmp_path)


def check_exec_port_forward_and_dashboard(cluster: Cluster, ssh: Ssh) -> None:
    cluster.create("web", "--constraint", "node.hostname==w1")
    cluster.wait_running("web", 1)
    data = random.Random(1).randbytes(5_000_000)
    command = [sys.executable, "-m", "swarmpy", *MANAGER, "exec", "-i", "web", "sh", "-c", "cat; exit 3"]
    done = subprocess.run(command, input=data, capture_output=True, check=False)
    assert (done.returncode, done.stdout == data) == (3, True), done.stderr

    with serving("port-forward", "web", ":80") as process, ExitStack() as stack:
        port = int(process.stdout.readline().split()[1].rpartition(":")[2])
        held = [stack.enter_context(socket.create_connection(("127.0.0.1", port))) for _ in range(30)]
        for sock in reversed(held):
            sock.sendall(b"GET / HTTP/1.0\r\n\r\n")
            sock.shutdown(socket.SHUT_WR)
            assert b"version=1" in stack.enter_context(sock.makefile("rb")).read()

    service = cluster.swarmpy("service", "inspect", "--format", "{{.ID}}", "web").stdout.strip()
    with serving("dashboard") as process:
        url = urlsplit(next(line for line in process.stdout if "#token=" in line).strip())
        with closing(HTTPConnection(url.netloc)) as connection:
            token = url.fragment.removeprefix("token=")
            connection.request(
                "GET", f"/api/services/{service}", headers={"Authorization": f"Bearer {token}"}
            )
            response = connection.getresponse()
            assert (response.status, b"web" in response.read()) == (200, True)
    assert ssh.logins("m1") == 3
    wait_until(lambda: not ssh.processes(), 30, "no ssh process is left")


def make_bare(cluster: Cluster, ssh: Ssh, folder: Path) -> None:
    """Take swarmpy off w1, and give it a private /opt and /usr/local/bin, and the packages to install."""
    (ssh.folder / "w1/bin/swarmpy").unlink()
    cluster.kill("w1", "daemon")
    write_script(folder / "bin/systemctl", SYSTEMCTL)
    write_script(folder / "bin/modprobe", "true")
    write_script(folder / "bin/apt-get", "echo 'a lab node shares /usr with its host' >&2; false")
    shutil.copy(shutil.which("docker"), folder / "bin")
    (folder / "opt").mkdir()
    lab_installs.fetch(folder)
    config = f"[global]\nno-index = true\nfind-links = {folder}/wheels\n[install]\ncompile = false\n"
    (folder / "pip.conf").write_text(config)
    script = (
        f"{lab_installs.mount_opt(folder / 'opt')}; mount --bind {folder}/bin /usr/local/bin; mkdir -p /run/systemd/system; "
        f"rm -f /etc/pip.conf; cp {folder}/pip.conf /etc/pip.conf"
    )
    cluster.exec_on("w1", "sh", "-ec", script)


def run_installed(site: Path, *words: str) -> tuple[CommandResult, set[bytes]]:
    """Run the swarmpy in `site`, and collect the command lines of all processes meanwhile."""
    command, seen = [sys.executable, "-E", "-S", "-m", "swarmpy", *MANAGER, *words], set()
    with subprocess.Popen(
        command, cwd=site, text=True, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT
    ) as process:  # fmt: skip
        while True:
            for path in Path("/proc").glob("[0-9]*/cmdline"):
                with suppress(OSError):
                    seen.add(path.read_bytes())
            with suppress(subprocess.TimeoutExpired):
                output = process.communicate(timeout=0.02)[0]
                print(output)
                return subprocess.CompletedProcess(command, process.returncode, output), seen


def check_node_add_installs_and_joins(cluster: Cluster, ssh: Ssh, tmp_path: Path) -> None:
    site = tmp_path / "site"
    zipfile.ZipFile(io.BytesIO(wheel.build_wheel())).extractall(site)  # a swarmpy without a checkout
    cluster.swarmpy("leave", node="w1")
    cluster.swarmpy("node", "rm", "--force", "w1")

    cluster.swarmpy("init", "--advertise-addr", cluster.lab.node("w1").address, node="w1")
    other = cluster.nodes("w1")["w1"]["ID"]
    refused, _ = run_installed(site, "node", "add", "ssh://w1", "ssh://m1")
    assert refused.returncode == 1
    assert "cannot add w1: it is part of another cluster" in refused.stdout
    assert "is Ready as a manager" in refused.stdout, "the other machines are still tried"
    assert cluster.nodes("w1")["w1"]["ID"] == other
    cluster.swarmpy("leave", "--force", node="w1")

    make_bare(cluster, ssh, tmp_path / "machine")
    channel = f"--python-channel={tmp_path}/machine/conda"
    added, seen = run_installed(
        site, "node", "add", channel, "--label", "zone=a", "--availability", "pause", "ssh://w1"
    )
    assert added.returncode == 0
    assert "w1: Installing swarmpy in /opt/swarmpy/releases/" in added.stdout
    [node] = json.loads(cluster.swarmpy("node", "inspect", "w1").stdout)
    assert node["Status"]["State"] == "ready"
    assert node["Spec"] == {"Labels": {"zone": "a"}, "Role": "worker", "Availability": "pause"}
    secret = cluster.swarmpy("join-token", "-q", "worker").stdout.strip().rpartition("-")[2]
    assert [line for line in seen if b"join\0--token-file" in line]
    assert not [line for line in (*seen, added.stdout.encode()) if secret.encode() in line]

    cluster.swarmpy("leave", node="w1")
    cluster.swarmpy("node", "rm", "--force", "w1")
    failed, _ = run_installed(site, "node", "add", "--advertise-addr", "nosuch0", "ssh://w1")
    assert (failed.returncode, "joining failed" in failed.stdout) == (1, True)
    promoted, _ = run_installed(site, "node", "add", "--role", "manager", "--label", "zone=b", "ssh://w1")
    assert "is running already" in promoted.stdout
    [node] = json.loads(cluster.swarmpy("node", "inspect", "w1").stdout)
    assert node["Spec"] == {"Labels": {"zone": "b"}, "Role": "manager", "Availability": "active"}
    assert cluster.nodes()["w1"]["ManagerStatus"] in ("Reachable", "Leader")

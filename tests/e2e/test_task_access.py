"""`exec`, `cp` and `port-forward` from a manager to a task on a worker, with both CLIs."""

import io
import json
import os
import signal
import socket
import tarfile
import termios
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.task_commands import SERVICE, Shell

pytestmark = [pytest.mark.lab, pytest.mark.usefixtures("patience_with_nodes")]

CLIS = ("swarmpy", "docker")


@pytest.fixture
def shell(cluster: Cluster) -> Shell:
    return Shell(cluster)


def tree(root: Path) -> dict[str, object]:
    def describe(path: Path) -> object:
        if path.is_symlink():
            return os.readlink(path)
        return path.stat().st_mode, path.read_bytes() if path.is_file() else None

    return {str(path.relative_to(root)): describe(path) for path in root.rglob("*")}


def test_exec_cp_and_port_forward(shell: Shell, tmp_path: Path) -> None:
    data = os.urandom(3 << 20)
    for cli, reference in (("swarmpy", f"{SERVICE}.1"), ("docker", shell.name)):
        flags = ["-i", "-u", "nobody", "-w", "/tmp", "-e", "WORD=hunter2"]
        script = 'cat; echo "$(whoami) $PWD $WORD" >&2; exit 7'
        result = shell.run(cli, "exec", *flags, reference, "sh", "-c", script, stdin=data)
        assert (result.returncode, result.stderr) == (7, b"nobody /tmp hunter2\n")
        assert result.stdout == data

    (tmp_path / "in").write_bytes(data)
    shell.out("swarmpy", "cp", tmp_path / "in", f"{SERVICE}:/tmp/file")
    shell.out("swarmpy", "cp", f"{SERVICE}:/tmp/file", tmp_path / "out")
    assert (tmp_path / "out").read_bytes() == data

    with shell.forwarding(80) as (_, (port,)):
        for _ in range(2):
            assert b"version=1" in shell.exchange(port, b"GET / HTTP/1.0\r\n\r\n")

    assert b"httpd" in shell.out("docker", "top", shell.name)
    shell.script("echo logged >/proc/1/fd/1")
    wait_until(lambda: b"logged\n" in shell.out("docker", "logs", shell.name), 30, "the line is logged")

    lines = [shell.logged(f"task {action} started") for action in ("exec", "copy", "port-forward")]
    assert list(map(len, lines)) == [3, 2, 1]
    assert all("caller_uid=" in line and "hunter2" not in line for group in lines for line in group)


@pytest.mark.full
def test_dockers_other_container_commands_work_or_name_the_node(shell: Shell, tmp_path: Path) -> None:
    cluster, name = shell.cluster, shell.name
    shell.script("touch /made; echo out >/proc/1/fd/1; echo err >/proc/1/fd/2")
    with shell.started("docker", "logs", "-f", name) as following:
        shell.expect(following.stderr.fileno(), b"err\n")
        shell.script("echo later >/proc/1/fd/1")
        shell.expect(following.stdout.fileno(), b"later\n")
    for words in (
        ["logs", name], ["logs", "-t", "--tail", "1", name], ["logs", "--since", "2999-01-01", name],
        ["top", name, "-o", "pid,comm"], ["top", name, "--nonsense"], ["port", name],
        ["stats", "--no-stream", "--format", "{{.Name}} {{.ID}}", name],
    ):  # fmt: skip
        ours, direct = (
            cluster.docker(*words, node="m2", check=False),
            cluster.engine(*words, node="w1", check=False),
        )
        assert (ours.returncode, ours.stdout, ours.stderr) == (
            direct.returncode,
            direct.stdout,
            direct.stderr,
        )
    assert b"A /made\n" in shell.out("docker", "diff", shell.task)
    shell.out("docker", "export", "-o", tmp_path / "root.tar", name)
    with tarfile.open(tmp_path / "root.tar") as archive:
        assert "made" in archive.getnames()
    assert len(shell.logged("task copy started")) == 1

    before = cluster.containers(SERVICE, "w1")
    for words in (
        *([verb, name] for verb in ("start", "stop", "restart", "kill", "pause", "unpause", "wait", "commit")),
        ["rm", name], ["rm", "-f", name], ["rename", name, "other"], ["update", "--cpus", "1", name],
        ["attach", "--no-stdin", name], ["start", "-a", name],
    ):  # fmt: skip
        result = shell.run("docker", *words)
        assert (result.returncode != 0, b"is on node w1" in result.stderr) == (True, True), result
    assert cluster.containers(SERVICE, "w1") == before
    cluster.docker("kill", name, node="w1")


@pytest.mark.full
def test_exec_in_a_terminal(shell: Shell) -> None:
    for cli in CLIS:
        with shell.in_terminal(cli, "exec", "-it", shell.name, "sh") as (process, terminal):
            shell.expect(terminal, b"30 100", typing=b"stty size\n")
            termios.tcsetwinsize(terminal, (41, 132))
            shell.expect(terminal, b"41 132", typing=b"stty size\n")
            os.write(terminal, b"sh -c 'echo $((6 * 7))nd; exec sleep 1000'\n")
            shell.expect(terminal, b"42nd")
            os.write(terminal, b"\x03")  # it interrupts the remote command, not the CLI
            shell.expect(terminal, b"alive2", typing=b"echo alive$((1 + 1))\n")
            os.write(terminal, b"exit 5\n")
            assert process.wait(shell.timeout) == 5
    with shell.in_terminal("swarmpy", "exec", "-it", SERVICE, "sh") as (process, terminal):
        wait_until(lambda: not termios.tcgetattr(terminal)[3] & termios.ICANON, 30, "the terminal is raw")
        process.terminate()
        assert process.wait(shell.timeout) == 128 + signal.SIGTERM


@pytest.mark.full
def test_exec_references_and_failures(shell: Shell) -> None:
    cluster = shell.cluster
    (container,) = cluster.container_ids(SERVICE, "w1")
    with shell.started("swarmpy", "exec", "-i", f"{SERVICE}.w1", "cat") as idle:
        for reference in (container, container[:12], shell.task):
            assert shell.out("docker", "exec", reference, "hostname").decode().strip() == container[:12]
        assert shell.out("docker", "inspect", "-f", "{{.ID}} {{.Status.State}}", shell.task).split() == [
            shell.task.encode(), b"running",
        ]  # fmt: skip
        assert json.loads(shell.out("docker", "inspect", shell.name))[0]["Id"] == container
        shell.out("docker", "exec", "-d", shell.name, "touch", "/tmp/detached")
        wait_until(lambda: "detached" in shell.script("ls /tmp"), 30, "the detached command has run")
        for command in ("missing", "/tmp/detached"):
            direct = cluster.engine("exec", container, command, node="w1", check=False).returncode
            assert shell.run("swarmpy", "exec", SERVICE, command).returncode == direct in (126, 127)
        assert shell.out("swarmpy", "exec", "-i", SERVICE, "head", "-c3", stdin=b"y" * (8 << 20)) == b"yyy"
        assert f"service ps {SERVICE}" in shell.error("swarmpy", "exec", f"{SERVICE}.2", "true")
        assert "not a TTY" in shell.error("swarmpy", "exec", "-it", SERVICE, "sh")
        assert "No such container" in shell.error("docker", "exec", "0" * 64, "true")
        assert cluster.docker("exec", shell.name, "true", node="w2", check=False).returncode == 1

        local = ["run", "-d", "--name", shell.name, "--hostname", "local", "registry:5000/sleeper:latest"]
        cluster.engine(*local, node="m2")
        try:
            assert shell.script("hostname") == "local\n"
        finally:
            cluster.engine("rm", "-f", shell.name, node="m2")
        assert idle.communicate(b"still open", shell.timeout) == (b"still open", b"")


@pytest.mark.full
def test_cp_follows_dockers_rules(shell: Shell, tmp_path: Path) -> None:
    source = tmp_path / "src"
    (source / "sub").mkdir(parents=True)
    (source / "file").write_text("one")
    (source / "sub" / "program").write_text("two")
    (source / "sub" / "program").chmod(0o750)
    (source / "hard").hardlink_to(source / "file")
    (source / "link").symlink_to("file")
    (source / "absolute").symlink_to("/etc/passwd")
    cases = [
        ("", "new"), ("", "dir"), ("/.", "dir"), ("/sub/", "other/"), ("/file", "dir/sub"), ("/link", "link"),
        ("/file", "renamed"), ("/sub/program", "renamed"), ("/link", "followed", "-L"),
        ("/file", "missing/"), ("", "renamed"), ("/nothing", "x"), ("/file", "missing/x"),
    ]  # fmt: skip
    shell.script("mkdir -p /docker/dir /swarmpy/dir")
    shell.out("docker", "cp", source, f"{shell.name}:/src")

    def copy_all(cli: str) -> list[int]:
        (tmp_path / cli / "dir").mkdir(parents=True)
        return [
            shell.run(cli, "cp", *flags, *paths).returncode
            for origin, target, *flags in cases
            for paths in (
                (f"{source}{origin}", f"{shell.name}:/{cli}/{target}"),
                (f"{shell.name}:/src{origin}", f"{tmp_path}/{cli}/{target}"),
            )
        ]

    with ThreadPoolExecutor() as pool:
        ours, dockers = pool.map(copy_all, CLIS)
    assert ours == dockers == [0] * 18 + [1] * 8
    assert tree(tmp_path / "swarmpy") == tree(tmp_path / "docker")
    listing = "cd /{}; find . | sort | xargs stat -c '%N %a %u %s %h'"
    assert shell.script(listing.format("swarmpy")) == shell.script(listing.format("docker"))

    archive = shell.out("swarmpy", "cp", f"{SERVICE}:/src/sub", "-")
    with tarfile.open(fileobj=io.BytesIO(archive)) as opened:
        assert opened.getnames() == ["sub", "sub/program"]
    shell.out("swarmpy", "cp", "-", f"{SERVICE}:/tmp", stdin=archive)
    assert shell.script("cat /tmp/sub/program") == "two"
    with shell.in_terminal("swarmpy", "cp", f"{SERVICE}:/", tmp_path / "root") as (process, terminal):
        shell.expect(terminal, b"Copied ")
        assert process.wait(shell.timeout) == 0
    assert (tmp_path / "root/src/file").read_text() == "one"


@pytest.mark.full
def test_port_forward_reaches_loopback_and_follows_a_replacement(shell: Shell) -> None:
    shell.out("docker", "exec", "-d", shell.name, "httpd", "-f", "-p", "127.0.0.1:81", "-h", "/www")
    shell.out("docker", "exec", "-d", shell.name, "nc", "-l", "-p", "82", "-e", "wc", "-c")
    wait_until(lambda: shell.script("netstat -ltn").count("LISTEN") == 3, 30, "the servers listen")
    get = b"GET / HTTP/1.0\r\n\r\n"
    with shell.forwarding(80, 81, 82, 83) as (process, (web, loopback, counter, closed)):
        assert shell.exchange(counter, bytes(5 << 20)).strip() == str(5 << 20).encode()
        held = [socket.create_connection(("127.0.0.1", loopback), shell.timeout) for _ in range(80)]
        for sock in held:
            sock.sendall(get[:-2])
        for sock in reversed(held):
            with sock, sock.makefile("rb") as file:
                sock.sendall(get[-2:])
                assert b"client=127.0.0.1" in file.read()
        with socket.create_connection(("127.0.0.1", closed), shell.timeout) as sock:
            shell.expect(process.stderr.fileno(), b"port 83 of the task: connection refused")
            with pytest.raises(ConnectionResetError):
                sock.recv(1)
        assert "already in use" in shell.error("swarmpy", "port-forward", SERVICE, f"{web}:80")

        move = ["--constraint-rm", "node.hostname==w1", "--constraint-add", "node.hostname==w2"]
        shell.cluster.swarmpy("service", "update", "-d", *move, "--env-add", "VERSION=next", SERVICE)
        wait_until(
            lambda: [row["Node"] for row in shell.cluster.tasks(SERVICE)] == ["w2"], 45, "it has moved"
        )
        assert b"version=next" in shell.exchange(web, get)
        shell.expect(process.stderr.fileno(), b"Now forwarding to")


@pytest.mark.full
@pytest.mark.destructive
def test_losing_the_node_is_an_error(shell: Shell) -> None:
    command = ("exec", shell.name, "sh", "-c", "echo started; sleep 1000")
    shell.cluster.create("other", "--constraint", "node.hostname==w2")
    shell.cluster.wait_running("other", 1)
    shell.script("dd if=/dev/zero of=/big bs=1M count=64")
    with ExitStack() as stack:
        sessions = [stack.enter_context(shell.started(cli, *command)) for cli in CLIS]
        for process in sessions:
            shell.expect(process.stdout.fileno(), b"started")
        shell.script("echo logged >/proc/1/fd/1")
        logs = stack.enter_context(shell.started("docker", "logs", "-f", shell.name))
        shell.expect(logs.stdout.fileno(), b"logged")
        # The copy comes last, because the Engine locks the container until its archive has been read.
        copy = stack.enter_context(shell.started("swarmpy", "cp", f"{SERVICE}:/big", "-"))
        shell.expect(copy.stdout.fileno(), b"big")
        shell.cluster.kill("w1", "daemon")
        for process in (*sessions, copy):
            _, errors = process.communicate(timeout=shell.timeout)
            assert process.returncode == 1
            assert (b"incomplete" if process is copy else b"lost the connection to node w1") in errors
        assert logs.wait(shell.timeout) == 1

    def has_partial_stats() -> bool:
        result = shell.cluster.swarmpy("stats", "--no-stream", "--format", "{{.Node}}")
        return result.stdout == "w2\n" and "some tasks are not shown: node w1" in result.stderr

    wait_until(has_partial_stats, 30, "w2 is shown and w1 is named")


@pytest.mark.full
def test_cp_from_a_stopped_task_that_had_a_secret(shell: Shell, tmp_path: Path) -> None:
    result = shell.run("swarmpy", "exec", SERVICE, "missing-command")
    assert (result.returncode in (126, 127), result.stdout) == (True, b"")
    assert b"missing-command" in result.stderr
    assert shell.out("swarmpy", "exec", SERVICE, "printf", r"OCI runtime exec failed\r\n").endswith(b"\r\n")

    cluster = shell.cluster
    shell.out("swarmpy", "secret", "create", "key", "-", stdin=b"hunter2")
    api = "type=bind,src=/var/run/docker.sock,dst=/var/run/docker.sock"
    flags = ("--secret", "key", "--mount", api, "--constraint", "node.hostname==w1")
    cluster.create("ended", *flags, "--restart-condition", "none", command=("sh", "-c", "echo core >/dump"))

    def states() -> list[str]:
        return cluster.swarmpy("service", "ps", "--format", "{{.CurrentState}}", "ended").stdout.split()

    def has_no_files() -> bool:
        return task not in cluster.exec_on("w1", "find", "/run/swarmpy-tasks").stdout

    wait_until(lambda: "Complete" in states(), 90, "the task ends")
    task = cluster.swarmpy("service", "ps", "-q", "--no-trunc", "ended").stdout.strip()
    wait_until(has_no_files, 30, "its secret is deleted")
    for cli in CLIS:
        shell.out(cli, "cp", f"{task}:/dump", tmp_path / cli)
        assert (tmp_path / cli).read_text() == "core\n"
    shell.out("swarmpy", "cp", f"{task}:/run/secrets/key", tmp_path)
    assert (tmp_path / "key").read_bytes() == b""
    wait_until(has_no_files, 30, "the placeholders are deleted")
    assert shell.out("swarmpy", "stats", "--no-stream", "--format", "{{.Name}}", f"{SERVICE}.1").split() == [
        f"{SERVICE}.1".encode()
    ]

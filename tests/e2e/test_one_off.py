"""`swarmpy run` from a manager, with its tasks on a worker."""

import os
import signal

import pytest

from swarmpy.lab import nodes
from swarmpy.model.labels import ONE_OFF_LABEL
from tests.e2e.cluster import WEB_2, Cluster, wait_until
from tests.e2e.task_commands import Shell

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.usefixtures("patience_with_nodes")]

ON_WORKER = ("--constraint", "node.hostname==w1", "--stop-grace-period", "1s")
CONSOLE = ("sh", "-c", "trap 'exit 9' USR1; echo began; while :; do sleep 1; done")


def test_one_off_commands(cluster: Cluster) -> None:
    shell = Shell(cluster)
    cluster.swarmpy("network", "create", "-d", "overlay", "back")
    cluster.swarmpy("secret", "create", "pw", "-", stdin="hush")
    settings = ("--network", "back", "--secret", "pw", "-e", "A=1", "-e", "B=2", "--limit-memory", "64m")
    cluster.create("app", *ON_WORKER, *settings)
    cluster.wait_running("app", 1)
    check_settings_and_streams(shell)
    check_console(shell)
    check_repair(shell)
    wait_until(lambda: not containers(cluster), 60, "all one-off containers are removed")
    log = nodes.log_path(cluster.lab, cluster.lab.node("m2"), "daemon").read_text()
    assert "one-off task created: service=app" in log


def containers(cluster: Cluster) -> list[str]:
    return cluster.engine("ps", "-aq", "-f", f"label={ONE_OFF_LABEL}", node="w1").stdout.split()


def check_settings_and_streams(shell: Shell) -> None:
    script = "echo $A $B $(id -u) $(cat /run/secrets/pw); echo oops >&2; exit 7"
    result = shell.run("swarmpy", "run", "-e", "B={{x}}", "-u", "12", "app", "sh", "-c", script)
    assert (result.returncode, result.stdout) == (7, b"1 {{x}} 12 hush\n")
    assert b"oops" in result.stderr
    script = "cat /sys/fs/cgroup/memory.max || cat /sys/fs/cgroup/memory/memory.limit_in_bytes"
    assert int(shell.out("swarmpy", "run", "app", "sh", "-c", script)) == 64 << 20
    script = "sleep 2; hostname -i; nslookup tasks.app; wget -qO- app"
    address, *rest = shell.out("swarmpy", "run", "app", "sh", "-c", script).split()
    assert b"version=1" in rest
    assert address not in rest
    data = os.urandom(5_000_000)
    assert shell.out("swarmpy", "run", "app", "cat", stdin=data) == data
    assert shell.out("swarmpy", "run", "app", "echo", "unread", stdin=data) == b"unread\n"
    assert shell.out("swarmpy", "run", "--interactive=false", "app", "cat", stdin=b"left") == b""
    with shell.started("swarmpy", "run", "app", "cat", stdin=None, preexec_fn=lambda: os.close(0)) as process:
        assert (process.wait(shell.timeout), process.stdout.read()) == (0, b"")
    assert "not found" in shell.error("swarmpy", "run", "app", "nope")
    with shell.in_terminal("swarmpy", "run", "--entrypoint", "sh", "app") as (process, terminal):
        shell.expect(terminal, b"30 100", typing=b"stty size\n")
        os.write(terminal, b"exit 4\n")
        assert process.wait(shell.timeout) == 4


def check_console(shell: Shell) -> None:
    with shell.started("swarmpy", "run", "app", *CONSOLE) as process:
        shell.expect(process.stdout.fileno(), b"began")
        shell.cluster.swarmpy("service", "update", "--image", WEB_2, "app")
        process.send_signal(signal.SIGUSR1)
        assert process.wait(shell.timeout) == 9


def check_repair(shell: Shell) -> None:
    cluster = shell.cluster
    command = ("sh", "-c", "test -e /data/v3 && exit 1; sleep 9999")
    cluster.create("db", *ON_WORKER, "--mount", "src=one-off,dst=/data", image="busybox", command=command)
    cluster.wait_running("db", 1)
    refusal = shell.error("swarmpy", "run", "db", "true")
    assert all(advice in refusal for advice in ("swarmpy exec db", "--no-volumes", "--hold"))
    shell.out("swarmpy", "run", "--no-volumes", "db", "test", "!", "-e", "/data")
    shell.out("swarmpy", "run", "--hold", "db", "touch", "/data/v3")
    wait_until(lambda: "non-zero" in cluster.swarmpy("service", "ps", "db").stdout, 60, "db crashes")
    shell.out("swarmpy", "run", "--hold", "db", "rm", "/data/v3")
    cluster.wait_running("db", 1)
    with shell.started("swarmpy", "run", "--hold", "db", *CONSOLE) as process:
        shell.expect(process.stdout.fileno(), b"began")
        assert len(cluster.engine("ps", "-q", "-f", "volume=one-off", node="w1").stdout.split()) == 1
        process.kill()
    cluster.wait_running("db", 1)

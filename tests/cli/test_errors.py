"""Error messages and exit codes, compared with docker's where it has the command."""

import os
import shlex
import signal
import socket
import sys
from pathlib import Path

import pytest

from swarmpy.cli.commands.swarm import start_daemon as starting
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import DEFAULT_HOST, resolve_host, socket_path
from swarmpy.client.errors import without_rpc_prefix
from tests.cli.conftest import ROOT, Run, start
from tests.cli.fake_swarm_daemon import NODE_M, FakeDaemon

INVALID_COMMANDS = """
service ls --bogus
service ls -z
service ls -qz
service ls --quiet=maybe
service ls extra
service ls -f foo
service bogus
service create
service create --name
service create --replicas x img
service create --replicas -1 img
service create --replicas 18446744073709551616 img
service create --limit-memory xx img
service create --limit-cpu x img
service create --limit-cpu 0.0000000001 img
service create --limit-pids x img
service create --mount foo img
service create --mount type=volume img
service create --mount type=bind,source=/a,target=/b,volume-nocopy img
service create --mount type=tmpfs,target=/t,tmpfs-size=x img
service create -p foo img
service create -p 80/foo img
service create -p target=80,mode=x img
service create -p published=80 img
service create -p target=x img
service create -p 80-81:90-92 img
service create -p target=80,bogus=1 img
service create --update-delay 5 img
service create --update-delay x img
service create --update-delay 5y img
service create --update-max-failure-ratio x img
service create --health-interval -5s img
service create --ulimit x img
service create --ulimit foo=1 img
service create --ulimit nofile=5:3 img
service create -e =x img
service create --label = img
service create --dns foo img
service create --host foo img
service create --placement-pref x img
service create --placement-pref a=b img
service create --generic-resource x img
service create --env-file /nope img
service create --mode global --replicas 2 img
service create --max-concurrent 2 img
service create --mode global --replicas-max-per-node 2 img
service create --mode global-job --update-delay 5s img
service create --no-healthcheck --health-cmd x img
service ps
service rm
service scale a
service update
service update --rollback --force web
service update --generic-resource-rm nope web
service update --replicas 3 glob
service update --no-healthcheck --health-cmd x web
service update --mount-add type=tmpfs,target=/t --mount-add type=tmpfs,target=/t web
service rollback web
service logs
service logs --since foo web
service inspect --pretty --format x web
node update
node promote
node ls extra
swarm join
swarm join a b
swarm join --availability foo a:1
swarm init --availability foo
swarm join-token foo
swarm bogus
service create --network nope img
service create --network bridge img
service create --network "" img
service create --network foo=bar img
service create --network name=x,alias img
service create --network alias=b img
service create --network name=x,driver-opt=foo img
service update --network-add nope web
service update --network-rm nope web
service update --network-add back9 --network-add back9 web
network create
network create a b
network create --subnet
network create --label =x y
network create --ipv6=x y
network create --gateway 10.1.0.1 x
network create --ip-range 10.1.0.0/25 x
network create --subnet 10.1.0.0/24 --subnet 10.1.0.0/25 x
network create --subnet 10.1.0.0/25,10.1.0.0/24 x
network create --subnet 10.1.0.0/24 --ip-range foo x
network create --subnet 10.1.0.0/24 --gateway foo x
network create --subnet 10.1.0.0/24 --gateway 10.2.0.1 x
network create --subnet 10.1.0.0/24,10.2.0.0/24 --gateway 10.1.0.1,10.1.0.2 x
network create --subnet 10.1.0.0/24,10.2.0.0/24 --ip-range 10.1.0.0/25,10.1.0.128/25 x
network create --subnet 10.1.0.0/24 --ip-range 10.2.0.0/25 x
network create --subnet 10.1.0.0/24 --aux-address a=10.2.0.1 x
network create --subnet 10.1.0.0/24 --aux-address a=foo x
network create --aux-address a=10.1.0.1 x
network inspect
network ls extra
network ls --filter foo
network connect back9
network connect nope c
network disconnect nope
network bogus
""".strip().splitlines()


def _as_swarmpy(text: str) -> str:
    text = text.replace("flag: Invalid", "flag: invalid")  # Debian's build capitalizes the errors about ports
    text = without_rpc_prefix(text)
    return text.replace("See 'docker", "Run 'docker").replace("docker", "swarmpy")


@pytest.mark.parametrize("line", INVALID_COMMANDS)
def test_errors_match_docker(line: str, daemon: FakeDaemon, swarmpy: Run, docker: Run) -> None:
    daemon.cluster.create(
        {"Name": "web", "TaskTemplate": {"ContainerSpec": {}}, "Mode": {"Replicated": {"Replicas": 1}}}
    )
    daemon.cluster.create({"Name": "glob", "TaskTemplate": {"ContainerSpec": {}}, "Mode": {"Global": {}}})
    theirs, ours = docker(*shlex.split(line)), swarmpy(*shlex.split(line))
    assert (ours.code, ours.out) == (theirs.code, theirs.out)
    assert ours.err.replace("See '", "Run '") == _as_swarmpy(theirs.err)
    assert ours.code != 0


UNSUPPORTED_COMMANDS = """
service create --credential-spec file://x img
secret create --driver vault s -
swarm ca --rotate --external-ca protocol=cfssl,url=https://ca.example
swarm init --external-ca protocol=cfssl,url=https://x
""".strip().splitlines()


@pytest.mark.parametrize("line", UNSUPPORTED_COMMANDS)
def test_unsupported_features_are_rejected(line: str, daemon: FakeDaemon, swarmpy: Run) -> None:
    done = swarmpy(*shlex.split(line))
    assert done.code == 125
    assert "not supported by this version of swarmpy" in done.err
    assert not daemon.cluster.requests


def test_log_opt_requires_log_driver(daemon: FakeDaemon, swarmpy: Run) -> None:
    done = swarmpy("service", "create", "--log-opt", "a=b", "img")
    assert (done.code, done.err) == (1, "--log-opt requires --log-driver\n")


@pytest.mark.parametrize("template", ["{{.ID", "{{.Nope}}", "{{foo .ID}}", "{{}}", "{{if .ID}}", "{{end}}", "{{.ID .Name}}",
                                      "{{&}}", "{{json}}", "{{(.ID}}", r'{{"\q"}}', r'{{"\ud800"}}',
                                      r'{{"\U00110000"}}', r'{{"\x1"}}', "{{range .ID}}{{end}}", "{{().ID}}",
                                      "{{$x}}", "{{$x := }}", "{{if $a, $b := .ID}}{{end}}", "{{eq .ID}}",
                                      "{{eq .ID 5}}", '{{printf "%d" .ID}}', '{{printf "%s"}}', '{{printf "a" 1}}',
                                      '{{split .ID ""}}', "{{with .ID}}"])  # fmt: skip
def test_bad_templates(template: str, daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.cluster.create({"Name": "web", "TaskTemplate": {}})
    done = swarmpy("service", "ls", "--format", template)
    assert done.code == 64
    assert done.err.startswith("template parsing error: ")


@pytest.mark.parametrize(
    "field", ["Nope", "Spec.Nope", "Spec.Replicas", "Spec.TaskTemplate.ContainerSpec.Envs"]
)
def test_misspelled_template_field_fails_like_docker(
    field: str, daemon: FakeDaemon, swarmpy: Run, docker: Run
) -> None:
    """An empty field must not fail, or no template could handle services both with and without it."""
    daemon.cluster.create({"Name": "web", "TaskTemplate": {"ContainerSpec": {}}})
    for run, code in ((docker, 1), (swarmpy, 64)):
        done = run("service", "inspect", "-f", f"{{{{.{field}}}}}", "web")
        assert (done.code, done.out.strip()) == (code, "")
        assert f"can't evaluate field {field.rpartition('.')[2]}" in done.err
    empty = "{{.UpdateStatus.State}} {{.Spec.TaskTemplate.ContainerSpec.Env}}"
    assert swarmpy("service", "inspect", "-f", empty, "web").out == "<no value> <no value>\n"


def test_no_daemon(swarmpy: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    gone = f"unix://{tmp_path}/gone.sock"
    message = (f"Cannot connect to the swarmpy daemon at {gone}. Is it running? "
                "Start it with systemctl start swarmpy, or `swarmpy daemon` as root.\n")  # fmt: skip
    for words in (("-H", gone, "node", "ls"), (f"--host={gone}", "service", "ls"), ("-H", gone, "leave")):
        done = swarmpy(*words)
        assert (done.code, done.err) == (1, message)
    monkeypatch.setenv("SWARMPY_HOST", gone)
    assert swarmpy("info").err == message
    dead = socket.socket(socket.AF_UNIX)
    dead.bind(str(tmp_path / "gone.sock"))
    dead.close()
    assert swarmpy("info").err == message


def test_unknown_address_schemes(swarmpy: Run) -> None:
    for host in ("http://127.0.0.1:2376", "unix://", "10.0.0.1:2375"):
        done = swarmpy("-H", host, "node", "ls")
        assert done.code == 1
        assert "invalid daemon address" in done.err
    assert socket_path("/run/x.sock") == "/run/x.sock"


def test_daemon_address_resolution(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("SWARMPY_HOST", raising=False)
    assert resolve_host("") == DEFAULT_HOST == "unix:///run/swarmpy/swarmpy.sock"
    monkeypatch.setenv("SWARMPY_HOST", "unix:///a")
    assert resolve_host("") == "unix:///a"
    assert resolve_host("unix:///b") == "unix:///b"


def test_foreign_server_on_socket(swarmpy: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    import threading

    server = socket.socket(socket.AF_UNIX)
    server.bind(str(tmp_path / "odd.sock"))
    server.listen()

    def answer() -> None:
        connection, _ = server.accept()
        with connection:
            connection.recv(65536)
            connection.sendall(b"SSH-2.0-odd\r\n")

    thread = threading.Thread(target=answer)
    thread.start()
    done = swarmpy("-H", f"unix://{tmp_path}/odd.sock", "node", "ls")
    thread.join(10)
    server.close()
    assert done.code == 1
    assert done.err.startswith("lost the connection to the daemon at ")
    assert " during GET /nodes: " in done.err


INIT = f"""Swarm initialized: current node ({NODE_M}) is now a manager.

To add a worker to this swarm, run the following command:

    swarmpy join --token SWMTKN-1-aaa-worker 10.0.0.1:2377

To add a manager to this swarm, run 'swarmpy join-token manager' and follow the instructions.
"""


@pytest.mark.parametrize("words", [("init",), ("swarm", "init")])
def test_init_join_token_leave(words: tuple[str, ...], daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.cluster.active = False
    done = swarmpy(
        *words, "--advertise-addr", "10.0.0.1", "--task-history-limit", "0", "--cert-expiry", "48h"
    )
    assert (done.code, done.out) == (0, INIT)
    assert daemon.sent("POST", "/swarm/init")[0]["body"] == {
        "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.0.0.1", "DataPathAddr": "", "DataPathPort": 0,
        "DefaultAddrPool": [], "SubnetSize": 24, "ForceNewCluster": False, "AutoLockManagers": False,
        "Availability": "", "Spec": {"Orchestration": {"TaskHistoryRetentionLimit": 0},
                                     "CAConfig": {"NodeCertExpiry": 48 * 3600 * 10**9}}}  # fmt: skip
    again = swarmpy(*words)
    assert (again.code, again.err) == (
        1,
        "Error response from daemon: This node is already part of a swarm.\n",
    )
    token = swarmpy("join-token", "-q", "manager")
    assert token.out == "SWMTKN-1-aaa-manager\n"
    assert swarmpy("join-token", "--rotate", "worker").out == (
        "Successfully rotated worker join token.\n\nTo add a worker to this swarm, run the following command:\n\n"
        "    swarmpy join --token SWMTKN-1-aaa-worker2 10.0.0.1:2377\n\n"
    )
    assert swarmpy("leave").code == 1
    assert swarmpy("leave", "-f").out == "Node left the swarm.\n"
    assert "Swarm: inactive" in swarmpy("info").out


def test_init_request_matches_docker(daemon: FakeDaemon, swarmpy: Run, docker: Run) -> None:
    words = ("--advertise-addr", "eth0", "--listen-addr", "10.0.0.1", "--availability", "drain", "--autolock",
             "--default-addr-pool", "10.1.0.0/16", "--default-addr-pool", "10.2.0.0/16,10.3.0.0/16",
             "--default-addr-pool-mask-length", "26", "--data-path-port", "5000", "--snapshot-interval", "5",
             "--max-snapshots", "0", "--dispatcher-heartbeat", "2s")  # fmt: skip
    bodies = []
    for run in (docker, swarmpy):
        daemon.cluster.active = False
        assert run("swarm", "init", *words).code == 0
        bodies.append(daemon.sent("POST", "/swarm/init")[-1]["body"])
    spec, theirs = bodies[1].pop("Spec"), bodies[0].pop("Spec")
    assert bodies[1] == bodies[0]
    for part, fields in spec.items():
        assert {key: theirs[part][key] for key in fields} == fields


@pytest.mark.parametrize("role", ["worker", "manager"])
def test_join(role: str, daemon: FakeDaemon, swarmpy: Run) -> None:
    daemon.cluster.active = False
    daemon.cluster.role_after_join = role
    refused = swarmpy("join", "--token", "wrong", "10.0.0.9:2377")
    assert refused.code == 1
    assert "A valid join token is necessary" in refused.err
    done = swarmpy("join", "--token", "SWMTKN-1-aaa-worker", "10.0.0.9:2377")
    assert (done.code, done.out) == (0, f"This node joined a swarm as a {role}.\n")
    assert daemon.sent("POST", "/swarm/join")[-1]["body"]["RemoteAddrs"] == ["10.0.0.9:2377"]


FAKE_DAEMON = """
import signal, sys
from pathlib import Path
sys.path.insert(0, {root!r})
from tests.cli.fake_swarm_daemon import FakeDaemon
print("a first line", flush=True)
if {fails}:
    sys.exit("no Engine answers at unix:///nope")
daemon = FakeDaemon(Path(sys.argv[sys.argv.index("--socket") + 1]))
daemon.cluster.active = False
signal.sigwait([signal.SIGTERM])
daemon.close()
"""


def _as_daemon(monkeypatch: pytest.MonkeyPatch, *, fails: bool) -> None:
    script = FAKE_DAEMON.format(root=str(ROOT), fails=fails)
    monkeypatch.setattr(starting, "DAEMON_COMMAND", (sys.executable, "-c", script))


@pytest.mark.root
def test_init_starts_daemon_if_not_running(
    swarmpy: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    host = f"unix://{tmp_path}/new.sock"
    _as_daemon(monkeypatch, fails=False)
    done = swarmpy("-H", host, "init")
    assert (done.code, done.out) == (0, INIT)
    process = int(done.err.split("(process ")[1].split(")")[0])
    try:
        assert done.err == (
            f"Started the swarmpy daemon (process {process}); its log is {tmp_path}/daemon.log. "
            "To start it at boot, run `swarmpy install`\n\nVolumes get hourly snapshots. "
            "Keep the output of 'swarmpy snapshot password' off this machine.\n"
        )
        assert os.getsid(process) == process  # its own session, so it outlives the terminal
        assert swarmpy("-H", host, "node", "ls").code == 0
    finally:
        os.kill(process, signal.SIGTERM)
        os.waitpid(process, 0)


@pytest.mark.root
def test_daemon_exits_during_startup(swarmpy: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _as_daemon(monkeypatch, fails=True)
    done = swarmpy("-H", f"unix://{tmp_path}/new.sock", "join", "--token", "x", "10.0.0.9:2377")
    assert (done.code, done.err) == (
        1, f"the swarmpy daemon for unix://{tmp_path}/new.sock exited with code 1 during startup; "
        f"last line of {tmp_path}/daemon.log: no Engine answers at unix:///nope\n")  # fmt: skip


@pytest.mark.root
def test_daemon_startup_timeout(swarmpy: Run, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(starting, "DAEMON_COMMAND", (sys.executable, "-c", "import signal; signal.pause()"))
    monkeypatch.setattr(starting, "STARTUP_TIMEOUT", 0.2)
    done = swarmpy("-H", f"unix://{tmp_path}/new.sock", "init")
    assert done.code == 1
    assert "did not respond" in done.err
    assert "it logged nothing" in done.err


def test_only_root_starts_a_daemon(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    with pytest.raises(CommandError, match="only root can start one"):
        starting.start_daemon(f"unix://{tmp_path}/x.sock")


@pytest.mark.parametrize("works", [True, False])
@pytest.mark.root
def test_daemon_is_started_through_systemd(
    works: bool, daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    tool = tmp_path / "systemctl"
    calls = tmp_path / "calls"
    tool.write_text(
        f'#!/bin/sh\necho "$@" >> {calls}\n'
        + ("" if works else "[ $1 = cat ] || { echo refused >&2; exit 5; }\n")
    )
    tool.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(starting, "SYSTEMD_RUN_DIR", str(tmp_path))
    monkeypatch.setattr(starting, "DEFAULT_HOST", daemon.host)
    if works:
        starting.start_daemon(daemon.host)
    else:
        with pytest.raises(CommandError, match=r"systemd could not start swarmpy\.service: refused"):
            starting.start_daemon(daemon.host)
    assert calls.read_text() == "cat swarmpy.service\nstart swarmpy.service\n"


@pytest.mark.parametrize("words", [("node", "ls"), ("init",), ("service", "ls")])
def test_interrupt_prints_no_traceback(words: tuple[str, ...], env: dict[str, str], tmp_path: Path) -> None:
    server = socket.socket(socket.AF_UNIX)
    server.bind(str(tmp_path / "slow.sock"))
    server.listen()
    child = start({**env, "SWARMPY_HOST": f"unix://{tmp_path}/slow.sock"}, *words)
    connection, _ = server.accept()
    connection.recv(65536)  # the command is now waiting for a response
    child.send_signal(signal.SIGINT)
    out, err = child.communicate(timeout=20)
    connection.close()
    server.close()
    assert (child.returncode, out) == (130, "")
    assert "Traceback" not in err


def test_stale_version_reports_daemon_error(daemon: FakeDaemon, swarmpy: Run) -> None:
    done = swarmpy(
        "service", "rollback", "-d", daemon.cluster.create({"Name": "web", "TaskTemplate": {}})["ID"]
    )
    assert done.code == 1
    assert done.err == "Error response from daemon: service does not have a previous spec\n"


@pytest.mark.parametrize("line", ["service inspect {}", "service create --name {} img", "service rm {}",
                                  "service ls --filter name={}", "service ls --format {}", "{}"])  # fmt: skip
def test_non_utf8_arguments_are_rejected(line: str, daemon: FakeDaemon, swarmpy: Run) -> None:
    word = os.fsdecode(b"caf\xe9")
    done = swarmpy(*line.format(word).split())
    assert (done.code, done.out) == (1, "")
    assert (
        done.err
        == 'swarmpy: the argument "'
        + next(item for item in line.split() if "{}" in item).format("caf\\udce9")
        + '" is not valid UTF-8\n'
    )


@pytest.mark.parametrize(
    "words", ["node inspect", "node rm", "service rm", "service inspect", "service logs"]
)
def test_empty_reference_is_rejected(swarmpy: Run, words: str) -> None:
    done = swarmpy(*words.split(), "")
    assert done.code == 1
    assert done.err == "invalid name or ID: value is empty\n"

"""`node add` and `join --token-file`: what is refused before anything changes. See also tests/e2e/test_ssh.py."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.cli.commands.node import add
from swarmpy.cli.commands.swarm import underlay
from tests.cli.conftest import Run
from tests.cli.fake_swarm_daemon import FakeDaemon


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["a.invalid"], "does not begin with ssh://"),
        (["ssh://a.invalid", "ssh://-V"], "invalid ssh address"),
        (["ssh://a.invalid/run/a.sock"], "has no socket path"),
        (["--advertise-addr", "192.0.2.1:2377", "ssh://a.invalid", "ssh://b.invalid"], "several machines"),
        (["--data-path-addr", "2001:db8::1", "ssh://a.invalid", "ssh://b.invalid"], "several machines"),
        (["--role", "boss", "ssh://a.invalid"], "boss"),
        (["--python", "python3", "ssh://a.invalid"], "absolute path"),
        (["--python-channel", "packages", "ssh://a.invalid"], "absolute path"),
        (["--python", "/bin/python3", "--python-channel", "/srv", "ssh://a.invalid"], "choose one"),
    ],
)
def test_bad_arguments_stop_before_any_connection(
    swarmpy: Run, daemon: FakeDaemon, monkeypatch: pytest.MonkeyPatch, words: list[str], message: str
) -> None:
    monkeypatch.setenv("PATH", "")
    done = swarmpy("node", "add", *words)
    assert done.code
    assert message in done.err
    assert daemon.cluster.requests == []


@pytest.mark.parametrize("later", ["up", "down"])
def test_join_fails_if_the_tunnel_stays_down(swarmpy: Run, daemon: FakeDaemon, monkeypatch, later) -> None:
    states, info = iter(["down"]), daemon.cluster.info
    monkeypatch.setattr(underlay, "JOIN_TIMEOUT", 0)

    def with_tunnel():
        joined = daemon.sent("POST", "/swarm/join")
        tunnel = {"SwarmpyTunnel": next(states, later) if joined else "", "SwarmpyTunnelPort": "4500"}
        return {"Swarm": info()["Swarm"] | tunnel}

    monkeypatch.setattr(daemon.cluster, "info", with_tunnel)
    done = swarmpy("join", "--token", daemon.cluster.tokens["Worker"], "192.0.2.1:2377")
    assert (done.code, "allow UDP port 4500" in done.err) == ((1, True) if later == "down" else (0, False))


def test_init_names_the_port_of_a_tunnel(swarmpy: Run, daemon: FakeDaemon) -> None:
    daemon.cluster.active = False
    daemon.underlay = {"Mode": "wireguard", "Port": 51820}
    assert "open 51820/udp" in swarmpy("init").out


def test_init_prints_the_join_command_if_the_server_has_no_underlay(swarmpy: Run, daemon: FakeDaemon) -> None:
    daemon.cluster.active = False
    daemon.underlay = {}
    done = swarmpy("init")
    assert (done.code, "join --token" in done.out) == (0, True)


def test_node_add_passes_on_the_warning_of_a_join(capsys: pytest.CaptureFixture[str]) -> None:
    progress = add._Progress("w1")
    progress.step("Joining")
    progress.output("WARNING: the kernel is too old")
    assert "w1: WARNING: the kernel" in capsys.readouterr().err


def test_join_reads_its_token_from_a_file_or_stdin(swarmpy: Run, daemon: FakeDaemon, tmp_path: Path) -> None:
    token = daemon.cluster.tokens["Worker"]
    (tmp_path / "token").write_text(f" {token}\r\n")
    assert swarmpy("join", "--token-file", str(tmp_path / "token"), "192.0.2.1:2377").code == 0
    command = [sys.executable, "-m", "swarmpy", "join", "--token-file", "-", "192.0.2.1:2377"]
    subprocess.run(command, input=token, text=True, check=True)
    assert [request["body"]["JoinToken"] for request in daemon.sent("POST", "/swarm/join")] == [token] * 2


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        (["--token-file", os.devnull], "holds no token"),
        (["--token-file", "/no/such/file"], "cannot read --token-file"),
        (["--token-file", os.devnull, "--token", "x"], "cannot be used together"),
    ],
)
def test_a_bad_token_file_is_refused(
    swarmpy: Run, daemon: FakeDaemon, flags: list[str], message: str
) -> None:
    done = swarmpy("join", *flags, "192.0.2.1:2377")
    assert (done.code, message in done.err, daemon.cluster.requests) == (1, True, [])

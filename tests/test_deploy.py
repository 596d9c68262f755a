"""The systemd unit and the daemon's checks of its environment. `python -m tests.qemu` tests under real
systemd.
"""

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.adapters.linux.systemd import ReadinessNotifier

ROOT = Path(__file__).resolve().parent.parent
PRIVATE_MOUNT_OPTIONS = {
    "BindPaths", "BindReadOnlyPaths", "DynamicUser", "ExecPaths", "ExtensionDirectories", "ExtensionImages",
    "InaccessiblePaths", "LogNamespace", "MountAPIVFS", "MountFlags", "MountImages", "NoExecPaths", "PrivateDevices",
    "PrivateIPC", "PrivateMounts", "PrivateNetwork", "PrivateTmp", "ProcSubset", "ProtectControlGroups", "ProtectHome",
    "ProtectHostname", "ProtectKernelLogs", "ProtectKernelModules", "ProtectKernelTunables", "ProtectProc",
    "ProtectSystem", "ReadOnlyPaths", "ReadWritePaths", "RootDirectory", "RootImage", "TemporaryFileSystem",
}  # fmt: skip
"""Options that give a unit a private mount namespace or other namespaces (systemd.exec)."""
MOUNT_CHECK_SCRIPT = "from swarmpy.adapters.linux.netns import mounts_are_slave; print(mounts_are_slave())"


def test_unit_has_no_private_mounts() -> None:
    lines = (ROOT / "deploy" / "swarmpy.service").read_text().splitlines()
    names = {line.partition("=")[0] for line in lines if "=" in line and not line.startswith("#")}
    assert "ExecStart" in names
    assert not names & PRIVATE_MOUNT_OPTIONS


def test_unit_has_no_start_limit() -> None:
    """By default systemd gives up after five starts in ten seconds, which one restart per second exceeds."""
    unit = (ROOT / "deploy" / "swarmpy.service").read_text().partition("[Service]")[0]
    assert "\nStartLimitIntervalSec=0\n" in unit


ENVIRONMENT = {"PATH": "/usr/bin:/bin", "SWARMPY_SETUP": "locked"}
INTERRUPTED = """
as_root() {
    if [ "$1" != env ]; then "$@"; return; fi
    cp "$POLICY" "$POLICY.seen"
    kill -TERM $$
    sleep 0.5
}
apt-cache() { :; }
apt_install something
"""


def test_interrupted_setup_reenables_service_starts(tmp_path: Path) -> None:
    policy = tmp_path / "policy-rc.d"
    functions = (ROOT / "tools" / "setup.sh").read_text().partition("\ninstall_packages()")[0]
    script = tmp_path / "setup.sh"
    script.write_text(functions.replace("/usr/sbin/policy-rc.d", str(policy)) + INTERRUPTED)
    done = subprocess.run(["bash", script], env=ENVIRONMENT | {"POLICY": str(policy)}, check=False)
    assert done.returncode < 0
    assert (tmp_path / "policy-rc.d.seen").exists()
    assert not policy.exists()


KILLED = """
as_root() { if [ "$1" != env ]; then "$@"; fi; }
apt-cache() { :; }
apt_install something
"""


@pytest.mark.parametrize(("whose", "stays"), [("# by swarmpy's tools/setup.sh, ", False), ("# mine", True)])
def test_setup_removes_leftovers_of_killed_run(tmp_path: Path, whose: str, stays: bool) -> None:
    policy = tmp_path / "policy-rc.d"
    policy.write_text(f"#!/bin/sh\n{whose}for the time of an installation\nexit 101\n")
    functions = (ROOT / "tools" / "setup.sh").read_text().partition("\ninstall_packages()")[0]
    script = tmp_path / "setup.sh"
    script.write_text(functions.replace("/usr/sbin/policy-rc.d", str(policy)) + KILLED)
    subprocess.run(["bash", script], env=ENVIRONMENT, check=True)
    assert policy.exists() == stays


VERBOSE = """
as_root() { if [[ $* == *"apt-get install"* ]]; then seq 200 && return "$STATUS"; else cat >/dev/null; fi; }
apt-cache() { :; }
apt_install something
"""


@pytest.mark.parametrize("status", [0, 1])
def test_setup_logs_the_installation_and_shows_its_end_on_failure(tmp_path: Path, status: int) -> None:
    script = tmp_path / "tools/setup.sh"
    script.parent.mkdir()
    script.write_text((ROOT / "tools/setup.sh").read_text().partition("\ninstall_packages()")[0] + VERBOSE)
    variables = ENVIRONMENT | {"STATUS": str(status)}
    done = subprocess.run(
        ["bash", script], env=variables, input="", capture_output=True, text=True, check=False
    )
    assert (done.returncode, done.stdout) == (status, "setup:   apt's output goes to build/setup.log\n")
    assert len((tmp_path / "build/setup.log").read_text().splitlines()) == 200
    assert done.stderr.endswith("setup:   200\n") == bool(status)


def test_the_engine_starts_after_the_daemon_is_ready() -> None:
    """It needs the daemon's network driver to restart containers on overlay networks."""
    lines = (ROOT / "deploy" / "swarmpy.service").read_text().splitlines()
    assert {"Before=docker.service", "Type=notify"} <= set(lines)
    assert not [line for line in lines if line.startswith("After=") and "docker" in line]


def test_readiness_is_announced_once_and_not_by_children(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as systemd:
        systemd.bind(str(tmp_path / "notify"))
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        readiness = ReadinessNotifier()
        assert "NOTIFY_SOCKET" not in os.environ
        readiness.notify_ready()
        readiness.notify_ready()
        assert systemd.recv(100) == b"READY=1"
        with pytest.raises(BlockingIOError):
            systemd.recv(100)


SHARED_MOUNT_NS = ("unshare", "--fork", "-m", "--propagation", "shared")
"""The parent stays alive during the command, because a slave mount loses that status when its master is
gone.
"""


@pytest.mark.parametrize(
    ("before", "said"),
    [
        (SHARED_MOUNT_NS, "False"),
        (("unshare", "-m", "--propagation", "private"), "False"),
        ((*SHARED_MOUNT_NS, "unshare", "-m", "--propagation", "slave"), "True"),
    ],
)
@pytest.mark.root
def test_daemon_detects_slave_mount_namespace(before: tuple[str, ...], said: str) -> None:
    done = subprocess.run(
        [*before, sys.executable, "-c", MOUNT_CHECK_SCRIPT],
        capture_output=True,
        text=True,
        check=True,
        cwd=ROOT,
    )
    assert done.stdout.strip() == said

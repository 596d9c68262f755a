"""Skips tests whose prerequisite this machine lacks, and lists them with the reason.

A test declares what it needs with a marker from `CHECKS`. With `CI` set, any skipped test fails the run.
"""

import functools
import os
import shutil
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Callable, Generator
from pathlib import Path

import pytest

from swarmpy.lab import preflight
from swarmpy.lab.errors import LabError
from tests import docker_cli, docker_compose, engines, needrestart, postgres, restic_servers
from tests.applications import base_images
from tests.qemu import stock_kernel
from tests.uml import machine as uml

TRAEFIK = Path(sys.prefix) / "traefik/bin/traefik"
OAUTH2_PROXY = Path(sys.prefix) / "oauth2-proxy/bin/oauth2-proxy"


def missing_programs(**packages: str) -> str:
    """Name the Debian packages to install for the programs (keyword names) that are not on PATH."""
    missing = sorted({package for program, package in packages.items() if shutil.which(program) is None})
    return f"needs {', '.join(missing)} (`make test` installs that when run as root)" if missing else ""


def _root() -> str:
    if os.geteuid() != 0:
        return "needs root"
    if missing := missing_programs(
        ip="iproute2", nft="nftables", iptables="iptables", busybox="busybox-static"
    ):
        return missing
    probe = subprocess.run(
        ["unshare", "--net", "--mount", "true"], capture_output=True, text=True, check=False
    )
    return f"needs permission to create namespaces ({probe.stderr.strip()})" if probe.returncode else ""


def _docker_cli() -> str:
    if docker_cli.is_available():
        return ""
    return (
        f"needs version {docker_cli.VERSION} of the docker CLI "
        "(`make test-quick` downloads it on Debian, or if micromamba is there)"
    )


def _vagrant() -> str:
    if missing := missing_programs(vagrant="vagrant-libvirt", ruby="ruby"):
        return missing
    with tempfile.TemporaryDirectory() as home:  # the tests, too, see only the plugins of the system
        environment = os.environ | {"VAGRANT_HOME": home, "VAGRANT_CHECKPOINT_DISABLE": "1"}
        listed = subprocess.run(
            ["vagrant", "plugin", "list"],
            env=environment,
            cwd=home,
            capture_output=True,
            text=True,
            check=False,
        )
    return "" if "vagrant-libvirt" in listed.stdout else "needs the plugin vagrant-libvirt"


def _lab() -> str:
    if missing := _root() or missing_programs(docker="docker-cli"):
        return missing
    try:
        preflight.check_host()
    except LabError as error:
        return str(error)
    return ""


def _uml() -> str:
    if os.environ.get("SWARMPY_KERNEL") == "here":
        return _root()
    missing = uml.missing()
    return f"needs User-mode Linux, which only Debian on x86-64 packages ({missing[0]})" if missing else ""


def _postgres() -> str:
    return "" if postgres.installation() else "needs postgresql (`make test` installs that when run as root)"


def _qemu() -> str:
    if not stock_kernel.UNPACKED.is_dir():
        return "needs Debian's kernel (`make test` downloads it on Debian for x86-64)"
    return _root() or missing_programs(modprobe="kmod", **{"qemu-system-x86_64": "qemu-system-x86"})


def _traefik() -> str:
    return (
        ""
        if TRAEFIK.exists()
        else "needs Traefik (`make test` installs it from conda-forge if micromamba is there)"
    )


def _s3() -> str:
    if all((restic_servers.TOOLS / name).exists() for name in ("weed", "rclone")):
        return ""
    return "needs SeaweedFS and a recent restic and rclone (`make test` installs them if micromamba is there)"


def _debian13() -> str:
    if engines.is_unpacked(engines.DEBIAN_13):
        return ""
    return "needs Debian 13's Engine, docker CLI, buildx and Compose (`make test` downloads them on Debian)"


def _applications() -> str:
    if base_images.are_cached():
        return _postgres()
    return "needs the applications' base images (`make test` builds them when run as root on Debian)"


CHECKS: dict[str, Callable[[], str]] = {
    "lab": _lab,
    "uml": _uml,
    "qemu": _qemu,
    "root": _root,
    "docker_cli": _docker_cli,
    "compose": docker_compose.missing,
    "debian13": _debian13,
    "apt": lambda: "" if shutil.which("apt-get") else "needs Debian or Ubuntu",
    "needrestart": lambda: (
        "" if needrestart.UNPACKED.is_dir() else "needs needrestart (`make test` unpacks it)"
    ),
    "shellcheck": lambda: missing_programs(shellcheck="shellcheck"),
    "vagrant": _vagrant,
    "traefik": _traefik,
    "oauth2_proxy": lambda: (
        "" if OAUTH2_PROXY.exists() else "needs oauth2-proxy (`make test` installs it if micromamba is there)"
    ),
    "bind": lambda: missing_programs(named="bind9"),
    "powerdns": lambda: missing_programs(pdns_server="pdns-server"),
    "keepalived": lambda: missing_programs(keepalived="keepalived"),
    "pebble": lambda: missing_programs(pebble="pebble"),
    "postgres": _postgres,
    "applications": _applications,
    "redis": lambda: missing_programs(**{"redis-check-rdb": "redis-tools"}),
    "drbd": lambda: (
        "" if shutil.which("drbdsetup", path=uml.PATH) else missing_programs(drbdsetup="drbd-utils")
    ),
    "mkfs": lambda: _root() or missing_programs(**{"mkfs.xfs": "xfsprogs", "mkfs.btrfs": "btrfs-progs"}),
    "browser": lambda: missing_programs(chromium="chromium"),
    "prometheus": lambda: missing_programs(prometheus="prometheus", promtool="prometheus"),
    "restic": lambda: missing_programs(restic="restic", rclone="rclone"),
    "wireguard": lambda: _root() or missing_programs(**{"wireguard-go": "wireguard-go"}),
    "lfs": lambda: _root() or missing_programs(**{"git-lfs": "git-lfs"}),
    "s3": _s3,
    "ssh": lambda: _root() or missing_programs(ssh="openssh-client", sshd="openssh-server"),
}
"""By marker: returns what is missing, or "" if such tests can run."""


@functools.cache
def _missing(marker: str) -> str:
    return CHECKS[marker]()


def require(marker: str) -> None:
    """For fixtures: skip the test unless the marker's prerequisite is there."""
    if reason := _missing(marker):
        pytest.skip(reason)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Make `docker` the CLI of a known version. Tests with real Engines keep the CLI of their Engine."""
    with pytest.MonkeyPatch.context() as patch:
        if not item.get_closest_marker("lab"):
            patch.setenv("PATH", str(docker_cli.directory()), prepend=os.pathsep)
        return (yield)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    for marker in CHECKS:
        if item.get_closest_marker(marker):
            require(marker)


class SkipReport:
    """Collects skips from reports, which under pytest-xdist reach the controller from all workers."""

    def __init__(self) -> None:
        self._files_by_reason: dict[str, Counter[str]] = defaultdict(Counter)

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if report.skipped and not hasattr(report, "wasxfail"):
            _, _, reason = report.longrepr
            self._files_by_reason[reason.removeprefix("Skipped: ")][report.nodeid.partition("::")[0]] += 1

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if os.environ.get("CI") and self._files_by_reason:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._files_by_reason:
            return
        title = (
            "skipped tests, which fail the run because CI is set" if os.environ.get("CI") else "skipped tests"
        )
        terminalreporter.section(title, yellow=True)
        for reason, files in sorted(self._files_by_reason.items()):
            terminalreporter.write_line(f"{reason}:")
            for file, count in sorted(files.items()):
                terminalreporter.write_line(f"  {count:4} in {file}")


def pytest_configure(config: pytest.Config) -> None:
    os.environ["PATH"] = f"{os.environ.get('PATH', os.defpath)}:/usr/sbin:/sbin"
    config.pluginmanager.register(SkipReport())

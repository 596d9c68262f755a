"""What install.sh asks of the real apt and dpkg."""

import fcntl
import subprocess

import pytest

from tests.conventions import ROOT
from tests.host.packages import Packages

pytestmark = [pytest.mark.root, pytest.mark.apt]
SOURCE = f"source {ROOT}/deploy/install.sh"
BUILDX = f"{SOURCE}; docker() {{ false; }}; dockerd() {{ echo Docker version 26.1.5+dfsg1, build 0; }}; install_buildx"
CLI = ("usr/bin/docker",)


@pytest.fixture
def packages(tmp_path):
    return Packages(tmp_path)


def test_it_waits_for_another_apt_that_updates_the_lists(packages):
    packages.publish("restic")
    script = f"{SOURCE}; missing_packages() {{ echo restic; }}; has() {{ :; }}; sleep() {{ read -r; }}; install_packages missing_packages"
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with (packages.lists / "lock").open("w") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        with subprocess.Popen(
            ["bash", "-c", script], env=packages.environment, text=True, **pipes
        ) as process:
            assert any("Waiting for another apt" in line for line in process.stdout)
            lock.close()
            process.communicate("\n")
    assert packages.installed() == {"restic": "1"}


def test_it_does_not_wait_for_a_broken_repository(packages):
    assert "Going on with the lists" in packages.run(f"{SOURCE}; sleep() {{ exit 1; }}; update_lists")


@pytest.mark.parametrize(
    ("cli", "buildx"), [("docker.io", "docker-buildx"), ("docker-ce-cli", "docker-buildx-plugin")]
)
def test_buildx_is_added_on_a_machine_without_package_lists(packages, cli, buildx):
    packages.install(packages.publish(cli, files=CLI))
    packages.publish(cli, "2", files=CLI)
    packages.publish(buildx, depends=cli)
    packages.run(BUILDX)
    assert packages.installed() == {cli: "1", buildx: "1"}


@pytest.mark.parametrize(
    ("action", "depends"), [("install", "docker.io (>= 2)"), ("unpack", ""), ("info", "docker.io")]
)
def test_buildx_never_upgrades_configures_or_adds_an_engine(packages, action, depends):
    packages.install(packages.publish("docker-cli", files=CLI))
    packages.run(f"dpkg --{action} {packages.publish('docker.io')}")
    packages.publish("docker.io", "2")
    packages.publish("docker-buildx", depends=depends)
    before = packages.status.read_text()
    assert "Going on without docker-buildx" in packages.run(f"apt-get update; {BUILDX}")
    assert packages.status.read_text() == before


@pytest.mark.parametrize(
    ("flavour", "metapackage"),
    [
        ("virtual", "linux-image-extra-virtual"),
        ("virtual-hwe-24.04", "linux-image-extra-virtual-hwe-24.04"),
        ("aws", "linux-modules-extra-aws"),
    ],
)
def test_extra_modules_that_somebody_installed_come_with_the_next_kernel_too(packages, flavour, metapackage):
    extra = packages.publish("linux-modules-extra-6.8.0-9-generic")
    packages.publish(metapackage, depends="linux-modules-extra-6.8.0-9-generic")
    packages.install(packages.publish(f"linux-image-{flavour}"))
    assert packages.run(f"{SOURCE}; apt-get update -qq; keep_extra_modules") == ""
    packages.install(extra)
    packages.run(f"{SOURCE}; keep_extra_modules")
    assert metapackage in packages.installed()
    assert packages.run(f"{SOURCE}; keep_extra_modules") == ""

"""The shell scripts, the Vagrantfile and the wheel, as far as they can be checked without a machine to install on."""

import json
import os
import shutil
import subprocess
import sys
import tomllib
import zipfile
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from tests.conventions import ROOT

INSTALL = ROOT / "deploy/install.sh"


@pytest.mark.shellcheck
def test_shellcheck_finds_nothing() -> None:
    scripts = [
        path
        for directory in ("deploy", "tests", "tools", "vagrant")
        for path in (ROOT / directory).rglob("*.sh")
    ]
    assert INSTALL in scripts
    done = subprocess.run(
        ["shellcheck", ROOT / ".ci/run", *scripts], capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout


def vagrant(tmp_path: Path, *words: str, **settings: str) -> subprocess.CompletedProcess[str]:
    environment = {key: value for key, value in os.environ.items() if not key.startswith("SWARMPY_")}
    environment |= {"VAGRANT_HOME": str(tmp_path), "VAGRANT_DOTFILE_PATH": str(tmp_path / "state")}
    environment |= {"VAGRANT_CHECKPOINT_DISABLE": "1", "VAGRANT_DEFAULT_PROVIDER": "libvirt", **settings}
    return subprocess.run(
        ["vagrant", *words], cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )


def read_settings(**settings: str) -> subprocess.CompletedProcess[str]:
    """Print the machines' names without Vagrant, which takes seconds to start."""
    program = "lab = SwarmpyLab::Settings.new(ENV); puts (lab.nodes + lab.bare_machines).map(&:name)"
    command = ["ruby", "-r", ROOT / "vagrant/settings.rb", "-e", program]
    environment = {"PATH": os.environ["PATH"], **settings}
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


@pytest.mark.slow
@pytest.mark.vagrant
def test_the_vagrantfile_is_valid(tmp_path: Path) -> None:
    done = vagrant(tmp_path, "validate", SWARMPY_BARE="1")
    assert done.returncode == 0, done.stderr


@pytest.mark.vagrant
def test_there_are_five_machines_and_bare_ones_on_request() -> None:
    five = ["m1", "m2", "m3", "w1", "w2"]
    assert read_settings().stdout.split() == five
    assert read_settings(SWARMPY_BARE="2").stdout.split() == [*five, "b1", "b2"]


@pytest.mark.slow
@pytest.mark.vagrant
def test_a_name_is_not_taken_for_the_id_of_another_projects_machine(tmp_path: Path) -> None:
    other = tmp_path / "other"
    other.mkdir()
    (other / "Vagrantfile").write_text('Vagrant.configure("2") { |config| config.vm.define "theirs" }')
    entry = {"name": "theirs", "provider": "libvirt", "vagrantfile_path": str(other), "state": "running"}
    index = tmp_path / "data/machine-index/index"
    index.parent.mkdir(parents=True)

    def targets(*names: str) -> list[str]:
        index.write_text(json.dumps({"version": 1, "machines": {"b1" + "0" * 30: entry}}))
        status = vagrant(tmp_path, "status", "--machine-readable", *names, SWARMPY_BARE="1")
        rows = [line.split(",") for line in status.stdout.splitlines()]
        return [row[1] for row in rows if row[2:3] == ["state"]]

    assert targets() == ["m1", "m2", "m3", "w1", "w2", "b1"]
    assert targets("b1", "b100000") == ["b1", "theirs"]


@pytest.mark.slow
@pytest.mark.vagrant
def test_vagrant_stops_at_a_bad_setting(tmp_path: Path) -> None:
    done = vagrant(tmp_path, "validate", SWARMPY_MANAGERS="0")
    assert done.returncode == 1
    assert done.stderr.startswith("SWARMPY_MANAGERS is ")


@pytest.mark.vagrant
@pytest.mark.parametrize(
    ("name", "value"), [("MANAGERS", "0"), ("MEMORY", "2G"), ("SUBNET", "192.168.300.0/24")]
)
def test_a_bad_setting_is_refused_by_name(name: str, value: str) -> None:
    done = read_settings(**{f"SWARMPY_{name}": value})
    assert done.returncode == 1
    assert done.stderr.startswith(f"SWARMPY_{name} is ")


@pytest.mark.parametrize(
    ("os_release", "before", "arguments", "message"),
    [
        ('ID="rocky"\nID_LIKE="rhel"\nPRETTY_NAME="Rocky 9"', "", [], "Debian and Ubuntu, not Rocky 9"),
        ("ID=ubuntu", "uname() { echo 5.4.0-150-generic; }", [], "Linux 5.4.0-150-generic is too old"),
        ("ID=debian", "PYTHON=/bin/false", [], "PYTHON=/bin/false is not"),
        ("ID=debian", "PYTHON=/bin/true PYTHON_CHANNEL=/srv", [], "Choose one"),
        ("ID=debian", "PYTHON=/bin/true RELEASES=/bin", [], "which an upgrade removes"),
        ("ID=debian", "PYTHON_CHANNEL=packages", [], "a folder's absolute path"),
        ("ID=debian", "echo PYTHON=/gone >$PYTHON_SOURCE", [], "PYTHON=/gone is not"),
        ("ID=debian", "echo /srv >$PYTHON_SOURCE", [], "must hold PYTHON=PATH"),
        ("ID=pop\nID_LIKE='ubuntu debian'", "id() { echo 1000; }", [], "Run it with sudo"),
        ("ID=debian", "", ["/usr"], "/usr is not a checkout"),
        ("ID=debian", "", ["/no/such.whl"], "there is no file"),
        ("ID=debian", "", ["swarmpy-2"], "neither a folder"),
        ("ID=debian", "", ["--yes"], "there is no option --yes"),
    ],
)
def test_install_sh_stops_before_changing_anything(tmp_path, os_release, before, arguments, message) -> None:
    (tmp_path / "os-release").write_text(os_release)
    # If a check wrongly passes, the script exits at the first step that would change the host.
    script = f"""source "{INSTALL}"; OS_RELEASE={tmp_path}/os-release PYTHON_SOURCE={tmp_path}/python-source
        SYSTEMD={tmp_path}; id() {{ echo 0; }}; systemctl() {{ :; }}; prepare_release() {{ exit 99; }}
        {before}
        main "$@"
    """
    done = subprocess.run(
        ["bash", "-c", script, "install.sh", *(arguments or [ROOT])],
        env={
            key: value for key, value in os.environ.items() if not key.startswith("PYTHON")
        },  # `make PYTHON=...` exports it
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 1
    assert message in done.stderr
    assert done.stderr.endswith("Nothing was changed.\n")


def lower_bounds() -> list[str]:
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    return [item.replace(">=", "==") for item in project["dependencies"]]


@pytest.mark.full
@pytest.mark.timeout(900)
def test_the_wheel_has_the_unit_and_works_with_the_oldest_dependencies_it_allows(tmp_path: Path) -> None:
    def run(*command: object) -> None:
        done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
        assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]

    source = tmp_path / "source"
    shutil.copytree(ROOT, source, ignore=shutil.ignore_patterns(".*", "__pycache__", "*.egg-info"))
    run(sys.executable, "-m", "venv", "venv")
    pip = (tmp_path / "venv/bin/python", "-m", "pip")
    run(*pip, "wheel", "--no-deps", source)
    [wheel] = tmp_path.glob("*.whl")
    with zipfile.ZipFile(wheel) as archive:
        assert "swarmpy/host/swarmpy.service" in archive.namelist()
        assert "swarmpy/host/swarmpy-shutdown.service" in archive.namelist()
        assert archive.read("swarmpy/host/install.sh") == INSTALL.read_bytes()
        assert archive.read("swarmpy/host/requirements.lock") == (ROOT / "requirements.lock").read_bytes()
    tools = ("pytest", "pytest-asyncio", "pytest-timeout", "pytest-xdist", "hypothesis")
    pins = [
        line.split()[0]
        for line in (ROOT / "requirements.lock").read_text().splitlines()
        if line.partition("==")[0] in tools
    ]
    run(*pip, "install", "--use-pep517", wheel, *lower_bounds(), *pins)
    shutil.rmtree(source / "swarmpy")
    folders = [
        "adapters/wire",
        "pki",
        "model",
        "api",
        "adapters/dns",
        "cli/test_credentials.py",
        "adapters/linux/test_interfaces.py",
        "contracts/test_docker.py",
    ]
    run(
        tmp_path / "venv/bin/python",
        "-m",
        "pytest",
        "-q",
        "-m",
        "not root",
        *(source / "tests" / folder for folder in folders),
    )


@pytest.mark.parametrize(
    ("owner", "simulation", "installed"),
    [
        ("docker-cli", "echo 'Inst docker-buildx (0.13 [amd64])'", ["docker-buildx"]),
        ("docker-ce-cli", "true", ["docker-buildx-plugin"]),
        ("docker.io", "return 100", []),
        ("docker.io", "echo 'Inst docker.io [24.0] (26.1 [amd64])'", []),
        ("podman-docker", "true", []),
    ],
)
def test_buildx_is_installed_where_it_is_packaged(owner: str, simulation: str, installed: list[str]) -> None:
    script = f"""source "{INSTALL}"
        docker() {{ false; }}; dockerd() {{ echo Docker version 24.0.7; }}
        dpkg-query() {{ echo {owner}: /usr/bin/docker; }}; apt-get() {{ {simulation}; }}
        say() {{ :; }}; apt_install() {{ echo "$@"; exit 1; }}
        install_buildx"""
    assert subprocess.check_output(["bash", "-c", script], text=True).split() == installed


def test_the_installer_pins_each_package_to_one_version() -> None:
    command = ["bash", "-c", f"source {INSTALL}; constraints <requirements.lock"]
    pins = map(Requirement, subprocess.check_output(command, cwd=ROOT, text=True).splitlines())
    names = [pin.name for pin in pins if not pin.marker or pin.marker.evaluate()]
    assert {"aiohttp", "boto3", "dns-lexicon"} <= set(names)
    assert len(names) == len(set(names))


@pytest.mark.parametrize(
    ("modules", "extras"),
    [
        ([], []),
        (["lexicon"], ["route53"]),
        (["lexicon", "oci", "SoftLayer"], ["route53", "oci", "softlayer"]),
    ],
)
def test_an_upgrade_keeps_what_dns_providers_need(tmp_path: Path, modules, extras) -> None:
    """The interpreter is a script that notes pip's arguments, and cannot install `oci`."""
    for module in modules:
        (tmp_path / "old/lib/python3/site-packages" / module).mkdir(parents=True)
    (tmp_path / "source").symlink_to(ROOT)
    python = tmp_path / "python"
    python.write_text(
        '#!/bin/sh\ncase "$*" in "-I -m venv "*) install -D "$0" "$4/bin/python"; mkdir "$4/lib" ;;\n'
        '*) echo "$*" >>asked; case "$*" in *"[oci]") exit 1 ;; esac ;; esac\n'
    )
    python.chmod(0o755)
    script = f"source {INSTALL}; RELEASES=. release=new work=. kind=checkout python=./python"
    script += " pins=source; build_release"
    subprocess.run(["bash", "-c", script, "test"], cwd=tmp_path, check=True)
    asked = [word for word in (tmp_path / "asked").read_text().split() if word.startswith("dns-lexicon")]
    assert asked == [f"dns-lexicon[{extra}]" for extra in extras]
    assert (tmp_path / "new/complete").exists()

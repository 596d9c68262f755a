"""What each target of the Makefile installs, in a copy of the project where every installer is a stub."""

import shutil
import subprocess

import pytest

from tests.conventions import ROOT

REAL = "bash cat cmp cp cut dirname echo env flock grep head make mkdir mktemp rm sed sha256sum sort tail tr xargs"
LOG = 'echo "ran: ${0##*/} $*" >>"$LOG"'
STUBS = {
    "id": "echo 1000",
    "uname": 'if [ "$1" = -s ]; then echo "$SYSTEM"; else echo x86_64; fi',
    "apt-cache": "",
    "apt-get": LOG,
    "sudo": f'{LOG}; case "$2" in tee | install) cat >/dev/null ;; esac',
    "python": f"""{LOG}
if [ "$2" = venv ]; then
    mkdir -p .venv/bin
    for name in python swarmpy ruff mypy lint-imports; do cp "$0" .venv/bin/$name; done
fi""",
    "python3": f"""{LOG}
case "$*" in
*"(3, 15)"*) exit 1 ;;
*private_python.py*) mkdir -p .venv/python/bin && cp "${{0%3}}" .venv/python/bin/python3 ;;
esac""",
}


@pytest.fixture
def make(tmp_path):
    """Runs make as a user with sudo. Returns its status, and its output mixed with the stubs' calls."""
    project, programs, log = tmp_path / "project", tmp_path / "bin", tmp_path / "log"
    (project / "tools").mkdir(parents=True)
    for path in (ROOT / "Makefile", ROOT / "pyproject.toml", *ROOT.glob("requirements*.lock")):
        shutil.copy(path, project)
    script = shutil.copy(ROOT / "tools/setup.sh", project / "tools")
    # The script would find this machine's own programs in these places.
    subprocess.run(["sed", "-i", "s|:/usr/sbin:/sbin||; s| /usr/bin/python3 | |", script], check=True)
    programs.mkdir()
    for name in REAL.split():
        (programs / name).symlink_to(shutil.which(name))
    for name, text in STUBS.items():
        (programs / name).write_text(f"#!/bin/sh\n{text}\n")
        (programs / name).chmod(0o755)

    def run(*words, system="Linux", python="python"):
        variables = {"PATH": programs, "LOG": log, "SYSTEM": system, "PYTHON": python}
        log.write_text("")
        with log.open("a") as output:
            options = {"cwd": project, "env": variables, "stdout": output, "stderr": output}
            done = subprocess.run([programs / "make", *words], check=False, **options)
        return done.returncode, log.read_text()

    return run


def announcement(output):
    """Return what was said before anything was installed."""
    lines = []
    for line in output.splitlines():
        if line.startswith(("ran: sudo", "ran: apt-get", "ran: python -m")):
            break
        lines.append(line)
    return "\n".join(lines).partition("this will install:")[2]


@pytest.mark.parametrize(
    ("command", "announced"),
    [
        ("lint", "requirements.lock"),
        ("docs", "requirements-docs.lock"),
        ("test-quick", "the docker CLI"),
        ("test PARTS=lint", "requirements-docs.lock"),
    ],
)
def test_the_first_commands_install_only_into_the_venv(make, command, announced):
    status, output = make(*command.split())
    assert status == 0, output
    assert announced in announcement(output)
    assert "sudo" not in output
    assert "apt-get" not in output


@pytest.mark.parametrize(
    ("command", "packages"),
    [
        ("setup", "docker.io"),
        ("demo", "docker.io haproxy keepalived drbd-utils"),
        ("test", "docker.io bind9"),
        ("test PARTS=unit", "haproxy bind9"),
        ("test PARTS=lab", "docker.io openssh-server"),
        ("test-engines", "docker.io openssh-server"),
    ],
)
def test_the_others_name_their_system_packages_and_then_install_them(make, command, packages):
    status, output = make(*command.split())
    assert status == 0, output
    [installation] = [line for line in output.splitlines() if "apt-get install -y" in line]
    assert set(packages.split()) <= set(announcement(output).split()) & set(installation.split())


def test_the_release_check_stops_if_its_tools_are_still_missing(make):
    status, output = make("release-check")
    assert status != 0
    assert {"docker.io", "debootstrap", "flex", "faketime"} <= set(announcement(output).split())
    assert "tests.release_check" not in output


def test_an_earlier_target_does_not_replace_the_setup_of_a_later_one(make):
    assert "docker.io" in make("lint", "demo")[1]


def test_nothing_is_installed_twice(make):
    make("docs")
    status, output = make("docs")
    assert (status, "install" in output) == (0, False)


def test_lint_does_not_install_python_with_sudo(make):
    status, output = make("lint", python="absent")
    assert status != 0
    assert "PYTHON=absent is not a Python 3.15" in output
    assert "sudo" not in output


def test_a_machine_with_an_older_python_fetches_one_once(make):
    status, output = make("lint", python="")
    assert status == 0, output
    assert "Python 3.15, from conda-forge" in announcement(output)
    assert "private_python.py install --channel conda-forge .venv/python" in output
    assert "sudo" not in output
    assert "private_python.py" not in make("lint", python="")[1]


@pytest.mark.parametrize("target", ["lint", "test-quick", "demo"])
def test_another_operating_system_is_told_that_linux_is_needed(make, target):
    status, output = make(target, system="Darwin", python="absent")
    assert status != 0
    assert output.startswith("setup: swarmpy needs Linux, and this is Darwin.")
    assert "Python" not in output


def test_a_shard_runs_its_long_cases_with_and_without_a_lab(make):
    _, output = make("test-full", "SHARD=3")
    runs = [line for line in output.splitlines() if line.startswith("ran: python -m pytest")]
    assert [line.rpartition(" -m ")[2] for line in runs] == [
        "not lab and full and not campaign and not qemu",
        "lab and full and not campaign and not qemu",
    ]
    assert all("--shard=3" in line for line in runs)

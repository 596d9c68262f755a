"""A release of install.sh starts after the distribution's Python was replaced, with no download."""

import os
import subprocess
import sys
import sysconfig
from pathlib import Path

import pytest

from tests.conventions import ROOT

PROGRAM = os.path.realpath(sys.executable)
STDLIB = sysconfig.get_path("stdlib")
pytestmark = [pytest.mark.root, pytest.mark.slow]


@pytest.fixture(scope="module")
def release(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A real release, which has this environment's packages instead of downloaded ones."""
    work = tmp_path_factory.mktemp("opt")
    folder = work / "releases/new"
    (work / "source").symlink_to(ROOT)
    script = f"""source {ROOT}/deploy/install.sh
        RELEASES={folder.parent} release={folder} work={work} kind=checkout python={PROGRAM}
        pip_install() {{
            printf '%s\\n' {ROOT} {sysconfig.get_path("purelib")} >"$(echo "$release"/lib/*/site-packages)/all.pth"
        }}
        build_release"""
    subprocess.run(["bash", "-c", script, "test"], check=True)
    (folder / "bin/swarmpy").write_text(
        f"#!{folder}/bin/python\nfrom swarmpy.__main__ import main\nraise SystemExit(main())\n"
    )
    (folder / "bin/swarmpy").chmod(0o755)
    return folder


def after(upgrade: str, *command: object) -> str:
    words = ["unshare", "--mount", "sh", "-ec", f'{upgrade}; exec "$@"', "sh", *map(str, command)]
    return subprocess.run(words, cwd="/", stdout=subprocess.PIPE, text=True, check=True).stdout


def test_the_distributions_python_is_used_while_it_exists(release: Path) -> None:
    code = "import os, sys; print(sys.executable, sys.prefix, os.readlink('/proc/self/exe'), os.__file__)"
    found = after("true", release / "bin/python", "-I", "-c", code).split()
    assert found == [f"{release}/bin/python", str(release), PROGRAM, f"{STDLIB}/os.py"]


@pytest.mark.parametrize(
    "upgrade",
    [
        f"mount --bind /dev/null {PROGRAM}; mount -t tmpfs tmpfs {STDLIB}",
        f"mount -t tmpfs tmpfs {STDLIB}/asyncio",
    ],
    ids=["removed", "only the minimal package is left"],
)
def test_the_daemon_its_children_and_the_cli_start_without_it(release: Path, upgrade: str) -> None:
    assert "--state-dir" in after(upgrade, release / "bin/python", "-P", "-m", "swarmpy", "daemon", "--help")
    assert "service" in after(upgrade, release / "bin/swarmpy", "--help")
    child = "[sys.executable, '-I', '-S', '-c', 'import asyncio, ctypes, lzma, sqlite3, ssl']"
    after(upgrade, release / "bin/python", "-c", f"import subprocess, sys; subprocess.check_call({child})")

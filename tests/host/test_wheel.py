"""The wheel that `node add` builds from the running swarmpy."""

import io
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest

from swarmpy.host import wheel
from tests.conventions import ROOT


def test_it_holds_the_installer_and_the_lock_but_no_bytecode() -> None:
    with zipfile.ZipFile(io.BytesIO(wheel.build_wheel())) as archive:
        assert archive.read("swarmpy/host/install.sh") == (ROOT / "deploy/install.sh").read_bytes()
        assert archive.read("swarmpy/host/requirements.lock") == (ROOT / "requirements.lock").read_bytes()
        assert archive.read("swarmpy/host/python.lock") == (ROOT / "deploy/python.lock").read_bytes()
        assert archive.read("swarmpy/host/private-python") == (ROOT / "deploy/private_python.py").read_bytes()
        assert not [name for name in archive.namelist() if name.endswith(".pyc")]


@pytest.mark.slow
def test_pip_installs_it_and_that_installation_builds_the_same_wheel(tmp_path: Path) -> None:
    built = tmp_path / wheel.WHEEL_NAME
    built.write_bytes(wheel.build_wheel())
    options = ["--quiet", "--no-index", "--no-deps", "--no-compile", "--target", tmp_path / "site"]
    subprocess.run([sys.executable, "-m", "pip", "install", *options, built], check=True)
    assert (tmp_path / "site/bin/swarmpy").exists()
    program = "import sys; from swarmpy.host import wheel; sys.stdout.buffer.write(wheel.build_wheel())"
    rebuilt = subprocess.check_output([sys.executable, "-E", "-S", "-c", program], cwd=tmp_path / "site")
    assert rebuilt == built.read_bytes()

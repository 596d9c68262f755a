"""What a VM without a way to the internet needs to install this version, and to have installed the last release.

The images keep both folders in /var/cache, and configure pip and the installer to use them.
"""

import runpy
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.conventions import ROOT
from tests.upgrade.release import LATEST, check_out

BOOTSTRAP = ROOT / "deploy/private_python.py"
LOCK = ROOT / "requirements.lock"
_PIP = (sys.executable, "-m", "pip", "--quiet", "--no-input", "--disable-pip-version-check")


def recipe() -> bytes:
    """Return what decides the folders' content, for the key of a cache."""
    texts = (LOCK.read_text(), BOOTSTRAP.with_name("python.lock").read_text(), client_pin(), LATEST)
    return "".join(texts).encode()


def fill(folder: Path, distributions_python: str) -> None:
    """Create `wheels` and `conda` in the folder. Raises CalledProcessError."""
    with tempfile.TemporaryDirectory() as released:
        check_out(Path(released), LATEST)
        for tree in (ROOT, Path(released)):
            _add_pinned(tree, folder, distributions_python)
    # setuptools builds swarmpy in the VM.
    build = (*_PIP, "wheel", "--use-pep517", "--wheel-dir", folder / "wheels", "--no-deps")
    subprocess.run([*build, "setuptools"], check=True)


def client_pin(bootstrap: Path = BOOTSTRAP) -> str:
    """Return the requirement for py-rattler."""
    return str(runpy.run_path(str(bootstrap))["CLIENT"])


def _add_pinned(tree: Path, folder: Path, distributions_python: str) -> None:
    """Add the Python and the packages that a source tree pins."""
    bootstrap, wheels = tree / BOOTSTRAP.relative_to(ROOT), folder / "wheels"
    subprocess.run([sys.executable, bootstrap, "download", folder / "conda"], check=True)
    build = (*_PIP, "wheel", "--use-pep517", "--wheel-dir", wheels)
    subprocess.run([*build, "--require-hashes", "-r", tree / LOCK.name], check=True)
    download = (*_PIP, "download", "--use-pep517", "--no-deps", "--python-version", distributions_python)
    pin = client_pin(bootstrap)
    subprocess.run([*download, "--dest", wheels, "-r", "/dev/stdin"], input=pin, text=True, check=True)

"""What a VM without a way to the internet needs to install this version, and to have installed the last release.

The images keep both folders in /var/cache, and configure pip and the installer to use them.
"""

import re
import runpy
import subprocess
import sys
from pathlib import Path

from packaging.requirements import Requirement

from tests.conventions import ROOT
from tests.upgrade.release import COMMITS, LATEST

BOOTSTRAP = ROOT / "deploy/private_python.py"
LOCK = ROOT / "requirements.lock"
_PIP = (sys.executable, "-m", "pip", "--quiet", "--no-input", "--disable-pip-version-check")


def recipe() -> bytes:
    """Return what decides the folders' content, for the key of a cache."""
    texts = (LOCK.read_text(), BOOTSTRAP.with_name("python.lock").read_text(), client_pin(), LATEST)
    return "".join(texts).encode()


def fill(folder: Path, distributions_python: str) -> None:
    """Create `wheels` and `conda` in the folder. Raises CalledProcessError."""
    subprocess.run([sys.executable, BOOTSTRAP, "download", folder / "conda"], check=True)
    wheels = folder / "wheels"
    build = (*_PIP, "wheel", "--use-pep517", "--wheel-dir", wheels)
    subprocess.run([*build, "--require-hashes", "-r", LOCK], check=True)
    download = (*_PIP, "download", "--use-pep517", "--no-deps", "--python-version", distributions_python)
    for pins in (client_pin(), _released_pins(distributions_python)):
        subprocess.run([*download, "--dest", wheels, "-r", "/dev/stdin"], input=pins, text=True, check=True)
    # The packages without a wheel are pure Python, so what is built here fits. setuptools builds swarmpy in the VM.
    subprocess.run([*build, "--no-deps", "setuptools", *wheels.glob("*.tar.gz")], check=True)


def client_pin() -> str:
    """Return the requirement for py-rattler."""
    return str(runpy.run_path(str(BOOTSTRAP))["CLIENT"])


def _released_pins(python: str) -> str:
    """Return the last release's pins for that Python. pip would evaluate their markers for its own."""
    lock = subprocess.check_output(
        ["git", "show", f"{COMMITS[LATEST]}:requirements.lock"], cwd=ROOT, text=True
    )
    pins = map(Requirement, re.findall(r"^[\w.-]+==[^\\\n]+", lock, re.MULTILINE))
    versions = {"python_version": python, "python_full_version": f"{python}.2"}
    return "".join(
        f"{pin.name}{pin.specifier}\n" for pin in pins if not pin.marker or pin.marker.evaluate(versions)
    )

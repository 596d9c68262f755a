"""The box that `make test-vagrant` boots: built by box.sh, and cached in ~/.cache/swarmpy-vagrant.

The cache is keyed by the recipe and the locked Python packages. It is safe to delete.
"""

import hashlib
import shutil
import subprocess
import tempfile
from pathlib import Path

from tests import debian, offline

ROOT = Path(__file__).resolve().parents[2]
RECIPE = Path(__file__).with_name("box.sh")
CACHE = Path.home() / ".cache" / "swarmpy-vagrant"


def ensure() -> Path:
    """Return the directory with debian.box and its kernels. Raises DownloadError or CalledProcessError."""
    directory = CACHE / hashlib.sha256(RECIPE.read_bytes() + offline.recipe()).hexdigest()[:16]
    if directory.is_dir():
        return directory
    shutil.rmtree(CACHE, ignore_errors=True)
    CACHE.mkdir(parents=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as place:
        scratch = Path(place)
        built = scratch / "box"
        built.mkdir()
        print("box: downloading Python packages and Debian 11's kernel", flush=True)
        packages = scratch / "packages"
        offline.fill(packages, "3.11")
        with debian.suite("bullseye") as bullseye:
            kernel = bullseye.download(bullseye.dependency("linux-image-amd64"), scratch)
        isolated = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
        subprocess.run(
            [*isolated, "sh", RECIPE, built, debian.mirror(), packages, kernel, _public_key()], check=True
        )
        built.rename(directory)
    return directory


def _public_key() -> Path:
    """Return Vagrant's well-known key, which it replaces at a VM's first boot."""
    return next(Path("/usr/share/rubygems-integration").glob("*/gems/vagrant-*/keys/vagrant.pub"))

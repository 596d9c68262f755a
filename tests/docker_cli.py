"""The docker CLI that the tests compare swarmpy's with. Flags, requests and messages differ between its releases.

python -m tests.docker_cli      put version 28 into the virtual environment, unless this machine's CLI is that
"""

import os
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from tests import debian

VERSION = 28
CONDA_PACKAGE = "docker-cli=28.3.1"
SUITES = ("forky", "sid")
"""Debian releases that may have that version. Their program needs no newer C library than Debian 12's."""
PREFIX = Path(sys.prefix) / "docker-cli"
VARIABLE = "SWARMPY_TEST_DOCKER"
"""Names the directory of a `docker` to use instead, of any version."""


def directory() -> Path:
    """Return the directory to put first on PATH. It need not exist if this machine's CLI has the right version."""
    return Path(os.environ.get(VARIABLE) or PREFIX / "bin")


def is_available() -> bool:
    """Return whether `docker` is the right one with `directory` first on PATH."""
    # conda-forge's build does not know its version.
    return (directory() / "docker").exists() or major_version(shutil.which("docker")) == VERSION


def major_version(program: str | Path | None) -> int | None:
    """Return None if there is no program, or if it is not Docker's."""
    if program is None:
        return None
    shown = subprocess.run([program, "--version"], capture_output=True, text=True, check=False).stdout
    found = re.match(r"Docker version (\d+)\.", shown)
    return int(found[1]) if found else None


def from_conda_forge(package: str, prefix: Path) -> bool:
    """Install a package with micromamba, and return whether that worked."""
    if not shutil.which("micromamba"):
        return False
    command = ["micromamba", "create", "--quiet", "--yes", "--prefix", prefix, "--channel", "conda-forge"]
    return subprocess.run([*command, package], stdout=subprocess.DEVNULL, check=False).returncode == 0


def _from_debian(name: str) -> bool:
    with tempfile.TemporaryDirectory() as place:
        try:
            with debian.suite(name) as suite:
                package = suite.download("docker-cli", Path(place))
        except (debian.DownloadError, OSError) as error:
            print(f"Debian {name}'s docker CLI could not be downloaded: {error}", file=sys.stderr)
            return False
        subprocess.run(["dpkg-deb", "--extract", package, place], check=True)
        program = Path(place, "usr/bin/docker")
        if major_version(program) != VERSION:
            return False
        (PREFIX / "bin").mkdir(parents=True, exist_ok=True)
        shutil.move(program, PREFIX / "bin/docker")
        return True


def provide() -> bool:
    """Download the CLI if necessary, and return whether it is there."""
    if is_available():
        return True
    print(f"Downloading version {VERSION} of the docker CLI", flush=True)
    return from_conda_forge(CONDA_PACKAGE, PREFIX) or any(map(_from_debian, SUITES))


if __name__ == "__main__":
    sys.exit(0 if provide() else 1)

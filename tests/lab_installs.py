"""What a lab node needs to run install.sh: packages without the internet, and an /opt of its own."""

import os
import re
import subprocess
import sys
import tomllib
from pathlib import Path

from tests import offline
from tests.conventions import ROOT


def fetch(folder: Path) -> None:
    """Put the runtime libraries and py-rattler in `wheels`, and the pinned Python in `conda`."""
    subprocess.run([sys.executable, offline.BOOTSTRAP, "download", folder / "conda"], check=True)
    pins = re.findall(r"^[\w.-]+==\S+", offline.LOCK.read_text(), re.MULTILINE)
    (folder / "pins").write_text("\n".join(pins))
    wanted = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    wanted.append(offline.client_pin().split()[0])
    options = ["--quiet", "--use-pep517", "--wheel-dir", folder / "wheels", "--constraint", folder / "pins"]
    subprocess.run([sys.executable, "-m", "pip", "wheel", *options, *wanted], check=True)


def mount_opt(folder: Path) -> str:
    """Return shell commands that make the folder /opt/swarmpy. This Python stays, even if it is under /opt."""
    python = os.path.realpath(sys.base_prefix)
    return (
        f"cd {python}; mount -t tmpfs -o mode=755 tmpfs /opt; mkdir -p /opt/swarmpy {python}; "
        f"mount --no-canonicalize --bind . {python}; mount --bind {folder} /opt/swarmpy"
    )

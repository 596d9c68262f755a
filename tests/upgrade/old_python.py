"""The environment of the releases up to 0.8.0: the distribution's Python, with the packages that 0.8.0 locked.

Later releases run on the present Python and its packages.

`python -m tests.upgrade.old_python` creates it in a cache. Otherwise the first test that needs it does.
"""

import fcntl
import subprocess
import sys
import tomllib
from pathlib import Path

from tests.conventions import ROOT

DISTRIBUTIONS_PYTHON = "/usr/bin/python3"
LAST_RELEASE, COMMIT = "0.8.0", "2a7f093b"
CACHE = Path.home() / ".cache" / "swarmpy-releases"


def _released(path: str) -> str:
    return subprocess.check_output(["git", "show", f"{COMMIT}:{path}"], cwd=ROOT, text=True)


def program() -> Path:
    """Return the environment's interpreter."""
    version = subprocess.check_output([DISTRIBUTIONS_PYTHON, "-V"], text=True).split()[1]
    directory = CACHE / f"{COMMIT}-{version}"
    python, complete = directory / "bin/python", directory / "complete"
    CACHE.mkdir(parents=True, exist_ok=True)
    with open(CACHE / "lock", "w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if not complete.exists():
            subprocess.run(
                [DISTRIBUTIONS_PYTHON, "-m", "venv", "--clear", "--without-pip", directory], check=True
            )
            pins = [line.rstrip("\\") for line in _released("requirements.lock").splitlines() if "==" in line]
            (directory / "constraints").write_text("\n".join(pins))
            wanted = tomllib.loads(_released("pyproject.toml"))["project"]["dependencies"]
            pip = [sys.executable, "-m", "pip", "--python", python, "install", "-qq", "--no-input"]
            subprocess.run([*pip, "--constraint", directory / "constraints", *wanted], check=True)
            complete.touch()
    return python


if __name__ == "__main__":
    program()

"""`make test-quick` on the Python versions that are newer than Debian 12's.

python -m tests.pythons     3.12 from this machine, and the newest in a root of Debian unstable

3.13 is tested by `python -m tests.debian_root trixie test`.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

from tests import debian, debian_root

UNPACKAGED = "3.12"
"""Ubuntu 24.04's. No Debian release has it, and conda's lacks system calls that the daemon needs."""
UNIT_TESTS = ("setup", "test-quick", "PARTS=unit")
"""`setup` adds the system packages without which some of the tests are skipped."""
WITHOUT_PURE_LAYERS = "TESTFLAGS=" + " ".join(
    f"--ignore=tests/{name}" for name in ("gotemplate", "model", "state", "plan")
)
"""These layers use neither asyncio nor the system, so the oldest and the newest Python are enough for them."""


def find(version: str) -> Path | None:
    """Return a Python of that version from PATH or pyenv."""
    pyenv = Path(os.environ.get("PYENV_ROOT") or Path.home() / ".pyenv")
    candidates = [shutil.which(f"python{version}"), *sorted(pyenv.glob(f"versions/{version}.*/bin/python"))]
    for program in filter(None, candidates):
        # pyenv's shim is on PATH even if its version is not selected, and then fails.
        probe = [program, "-c", "import ensurepip, os; os.memfd_create, os.pidfd_open"]
        if subprocess.run(probe, capture_output=True, check=False).returncode == 0:
            return Path(program)
    return None


def _with_own_python(version: str) -> int:
    python = find(version)
    if python is None:
        print(f"Python {version} is not on PATH. Install it, for example with pyenv.", file=sys.stderr)
        return 2
    with tempfile.TemporaryDirectory(prefix="swarmpy-python-") as place:
        debian_root.copy_project(Path(place))
        command = ["make", *UNIT_TESTS, f"PYTHON={python}", WITHOUT_PURE_LAYERS]
        return subprocess.run(command, cwd=place, check=False).returncode


def run_unit_tests() -> Iterator[tuple[str, bool, float]]:
    """Yield each Python's name, whether it passed, and the seconds that took. Raises DownloadError."""
    runs: dict[str, Callable[[], int]] = {f"Python {UNPACKAGED}": partial(_with_own_python, UNPACKAGED)}
    runs["The Python of Debian unstable"] = partial(debian_root.make, "sid", UNIT_TESTS)
    for name, run in runs.items():
        print(f"\n{name}", flush=True)
        started = time.monotonic()
        yield name, run() == 0, time.monotonic() - started


if __name__ == "__main__":
    try:
        failed = [name for name, passed, _ in run_unit_tests() if not passed]
    except debian.DownloadError as error:
        sys.exit(str(error))
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)

"""Runs the tests of keepalived with newer releases of it, which are unpacked and not installed.

python -m tests.features.addresses.newer_keepalived [ARGS]    ARGS are passed to pytest.
"""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

from tests.haproxies import SUITES, unpack

VARIABLE = "SWARMPY_TEST_KEEPALIVED"
"""Names the directory of the `keepalived` that the tests use instead of this machine's."""
WORKERS = 4
"""The tests mostly wait for elections."""


def passes(suite: str, arguments: list[str]) -> bool:
    with tempfile.TemporaryDirectory(prefix="swarmpy-keepalived-") as place:
        unpack(suite, Path(place), "keepalived")
        for options in list(Path(place).rglob("keepalived.config-opts")):  # it looks beside its argv[0]
            options.rename(Path(place, options.name))
        shown = subprocess.check_output(
            [Path(place, "keepalived"), "-v"], stderr=subprocess.STDOUT, text=True
        )
        print(shown.splitlines()[0], flush=True)
        cases = Path(__file__).with_name("test_keepalived.py")
        pytest = [sys.executable, "-m", "pytest", f"--numprocesses={WORKERS}", cases, *arguments]
        return subprocess.run(pytest, env=os.environ | {VARIABLE: place}, check=False).returncode == 0


if __name__ == "__main__":
    failed = [suite for suite in SUITES if not passes(suite, sys.argv[1:])]
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)

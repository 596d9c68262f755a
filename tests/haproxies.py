"""Newer releases of HAProxy, unpacked with their libraries into a temporary directory. Nothing is installed.

python -m tests.haproxies [ARGS]    run the route contracts with each. ARGS are passed to pytest.
"""

import os
import re
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from tests import debian

SUITES = ("trixie", "sid")
"""HAProxy 3.0, and Debian's newest."""
VARIABLE = "SWARMPY_TEST_HAPROXY"
"""Names the directory of the `haproxy` that the contracts use instead of this machine's."""
CONTRACTS = sorted(map(str, Path(__file__).parent.glob("contracts/test_route*.py")))


def unpack(name: str, directory: Path, program: str = "haproxy") -> None:
    """Make `directory`/`program` run a suite's build with that suite's C library. Raises DownloadError."""
    directory.chmod(0o755)  # the proxy runs unprivileged
    with debian.suite(name) as suite:
        for package in (program, *suite.libraries(program)):
            subprocess.run(
                ["dpkg-deb", "--extract", suite.download(package, directory), directory], check=True
            )
    loader = next(directory.glob("usr/lib/*-linux-gnu/ld-linux*"))
    # The master executes its own argv[0] for a reload.
    command = f'{loader} --library-path {loader.parent} --argv0 "$0" {directory}/usr/sbin/{program}'
    (directory / program).write_text(f'#!/bin/sh\nexec {command} "$@"\n')
    (directory / program).chmod(0o755)


def run_contracts(arguments: list[str]) -> Iterator[tuple[str, bool, float]]:
    """Yield each release's name, whether it passed, and the seconds that took. Raises DownloadError."""
    for name in SUITES:
        with tempfile.TemporaryDirectory(prefix="swarmpy-haproxy-") as place:
            unpack(name, Path(place))
            shown = subprocess.check_output([Path(place, "haproxy"), "-v"], text=True)
            version = f"HAProxy {re.findall(r'[0-9.]+', shown)[0]}"
            print(f"\n{version}", flush=True)
            started = time.monotonic()
            pytest = [
                sys.executable,
                "-m",
                "pytest",
                *CONTRACTS,
                f"--environment=-haproxy-{name}",
                *arguments,
            ]
            done = subprocess.run(pytest, env=os.environ | {VARIABLE: place, "CI": "true"}, check=False)
            yield version, done.returncode == 0, time.monotonic() - started


if __name__ == "__main__":
    failed = [version for version, passed, _ in run_contracts(sys.argv[1:]) if not passed]
    sys.exit(f"failed: {', '.join(failed)}" if failed else 0)

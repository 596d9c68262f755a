"""`make test-engines`: the Engine contracts and the end-to-end cases of `make test`, on newer Docker Engines.

Each Engine is unpacked from another Debian release into ~/.cache/swarmpy-engines and put first on PATH; nothing is
installed. Arguments are passed to pytest.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from tests import debian

SUITES = ("trixie", "sid")
"""Engine 26, and Debian's newest. $SWARMPY_ENGINE_SUITES names others."""
PACKAGES = ("docker.io", "docker-cli", "containerd")
"""Not runc, whose newer builds need a newer glibc than Debian 12's."""
CACHE = Path.home() / ".cache" / "swarmpy-engines"


def unpacked(name: str) -> Path:
    """Return the directory that contains a suite's Engine. Raises DownloadError."""
    directory = CACHE / name
    if directory.is_dir():
        return directory
    print(f"Downloading the Engine of Debian {name}", flush=True)
    CACHE.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as place, debian.suite(name) as suite:
        root = Path(place, "root")
        for package in PACKAGES:
            subprocess.run(["dpkg-deb", "--extract", suite.download(package, Path(place)), root], check=True)
        (root / "usr/bin/docker-init").unlink(missing_ok=True)  # a link to a package that is not unpacked
        root.rename(directory)
    return directory


def main(arguments: list[str]) -> int:
    results = []
    for name in os.environ.get("SWARMPY_ENGINE_SUITES", "").split() or SUITES:
        try:
            directory = unpacked(name)
        except debian.DownloadError as error:
            print(f"The Engine of Debian {name} could not be downloaded: {error}", file=sys.stderr)
            return 2
        # With CI set, a skipped test fails the run, since it would prove nothing about this Engine.
        environment = os.environ | {
            "PATH": f"{directory}/usr/sbin:{directory}/usr/bin:{os.environ['PATH']}",
            "CI": "true",
        }
        version = subprocess.check_output([directory / "usr/sbin/dockerd", "--version"], text=True).partition(
            ","
        )[0]
        print(f"\n{version}", flush=True)
        started = time.monotonic()
        pytest = [sys.executable, "-m", "pytest", "-m", "lab and not full", "--ignore=tests/lab", *arguments]
        passed = subprocess.run(pytest, env=environment, check=False).returncode == 0
        results.append((version, passed, time.monotonic() - started))
    for version, passed, seconds in results:
        print(f"{version}: {'passed' if passed else 'FAILED'} in {seconds:.0f} s")
    return 0 if all(passed for _, passed, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

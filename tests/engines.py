"""Docker Engines of other Debian releases, unpacked into ~/.cache/swarmpy-engines. Nothing is installed.

python -m tests.engines --fetch     unpack Debian 13's, for the fixtures in tests/plugins/debian13.py
python -m tests.engines [ARGS]      `make test-engines`: run the Engine contracts and the end-to-end cases of
                                    `make test`, and those marked `engines`, with each Engine first on PATH, the API's
                                    tests with the newest docker CLI, and `tests.haproxies`. ARGS are passed to pytest.

Debian 13's Engine gets only the marked cases here, because `tests.debian_root` runs `make test` on it.
"""

import fcntl
import os
import re
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from swarmpy.lab.nodes import IMAGE_STORE_VARIABLE
from tests import debian, docker_cli, haproxies

DEBIAN_13 = "trixie"
SUITES = (DEBIAN_13, "sid")
"""Engine 26, and Debian's newest. $SWARMPY_ENGINE_SUITES names others."""
PACKAGES = ("docker.io", "docker-cli", "containerd", "docker-buildx", "docker-compose")
"""Not runc, whose newer builds need a newer glibc than Debian 12's."""
CACHE = Path.home() / ".cache" / "swarmpy-engines"


def is_unpacked(name: str) -> bool:
    """Return whether the cache has all of a suite's packages."""
    return all((CACHE / name / "usr/share/doc" / package).exists() for package in PACKAGES)


def unpacked(name: str) -> Path:
    """Return the directory that contains a suite's Engine. Raises DownloadError."""
    directory = CACHE / name
    CACHE.mkdir(parents=True, exist_ok=True)
    with (CACHE / "lock").open("w") as lock:
        fcntl.flock(lock, fcntl.LOCK_EX)  # checkouts share the cache
        if not is_unpacked(name):
            _unpack(name, directory)
    return directory


def _unpack(name: str, directory: Path) -> None:
    print(f"Downloading the Engine of Debian {name}", flush=True)
    with tempfile.TemporaryDirectory(dir=CACHE) as place, debian.suite(name) as suite:
        root = Path(place, "root")
        for package in PACKAGES:
            subprocess.run(["dpkg-deb", "--extract", suite.download(package, Path(place)), root], check=True)
        (root / "usr/bin/docker-init").unlink(missing_ok=True)  # a link to a package that is not unpacked
        shutil.rmtree(directory, ignore_errors=True)
        root.rename(directory)


def search_path(directory: Path) -> str:
    """Return PATH with an unpacked Engine and its docker CLI first."""
    return f"{directory}/usr/sbin:{directory}/usr/bin:{os.environ['PATH']}"


def version_of(directory: Path) -> str:
    """Return a text such as "Docker Engine 28.5.2"."""
    shown = subprocess.check_output([directory / "usr/sbin/dockerd", "--version"], text=True)
    return f"Docker Engine {re.findall(r'[0-9.]+', shown)[0]}"


def use_newest() -> str:
    """Make this process and its labs use the newest Engine, and return its version. Raises DownloadError."""
    directory = unpacked(SUITES[-1])
    os.environ["PATH"] = search_path(directory)
    return version_of(directory)


def run_newest_cli(arguments: list[str]) -> tuple[str, bool, float]:
    """Run the API's tests with conda-forge's newest docker CLI, or else with Debian's. Raises DownloadError."""
    started = time.monotonic()
    with tempfile.TemporaryDirectory(prefix="swarmpy-cli-") as place:
        prefix = Path(place, "cli")
        if not docker_cli.from_conda_forge("docker-cli", prefix):
            prefix = unpacked(SUITES[-1]) / "usr"
        version = subprocess.check_output([prefix / "bin/docker", "--version"], text=True)
        name = f"docker CLI {version.split()[2].rstrip(',')}"
        print(f"\n{name}", flush=True)
        environment = os.environ | {docker_cli.VARIABLE: str(prefix / "bin"), "CI": "true"}
        pytest = [sys.executable, "-m", "pytest", "tests/api", "-m", "not lab", "-k", "docker", *arguments]
        passed = subprocess.run(pytest, env=environment, check=False).returncode == 0
    return name, passed, time.monotonic() - started


def main(arguments: list[str]) -> int:
    results = []
    fetch_only = arguments == ["--fetch"]
    for name in [DEBIAN_13] if fetch_only else os.environ.get("SWARMPY_ENGINE_SUITES", "").split() or SUITES:
        try:
            directory = unpacked(name)
        except (debian.DownloadError, OSError) as error:
            print(f"The Engine of Debian {name} could not be downloaded: {error}", file=sys.stderr)
            return 2
        if fetch_only:
            return 0
        # With CI set, a skipped test fails the run, since it would prove nothing about this Engine.
        environment = os.environ | {"PATH": search_path(directory), "CI": "true"}
        version = version_of(directory)
        if name == SUITES[-1]:
            environment[IMAGE_STORE_VARIABLE] = "containerd"
            version += " with the containerd image store"
        print(f"\n{version}", flush=True)
        started = time.monotonic()
        markers = "lab and engines and full" if name == DEBIAN_13 else "lab and (engines or not full)"
        pytest = [sys.executable, "-m", "pytest", "-m", markers, "--ignore=tests/lab", *arguments]
        pytest.append(f"--environment=-{name}")
        passed = subprocess.run(pytest, env=environment, check=False).returncode == 0
        results.append((version, passed, time.monotonic() - started))
    try:
        results.append(run_newest_cli(arguments))
        results += haproxies.run_contracts(arguments)
    except (debian.DownloadError, OSError) as error:
        print(f"A download failed: {error}", file=sys.stderr)
        return 2
    for version, passed, seconds in results:
        print(f"{version}: {'passed' if passed else 'FAILED'} in {seconds:.0f} s")
    return 0 if all(passed for _, passed, _ in results) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))

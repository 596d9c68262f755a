"""The versions of the kernel, the Docker Engine and other nodes that swarmpy supports."""

import re

OLDEST_KERNEL = (5, 10)
OLDEST_ENGINE = (20, 10)
FIRST_RELEASE = "0.1.0"
"""The only release whose nodes report no version."""
PREVIOUS_RELEASE = "0.9.0"
"""The only release that works in one cluster with this one."""


def major_minor(version: str) -> tuple[int, int] | None:
    """Parse a version: (5, 10) for "5.10.0-32-amd64", None for one such as "dev"."""
    found = re.match(r"v?(\d{1,6})\.(\d{1,6})", version)
    return (int(found[1]), int(found[2])) if found else None


def kernel_problem(release: str) -> str:
    """Return why this kernel release is not supported, or "" if it is."""
    return _too_old("Linux", release, OLDEST_KERNEL)


def engine_problem(version: str) -> str:
    """Return why this Engine version is not supported, or "" if it is."""
    return _too_old("Docker Engine", version, OLDEST_ENGINE)


def is_before_previous(version: str) -> bool:
    """Return whether a version of swarmpy is older than the previous release."""
    found, previous = major_minor(version), major_minor(PREVIOUS_RELEASE)
    return bool(found and previous and found < previous)


def _too_old(name: str, version: str, oldest: tuple[int, int]) -> str:
    found = major_minor(version)
    if found is None or found >= oldest:
        return ""
    return f"{name} {version} is too old: swarmpy needs {oldest[0]}.{oldest[1]} or newer"

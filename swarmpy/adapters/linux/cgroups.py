"""Finds a container's cgroup and reads its files, on cgroup v1 and v2."""

import errno
import os
from pathlib import Path


def find_cgroup(hierarchy: Path, proc: Path, container_id: str, pid: int) -> Path | None:
    """Try both drivers' default places, which need no PID, and then the process's own cgroups.

    The path must have the container's ID, so a PID that was reused leads nowhere.
    """
    paths = [f"docker/{container_id}", f"system.slice/docker-{container_id}.scope"]
    for line in read_file(f"{proc}/{pid}/cgroup").splitlines():
        above, found, below = line.partition(":/")[2].partition(container_id)
        if found:
            paths.append(above + found + below.partition("/")[0])
    return next(filter(Path.is_dir, (hierarchy / path for path in paths)), None)


def read_file(path: str) -> str:
    """Return a kernel file's text, or "" if it, its cgroup or its process is gone."""
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            return b"".join(iter(lambda: os.read(descriptor, 1 << 14), b"")).decode(errors="replace")
        finally:
            os.close(descriptor)
    except OSError as error:
        if error.errno in (errno.ENOENT, errno.ENODEV, errno.ESRCH):
            return ""
        raise

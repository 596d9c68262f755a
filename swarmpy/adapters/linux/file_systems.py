"""File systems as the mount table lists them. Unlike `statfs`, it tells ext2, ext3 and ext4 apart."""

import os
from pathlib import Path


def file_system_type(path: Path) -> str:
    """Return the type of the file system that holds `path`, without the prefix `fuse.`."""
    descriptor = os.open(path, os.O_PATH)
    try:
        info = Path(f"/proc/self/fdinfo/{descriptor}").read_text().split()
    finally:
        os.close(descriptor)
    mount_id = info[info.index("mnt_id:") + 1]
    for line in Path("/proc/self/mountinfo").read_text(errors="replace").split("\n"):
        if line.startswith(f"{mount_id} "):
            return line.partition(" - ")[2].split()[0].removeprefix("fuse.")
    return ""


def mount_sources() -> dict[Path, str]:
    """Return the device of each mount point. This touches no disk."""
    rows = (
        line.split(" ") for line in Path("/proc/self/mounts").read_text(errors="replace").split("\n") if line
    )
    return {Path(point.replace("\\040", " ")): source for source, point, *_ in rows}

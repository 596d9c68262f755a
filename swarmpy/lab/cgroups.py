"""Control groups of the nodes: version 1, version 2 and the mixture of both.

What belongs here: finding the hierarchies this machine has, making a node's own group in each, showing the
node those groups as its whole tree, removing them. What does not: limits; the node's Engine sets those.

A node's first process enters its groups before it makes its cgroup namespace, so the node sees them as the
root, and nothing that its Engine does can meet another node's groups.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from swarmpy.lab.errors import LabError

CGROUP_ROOT = Path("/sys/fs/cgroup")
LEAF = "init"
"""Version 2 only: a group with children holds no process, so the node's own processes live in this leaf."""


@dataclass(frozen=True, slots=True)
class Hierarchy:
    """One mounted tree: where, of which version, and (version 1) the mount options that name it."""

    mount: Path
    version: int
    options: str

    def process_dir(self, group: str) -> Path:
        """Where the group's own processes are listed."""
        return self.mount / group / LEAF if self.version == 2 else self.mount / group


def list_hierarchies() -> list[Hierarchy]:
    """What this machine has mounted under /sys/fs/cgroup."""
    found = {}
    for line in Path("/proc/self/mountinfo").read_text().splitlines():
        left, _, right = line.partition(" - ")
        mount_point = Path(left.split()[4])
        kind, _, options = right.split(" ", 2)
        if mount_point != CGROUP_ROOT and CGROUP_ROOT not in mount_point.parents:
            continue
        if kind == "cgroup2":
            found[mount_point] = Hierarchy(mount_point, 2, "")
        elif kind == "cgroup":
            found[mount_point] = Hierarchy(mount_point, 1, _hierarchy_options(options))
    if not found:
        raise LabError(
            f"no control groups are mounted under {CGROUP_ROOT}, and Docker cannot run without them; "
            "on a machine without systemd, the package cgroupfs-mount mounts them"
        )
    return list(found.values())


def _hierarchy_options(options: str) -> str:
    """Of a version 1 mount's options, those that say which hierarchy it is."""
    parts = options.split(",")
    name = [option for option in parts if option.startswith("name=")]
    if name:
        return f"none,{name[0]}"
    controllers = {line.split()[0] for line in Path("/proc/cgroups").read_text().splitlines()[1:]}
    return ",".join(option for option in parts if option in controllers)


def create(group: str) -> None:
    """Make a node's group in every hierarchy, with all controllers delegated to it. Existing is fine."""
    for hierarchy in list_hierarchies():
        path = hierarchy.mount
        for part in group.split("/"):
            if hierarchy.version == 2:
                _delegate_controllers(path)
            path /= part
            path.mkdir(exist_ok=True)
            if hierarchy.version == 1:
                _inherit_cpuset(path)
        hierarchy.process_dir(group).mkdir(exist_ok=True)


def enter(group: str) -> None:
    """Move the calling process into the node's group itself (not yet the leaf): see `settle`."""
    for hierarchy in list_hierarchies():
        (hierarchy.mount / group / "cgroup.procs").write_text("0")


def enter_leaf(group: str) -> None:
    """After the cgroup namespace was made: move on into the leaf, and let children have controllers."""
    for hierarchy in list_hierarchies():
        if hierarchy.version == 2:
            (hierarchy.process_dir(group) / "cgroup.procs").write_text("0")
            _delegate_controllers(hierarchy.mount / group)


def procs_files(group: str) -> list[Path]:
    """The files to write 0 to, for a process of this machine that is about to run inside the node."""
    return [hierarchy.process_dir(group) / "cgroup.procs" for hierarchy in list_hierarchies()]


def remove(group: str) -> bool:
    """Remove the group and all below it, everywhere; whether nothing is left of it."""
    clean = True
    for hierarchy in list_hierarchies():
        for directory, _, _ in os.walk(hierarchy.mount / group, topdown=False):
            try:
                Path(directory).rmdir()
            except FileNotFoundError:
                continue
            except OSError:  # EBUSY: a dying process is still in it
                clean = False
    return clean


def remove_parent(group: str) -> None:
    """Remove the group that held all labs, where it is empty."""
    for hierarchy in list_hierarchies():
        try:
            (hierarchy.mount / group).parent.rmdir()
        except OSError:
            continue  # another lab is in it, or it is gone


def _delegate_controllers(path: Path) -> None:
    """Version 2: hand every controller that `path` has to its children."""
    available = (path / "cgroup.controllers").read_text().split()
    enabled = (path / "cgroup.subtree_control").read_text().split()
    for controller in available:
        if controller in enabled:
            continue
        try:
            (path / "cgroup.subtree_control").write_text(f"+{controller}")
        except OSError as error:
            raise LabError(
                f"the kernel refuses to delegate the {controller} controller below {path} "
                f"({error.strerror}); inside a container, run the lab where the container's own "
                "processes are in a child of its root control group"
            ) from None


def _inherit_cpuset(path: Path) -> None:
    """Version 1: a new cpuset is empty and admits no process until it is given processors and memory."""
    for name in ("cpuset.cpus", "cpuset.mems"):
        setting = path / name
        if setting.exists() and not setting.read_text().strip():
            setting.write_text((path.parent / name).read_text())

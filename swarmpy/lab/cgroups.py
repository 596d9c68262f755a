"""Per-node cgroups, on cgroup v1, v2 and hybrid hosts.

A node's init process enters its cgroups before creating its cgroup namespace. The node therefore sees them as
the root, and its Engine cannot affect another node's cgroups. Resource limits are left to the Engine.
"""

import os
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarmpy.lab.errors import LabError

CGROUP_ROOT = Path("/sys/fs/cgroup")
LEAF = "init"
"""cgroup v2 forbids processes in a group with children, so the node's own processes run in this leaf."""


@dataclass(frozen=True, slots=True)
class Hierarchy:
    """A mounted cgroup hierarchy. For v1, `options` are the mount options that identify it."""

    mount: Path
    version: int
    options: str

    def process_dir(self, group: str) -> Path:
        """Return the directory that holds the group's own processes."""
        return self.mount / group / LEAF if self.version == 2 else self.mount / group


def list_hierarchies() -> list[Hierarchy]:
    """Return the hierarchies mounted under /sys/fs/cgroup."""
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
            f"no cgroups are mounted under {CGROUP_ROOT}, and Docker requires them; on a host without "
            "systemd, install the cgroupfs-mount package"
        )
    return list(found.values())


def _hierarchy_options(options: str) -> str:
    """Return the v1 mount options that identify the hierarchy."""
    parts = options.split(",")
    name = [option for option in parts if option.startswith("name=")]
    if name:
        return f"none,{name[0]}"
    controllers = {line.split()[0] for line in Path("/proc/cgroups").read_text().splitlines()[1:]}
    return ",".join(option for option in parts if option in controllers)


def create(group: str) -> None:
    """Create a node's cgroup in every hierarchy and delegate all controllers to it. Idempotent."""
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
    """Move the calling process into the node's cgroup. Call `enter_leaf` afterwards."""
    for hierarchy in list_hierarchies():
        (hierarchy.mount / group / "cgroup.procs").write_text("0")


def enter_leaf(group: str) -> None:
    """Move into the v2 leaf and enable controllers for children. Call after creating the cgroup namespace."""
    for hierarchy in list_hierarchies():
        if hierarchy.version == 2:
            (hierarchy.process_dir(group) / "cgroup.procs").write_text("0")
            _delegate_controllers(hierarchy.mount / group)


def procs_files(group: str) -> list[Path]:
    """Return the cgroup.procs files to which a host process writes 0 to enter the node's cgroups."""
    return [hierarchy.process_dir(group) / "cgroup.procs" for hierarchy in list_hierarchies()]


def thaw(group: str) -> None:
    """Thaw the paused containers below the cgroup. On cgroup v1, SIGKILL does not end a frozen process."""
    for hierarchy in list_hierarchies():
        if "freezer" not in hierarchy.options.split(","):
            continue
        for directory, _, _ in os.walk(hierarchy.mount / group):
            with suppress(OSError):  # the cgroup has been removed meanwhile
                Path(directory, "freezer.state").write_text("THAWED")


def remove(group: str) -> bool:
    """Remove the cgroup and its descendants from all hierarchies. Returns whether all were removed."""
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
    """Remove the parent cgroup of all labs if it is empty."""
    for hierarchy in list_hierarchies():
        try:
            (hierarchy.mount / group).parent.rmdir()
        except OSError:
            continue  # used by another lab, or already removed


def _delegate_controllers(path: Path) -> None:
    """Enable all of `path`'s cgroup v2 controllers for its children."""
    available = (path / "cgroup.controllers").read_text().split()
    enabled = (path / "cgroup.subtree_control").read_text().split()
    for controller in available:
        if controller in enabled:
            continue
        try:
            (path / "cgroup.subtree_control").write_text(f"+{controller}")
        except OSError as error:
            raise LabError(
                f"cannot delegate the {controller} cgroup controller below {path} ({error.strerror}); "
                "inside a container, first move the container's processes to a child of its root "
                "cgroup"
            ) from None


def _inherit_cpuset(path: Path) -> None:
    """Copy the parent's CPUs and memory nodes: a new v1 cpuset is empty and accepts no processes."""
    for name in ("cpuset.cpus", "cpuset.mems"):
        setting = path / name
        if setting.exists() and not setting.read_text().strip():
            setting.write_text((path.parent / name).read_text())

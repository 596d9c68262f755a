"""The kernel's DRBD module: whether it can be used, and loading it."""

import os
import shutil
from pathlib import Path

from swarmpy.features.replication.adapter import programs
from swarmpy.features.replication.port import ReplicaError
from swarmpy.model.drbd import MODULE_ADVICE, PACKAGES

NAME = "swarmpy"
"""The prefix of its resources."""
MISSING = f"the kernel has no drbd module: {MODULE_ADVICE}"
MODULES = Path("/lib/modules", os.uname().release)
PROC = Path("/proc/drbd")
_HELPER = Path("/sys/module/drbd/parameters/usermode_helper")
_NO_HELPER = "/bin/true"
"""As the fence-peer handler, it leaves a primary frozen. The daemon resumes it once Raft has decided."""


def _version() -> str:
    """Return the version of the loaded module, or ""."""
    return PROC.read_text().removeprefix("version: ") if PROC.exists() else ""


def _has_handlers() -> bool:
    return _HELPER.exists() and _HELPER.read_text().strip() != _NO_HELPER


def _has_loop_devices() -> bool:
    return Path("/dev/loop-control").exists()


def _turn_handlers_off() -> None:
    _HELPER.write_text(_NO_HELPER)


def installation() -> tuple[object, ...]:
    """Return a value that changes when the module is loaded, or when modules or programs are installed."""
    folders = [MODULES, *map(Path, programs.PATH.split(os.pathsep))]
    return (PROC.exists(), *(folder.stat().st_mtime_ns for folder in folders if folder.exists()))


async def check(prefix: str) -> str:
    """Return why DRBD cannot be used, or "". Resources whose names lack `prefix` are somebody else's."""
    missing = {package for name, package in PACKAGES.items() if not shutil.which(name, path=programs.PATH)}
    if missing:
        return f"install {' and '.join(sorted(missing))}"
    try:
        version = _version() or await programs.run("modinfo", "--field=version", "drbd")
    except ReplicaError:
        return MISSING
    if not version.startswith("8.4"):
        return "the drbd module is not the kernel's own 8.4: remove the package that replaces it"
    if _has_handlers():
        listed = (await programs.run("drbdsetup", "events2", "--now", "all")).splitlines()
        if any(line.startswith("exists resource ") and f"name:{prefix}" not in line for line in listed):
            return "other DRBD resources use the handlers, which swarmpy must turn off: use another node"
    return ""


async def load(prefix: str) -> None:
    """Load the module, and turn its handlers off. drbd-utils loads it at boot with handlers."""
    if _has_handlers() or not _version():
        if reason := await check(prefix):
            raise ReplicaError(reason)
        if not _version():
            await programs.run("modprobe", "drbd")
        _turn_handlers_off()
    if not _has_loop_devices():
        await programs.run("modprobe", "loop")

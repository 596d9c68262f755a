"""`lab up --engine-dir`: a Docker Engine that is unpacked in a directory instead of installed.

The directory's programs come first on the nodes' PATH. Those that it lacks, such as runc, are the host's.
"""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path

from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab
from swarmpy.lab.processes import run

_PROGRAM_DIRS = (".", "bin", "usr/sbin", "usr/bin")
"""Docker's static archive, a build's prefix, and unpacked packages."""
_PLUGIN_DIRS = ("cli-plugins", "libexec/docker/cli-plugins", "usr/libexec/docker/cli-plugins")


def search_path(directory: Path) -> str:
    """Return the entries for PATH."""
    return ":".join(str(directory / part) for part in _PROGRAM_DIRS if (directory / part).is_dir())


def check(directory: Path, hidden: Sequence[str]) -> str:
    """Return the version line of the directory's Engine. Raises LabError if a node could not run it.

    `hidden` lists the host's directories that nodes do not see.
    """
    problem = f"cannot use --engine-dir {directory}"
    if not directory.is_dir():
        raise LabError(f"{problem}: it is not a directory; unpack the Engine first")
    if os.pathsep in str(directory):
        raise LabError(f"{problem}: a path with a colon cannot be on PATH; rename it")
    for place in hidden:
        if directory.is_relative_to(place):
            raise LabError(f"{problem}: nodes have their own {place}; move it elsewhere")
    dockerd = shutil.which("dockerd", path=search_path(directory))
    if dockerd is None:
        raise LabError(f"{problem}: there is no dockerd in it, or in its {', '.join(_PROGRAM_DIRS[1:])}")
    try:
        return run([dockerd, "--version"]).strip()
    except (LabError, OSError) as error:
        reason = " ".join(str(error).split())
        raise LabError(f"{problem}: {reason}; use a build for this machine and its C library") from None


def link_plugins(directory: Path, config: Path) -> None:
    """Give the docker CLI that has `config` as $DOCKER_CONFIG the directory's plugins, such as buildx."""
    (config / "cli-plugins").mkdir(parents=True)
    plugins = {path.name: path for part in _PLUGIN_DIRS for path in directory.glob(f"{part}/docker-*")}
    for name, path in plugins.items():
        (config / "cli-plugins" / name).symlink_to(path)


def config_dir(lab: Lab) -> Path:
    """Return the $DOCKER_CONFIG of a lab that has an Engine directory."""
    return lab.folder / "docker-config"


def variables(lab: Lab) -> dict[str, str]:
    """Return the environment variables that select the lab's Engine, docker CLI and plugins."""
    path = os.environ.get("PATH", "/usr/bin:/bin")
    if lab.engine_dir is None:
        return {"PATH": path}
    return {"PATH": f"{search_path(lab.engine_dir)}:{path}", "DOCKER_CONFIG": str(config_dir(lab))}

"""Which API a task gets when it bind-mounts the Docker socket or the daemon's own.

The Engine is in no swarm, so tools such as Traefik would find no services on its socket. A container label
chooses between swarmpy's API, a read-only part of it, and the Engine's own socket. Without the label a task
gets the whole API, so admission adds it to a service that mounts the socket read-only.
"""

import posixpath
from collections.abc import Iterable

from swarmpy.model.specs import ContainerSpec, Mount

LABEL = "io.swarmpy.docker-socket"
CLUSTER, READ_ONLY, ENGINE = ACCESS_MODES = ("cluster", "read-only", "engine")
DAEMON = "daemon"
"""Names the socket that replaces the daemon's own in a task. It serves the whole API, whatever the label."""
SOCKET_PATHS = ("/var/run/docker.sock", "/run/docker.sock")
LISTENER_NAME = "task-api"
"""The name under which a task's socket is bound, in a directory that is named after the task."""


def access_mode(container: ContainerSpec) -> str:
    """Return the value of the container's label, or the default."""
    return container.labels.get(LABEL, CLUSTER)


def is_unlabelled_reader(container: ContainerSpec) -> bool:
    """Return whether the container mounts the Docker socket only read-only, and has no label for it."""
    flags = {mount.read_only for mount in container.mounts if is_docker_socket(mount)}
    return flags == {True} and LABEL not in container.labels


def is_docker_socket(mount: Mount) -> bool:
    """Return whether `mount` binds the Engine's socket."""
    return binds_any(mount, SOCKET_PATHS)


def binds_any(mount: Mount, paths: Iterable[str]) -> bool:
    """Return whether `mount` binds one of `paths`, in any spelling."""
    return mount.type == "bind" and _canonical(mount.source) in map(_canonical, paths)


def _canonical(path: str) -> str:
    path = posixpath.normpath("/" + path.lstrip("/"))
    return path.removeprefix("/var") if path.startswith("/var/run/") else path


def task_of_listener(address: str) -> str:
    """Return the ID of the task whose API socket is bound to `address`, or "" for any other socket."""
    *directories, name = address.split("/")
    return directories[-1] if directories and name == LISTENER_NAME else ""

"""Which API a task gets when it bind-mounts the Docker socket.

The Engine is in no swarm, so tools such as Traefik would find no services on its socket. A container label
chooses between swarmpy's API (the default), a read-only part of it, and the Engine's own socket.
"""

from __future__ import annotations

import posixpath

from swarmpy.model.specs import ContainerSpec, Mount

LABEL = "io.swarmpy.docker-socket"
CLUSTER, READ_ONLY, ENGINE = ACCESS_MODES = ("cluster", "read-only", "engine")
SOCKET_PATHS = ("/var/run/docker.sock", "/run/docker.sock")
LISTENER_NAME = "task-api"
"""The name under which a task's socket is bound, in a directory that is named after the task."""


def access_mode(container: ContainerSpec) -> str:
    """Return the value of the container's label, or the default."""
    return container.labels.get(LABEL, CLUSTER)


def is_docker_socket(mount: Mount) -> bool:
    """Return whether `mount` binds the Engine's socket."""
    return mount.type == "bind" and posixpath.normpath("/" + mount.source.lstrip("/")) in SOCKET_PATHS


def task_of_listener(address: str) -> str:
    """Return the ID of the task whose API socket is bound to `address`, or "" for any other socket."""
    *directories, name = address.split("/")
    return directories[-1] if directories and name == LISTENER_NAME else ""

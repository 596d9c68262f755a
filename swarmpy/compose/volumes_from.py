"""`volumes_from`: gives a service the named volumes and bind mounts of others.

They become ordinary mounts of its spec, so they need the same grants. Volumes without a name in the file are
added to its tasks by the leader; see plan/volumes/borrowed.py.
"""

import copy
import posixpath
from typing import Any

from swarmpy.compose.readers import Section

Json = dict[str, Any]
_SOCKET_LABEL = "io.swarmpy.docker-socket"


def sources(services: dict[str, Section], name: str) -> dict[str, bool]:
    """Return the services whose mounts `name` gets, directly or not, each with whether they are read-only.

    Of two mounts at one path, that of the earlier service wins. As in Docker, that is the later in the file.
    """
    by_container = {
        f"container:{service['container_name']}": key
        for key, service in services.items()
        if service.get("container_name")
    }
    found: dict[str, bool] = {}
    pending = [(name, False)]
    while pending:
        key, is_read_only = pending.pop()
        if key in found:
            continue
        found[key] = is_read_only
        entries = services[key].get("volumes_from", ()) if key in services else ()
        for entry in entries:
            other = entry.removesuffix(":ro").removesuffix(":rw")
            pending.append((by_container.get(other, other), is_read_only or entry.endswith(":ro")))
    del found[name]
    return found


def inherit(services: dict[str, Section], specs: dict[str, Json]) -> dict[str, Json]:
    """Add the mounts to `specs`, which are by key in the file. Return each service's optional keys."""
    own = {key: list(_container(spec).get("Mounts", ())) for key, spec in specs.items()}
    optional = {}
    for name, spec in specs.items():
        container = _container(spec)
        taken = {_target(mount) for mount in own[name]}
        lenders = []
        added = []
        for other, is_read_only in sources(services, name).items():
            lender = specs[other]["Name"] if other in specs else other
            lenders.append(f"{lender}:ro" if is_read_only else lender)
            for mount in own.get(other, ()):
                if mount.get("Source") and _target(mount) not in taken:
                    added.append(_inherited(mount, is_read_only=is_read_only))
                    _limit_socket(container, _container(specs[other]))
                taken.add(_target(mount))
        if added:
            container["Mounts"] = [*own[name], *added]
        optional[name] = {"VolumesFrom": lenders, "InheritedMounts": [mount["Target"] for mount in added]}
    return optional


def _container(spec: Json) -> Json:
    container: Json = spec["TaskTemplate"]["ContainerSpec"]
    return container


def _target(mount: Json) -> str:
    return posixpath.normpath(str(mount["Target"]))


def _inherited(mount: Json, *, is_read_only: bool) -> Json:
    """Return a copy of the mount. Only the other service's image may fill an empty volume."""
    result = copy.deepcopy(mount)
    if is_read_only:
        result["ReadOnly"] = True
    if "VolumeOptions" in result:
        result["VolumeOptions"]["NoCopy"] = True
    return result


def _limit_socket(container: Json, other: Json) -> None:
    """Keep an inherited Docker socket as limited as it is in the other service."""
    if _SOCKET_LABEL in other["Labels"]:
        container["Labels"].setdefault(_SOCKET_LABEL, other["Labels"][_SOCKET_LABEL])

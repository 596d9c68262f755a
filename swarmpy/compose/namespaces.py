"""`network_mode`, `pid` and `ipc` with `service:NAME` or `container:NAME`, as one container label."""

from typing import Any

from swarmpy.compose.errors import ComposeError, quote, suggest
from swarmpy.compose.readers import Section
from swarmpy.model.labels.namespaces import IPC, LABEL, NETWORK, PID, Shared

Json = dict[str, Any]
KEYS = {"network_mode": NETWORK, "pid": PID, "ipc": IPC}
_IPC_LABEL = "io.swarmpy.ipc"


def names_another(value: str) -> bool:
    """Return whether the value of one of KEYS names a service or a container."""
    return value.startswith(("service:", "container:"))


def _target(services: dict[str, Section], value: str) -> str:
    """Return the key of the service that `value` names, which may not exist."""
    kind, _, name = value.partition(":")
    if kind == "service":
        return name
    return next((key for key, service in services.items() if service.get("container_name") == name), "")


def owners(services: dict[str, Section], name: str) -> dict[str, str]:
    """For each of the service's KEYS that names another service, return the service that owns the namespace.
    If the named service joins a third one's namespace, the chain is followed to its end.
    """
    found = {}
    for key in KEYS:
        chain = [name]
        while chain[-1] in services and chain[-1] not in chain[:-1]:
            value = services[chain[-1]].get(key) or ""
            if not names_another(value):
                break
            chain.append(_target(services, value))
        if len(chain) > 1:
            found[key] = chain[-1]
    return found


def apply(services: dict[str, Section], inactive: dict[str, Section], specs: dict[str, Json]) -> None:
    """Add the label to each of the `specs` that joins another service's namespaces. Raises ComposeError.

    `specs` are by key in the file, and `inactive` has the services of other profiles.
    """
    for name, service in services.items():
        for key in (key for key in KEYS if names_another(service.get(key) or "")):
            _check_target(services, inactive, name, key)
    for name, service in services.items():
        if not (found := owners(services, name)):
            continue
        _check_owners(name, service, found)
        [owner] = set(found.values())
        shared = Shared(specs[owner]["Name"], tuple(KEYS[key] for key in found))
        _container(specs[name])["Labels"][LABEL] = str(shared)
        if "ipc" in found:
            _share_ipc(service, specs[owner])


def _container(spec: Json) -> Json:
    container: Json = spec["TaskTemplate"]["ContainerSpec"]
    return container


def _check_target(services: dict[str, Section], inactive: dict[str, Section], name: str, key: str) -> None:
    value = services[name][key]
    if _target(services, value) in services:
        return
    if _target(inactive, value) in inactive:
        advice = "select its profile with --profile or COMPOSE_PROFILES"
    elif value.startswith("service:"):
        advice = suggest(_target(services, value), services, "define it")
    else:
        advice = "move that container's service into this file, or name it as service:NAME"
    text = f"services.{name}.{key} {quote(value)} names no service that is deployed; {advice}"
    raise ComposeError(services[name].at(key), text)


def _check_owners(name: str, service: Section, found: dict[str, str]) -> None:
    where = service.at(next(iter(found)))
    if name in found.values():
        raise ComposeError(where, f"{quote(name)} would share a namespace with itself; name another service")
    if len(set(found.values())) > 1:
        text = f"{quote(name)} can share the namespaces of one service only; name the same one in each key"
        raise ComposeError(where, text)
    if "network_mode" in found and service.get("networks"):
        text = f"{quote(name)} has both `network_mode` and `networks`; give the networks to the other service"
        raise ComposeError(service.at("networks"), text)


def _share_ipc(service: Section, owner: Json) -> None:
    """Make the owner's IPC namespace shareable. The owner must have no mount on /dev/shm, because the Engine
    shares only a /dev/shm that it has created itself.
    """
    container = _container(owner)
    if any(mount["Target"].rstrip("/") == "/dev/shm" for mount in container.get("Mounts", ())):  # noqa: S108  a path in the container
        text = f"`ipc` cannot share the /dev/shm of {owner['Name']}; remove its `shm_size` or its mount there"
        raise ComposeError(service.at("ipc"), text)
    container["Labels"].setdefault(_IPC_LABEL, "shareable")

"""Fixed addresses of services, which the cluster does not assign: a note, or an error if they are used."""

import re
from collections.abc import Iterator
from typing import Any

from swarmpy.compose import keys
from swarmpy.compose.errors import ComposeError, message
from swarmpy.compose.project import Project
from swarmpy.compose.readers import Section

_KEYS = ("ipv4_address", "ipv6_address")
_LAN_DRIVERS = ("macvlan", "ipvlan")


def check(project: Project, warnings: list[str]) -> None:
    """Note each fixed address as a warning, or as a problem if the application depends on it."""
    model = project.model
    for name, service in model["services"].items():
        for network, attachment in service.get("networks", {}).items():
            for key in (key for key in _KEYS if attachment.get(key)):
                path = f"services.{name}.networks.{network}.{key}"
                reason = keys.TABLE["services.networks"][key].text
                if use := _use(model, network, attachment[key]):
                    text = f"{path} is not supported: {reason}, and {use}, and remove the key"
                    project.problems.add(ComposeError(attachment.at(key), text))
                else:
                    warnings.append(message(attachment.at(key), f"{path} is ignored: {reason}"))


def _use(model: Section, network: str, address: str) -> str:
    """Return what depends on the address and what to do about that, or ""."""
    if model.get("networks", {}).get(network, {}).get("driver") in _LAN_DRIVERS:
        return "other machines reach the service by this one. Publish its ports instead"
    rest = r"(?![0-9a-f:])" if ":" in address else r"(?![0-9]|\.[0-9])"
    pattern = re.compile(rf"(?<![\w.]){re.escape(address)}{rest}")
    for kind in ("services", "configs"):
        for name, definition in model.get(kind, {}).items():
            for key, value in definition.items():
                if key != "networks" and any(map(pattern.search, _texts(value))):
                    return f"{kind}.{name}.{key} uses this one. Use the service's name or the subnet there"
    return ""


def _texts(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, dict):
        yield from _texts(list(value.values()))
    elif isinstance(value, list):
        for item in value:
            yield from _texts(item)

"""The objects of the cluster that is exported, and the names that they get in the output."""

import hashlib
import re
from collections.abc import Container
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import quote

from swarmpy.model.labels import NAMESPACE_LABEL

Json = dict[str, Any]
_MAX_FILE_NAME = 200


@dataclass
class Source:
    """Responses of the Docker API. `cluster` is `Swarm.Cluster` of /info, and `networks` has swarm scope."""

    cluster: Json = field(default_factory=dict)
    nodes: list[Json] = field(default_factory=list)
    networks: list[Json] = field(default_factory=list)
    secrets: list[Json] = field(default_factory=list)
    configs: list[Json] = field(default_factory=list)
    services: list[Json] = field(default_factory=list)
    tasks: list[Json] = field(default_factory=list)

    def hostnames(self) -> dict[str, str]:
        """Return the hostnames by node ID."""
        names = {node["ID"]: dig(node, "Description", "Hostname") for node in self.nodes}
        return {key: name for key, name in names.items() if name}

    def network_name(self, target: str) -> str:
        """Return the name of the network that an attachment refers to by ID or name."""
        return next((str(item["Name"]) for item in self.networks if item["Id"] == target), target)


def dig(value: Any, *keys: str) -> Any:
    """Return the value at a path of keys, or None."""
    for key in keys:
        value = (value or {}).get(key)
    return value


def attachments(spec: Json) -> list[Json]:
    """Return a service's networks. Clients before API 1.25 put them outside the task template."""
    return dig(spec, "TaskTemplate", "Networks") or spec.get("Networks") or []


def namespace_of(spec: Json) -> str:
    """Return the stack that an object belongs to, or an empty string."""
    return dig(spec, "Labels", NAMESPACE_LABEL) or ""


def unique_key(name: str, taken: Container[str]) -> str:
    """Return a key for a Compose file that resembles `name` and is not `taken`."""
    key = base = re.sub(r"[^a-zA-Z0-9._-]+", "-", name).lstrip(".-") or "unnamed"
    number = 1
    while key in taken:
        number += 1
        key = f"{base}-{number}"
    return key


def file_name(name: str) -> str:
    """Return one path component for any name. The names that Docker allows stay as they are."""
    text = re.sub(r"^\.", "%2E", quote(name, safe="", errors="surrogatepass"))
    if 0 < len(text) <= _MAX_FILE_NAME:
        return text
    return f"{text[:100]}%%{hashlib.sha256(text.encode()).hexdigest()[:32]}"

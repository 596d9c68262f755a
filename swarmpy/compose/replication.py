"""`x-replicated`: reading it from a volume, and converting it to the label of its services."""

from swarmpy.compose import readers
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.readers import Section
from swarmpy.compose.scope import Scope
from swarmpy.model.labels import replication

KEY = "x-replicated"
_REFUSAL = readers.misplaced(KEY, "move it to the volume's entry under the top-level `volumes`")[KEY]
MISPLACED = {KEY: readers.Protective(_REFUSAL)}
"""Refuses the key in the sections where users may expect the key.

Skipping it there would leave the data on one node.
"""


def _size(text: str) -> str:
    return replication.format_size(replication.parse_volume_size(text))


settings = readers.record({"size": readers.parsed(_size, "a size from 64M to 16T, such as 10G")}, "size")


def check_indentation(volumes: Node) -> None:
    """Raise ComposeError if the key stands among the names of the volumes, with its settings."""
    entry = volumes.value.get(KEY) if isinstance(volumes.value, dict) else None
    if entry is not None and isinstance(entry.value, dict) and "size" in entry.value:
        raise ComposeError(
            entry.where, f"{KEY} stands where a volume's name belongs; indent it under the volume"
        )


def label(service: Section, scope: Scope) -> dict[str, str]:
    """Return the label for the service's volumes that have `x-replicated`. Raises ComposeError."""
    sizes = {}
    deploy = service.get("deploy", {})
    for mount in service.get("volumes", ()):
        if (mount.get("type") or "volume") != "volume" or not (key := mount.get("source")):
            continue
        volume = scope.definition("volumes", key, mount.where)
        if KEY not in volume:
            continue
        name, where = scope.name(key, volume), volume.at(KEY)
        if volume.get("driver", "local") != "local" or volume.get("driver_opts"):
            raise ComposeError(
                where,
                f"volume {quote(key)} has a driver or options, so it cannot be replicated; remove those",
            )
        if "{{" in name:
            raise ComposeError(
                where,
                f"volume {quote(key)} has a template in its name; use `swarmpy volume replicate` on each",
            )
        if (deploy.get("mode") or "").startswith("global"):
            raise ComposeError(
                mount.where,
                f"a global service cannot mount volume {quote(key)}, which one node serves at a time",
            )
        if replication.LABEL in deploy.get("labels", {}):
            raise ComposeError(
                where, f"{KEY} and the label {replication.LABEL} are the same setting: keep one"
            )
        sizes[name] = volume[KEY]["size"]
    return (
        {replication.LABEL: ",".join(f"{name}={size}" for name, size in sorted(sizes.items()))}
        if sizes
        else {}
    )

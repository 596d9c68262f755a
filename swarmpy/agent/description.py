"""Conversion of Docker's GET /info response to a node description."""

from collections.abc import Mapping
from typing import Any

from swarmpy import __version__
from swarmpy.model.objects import NodeDescription, Resource
from swarmpy.plan.levels import FEATURE_LEVEL


def describe_node(info: Mapping[str, Any]) -> NodeDescription:
    """Build a node description from Docker's GET /info response."""
    labels = dict(entry.partition("=")[::2] for entry in info.get("Labels") or ())
    plugins = [
        (kind, str(name))
        for kind, names in sorted((info.get("Plugins") or {}).items())
        for name in names or ()
    ]
    generic: dict[str, Resource] = {}
    for item in info.get("GenericResources") or ():
        generic = _with_resource(generic, item)
    return NodeDescription(
        hostname=str(info.get("Name", "")),
        os=str(info.get("OSType", "")),
        architecture=str(info.get("Architecture", "")),
        nano_cpus=int(info.get("NCPU", 0)) * 1_000_000_000,
        memory_bytes=int(info.get("MemTotal", 0)),
        generic=tuple(generic[kind] for kind in sorted(generic)),
        engine_version=str(info.get("ServerVersion", "")),
        engine_labels=labels,
        plugins=tuple(plugins),
        swarmpy_version=__version__,
        feature_level=FEATURE_LEVEL,
    )


def _with_resource(resources: dict[str, Resource], one: Mapping[str, Any]) -> dict[str, Resource]:
    discrete = one.get("DiscreteResourceSpec")
    named = one.get("NamedResourceSpec")
    if discrete:
        kind = str(discrete["Kind"])
        return {**resources, kind: Resource(kind, int(discrete.get("Value", 0)))}
    if named:
        kind = str(named["Kind"])
        names = resources[kind].names if kind in resources else ()
        # A repeated name counts as one resource.
        return {
            **resources,
            kind: Resource(kind, 0, tuple(dict.fromkeys((*names, str(named.get("Value", "")))))),
        }
    return resources

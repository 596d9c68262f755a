"""Helpers that apply flags to service and cluster specs: dotted paths, defaults and zero values."""

from collections.abc import Iterable
from typing import Any

from swarmpy.cli.parser.definitions import Flag, ParsedArgs
from swarmpy.model.labels import ROUTES_LABEL

SECOND = 1_000_000_000
VOLUME_AFFINITY_LABEL = "io.swarmpy.volume-affinity"
Spec = dict[str, Any]

# Setting any field of one of these objects sends the whole object, filled with Docker's defaults.
DEFAULTS: dict[str, Spec] = {
    "TaskTemplate.RestartPolicy": {"Condition": "any", "Delay": 5 * SECOND, "MaxAttempts": 0},
    "UpdateConfig": {
        "Parallelism": 1,
        "FailureAction": "pause",
        "Monitor": 5 * SECOND,
        "MaxFailureRatio": 0,
        "Order": "stop-first",
    },
    "RollbackConfig": {
        "Parallelism": 1,
        "FailureAction": "pause",
        "Monitor": 5 * SECOND,
        "MaxFailureRatio": 0,
        "Order": "stop-first",
    },
}


def ensure_section(spec: Spec, path: str) -> Spec:
    """Return the object at a dotted path, creating it if it is missing or null."""
    if not path:
        return spec
    for name in path.split("."):
        inner = spec.get(name)
        if inner is None:
            inner = spec[name] = {}
        spec = inner
    return spec


def set_field(spec: Spec, path: str, value: Any, *, pointer: bool = False) -> None:
    """Set the field at a dotted path.

    A zero value removes the field unless `pointer` is set: the API's pointer fields distinguish zero from
    absent.
    """
    parent_path, _, name = path.rpartition(".")
    target = ensure_section(spec, parent_path)
    if value or pointer:
        target[name] = value
    else:
        target.pop(name, None)


def apply_fields(spec: Spec, flags: Iterable[Flag], parsed: ParsedArgs) -> None:
    """Set the field of every given flag, first filling missing parent objects from `DEFAULTS`."""
    routed = ROUTES_LABEL in (spec.get("Labels") or {}) or parsed.has("route") or parsed.has("route-add")
    for flag in flags:
        if not flag.field or flag.name not in parsed.given:
            continue
        parent_path = flag.field.rpartition(".")[0]
        if parent_path in DEFAULTS:
            _fill_defaults(spec, parent_path, routed=routed)
        set_field(spec, flag.field, parsed.values[flag.name], pointer=flag.pointer)


def apply_volume_affinity(spec: Spec, parsed: ParsedArgs) -> None:
    """Set the label that --volume-affinity stands for, in a service or cluster spec."""
    if parsed.has("volume-affinity"):
        ensure_section(spec, "Labels")[VOLUME_AFFINITY_LABEL] = parsed.values["volume-affinity"]


def _fill_defaults(spec: Spec, path: str, *, routed: bool) -> None:
    parent_path, _, name = path.rpartition(".")
    target = ensure_section(spec, parent_path)
    if target.get(name) is None:
        target[name] = dict(DEFAULTS[path])
        # A service with routes has other defaults for these two fields than Docker's. The managers choose
        # them.
        if routed:
            target[name].pop("Order", None)
            target[name].pop("FailureAction", None)

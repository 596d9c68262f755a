"""The form in which a service spec is compared with the result of importing and deploying it."""

import json
from collections.abc import Iterator
from typing import Any

import msgspec

from swarmpy.compose.scope import IMAGE_LABEL
from swarmpy.model.labels import NAMESPACE_LABEL, compose
from swarmpy.model.specs import service_view

_UNORDERED = ("Env", "Secrets", "Configs", "Networks", "Aliases", "Ports", "Ulimits")
_IGNORED = (NAMESPACE_LABEL, IMAGE_LABEL, compose.LABEL, "SecretID", "ConfigID", "Platforms", "ForceUpdate")
_DEFAULTS = {"Isolation": "default", "Runtime": "container", "Consistency": "default", "Order": "stop-first"}
_ZERO_OBJECTS = ("VolumeOptions", "BindOptions", "TmpfsOptions", "Healthcheck")


def normalised(spec: dict[str, Any]) -> dict[str, Any]:
    """Values by path: with defaults, without empty values and `_IGNORED` keys, `_UNORDERED` lists sorted."""
    absent = {"UpdateConfig": {"Parallelism": 1}, "RollbackConfig": {"Parallelism": 1}, "EndpointSpec": {}}
    return dict(_leaves(_clean(_fields(service_view(json.dumps(absent | spec))))))


def _leaves(value: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    for key, item in value.items():
        yield from _leaves(item, f"{prefix}{key}.") if isinstance(item, dict) else [(prefix + key, item)]


def _fields(value: Any) -> Any:
    if isinstance(value, msgspec.Struct):
        fields = {it.encode_name: _fields(getattr(value, it.name)) for it in msgspec.structs.fields(value)}
        return fields or "set"
    return [_fields(item) for item in value] if isinstance(value, tuple) else value


def _clean(value: Any) -> Any:
    if isinstance(value, list):
        return [_clean(item) for item in value]
    if not isinstance(value, dict):
        return value
    result = {}
    for key, raw in sorted(value.items()):
        item = _clean(raw)
        if key in _DEFAULTS and item in ("", _DEFAULTS[key]):
            continue
        if key in _ZERO_OBJECTS and item and not any(item.values()):
            continue
        if key not in _IGNORED and item not in (None, [], {}):
            result[key] = sorted(item, key=repr) if key in _UNORDERED else item
    return result

"""The settings that an upgrade or a restore will change, and the services that each change affects.

Specs are in the API's JSON, because the CLI reads them from a daemon of an earlier release.
"""

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from swarmpy.model.dotted import dig
from swarmpy.model.labels import ROUTES_LABEL, settings
from swarmpy.model.labels.settings import Setting, Value

Json = Mapping[str, Any]


class NewDefault(TypedDict):
    """A setting that nobody chose, and that changes from `old` to `new`."""

    flag: str
    old: str
    new: str
    effect: str
    services: list[str]


def find(labels: Mapping[str, str], stored: Mapping[str, Value], specs: Sequence[Json]) -> list[NewDefault]:
    """Return the changes in a cluster with these labels, values by field, and service specs."""
    adopted = settings.with_defaults(labels, stored)
    return [
        NewDefault(
            flag=setting.flag,
            old=setting.old,
            new=setting.default,
            effect=setting.effect,
            services=sorted(spec["Name"] for spec in _concerned(setting, specs)),
        )
        for setting in settings.SETTINGS
        if setting.chosen(labels) is None and adopted[setting.field] != stored[setting.field]
    ]


def _concerned(setting: Setting, specs: Sequence[Json]) -> list[Json]:
    if setting is settings.ISOLATION:
        return _sharing_only_ingress(specs)
    if setting is settings.ROTATION:
        return [spec for spec in specs if _has_default_logs(spec)]
    if setting is settings.MEMORY_GUARD:
        return [spec for spec in specs if not dig(spec, "TaskTemplate.Resources.Reservations.MemoryBytes")]
    if setting is settings.REPLACEMENT:
        return [spec for spec in specs if _is_routed(spec)]
    return []


def _is_routed(spec: Json) -> bool:
    return ROUTES_LABEL in (spec.get("Labels") or {})


def _has_default_logs(spec: Json) -> bool:
    driver = dig(spec, "TaskTemplate.LogDriver") or {}
    return driver.get("Name") in (None, "", "json-file") and not driver.get("Options")


def _sharing_only_ingress(specs: Sequence[Json]) -> list[Json]:
    """Return the services that have only the ingress network in common with another one."""
    members = [(spec, _networks(spec)) for spec in specs if _is_on_ingress(spec)]
    return [
        spec
        for spec, own in members
        if any(other is not spec and own.isdisjoint(networks) for other, networks in members)
    ]


def _is_on_ingress(spec: Json) -> bool:
    ports = dig(spec, "EndpointSpec.Ports") or ()
    return _is_routed(spec) or any(port.get("PublishMode") != "host" for port in ports)


def _networks(spec: Json) -> set[str]:
    attachments = dig(spec, "TaskTemplate.Networks") or spec.get("Networks") or ()
    return {attachment.get("Target", "") for attachment in attachments}

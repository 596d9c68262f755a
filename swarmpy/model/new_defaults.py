"""The settings that an upgrade or a restore will change, and what they concern.

Specs are in the API's JSON, because the CLI reads them from a daemon of an earlier release.
"""

import posixpath
import re
from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from swarmpy.model import storage
from swarmpy.model.labels import ROUTES_LABEL, settings, volumes
from swarmpy.model.labels.settings import Setting, Value
from swarmpy.model.labels.snapshots import is_excluded, matches

Json = Mapping[str, Any]
_PIN = re.compile(r"\s*node\.(id|hostname)\s*==[^|]*")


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
        return [spec for spec in specs if not _get(spec, "TaskTemplate.Resources.Reservations.MemoryBytes")]
    if setting is settings.REPLACEMENT:
        return [spec for spec in specs if _is_routed(spec)]
    return []


def waits_from_now(spec: Json, template: Json, before: str, after: str) -> bool:
    """Return whether a task with this template starts to wait for its node, when the cluster's volume
    affinity goes from `before` to `after`. The template has mounts of the image's volumes that are kept.
    """
    own = (spec.get("Labels") or {}).get(volumes.LABEL)
    replicated = _get(spec, "Mode.Replicated")
    is_pinned = any(_PIN.fullmatch(text) for text in _get(template, "Placement.Constraints") or ())
    if replicated is None or is_pinned or (own or after) == volumes.NONE:
        return False
    repository = _get(template, "ContainerSpec.Image").partition("@")[0].rpartition("/")[2].partition(":")[0]
    mounts = _get(template, "ContainerSpec.Mounts") or ()
    kinds = {_data_kind(mount, repository) for mount in mounts}
    if replicated.get("Replicas", 1) > 1:
        kinds &= {"slot"}
    elif not mounts and storage.is_database(repository):
        kinds = {"image"}
    if (own or after) == volumes.PREFERRED:
        return "bind" in kinds
    if (own or before) in (volumes.PREFERRED, volumes.NONE):
        return bool(kinds - {""})
    return bool(kinds - {""}) and kinds.isdisjoint({"volume", "slot"})  # for those it waits already


def _data_kind(mount: Json, repository: str) -> str:
    """Classify a mount as far as its definition tells, or return "" if it holds no data."""
    source = mount.get("Source") or ""
    labels = _get(mount, "VolumeOptions.Labels") or {}
    driver = _get(mount, "VolumeOptions.DriverConfig") or {}
    options = driver.get("Options") or {}
    is_volatile = mount.get("Type") == "tmpfs" or options.get("type") in storage.MEMORY_TYPES
    if mount.get("ReadOnly") or is_volatile or volumes.DISPOSABLE_LABEL in labels:
        return ""
    if mount.get("Type") == "bind":
        return "" if storage.is_system_path(source) or "{{" in source or source.endswith(".sock") else "bind"
    if volumes.IMAGE_PATH_LABEL in labels:
        return "" if storage.is_scratch_volume(mount["Target"], repository) else "image"
    if not storage.is_node_local(driver.get("Name") or "local", options):
        return "remote"
    return "slot" if not source or "{{" in source else "volume"


def _get(spec: Json | None, path: str) -> Any:
    value: Any = spec
    for key in path.split("."):
        value = (value or {}).get(key)
    return value


def _is_routed(spec: Json) -> bool:
    return ROUTES_LABEL in (spec.get("Labels") or {})


def _has_default_logs(spec: Json) -> bool:
    driver = _get(spec, "TaskTemplate.LogDriver") or {}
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
    ports = _get(spec, "EndpointSpec.Ports") or ()
    return _is_routed(spec) or any(port.get("PublishMode") != "host" for port in ports)


def _networks(spec: Json) -> set[str]:
    attachments = _get(spec, "TaskTemplate.Networks") or spec.get("Networks") or ()
    return {attachment.get("Target", "") for attachment in attachments}


def new_volumes(volumes: Sequence[Json], snapshots: Json | None) -> list[Json]:
    """Return the volumes that snapshots will begin to store, in a cluster with these snapshot settings.

    The previous release stored named volumes, but no image's.
    """
    found = []
    for volume in volumes:
        is_stored = bool(volume["services"]) if storage.is_anonymous(volume["name"]) else snapshots is None
        if (
            is_stored
            and volume["driver"] == "local"
            and not volume["moved_to"]
            and not is_excluded(volume["labels"])
        ):
            found.append(volume)
    return [volume for volume in found if not matches(volume["name"], _get(snapshots, "exclude") or ())]


def new_binds(tasks: Sequence[Json], snapshots: Json | None) -> list[tuple[str, str]]:
    """Return the sources of the writable bind mounts of running replicas, each with its node's ID."""
    found = set()
    for task in (one for one in tasks if one.get("Slot") and _get(one, "Status.State") == "running"):
        for mount in _get(task, "Spec.ContainerSpec.Mounts") or ():
            source = mount.get("Source") or ""
            is_data = not (mount.get("ReadOnly") or "{{" in source or storage.is_system_path(source))
            if mount.get("Type") == "bind" and is_data:
                found.add((posixpath.normpath(source), task["NodeID"]))
    return sorted(key for key in found if not matches(key[0], _get(snapshots, "exclude") or ()))

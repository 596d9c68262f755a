"""Compose's keys for devices, GPUs and privileged mode, as container labels."""

import re
from collections.abc import Callable
from functools import partial
from typing import Any

from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.keys import record
from swarmpy.compose.readers import Section, is_unresolved, sequence, string
from swarmpy.model.labels import devices
from swarmpy.model.labels.registry import LabelError

_long_device = record(
    "services.devices", {"source": string, "target": string, "permissions": string}, "source"
)
_reservation = record(
    "services.deploy.resources.reservations.devices",
    {
        "driver": string,
        "device_ids": sequence(string),
        "capabilities": sequence(string),
        "count": string,
    },
)


def _checked[T](parse: Callable[..., T], node: Node, path: str, *texts: str) -> T:
    try:
        return parse(*texts)
    except ValueError as error:
        shown = quote(":".join(filter(None, texts)))
        raise ComposeError(node.where, f"invalid value {shown} for {path}; {error}") from None


def device(node: Node, path: str, context: Context) -> Any:
    """Read an entry of `devices`, in its short or long form."""
    if isinstance(node.value, dict):
        entry = _long_device(node, path, context)
        parts = [entry.get(key, "") for key in devices.Device._fields]
        if is_unresolved("".join(parts), node, context):
            return Section(node.where, **{"target": entry["source"], **entry})
        return Section(node.where, **_checked(devices.make_device, node, path, *parts)._asdict())
    text = string(node, path, context)
    if is_unresolved(text, node, context):
        return text
    return Section(node.where, **_checked(devices.parse_device, node, path, text)._asdict())


def cgroup_rule(node: Node, path: str, context: Context) -> str:
    """Read an entry of `device_cgroup_rules`."""
    text = string(node, path, context)
    return text if is_unresolved(text, node, context) else _checked(devices.parse_rule, node, path, text)


def _nvidia_names(entry: Section, path: str) -> list[str]:
    """Return the CDI names of the GPUs that an entry for NVIDIA's driver asks for."""
    count = entry.get("count", "all")
    if entry.get("device_ids"):
        selected = entry["device_ids"]
    elif count in ("all", "-1"):
        selected = ["all"]
    elif re.fullmatch(r"[0-9]{1,2}", count):
        selected = range(int(count))
    else:
        raise ComposeError(
            entry.at("count"), f"invalid value {quote(count)} for {path}.count; use all or a number"
        )
    return [f"nvidia.com/gpu={one}" for one in selected]


def _cdi_reservation(node: Node, path: str, context: Context, *, is_gpu: bool = False) -> Section | None:
    entry: Section = _reservation(node, path, context)
    if is_unresolved(entry.get("driver", "") + entry.get("count", ""), node, context):
        return entry
    is_gpu |= "gpu" in entry.get("capabilities", ())
    if entry.get("driver") == "nvidia" or (is_gpu and not entry.get("driver")):
        if not (names := _nvidia_names(entry, path)):
            return None
        entry = Section(node.where, driver="cdi", device_ids=names, capabilities=["gpu"])
    if entry.get("driver") != "cdi":
        advice = "use `driver: cdi` with `device_ids` such as nvidia.com/gpu=all, or generic_resources"
        context.warn(node.where, f"{path} is ignored: {advice}")
        return None
    if not entry.get("device_ids") or "count" in entry:
        raise ComposeError(node.where, f"{path} has driver cdi; give it `device_ids`, and no count")
    for name in entry["device_ids"]:
        if (
            not is_unresolved(name, node, context)
            and not _checked(devices.parse_device, node, path, name).is_cdi
        ):
            raise ComposeError(
                entry.at("device_ids"), f"{quote(name)} is not a CDI name; move it to `devices`"
            )
    return entry


def reservations(node: Node, path: str, context: Context) -> list[Section] | None:
    """Read `deploy.resources.reservations.devices`, as CDI names. Unknown drivers are left out."""
    return [entry for entry in sequence(_cdi_reservation)(node, path, context) if entry] or None


def gpus(node: Node, path: str, context: Context) -> list[Section] | None:
    """Read `gpus`, which is `all` or a list like that of `reservations`."""
    if not isinstance(node.value, list):
        node = Node([Node({"count": node}, node.where)], node.where)
    return [
        entry for entry in sequence(partial(_cdi_reservation, is_gpu=True))(node, path, context) if entry
    ] or None


def container_labels(service: Section) -> dict[str, str]:
    """Return the labels that the service's keys stand for.

    Also validates those that are written as labels.
    """
    deploy = service.get("deploy", Section())
    section = deploy.get("labels", Section())
    try:
        devices.check_service_labels(section)
        section = service.get("labels", Section())
        devices.parse_labels(section)
    except LabelError as error:
        raise ComposeError(section.at(error.label), str(error)) from None
    reserved = deploy.get("resources", {}).get("reservations", {}).get("devices", ())
    wanted = [devices.Device(**entry) for entry in service.get("devices", ())]
    wanted += [
        devices.make_device(name)
        for entry in (*reserved, *service.get("gpus", ()))
        for name in entry["device_ids"]
    ]
    try:
        request = devices.make_request(
            service.get("privileged", False), wanted, service.get("device_cgroup_rules", ())
        )
    except ValueError as error:
        raise ComposeError(service.at("devices"), str(error)) from None
    labels = request.labels()
    for label in devices.FLAGS:
        keyed = label in labels or (label == devices.PRIVILEGED_LABEL and "privileged" in service)
        if keyed and label in section:
            raise ComposeError(
                section.at(label), f"the label {label} repeats a key of the service; remove it"
            )
    return labels

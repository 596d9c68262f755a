"""Whether a node grants a task's devices and privileged mode, and how they are passed to the Engine.

The scheduler decides from the node's report. The agent decides again from its own flags and files.
"""

import shlex
from collections.abc import Iterator, Mapping
from contextlib import suppress
from itertools import islice
from typing import Any, Literal, NamedTuple

from msgspec.structs import replace

from swarmpy.model.labels import devices
from swarmpy.model.labels.devices import Request
from swarmpy.model.objects import DeviceAccess

Kind = Literal["privileged", "device-policy", "cdi", "device-missing"]
_NO_ACCESS = DeviceAccess()


class Refusal(NamedTuple):
    """Why a node cannot grant a request. `text` follows the node's name, and "on node X" follows `remedy`."""

    kind: Kind
    text: str
    remedy: str

    @property
    def message(self) -> str:
        """The error of a task that the agent refuses."""
        return f"this node {self.text}: {self.remedy}"


def refusals(request: Request, access: DeviceAccess | None) -> Iterator[Refusal]:
    """Yield every reason why a node with `access` cannot start a task with `request`."""
    access = access or _NO_ACCESS
    if request.needs_privilege and not access.privileged:
        what = "privileged tasks" if request.privileged else "device cgroup rules"
        yield Refusal("privileged", f"does not allow {what}", "start the daemon with --allow-privileged")
    for device in request.devices:
        source = device.source
        if not devices.matches(access.patterns, source):
            yield _not_allowed(f"the device {source}", source)
        elif not device.is_cdi:
            yield from _path_refusals(source, access)
        elif not access.cdi:
            remedy = "enable the Engine's cdi feature (Docker 25 or later)"
            yield Refusal("cdi", f"has an Engine without CDI, which {source} needs", remedy)
        elif access.cdi_devices and source not in access.cdi_devices:
            yield Refusal("device-missing", f"has no CDI device {source}", f"add a CDI spec for {source}")


def _not_allowed(what: str, source: str) -> Refusal:
    remedy = f"start the daemon with --allow-device {shlex.quote(source)}"
    return Refusal("device-policy", f"does not allow {what}", remedy)


def _path_refusals(source: str, access: DeviceAccess) -> Iterator[Refusal]:
    if usable_devices(source, access):
        return
    if (target := access.present.get(source)) is not None:
        yield _not_allowed(f"the device {target}, to which {source} links", target)
    else:
        yield Refusal("device-missing", f"has no device {source}", f"attach the device {source}")


def policy_violation(request: Request, access: DeviceAccess | None) -> str:
    """Return why the node's flags forbid the request, or "". A device that was unplugged is no violation."""
    forbidden = (item for item in refusals(request, access) if item.kind in ("privileged", "device-policy"))
    return next((item.message for item in forbidden), "")


def usable_devices(source: str, access: DeviceAccess) -> dict[str, str]:
    """Return the allowed devices at or below `source`, each with its real path.

    A symbolic link is followed only to an allowed device, unless a pattern names that very link.
    """
    return {
        path: real
        for path, real in access.present.items()
        if (path == source or path.startswith(f"{source}/"))
        and (path in access.patterns or devices.matches(access.patterns, real))
    }


def host_config(request: Request, access: DeviceAccess | None) -> dict[str, Any]:
    """Return the fields of the Engine's HostConfig. Raises ValueError if the node cannot grant the request.

    The Engine gets real paths of single devices, since it would follow any link and walk any directory.
    """
    if refusal := next(refusals(request, access), None):
        raise ValueError(refusal.message)
    cdi_names = [device.source for device in request.devices if device.is_cdi]
    fields = {
        "Privileged": request.privileged,
        "DeviceCgroupRules": list(request.rules),
        "DeviceRequests": [{"Driver": "cdi", "DeviceIDs": cdi_names}] if cdi_names else [],
        "Devices": [
            {
                "PathOnHost": real,
                "PathInContainer": device.target + path.removeprefix(device.source),
                "CgroupPermissions": device.permissions,
            }
            for device in request.devices
            for path, real in usable_devices(device.source, access or _NO_ACCESS).items()
        ],
    }
    return {key: value for key, value in fields.items() if value}


def device_paths(host: Mapping[str, Any]) -> frozenset[tuple[str, str]]:
    """Return (path on the host, path in the container) of the devices in a HostConfig."""
    return frozenset((item["PathOnHost"], item["PathInContainer"]) for item in host.get("Devices") or ())


def sanitize(claimed: DeviceAccess) -> DeviceAccess:
    """Return the valid part of a node's report, with a bounded size."""

    def is_valid(text: str) -> bool:
        return len(text) <= devices.MAX_LENGTH and text.isprintable()

    patterns = []
    for text in claimed.patterns[: devices.MAX_ENTRIES]:
        with suppress(ValueError):
            patterns.append(devices.parse_pattern(text))
    present = islice(claimed.present.items(), devices.MAX_PRESENT)
    return replace(
        claimed,
        patterns=tuple(patterns),
        present={path: real for path, real in present if is_valid(path) and is_valid(real)},
        cdi_devices=tuple(filter(is_valid, claimed.cdi_devices[: devices.MAX_PRESENT])),
    )

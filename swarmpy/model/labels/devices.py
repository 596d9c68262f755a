"""Devices and privileged mode: parsers for their container labels and for `--allow-device` patterns.

They are labels of the container spec, not of the service, so that a change replaces the tasks.
"""

import posixpath
import re
from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase
from typing import NamedTuple

from swarmpy.model.labels.registry import LabelError

DEVICES_LABEL = "io.swarmpy.devices"
RULES_LABEL = "io.swarmpy.device-cgroup-rules"
PRIVILEGED_LABEL = "io.swarmpy.privileged"
FLAGS = {DEVICES_LABEL: "--device", RULES_LABEL: "--device-cgroup-rule", PRIVILEGED_LABEL: "--privileged"}
MAX_LENGTH = 255
"""Maximum characters in a path, CDI name or pattern."""
MAX_ENTRIES = 64
"""Maximum devices or cgroup rules of a service, and patterns of a node."""
MAX_PRESENT = 1024
"""Maximum devices that a node reports."""
ALL_PERMISSIONS = "rwm"

_CDI_NAME = r"[A-Za-z][\w.-]*/[A-Za-z][\w.-]*=[A-Za-z0-9][\w.:-]*"
_CDI_PATTERN = r"[\w.*?-]+/[\w.*?-]+=[\w.:*?\[\]!-]+"
_RULE = r"([acb]) ([0-9]{1,10}|\*):([0-9]{1,10}|\*) ([rwm]{1,3})"
_SYNTAX = "use HOST[:CONTAINER[:PERMISSIONS]] with absolute paths, or a CDI name such as nvidia.com/gpu=all"


class Device(NamedTuple):
    """A host path mapped into the container, or a CDI name, which is both `source` and `target`."""

    source: str
    target: str
    permissions: str = ALL_PERMISSIONS

    @property
    def is_cdi(self) -> bool:
        """Whether the source is a Container Device Interface name."""
        return not self.source.startswith("/")

    def __str__(self) -> str:
        """Return the shortest text that `parse_device` reads as this device."""
        if self.is_cdi:
            return self.source
        if self.permissions != ALL_PERMISSIONS or ":" in self.source + self.target:
            return ":".join(self)
        return self.source if self.source == self.target else f"{self.source}:{self.target}"


class Request(NamedTuple):
    """What a container asks of its node."""

    privileged: bool = False
    devices: tuple[Device, ...] = ()
    rules: tuple[str, ...] = ()

    @property
    def needs_privilege(self) -> bool:
        """Whether the request needs `--allow-privileged`. A cgroup rule does, because no path limits it."""
        return self.privileged or bool(self.rules)

    def labels(self) -> dict[str, str]:
        """Return the container labels that express the request."""
        values = {
            PRIVILEGED_LABEL: "true" if self.privileged else "",
            DEVICES_LABEL: ",".join(sorted(map(str, self.devices))),
            RULES_LABEL: ",".join(sorted(self.rules)),
        }
        return {label: value for label, value in values.items() if value}


NOTHING = Request()


def _path(text: str) -> str:
    path = posixpath.normpath("/" + text.lstrip("/"))
    if not text.startswith("/") or path == "/":
        raise ValueError(_SYNTAX)
    if len(path) > MAX_LENGTH or "," in path or ":/" in path or not path.isprintable():
        raise ValueError(f"a path must be at most {MAX_LENGTH} printable characters, without ',' or ':/'")
    if path != path.rstrip():
        raise ValueError("a path cannot end with a space")
    return path


def _permissions(text: str) -> str:
    ordered = "".join(letter for letter in ALL_PERMISSIONS if letter in text)
    if not text or len(ordered) != len(text):
        raise ValueError("the permissions must be one or more of r (read), w (write) and m (mknod)")
    return ordered


def make_device(source: str, target: str = "", permissions: str = "") -> Device:
    """Validate and normalize the parts of a device. Raises ValueError."""
    permissions = _permissions(permissions or ALL_PERMISSIONS)
    if len(source) <= MAX_LENGTH and re.fullmatch(_CDI_NAME, source, re.ASCII):
        if target not in ("", source) or permissions != ALL_PERMISSIONS:
            raise ValueError("a CDI device takes no container path or permissions: its spec file sets them")
        return Device(source, source)
    if any(wildcard in source for wildcard in "*?"):
        raise ValueError("a device cannot have wildcards: name each device, or their directory")
    return Device(_path(source), _path(target or source), permissions)


def parse_device(text: str) -> Device:
    """Parse Docker's `--device` syntax. Paths may have colons if all parts are given. Raises ValueError."""
    if not text.startswith("/"):
        return make_device(text)
    match text.split(":"):
        case [source]:
            return make_device(source)
        case [source, target] if target.startswith("/"):
            return make_device(source, target)
        case [source, permissions] if permissions and set(permissions) <= set(ALL_PERMISSIONS):
            return make_device(source, source, permissions)
    paths, _, permissions = text.rpartition(":")
    source, separator, target = paths.partition(":/")
    if not separator:
        raise ValueError(_SYNTAX)
    return make_device(source, f"/{target}", _permissions(permissions))


def parse_rule(text: str) -> str:
    """Validate a device cgroup rule. Raises ValueError."""
    if not re.fullmatch(_RULE, text):
        raise ValueError("use 'TYPE MAJOR:MINOR PERMISSIONS', such as 'c 188:* rwm'")
    return text


def make_request(privileged: bool, devices: Iterable[Device], rules: Iterable[str]) -> Request:
    """Build a request without repeated entries. Raises ValueError if they conflict or are too many."""
    by_target: dict[str, Device] = {}
    for device in devices:
        if (other := by_target.setdefault(device.target, device)) != device:
            raise ValueError(f"the devices {other} and {device} have the same container path: remove one")
    request = Request(privileged, tuple(by_target.values()), tuple(dict.fromkeys(rules)))
    if max(len(request.devices), len(request.rules)) > MAX_ENTRIES:
        raise ValueError(f"a service can have at most {MAX_ENTRIES} devices and {MAX_ENTRIES} cgroup rules")
    return request


def _parse_label(label: str, text: str) -> Request:
    if label == PRIVILEGED_LABEL:
        if text not in ("true", "false"):
            raise ValueError("use true or false")
        return Request(privileged=text == "true")
    entries = [entry.strip() for entry in text.split(",")] if text else []
    if label == DEVICES_LABEL:
        return make_request(False, map(parse_device, entries), ())
    return make_request(False, (), map(parse_rule, entries))


def parse_labels(labels: Mapping[str, str]) -> Request:
    """Return the request in a container spec's labels. Raises LabelError."""
    parts = dict.fromkeys(FLAGS, NOTHING)
    for label in FLAGS:
        if label in labels:
            try:
                parts[label] = _parse_label(label, labels[label])
            except ValueError as error:
                raise LabelError(label, f"invalid label {label}={labels[label][:200]}: {error}") from None
    return Request(parts[PRIVILEGED_LABEL].privileged, parts[DEVICES_LABEL].devices, parts[RULES_LABEL].rules)


def request_of(labels: Mapping[str, str]) -> Request:
    """Like `parse_labels`, but invalid labels, which an older version may have stored, request nothing."""
    try:
        return parse_labels(labels)
    except LabelError:
        return NOTHING


def check_service_labels(labels: Mapping[str, str]) -> None:
    """Reject these labels on a service, where they would do nothing. Raises LabelError."""
    for label, flag in FLAGS.items():
        if label in labels:
            raise LabelError(
                label,
                f"{label} is a container label: set it with {flag}, or in a stack file under labels instead "
                "of deploy.labels",
            )


def parse_pattern(text: str) -> str:
    """Validate and normalize a value of `--allow-device`. Raises ValueError."""
    if len(text) <= MAX_LENGTH and re.fullmatch(_CDI_PATTERN, text, re.ASCII):
        return text
    parts = [part for part in text.split("/") if part not in ("", ".")]
    if not text.startswith("/") or not parts or ".." in parts or any(char in parts[0] for char in "*?["):
        raise ValueError(
            "use a path without '..', such as /dev/ttyUSB*, or a CDI name such as nvidia.com/gpu=*"
        )
    if "," in text:
        raise ValueError("repeat the flag for each pattern")
    return _path(text)


def matches(patterns: Iterable[str], source: str) -> bool:
    """Return whether a normalized path or a CDI name is covered by one of the patterns.

    A wildcard never matches a slash. A pattern that matches a directory covers everything below it.
    """
    parts = source.split("/")
    return any(
        len(wanted) <= len(parts)
        and bool(wanted[0]) == bool(parts[0])  # both are paths, or both are CDI names
        and all(map(fnmatchcase, parts, wanted, strict=False))
        for wanted in (pattern.split("/") for pattern in patterns)
    )

"""How flag values with fields are read: mounts, ports, ulimits, placement preferences, generic resources.

Each parser returns the JSON object (or objects) of Docker's API, or raises ValueError with the sentence that
Docker's command line would print. Scalars are in `values`.
"""

from __future__ import annotations

import os
import re
from typing import Any

from swarmpy.cli.parser.definitions import Kind
from swarmpy.cli.parser.values import boolean, decimal
from swarmpy.model.grammar import host_address, short_port, size

_LONG_PORT = re.compile(r"\w=\w")  # Docker searches for \w+=\w+(,\w+=\w+)*: the same, but in linear time
_MOUNT_SWITCHES = frozenset(("readonly", "ro", "volume-nocopy", "bind-nonrecursive", "bind-create-src"))
_RECURSIVE = {
    "enabled": "",
    "disabled": "NonRecursive",
    "writable": "ReadOnlyNonRecursive",
    "readonly": "ReadOnlyForceRecursive",
}
_ULIMITS = frozenset(
    ("core", "cpu", "data", "fsize", "locks", "memlock", "msgqueue", "nice", "nofile", "nproc", "rss",
     "rtprio", "rttime", "sigpending", "stack")
)  # fmt: skip
_HIGHEST_PORT = 65535
_LONGEST = 1000
"""Digits of a number, leading zeros included: beyond that it is no slip of the hand."""


def _fields(text: str) -> list[str]:
    """The fields of a line of comma-separated values; quotes protect commas."""
    import csv

    try:
        return next(csv.reader([text]), [])
    except csv.Error as error:
        raise ValueError(f"invalid value: its comma-separated fields cannot be read: {error}") from None


class Resolved(str):
    """A relative path as the absolute one that it is here; `typed` as the user wrote it."""

    typed: str

    def __new__(cls, typed: str) -> Resolved:
        """The path from this process's working directory."""
        path = super().__new__(cls, os.path.abspath(typed))
        path.typed = typed
        return path


def notes(mounts: list[dict[str, Any]]) -> list[str]:
    """What to say of mounts: a path that nobody typed will be in the errors of tasks."""
    return [
        f"Note: the source {source.typed} of a mount is taken as {source}, which is looked for on the node "
        "that runs the task"
        for source in (one.get("Source") for one in mounts)
        if isinstance(source, Resolved)
    ]


def mount(text: str) -> dict[str, Any]:
    """`type=volume|bind|tmpfs|..,source=..,target=..,readonly,..` as a Mount."""
    text = text.strip()
    if not text:
        raise ValueError("value is empty")
    result: dict[str, Any] = {"Type": "volume"}
    for field in _fields(text):
        key, equals, value = field.partition("=")
        if key.strip() != key:
            raise ValueError(
                f"invalid option '{key.strip()}' in '{field}': option should not have whitespace"
            )
        if equals and not value.strip():
            raise ValueError(f"invalid value for '{key}': value is empty")
        if value.strip() != value:
            raise ValueError(f"invalid value for '{key}' in '{field}': value should not have whitespace")
        key = key.lower()
        if not equals and key not in _MOUNT_SWITCHES:
            raise ValueError(f"invalid field '{field}' must be a key=value pair")
        _mount_field(result, key, value, field, bool(equals))
    return _checked(result)


def _flag_value(key: str, value: str, given: bool) -> bool:
    if not given:
        return True
    if value not in ("true", "1", "false", "0"):
        raise ValueError(f"invalid value for '{key}': invalid boolean value (\"{value}\"): must be one of "
                         '"true", "1", "false", or "0" (default "true")')  # fmt: skip
    return boolean(value)


def _mount_field(result: dict[str, Any], key: str, value: str, field: str, given: bool) -> None:
    """Put one field of a mount where the API has it."""
    if key == "type":
        result["Type"] = value.lower()
    elif key in ("source", "src"):
        result["Source"] = Resolved(value) if value.startswith(".") else value
    elif key in ("target", "dst", "destination"):
        result["Target"] = value
    elif key in ("readonly", "ro"):
        result["ReadOnly"] = _flag_value(key, value, given)
    elif key == "consistency":
        result["Consistency"] = value.lower()
    elif key.startswith("bind-"):
        _bind_field(result, key, value, field, given)
    elif key.startswith("volume-"):
        _volume_field(result, key, value, field, given)
    elif key == "image-subpath":
        result.setdefault("ImageOptions", {})["Subpath"] = value
    elif key in ("tmpfs-size", "tmpfs-mode"):
        try:
            number = size(value) if key == "tmpfs-size" else _mode(value)
        except ValueError:
            raise ValueError(f"invalid value for {key}: {value}") from None
        options = result.setdefault("TmpfsOptions", {})
        options["SizeBytes" if key == "tmpfs-size" else "Mode"] = number
    else:
        raise ValueError(f"unknown option '{key}' in '{field}'")


def _mode(text: str) -> int:
    """A file's mode, octal."""
    if not re.fullmatch(r"[0-7]{1,10}", text):
        raise ValueError(text)
    return int(text, 8)


def _bind_field(result: dict[str, Any], key: str, value: str, field: str, given: bool) -> None:
    options = result.setdefault("BindOptions", {}) if key != "bind-recursive" else {}
    if key == "bind-propagation":
        options["Propagation"] = value.lower()
    elif key == "bind-create-src":
        options["CreateMountpoint"] = _flag_value(key, value, given)
    elif key == "bind-nonrecursive":
        options["NonRecursive"] = _flag_value(key, value, given)
    elif key == "bind-recursive":
        if value not in _RECURSIVE:
            raise ValueError(f"invalid value for {key}: {value} "
                             '(must be "enabled", "disabled", "writable", or "readonly")')  # fmt: skip
        if _RECURSIVE[value]:
            result.setdefault("BindOptions", {})[_RECURSIVE[value]] = True
    else:
        raise ValueError(f"unknown option '{key}' in '{field}'")


def _volume_field(result: dict[str, Any], key: str, value: str, field: str, given: bool) -> None:
    options = result.setdefault("VolumeOptions", {})
    if key == "volume-nocopy":
        options["NoCopy"] = _flag_value(key, value, given)
    elif key == "volume-subpath":
        options["Subpath"] = value
    elif key == "volume-driver":
        options.setdefault("DriverConfig", {})["Name"] = value
    elif key in ("volume-label", "volume-opt"):
        name, _, content = value.partition("=")
        home = options if key == "volume-label" else options.setdefault("DriverConfig", {})
        home.setdefault("Labels" if key == "volume-label" else "Options", {})[name] = content
    else:
        raise ValueError(f"unknown option '{key}' in '{field}'")


def _checked(result: dict[str, Any]) -> dict[str, Any]:
    """The mount without empty parts. Raises where options do not belong to its type."""
    kind = result["Type"]
    if not kind:
        raise ValueError("type is required")
    if not result.get("Target"):
        raise ValueError("target is required")
    owners = {
        "VolumeOptions": "volume",
        "BindOptions": "bind",
        "TmpfsOptions": "tmpfs",
        "ImageOptions": "image",
    }
    for part, owner in owners.items():
        if part in result and kind != owner:
            raise ValueError(f"cannot mix '{owner}-*' options with mount type '{kind}'")
    if result.get("BindOptions", {}).get("ReadOnlyNonRecursive") and not result.get("ReadOnly"):
        raise ValueError(
            "option 'bind-recursive=writable' requires 'readonly' to be specified in conjunction"
        )
    if result.get("BindOptions", {}).get("ReadOnlyForceRecursive"):
        if not result.get("ReadOnly"):
            raise ValueError(
                "option 'bind-recursive=readonly' requires 'readonly' to be specified in conjunction"
            )
        if result["BindOptions"].get("Propagation") != "rprivate":
            raise ValueError("option 'bind-recursive=readonly' requires 'bind-propagation=rprivate' "
                             "to be specified in conjunction")  # fmt: skip
    if not result.get("ReadOnly", True):
        del result["ReadOnly"]
    return result


_NOT_FOR_TASKS = frozenset(("ip", "ip6", "mac-address", "link-local-ip", "gw-priority"))


def network(text: str) -> dict[str, Any]:
    """`NAME`, or `name=,alias=,driver-opt=`, as an attachment whose target is not resolved yet."""
    if not _LONG_PORT.search(text):
        return {"Target": text}
    result: dict[str, Any] = {}
    for field in _fields(text):
        key, equals, value = (part.strip() for part in field.lower().partition("="))
        if not equals or not key:
            raise ValueError(f"invalid field {field.lower()}")
        if key == "name":
            result["Target"] = value
        elif key == "alias":
            result.setdefault("Aliases", []).append(value)
        elif key == "driver-opt":
            name, given, content = (part.strip() for part in value.partition("="))
            if not given:
                raise ValueError("invalid key value pair format in driver options")
            result.setdefault("DriverOpts", {})[name] = content
        elif key in _NOT_FOR_TASKS:
            raise ValueError(f"{key} is for single containers: a service's tasks get theirs from the cluster")
        else:
            raise ValueError(f"invalid field key {key}")
    if not result.get("Target"):
        raise ValueError("network name/id is not specified")
    return result


def port(text: str) -> list[dict[str, Any]]:
    """`[PUBLISHED:]TARGET[/PROTOCOL]` with ranges, or `published=,target=,protocol=,mode=`, and beyond Docker
    `host_ip=` and `source=`, or what `host_ip` takes before the first form, an IPv6 address in brackets."""
    return [_long_port(text)] if _LONG_PORT.search(text) else short_port(text)


def _number(text: str, what: str) -> int:
    if not re.fullmatch(r"[0-9]+", text):
        raise ValueError(f"invalid {what} port ({text}): value must be an integer: invalid syntax")
    if len(text) > _LONGEST or int(text) > _HIGHEST_PORT:
        raise ValueError(f"invalid {what} port ({text}): value must be an integer: value out of range")
    return int(text)


_PORT_WORDS = {
    "protocol": ("Protocol", ("tcp", "udp", "sctp"), "invalid protocol value '{}'"),
    "mode": (
        "PublishMode",
        ("ingress", "host"),
        "invalid publish mode value ({}): must be either 'ingress' or 'host'",
    ),
    "source": (
        "Source",
        ("preserve", "snat", "local"),
        "invalid source value ({}): it is preserve, snat or local",
    ),
}
"""Fields that know some words only: the field of the API, the words, what is said of others."""


def _long_port(text: str) -> dict[str, Any]:
    result: dict[str, Any] = {
        "Protocol": "tcp",
        "TargetPort": 0,
        "PublishedPort": 0,
        "PublishMode": "ingress",
    }
    for field in _fields(text):
        key, equals, value = field.lower().partition("=")
        if not equals or not key:
            raise ValueError(f"invalid field: {field}")
        if key in _PORT_WORDS:
            name, words, problem = _PORT_WORDS[key]
            if value not in words:
                raise ValueError(problem.format(value))
            result[name] = value
        elif key == "host_ip":
            result["HostIP"] = host_address(field.partition("=")[2])  # interfaces' names have both cases
        elif key in ("target", "published"):
            result["TargetPort" if key == "target" else "PublishedPort"] = _number(value, key)
        else:
            raise ValueError(f"invalid field key: {key}")
    if not result["TargetPort"]:
        raise ValueError("missing mandatory field 'target'")
    if not result["PublishedPort"]:
        del result["PublishedPort"]
    return result


def ulimit(text: str) -> dict[str, Any]:
    """`NAME=SOFT[:HARD]`; -1 is unlimited."""
    name, equals, limits = text.partition("=")
    if not equals:
        raise ValueError(f"invalid ulimit argument: {text}")
    if name not in _ULIMITS:
        raise ValueError(f"invalid ulimit type: {name}")
    parts = limits.split(":")
    if len(parts) > 2:
        raise ValueError(f"too many limit value arguments - {limits}, can only have up to two, `soft[:hard]`")
    numbers = [decimal(part) for part in parts]
    soft, hard = numbers[0], numbers[-1]
    if hard != -1 and soft == -1:
        raise ValueError(
            f"ulimit soft limit must be less than or equal to hard limit: soft: -1 (unlimited), hard: {hard}"
        )
    if hard != -1 and soft > hard:
        raise ValueError(f"ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}")
    return {"Name": name, "Hard": hard, "Soft": soft}


def preference(text: str) -> dict[str, Any]:
    """`spread=node.labels.X` as a placement preference."""
    strategy, equals, descriptor = text.partition("=")
    if not equals or not strategy:
        raise ValueError('placement preference must be of the format "<strategy>=<arg>"')
    if strategy != "spread":
        raise ValueError(f"unsupported placement preference {strategy} (only spread is supported)")
    return {"Spread": {"SpreadDescriptor": descriptor}}


def generic_resource(text: str) -> dict[str, Any]:
    """`KIND=N` as a discrete generic resource."""
    kind, equals, count = text.partition("=")
    if not equals or not kind or not count:
        raise ValueError(f"invalid generic-resource format `{text}` expected `name=value`")
    if not re.fullmatch(r"[+-]?[0-9]+", count):
        raise ValueError(f"invalid generic-resource request `{text}`, Named Generic Resources is not "
                         "supported for service create or update")  # fmt: skip
    return {"DiscreteResourceSpec": {"Kind": kind, "Value": decimal(count)}}


def file_reference(text: str) -> dict[str, Any]:
    """`NAME`, or `source=,target=,uid=,gid=,mode=`, as the name of a secret or config and its File."""
    name = ""
    file: dict[str, Any] = {"Name": "", "UID": "0", "GID": "0", "Mode": 0o444}
    fields = _fields(text)
    for field in [f"source={text}"] if len(fields) == 1 and "=" not in text else fields:
        key, equals, value = field.partition("=")
        key = key.lower()
        if not equals:
            raise ValueError(f"invalid field '{field}' must be a key=value pair")
        if key in ("source", "src"):
            name = value
        elif key in ("target", "uid", "gid"):
            file["Name" if key == "target" else key.upper()] = value
        elif key != "mode":
            raise ValueError(f"invalid field '{key}': use source, target, uid, gid or mode")
        elif re.fullmatch(r"0*[0-7]{1,3}", value):
            file["Mode"] = int(value, 8)
        else:
            raise ValueError(f"invalid mode '{value}': use an octal number such as 0440")
    if not name:
        raise ValueError("source is required")
    return {"Name": name, "File": {**file, "Name": file["Name"] or name}}


SECRETS = Kind("secret", file_reference, many=True)
CONFIGS = Kind("config", file_reference, many=True)
MOUNTS = Kind("mount", mount, many=True)
NETWORKS = Kind("network", network, many=True)
PORTS = Kind("port", port, many=True)
ULIMITS = Kind("ulimit", ulimit, many=True)
PREFERENCES = Kind("pref", preference, many=True)
RESOURCES = Kind("list", generic_resource, many=True)

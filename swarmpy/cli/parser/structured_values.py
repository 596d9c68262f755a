"""Parsers for structured flag values: mounts, ports, ulimits, placement preferences, generic resources.

Each parser returns Docker API JSON objects, or raises ValueError with the docker CLI's message.
"""

import os
import re
from typing import Any
lazy import csv

from swarmpy.cli.parser.definitions import FlagType
from swarmpy.cli.parser.values import parse_bool, parse_decimal
from swarmpy.model.syntax.grammar import parse_host_address, parse_short_port, parse_size

_LONG_SYNTAX = re.compile(r"\w=\w")  # equivalent to Docker's \w+=\w+(,\w+=\w+)*, but linear time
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
_MAX_PORT = 65535
_MAX_DIGITS = 1000
"""Maximum digits in a number, including leading zeros."""


def _split_csv(text: str) -> list[str]:
    """Split a CSV line into fields. Commas inside quotes are kept."""
    try:
        return next(csv.reader([text]), [])
    except csv.Error as error:
        raise ValueError(f"invalid value: cannot parse comma-separated fields: {error}") from None


class ResolvedPath(str):
    """The absolute form of a relative path. `original` is the path as typed."""

    original: str

    def __new__(cls, original: str) -> ResolvedPath:
        """Resolve `original` against the working directory."""
        path = super().__new__(cls, os.path.abspath(original))
        path.original = original
        return path


def mount_notes(mounts: list[dict[str, Any]]) -> list[str]:
    """Return a note for each relative mount source, since task errors will show the resolved path."""
    return [
        f"Note: mount source {source.original} resolves to {source}, a path on the node that runs the task"
        for source in (mount.get("Source") for mount in mounts)
        if isinstance(source, ResolvedPath)
    ]


def parse_mount(text: str) -> dict[str, Any]:
    """Parse `type=volume|bind|tmpfs|..,source=..,target=..,readonly,..` into a Mount."""
    text = text.strip()
    if not text:
        raise ValueError("value is empty")
    result: dict[str, Any] = {"Type": "volume"}
    for field in _split_csv(text):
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
        _set_mount_field(result, key, value, field, bool(equals))
    return _validate_mount(result)


def _parse_bool_option(key: str, value: str, has_value: bool) -> bool:
    if not has_value:
        return True
    if value not in ("true", "1", "false", "0"):
        raise ValueError(
            f"invalid value for '{key}': invalid boolean value (\"{value}\"): must be one of "
            '"true", "1", "false", or "0" (default "true")'
        )
    return parse_bool(value)


def _set_mount_field(result: dict[str, Any], key: str, value: str, field: str, has_value: bool) -> None:
    """Set one mount option in the API's Mount structure."""
    if key == "type":
        result["Type"] = value.lower()
    elif key in ("source", "src"):
        result["Source"] = ResolvedPath(value) if value.startswith(".") else value
    elif key in ("target", "dst", "destination"):
        result["Target"] = value
    elif key in ("readonly", "ro"):
        result["ReadOnly"] = _parse_bool_option(key, value, has_value)
    elif key == "consistency":
        result["Consistency"] = value.lower()
    elif key.startswith("bind-"):
        _set_bind_field(result, key, value, field, has_value)
    elif key.startswith("volume-"):
        _set_volume_field(result, key, value, field, has_value)
    elif key == "image-subpath":
        result.setdefault("ImageOptions", {})["Subpath"] = value
    elif key in ("tmpfs-size", "tmpfs-mode"):
        try:
            number = parse_size(value) if key == "tmpfs-size" else _parse_file_mode(value)
        except ValueError:
            raise ValueError(f"invalid value for {key}: {value}") from None
        options = result.setdefault("TmpfsOptions", {})
        options["SizeBytes" if key == "tmpfs-size" else "Mode"] = number
    else:
        raise ValueError(f"unknown option '{key}' in '{field}'")


def _parse_file_mode(text: str) -> int:
    """Parse an octal file mode."""
    if not re.fullmatch(r"[0-7]{1,10}", text):
        raise ValueError(text)
    return int(text, 8)


def _set_bind_field(result: dict[str, Any], key: str, value: str, field: str, has_value: bool) -> None:
    options = result.setdefault("BindOptions", {}) if key != "bind-recursive" else {}
    if key == "bind-propagation":
        options["Propagation"] = value.lower()
    elif key == "bind-create-src":
        options["CreateMountpoint"] = _parse_bool_option(key, value, has_value)
    elif key == "bind-nonrecursive":
        options["NonRecursive"] = _parse_bool_option(key, value, has_value)
    elif key == "bind-recursive":
        if value not in _RECURSIVE:
            raise ValueError(
                f'invalid value for {key}: {value} (must be "enabled", "disabled", "writable", or "readonly")'
            )
        if _RECURSIVE[value]:
            result.setdefault("BindOptions", {})[_RECURSIVE[value]] = True
    else:
        raise ValueError(f"unknown option '{key}' in '{field}'")


def _set_volume_field(result: dict[str, Any], key: str, value: str, field: str, has_value: bool) -> None:
    options = result.setdefault("VolumeOptions", {})
    if key == "volume-nocopy":
        options["NoCopy"] = _parse_bool_option(key, value, has_value)
    elif key == "volume-subpath":
        options["Subpath"] = value
    elif key == "volume-driver":
        options.setdefault("DriverConfig", {})["Name"] = value
    elif key in ("volume-label", "volume-opt"):
        name, _, content = value.partition("=")
        parent = options if key == "volume-label" else options.setdefault("DriverConfig", {})
        parent.setdefault("Labels" if key == "volume-label" else "Options", {})[name] = content
    else:
        raise ValueError(f"unknown option '{key}' in '{field}'")


def _validate_mount(result: dict[str, Any]) -> dict[str, Any]:
    """Validate a mount and drop a false ReadOnly. Raises ValueError if options do not match its type."""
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
            raise ValueError(
                "option 'bind-recursive=readonly' requires 'bind-propagation=rprivate' "
                "to be specified in conjunction"
            )
    if not result.get("ReadOnly", True):
        del result["ReadOnly"]
    return result


_CONTAINER_ONLY_OPTIONS = frozenset(("ip", "ip6", "mac-address", "link-local-ip", "gw-priority"))


def parse_network(text: str) -> dict[str, Any]:
    """Parse `NAME` or `name=,alias=,driver-opt=` into an attachment with an unresolved target."""
    if not _LONG_SYNTAX.search(text):
        return {"Target": text}
    result: dict[str, Any] = {}
    for field in _split_csv(text):
        key, equals, value = (part.strip() for part in field.lower().partition("="))
        if not equals or not key:
            raise ValueError(f"invalid field {field.lower()}")
        if key == "name":
            result["Target"] = value
        elif key == "alias":
            result.setdefault("Aliases", []).append(value)
        elif key == "driver-opt":
            name, has_value, content = (part.strip() for part in value.partition("="))
            if not has_value:
                raise ValueError("invalid key value pair format in driver options")
            result.setdefault("DriverOpts", {})[name] = content
        elif key in _CONTAINER_ONLY_OPTIONS:
            raise ValueError(
                f"{key} applies only to standalone containers: the cluster assigns it for a service's tasks"
            )
        else:
            raise ValueError(f"invalid field key {key}")
    if not result.get("Target"):
        raise ValueError("network name/id is not specified")
    return result


def parse_port(text: str) -> list[dict[str, Any]]:
    """Parse `[PUBLISHED:]TARGET[/PROTOCOL]`, with ranges, or `published=,target=,protocol=,mode=`.

    swarmpy extensions: the long form accepts `host_ip=` and `source=`, and the short form accepts a `host_ip`
    value as a prefix, with IPv6 addresses in brackets.
    """
    return [_parse_long_port(text)] if _LONG_SYNTAX.search(text) else parse_short_port(text)


def _parse_port_number(text: str, role: str) -> int:
    if not re.fullmatch(r"[0-9]+", text):
        raise ValueError(f"invalid {role} port ({text}): value must be an integer: invalid syntax")
    if len(text) > _MAX_DIGITS or int(text) > _MAX_PORT:
        raise ValueError(f"invalid {role} port ({text}): value must be an integer: value out of range")
    return int(text)


_PORT_ENUM_FIELDS = {
    "protocol": ("Protocol", ("tcp", "udp", "sctp"), "invalid protocol value '{}'"),
    "mode": (
        "PublishMode",
        ("ingress", "host"),
        "invalid publish mode value ({}): must be either 'ingress' or 'host'",
    ),
    "source": (
        "Source",
        ("preserve", "snat", "local"),
        "invalid source value ({}): must be preserve, snat or local",
    ),
}
"""Enum-valued port options: (API field, allowed values, error format)."""


def _parse_long_port(text: str) -> dict[str, Any]:
    result: dict[str, Any] = {
        "Protocol": "tcp",
        "TargetPort": 0,
        "PublishedPort": 0,
        "PublishMode": "ingress",
    }
    for field in _split_csv(text):
        key, equals, value = field.lower().partition("=")
        if not equals or not key:
            raise ValueError(f"invalid field: {field}")
        if key in _PORT_ENUM_FIELDS:
            name, choices, error_format = _PORT_ENUM_FIELDS[key]
            if value not in choices:
                raise ValueError(error_format.format(value))
            result[name] = value
        elif key == "host_ip":
            result["HostIP"] = parse_host_address(
                field.partition("=")[2]
            )  # interface names are case-sensitive
        elif key in ("target", "published"):
            result["TargetPort" if key == "target" else "PublishedPort"] = _parse_port_number(value, key)
        else:
            raise ValueError(f"invalid field key: {key}")
    if not result["TargetPort"]:
        raise ValueError("missing mandatory field 'target'")
    if not result["PublishedPort"]:
        del result["PublishedPort"]
    return result


def parse_ulimit(text: str) -> dict[str, Any]:
    """Parse `NAME=SOFT[:HARD]`; -1 is unlimited."""
    name, equals, limits = text.partition("=")
    if not equals:
        raise ValueError(f"invalid ulimit argument: {text}")
    if name not in _ULIMITS:
        raise ValueError(f"invalid ulimit type: {name}")
    parts = limits.split(":")
    if len(parts) > 2:
        raise ValueError(f"too many limit value arguments - {limits}, can only have up to two, `soft[:hard]`")
    numbers = [parse_decimal(part) for part in parts]
    soft = numbers[0]
    hard = numbers[-1]
    if hard != -1 and soft == -1:
        raise ValueError(
            f"ulimit soft limit must be less than or equal to hard limit: soft: -1 (unlimited), hard: {hard}"
        )
    if hard != -1 and soft > hard:
        raise ValueError(f"ulimit soft limit must be less than or equal to hard limit: {soft} > {hard}")
    return {"Name": name, "Hard": hard, "Soft": soft}


def parse_placement_pref(text: str) -> dict[str, Any]:
    """Parse `spread=node.labels.X` into a placement preference."""
    strategy, equals, descriptor = text.partition("=")
    if not equals or not strategy:
        raise ValueError('placement preference must be of the format "<strategy>=<arg>"')
    if strategy != "spread":
        raise ValueError(f"unsupported placement preference {strategy} (only spread is supported)")
    return {"Spread": {"SpreadDescriptor": descriptor}}


def parse_generic_resource(text: str) -> dict[str, Any]:
    """Parse `KIND=N` into a discrete generic resource."""
    kind, equals, count = text.partition("=")
    if not equals or not kind or not count:
        raise ValueError(f"invalid generic-resource format `{text}` expected `name=value`")
    if not re.fullmatch(r"[+-]?[0-9]+", count):
        raise ValueError(
            f"invalid generic-resource request `{text}`, Named Generic Resources is not "
            "supported for service create or update"
        )
    return {"DiscreteResourceSpec": {"Kind": kind, "Value": parse_decimal(count)}}


def parse_file_reference(text: str) -> dict[str, Any]:
    """Parse `NAME` or `source=,target=,uid=,gid=,mode=` into a secret or config name and its File."""
    name = ""
    file: dict[str, Any] = {"Name": "", "UID": "0", "GID": "0", "Mode": 0o444}
    fields = _split_csv(text)
    if len(fields) == 1 and "=" not in text:
        fields = [f"source={text}"]
    for field in fields:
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


SECRETS = FlagType("secret", parse_file_reference, many=True)
CONFIGS = FlagType("config", parse_file_reference, many=True)
MOUNTS = FlagType("mount", parse_mount, many=True)
NETWORKS = FlagType("network", parse_network, many=True)
PORTS = FlagType("port", parse_port, many=True)
ULIMITS = FlagType("ulimit", parse_ulimit, many=True)
PREFERENCES = FlagType("pref", parse_placement_pref, many=True)
RESOURCES = FlagType("list", parse_generic_resource, many=True)

"""Parsers for the short forms of Compose values: ports, volumes, commands, hosts and file modes."""

import re
from typing import Any

from swarmpy.compose import readers
from swarmpy.compose.command_lines import CommandLine
from swarmpy.compose.context import Context
from swarmpy.compose.document import Node
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.readers import Section, is_unresolved, string
from swarmpy.model.limits import MAX_PORTS
from swarmpy.model.syntax import grammar

PROPAGATIONS = ("private", "rprivate", "shared", "rshared", "slave", "rslave")
_PORT_KEYS = {"TargetPort": "target", "PublishedPort": "published", "Protocol": "protocol",
              "PublishMode": "mode", "HostIP": "host_ip"}  # fmt: skip
_strings = readers.sequence(string)


class ShortMount(Section):
    """A mount that was written in the short form."""


def port(node: Node, path: str, context: Context) -> list[Any]:
    """Read `[[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]` as one long-form entry per target port."""
    text = string(node, path, context)
    if is_unresolved(text, node, context):
        return [text]
    try:
        ports = grammar.parse_short_port(text)
    except ValueError as error:
        raise ComposeError(
            node.where, f"{path}: {str(error)[:200]}; write [[ADDRESS:]PUBLISHED:]TARGET[/PROTOCOL]"
        ) from None
    if len(ports) > 1 and ports[0]["TargetPort"] == ports[1]["TargetPort"]:
        ports = [ports[0] | {"PublishedPort": f"{ports[0]['PublishedPort']}-{ports[-1]['PublishedPort']}"}]
    ports.sort(key=lambda item: f"{item['TargetPort']}/")  # Docker orders a range as text
    return [Section(node.where, **{_PORT_KEYS[key]: value for key, value in item.items()}) for item in ports]


def _port_range(text: str) -> range:
    match = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", text)
    return range(int(match[1]), int(match[2] or match[1]) + 1) if match else range(0)


def published(text: str) -> int | str:
    """Read the long form's `published`: a port, empty for 0, or a range, which stays text."""
    ports = _port_range(text or "0")
    if not 0 < len(ports) <= MAX_PORTS or ports[-1] > 65535:
        raise ValueError(text)
    return ports[0] if len(ports) == 1 else f"{ports[0]}-{ports[-1]}"


def published_range(entry: Section | str) -> range:
    """Return the range of published ports from which an entry of `ports` may choose. It is empty unless the
    entry names a range.
    """
    text = entry.get("published") if isinstance(entry, Section) else None
    return _port_range(text) if isinstance(text, str) else range(0)


def volume(node: Node, path: str, context: Context) -> Section | str:
    """Read `[SOURCE:]TARGET[:OPTIONS]` as a long-form mount."""
    text = string(node, path, context)
    if is_unresolved(text, node, context):
        return text
    parts = text.split(":")
    if len(parts) > 3 or not all(parts):
        raise ComposeError(
            node.where, f"invalid mount {quote(text)} in {path}; write [SOURCE:]TARGET[:OPTIONS]"
        )
    if len(parts) == 1:
        return Section(node.where, type="volume", target=text)
    kind = "bind" if text[0] in "./~" else "volume"
    result = ShortMount(node.where, type=kind, source=parts[0], target=parts[1])
    if len(parts) != 3:
        return result
    for option in parts[2].split(","):
        if option in ("ro", "rw"):
            result["read_only"] = option == "ro"
        elif option == "nocopy":
            result["volume"] = Section(node.where, nocopy=True)
        elif option in PROPAGATIONS:
            result["bind"] = Section(node.where, propagation=option)
        elif option not in ("cached", "consistent", "delegated"):  # Linux mounts are always consistent
            context.warn(node.where, f"mount option {quote(option)} is ignored: services do not support it")
    return result


def command(node: Node, path: str, context: Context) -> list[str] | str:
    """Read a list of arguments, or a string that is split into one."""
    if isinstance(node.value, list):
        return list(_strings(node, path, context))
    text = string(node, path, context)
    if is_unresolved(text, node, context):
        return text
    return CommandLine(text, node.where, path)


def health_test(node: Node, path: str, context: Context) -> list[str]:
    """Read a health check's command. A string is run by the shell."""
    if isinstance(node.value, list):
        return list(_strings(node, path, context))
    return ["CMD-SHELL", string(node, path, context)]


def extra_hosts(node: Node, path: str, context: Context) -> list[str]:
    """Read a list of `HOST:ADDRESS` or `HOST=ADDRESS`, or a mapping, as a list of `HOST:ADDRESS`."""
    if isinstance(node.value, dict):
        hosts = readers.named(readers.sequence(string, single=True))(node, path, context)
        entries = sorted(f"{host}:{address}" for host, addresses in hosts.items() for address in addresses)
    else:
        entries = _strings(node, path, context)
    result = []
    for entry in entries:
        host, _, address = entry.partition("=" if "=" in entry else ":")
        if is_unresolved(entry, node, context):
            result.append(entry)
        elif host and address:
            result.append(f"{host}:{address.removeprefix('[').removesuffix(']')}")
        else:
            context.warn(node.where, f"{quote(entry)} in {path} is ignored: write HOST:ADDRESS")
    return result


def file_mode(node: Node, path: str, context: Context) -> int | str:
    """Read permission bits. Text is octal; a YAML number is octal only with a leading `0` or `0o`."""
    text = string(node, path, context)
    if is_unresolved(text, node, context):
        return text
    if type(node.value) is int and 0 <= node.value < 2**32:
        if node.value > 7 and not text.startswith("0"):
            advice = f"write 0{node.value:o} to keep that"
            if re.fullmatch(r"[0-7]{1,4}", text):
                advice = f"write 0{text} for octal, or 0{node.value:o} to keep that"
            context.warn(node.where, f"{path} is decimal and means 0{node.value:o}; {advice}")
        return node.value
    if not re.fullmatch(r"(?:0o)?[0-7]{1,5}", text):
        raise ComposeError(
            node.where, f"invalid value {quote(text)} for {path}; use an octal mode such as 0440"
        )
    return int(text, 8)

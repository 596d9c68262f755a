"""Warnings for `--X-add` and `--X-rm` flags that have no effect, or not the effect that they suggest.

The edits follow the docker CLI, surprises included. The warnings come from comparing the flags with the spec
before and after the edits.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from swarmpy.cli.commands.service.spec import Spec
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.model.dotted import dig
from swarmpy.model.syntax.grammar import normalize_capability

_CONTAINER = "TaskTemplate.ContainerSpec"
_DEFAULT_CAPABILITIES = frozenset(
    f"CAP_{name}"
    for name in (
        "AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE",
        "NET_RAW", "SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT",
    )
)  # fmt: skip
"""What the Engine grants to a container that adds and drops nothing."""


def _name(text: str) -> str:
    return text.partition("=")[0]


def _pair(text: str) -> str:
    return text if "=" in text else f"{text}="


def _squeeze(text: str) -> str:
    return "".join(text.split())


def _unchanged(item: Any) -> Any:
    return item


def _spread(preference: Any) -> str:
    return f"spread={dig(preference, 'Spread.SpreadDescriptor')}"


def resource_kind(resource: Any) -> str:
    """Return the name of a discrete or named generic resource."""
    return str((resource.get("DiscreteResourceSpec") or resource.get("NamedResourceSpec"))["Kind"])


@dataclass(frozen=True, slots=True)
class _List:
    """A list or map in the spec. Map entries are `KEY=VALUE` strings."""

    flag: str
    path: str
    key: Callable[[Any], str] = str
    """An entry's name. Warnings show only this, because a value may be a password."""
    removed_key: Callable[[Any], str] = str
    """The key that a value of --X-rm selects."""
    added_entry: Callable[[Any], Any] = _unchanged
    """The entry that a value of --X-add creates."""

    def entries(self, spec: Spec) -> list[Any]:
        """Return the entries in `spec`."""
        found = dig(spec, self.path) or []
        return [f"{key}={value}" for key, value in found.items()] if isinstance(found, dict) else found


_DNS = _List("dns", f"{_CONTAINER}.DNSConfig.Nameservers")
_DNS_SEARCH = _List("dns-search", f"{_CONTAINER}.DNSConfig.Search")
_DNS_OPTIONS = _List("dns-option", f"{_CONTAINER}.DNSConfig.Options")
_LISTS = (
    _List("env", f"{_CONTAINER}.Env", _name),
    _List("label", "Labels", _name, added_entry=_pair),
    _List("container-label", f"{_CONTAINER}.Labels", _name, added_entry=_pair),
    _List("sysctl", f"{_CONTAINER}.Sysctls", _name, _name, _pair),
    _List("group", f"{_CONTAINER}.Groups"),
    _List("constraint", "TaskTemplate.Placement.Constraints"),
    _List("placement-pref", "TaskTemplate.Placement.Preferences", _spread, _spread),
    _List("mount", f"{_CONTAINER}.Mounts", lambda mount: str(mount["Target"])),
    _List("ulimit", f"{_CONTAINER}.Ulimits", lambda ulimit: str(ulimit["Name"]), _name),
    _List("generic-resource", "TaskTemplate.Resources.Reservations.GenericResources", resource_kind),
    _DNS,
    _DNS_SEARCH,
    _DNS_OPTIONS,
)


def list_edit_warnings(before: Spec, after: Spec, parsed: ParsedArgs) -> list[str]:
    """Return the warnings for the list flags that turned `before` into `after`."""
    warnings: list[str] = []
    for field in _LISTS:
        old = field.entries(before)
        new = field.entries(after)
        warnings += (*_check_removals(field, old, parsed), *_check_additions(field, old, new, parsed))
    for check in (_check_env, _check_dns, _check_hosts, _check_ports, _check_capabilities):
        warnings += check(before, after, parsed)
    return list(dict.fromkeys(warnings))


def _check_removals(field: _List, old: list[Any], parsed: ParsedArgs) -> Iterator[str]:
    keys = [field.key(entry) for entry in old]
    flag = f"--{field.flag}-rm"
    for key in map(field.removed_key, parsed.get_list(f"{field.flag}-rm")):
        if key in keys:
            continue
        if field.key is _name and "=" in key:
            yield f"{flag} {_name(key)}=... has no effect: it takes only a name, so use {flag} {_name(key)}"
            continue
        similar = [other for other in keys if _squeeze(other).rstrip("/") == _squeeze(key).rstrip("/")]
        if field.flag == "mount":
            similar += [mount["Target"] for mount in old if mount.get("Source") == key]
        hint = f"; did you mean '{similar[0]}'?" if similar else ""
        yield f"{flag} {key} has no effect: the service has no such entry{hint}"


def _check_additions(field: _List, old: list[Any], new: list[Any], parsed: ParsedArgs) -> Iterator[str]:
    removed = set(map(field.removed_key, parsed.get_list(f"{field.flag}-rm")))
    for entry in map(field.added_entry, parsed.get_list(f"{field.flag}-add")):
        key = field.key(entry)
        prefix = f"--{field.flag}-add {key} has no effect"
        if key not in map(field.key, new):
            yield f"{prefix}: --{field.flag}-rm removes it again; use only --{field.flag}-add"
        elif entry not in new:
            yield f"--{field.flag}-add {key} is given more than once: only the last value counts"
        elif entry in old and key not in removed:
            yield f"{prefix}: the service already has this entry"


def _check_env(_before: Spec, after: Spec, parsed: ParsedArgs) -> Iterator[str]:
    for entry in parsed.get_list("env-add"):
        if "=" not in entry and entry in dig(after, f"{_CONTAINER}.Env"):
            yield f"--env-add {entry} unsets the variable: it has no value, and none in this shell"


def _check_dns(before: Spec, after: Spec, parsed: ParsedArgs) -> Iterator[str]:
    for field in (_DNS, _DNS_SEARCH):
        new = field.entries(after)
        requested = dict.fromkeys([*field.entries(before), *parsed.get_list(f"{field.flag}-add")])
        if list(dict.fromkeys(new)) != [entry for entry in requested if entry in new]:
            yield f"--{field.flag}-add and --{field.flag}-rm sort the list: the order is now {', '.join(new)}"
    options = _DNS_OPTIONS.entries(after)
    for added in parsed.get_list("dns-option-add"):
        if added not in options:
            continue
        for other in options:
            if other != added and other.partition(":")[0] == added.partition(":")[0]:
                yield f"--dns-option-add {added} does not replace {other}: add --dns-option-rm {other}"


def _host_pairs(entries: list[str] | None) -> list[tuple[str, str]]:
    """Return (name, address) for each name in `IP NAME [ALIAS...]` entries."""
    return [(name, entry.split()[0]) for entry in entries or [] for name in entry.split()[1:]]


def _check_hosts(before: Spec, after: Spec, parsed: ParsedArgs) -> Iterator[str]:
    old, new = (_host_pairs(dig(spec, f"{_CONTAINER}.Hosts")) for spec in (before, after))
    remaining = old
    for text in parsed.get_list("host-rm"):
        name, _, address = text.partition(":")
        matches = [pair for pair in old if pair[0] == name and address in ("", pair[1])]
        remaining = [pair for pair in remaining if pair not in matches]
        if not matches:
            known = ", ".join(f"{other}:{ip}" for other, ip in old if other == _name(name))
            present = f"only {known}" if known else "no such entry"
            yield f"--host-rm {text} has no effect: the service has {present}"
    for name, address in _host_pairs(parsed.get_list("host-add")):
        first = next(ip for other, ip in new if other == name and (":" in ip) == (":" in address))
        if first != address and (name, first) in remaining:
            yield (
                f"--host-add {name}:{address} does not replace {name}:{first}, which is listed first: "
                f"add --host-rm {name}:{first}"
            )
        elif (name, address) in remaining:
            yield f"--host-add {name}:{address} has no effect: the service already has this entry"


def _port_target(port: dict[str, Any]) -> str:
    """Return what --publish-rm matches on, in that flag's syntax."""
    protocol = port.get("Protocol") or "tcp"
    mode = port.get("PublishMode") or "ingress"
    if mode != "ingress":
        return f"target={port.get('TargetPort')},protocol={protocol},mode={mode}"
    return f"{port.get('TargetPort')}{'' if protocol == 'tcp' else '/' + protocol}"


def _format_port(port: dict[str, Any]) -> str:
    target = _port_target(port)
    published = port.get("PublishedPort")
    if not published:
        return target
    return f"published={published},{target}" if "=" in target else f"{published}:{target}"


def _check_ports(before: Spec, after: Spec, parsed: ParsedArgs) -> Iterator[str]:
    old, new = (dig(spec, "EndpointSpec.Ports") or [] for spec in (before, after))
    removals = parsed.get_list("publish-rm")
    for port in removals:
        flag = f"--publish-rm {_format_port(port)}"
        matches = [other for other in old if _port_target(other) == _port_target(port)]
        if not matches:
            similar = [
                other
                for other in old
                if port["TargetPort"] in (other.get("TargetPort"), other.get("PublishedPort"))
            ]
            hint = f"; did you mean '{_port_target(similar[0])}'?" if similar else ""
            yield f"{flag} has no effect: no port has this target port, protocol and mode{hint}"
        if not port.get("PublishedPort"):
            continue
        for other in matches:
            if _format_port(other) not in map(_format_port, [*removals, *new]):
                yield f"{flag} removes {_format_port(other)}: the published port is not compared"
    remaining = [other for other in old if _port_target(other) not in map(_port_target, removals)]
    additions = parsed.get_list("publish-add")
    for port in additions:
        flag = f"--publish-add {_format_port(port)}"
        for other in (item for item in remaining if _port_target(item) == _port_target(port)):
            if _format_port(other) == _format_port(port) and other in new:
                yield f"{flag} has no effect: the service already has this entry"
            elif _format_port(other) not in map(_format_port, additions):
                yield (
                    f"{flag} does not replace {_format_port(other)}, which stays published: to move it, add "
                    f"--publish-rm {_port_target(other)}"
                )


def _is_granted(spec: Spec, capability: str) -> bool:
    added, dropped = (
        {normalize_capability(name) for name in dig(spec, f"{_CONTAINER}.{field}") or []}
        for field in ("CapabilityAdd", "CapabilityDrop")
    )
    if "ALL" in added:
        return capability not in dropped
    return capability in added or (capability in _DEFAULT_CAPABILITIES and not {"ALL", capability} & dropped)


def _check_capabilities(before: Spec, after: Spec, parsed: ParsedArgs) -> Iterator[str]:
    added = [normalize_capability(name) for name in parsed.get_list("cap-add")]
    for capability in added:
        if capability != "RESET" and not _is_granted(after, capability):
            yield f"--cap-add {capability} only cancels an earlier --cap-drop: repeat it to grant it"
    for capability in map(normalize_capability, parsed.get_list("cap-drop")):
        if capability in added and capability != "RESET":
            yield f"--cap-drop {capability} has no effect: --cap-add takes precedence"
        elif capability != "RESET" and _is_granted(after, capability) and _is_granted(before, capability):
            yield (
                f"--cap-drop {capability} only cancels an earlier --cap-add: repeat it to drop the capability"
            )

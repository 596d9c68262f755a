"""Service keys that `docker stack deploy` ignores or rejects, but that have an exact equivalent in a spec.

Earlier versions deployed these keys with a warning, whatever their value. A value that cannot be applied
is therefore a warning too, and never an error.
"""

import base64
import json
import re
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from swarmpy.compose.context import Context, display_name, read_bytes
from swarmpy.compose.document import Node
from swarmpy.compose.envfile import read_dotenv
from swarmpy.compose.errors import ComposeError, message, quote
from swarmpy.compose.namespaces import names_another
from swarmpy.compose.readers import Reader, Section, integer, lenient, parsed, sequence, string
from swarmpy.compose.scope import omit_empty
from swarmpy.model.dotted import dig
from swarmpy.model.syntax import grammar
from swarmpy.model.syntax.tmpfs import TMPFS_OPTION

Json = dict[str, Any]
CPU_PERIOD = 100_000
"""The kernel's default period of a CPU quota, in microseconds."""
MAX_SECCOMP_BYTES = 64 * 1024
_CONTAINER = "TaskTemplate.ContainerSpec"
RESTART_CONDITIONS = {"always": "any", "unless-stopped": "any", "no": "none", "false": "none"}
"""Swarm's restart condition for each of the Engine's restart policies that has another name."""


def tmpfs_mount(text: str) -> Json:
    """Parse `TARGET[:OPTION,...]` into a mount. Raises ValueError."""
    target, _, options = text.partition(":")
    if not target.startswith("/") or not target.strip("/"):
        raise ValueError(text)
    read_only = False
    size = 0
    mode = 0
    others = []
    for option in filter(None, options.split(",")):
        if option in ("ro", "rw"):
            read_only = option == "ro"
        elif match := re.fullmatch(r"size=([1-9][0-9]*[kmgKMG]?)", option):
            size = grammar.parse_size(match[1])
        elif match := re.fullmatch(r"mode=0*([1-7][0-7]{0,3})", option):
            mode = int(match[1], 8)
        else:
            others.append(option.split("=", 1))
    settings = omit_empty(SizeBytes=size, Mode=mode, Options=others)
    return omit_empty(Type="tmpfs", Target=target, ReadOnly=read_only, TmpfsOptions=settings)


def privilege(text: str) -> tuple[str, Any]:
    """Parse a `security_opt` into its path in `Privileges` and its value. Raises ValueError.

    The value of a seccomp profile is the name of its file.
    """
    match re.split(r"[=:]", text, maxsplit=2 if text.startswith("label") else 1):
        case ["no-new-privileges"] | ["no-new-privileges", "true"]:
            return "NoNewPrivileges", True
        case ["no-new-privileges", "false"]:
            return "NoNewPrivileges", False
        case ["apparmor", "unconfined"]:
            return "AppArmor.Mode", "disabled"
        case ["seccomp", "unconfined"]:
            return "Seccomp.Mode", "unconfined"
        case ["seccomp", file] if file not in ("", "builtin"):
            return "Seccomp.Profile", file
        case ["label", "disable"]:
            return "SELinuxContext.Disable", True
        case ["label", "user" | "role" | "type" | "level" as part, value]:
            return f"SELinuxContext.{part.capitalize()}", value
    raise ValueError(text)


def checked(check: Callable[[str], object], advice: str) -> Reader:
    """Return a reader for a string for which `check` neither raises ValueError nor returns a false value."""

    def parse(text: str) -> str:
        if not check(text):
            raise ValueError(text)
        return text

    return parsed(parse, advice)


def each(item: Reader) -> Reader:
    """Return a reader for one value or a list, without the entries that `item` rejects."""
    read = sequence(lenient(item), single=True)
    return lenient(lambda *args: [entry for entry in read(*args) if entry is not None])


def _tmpfs_entry(node: Node, path: str, context: Context) -> str:
    """Read an entry of `tmpfs`, without the options that no node could mount it with."""
    text: str = checked(tmpfs_mount, "write an absolute path, with options after a colon")(
        node, path, context
    )
    if not context.interpolate and "$" in text:
        return text
    target, _, options = text.partition(":")
    invalid = [option for option in options.split(",") if not TMPFS_OPTION.fullmatch(option)]
    for option in invalid:
        advice = "use options such as noexec, size=64m or uid=1000"
        context.warn(node.where, f"option {quote(option)} in {path} is ignored: {advice}")
    valid = ",".join(option for option in options.split(",") if option not in invalid)
    return f"{target}:{valid}".removesuffix(":")


def _security_option(node: Node, path: str, context: Context) -> str:
    advice = "services support no-new-privileges, label, seccomp and apparmor=unconfined"
    text: str = checked(privilege, advice)(node, path, context)
    with suppress(ValueError):  # it has a variable, and interpolation is off
        field, value = privilege(text)
        if field == "Seccomp.Profile":
            return f"seccomp={context.path(value)}"
    return text


FIELDS: dict[str, Reader] = {
    "cpu_period": lenient(integer(0, 1_000_000)),
    "cpu_quota": lenient(integer(-1, 10**9)),
    "dns_opt": each(checked(re.compile(r"[!-~]+").fullmatch, "write one option, such as ndots:2")),
    "group_add": each(checked(bool, "use a group's name or number")),
    "label_file": each(lambda node, path, context: context.path(string(node, path, context))),
    "mem_swappiness": lenient(integer(0, 100)),
    "memswap_limit": lenient(
        parsed(lambda text: -1 if text == "-1" else grammar.parse_size(text), "use a size such as 1G, or -1")
    ),
    "network_mode": lenient(
        checked(
            re.compile(r"|host|none|bridge|default|(service|container):.*").fullmatch,
            "only `host`, `none` and `service:NAME` are supported, so the service joins `networks`",
        )
    ),
    "scale": lenient(integer()),
    "security_opt": each(_security_option),
    "tmpfs": each(_tmpfs_entry),
}
"""The readers of the keys. `restart` is not here, because an invalid value of it has always been an error."""


class _Conflict(Exception):
    """The key cannot be applied to this service. The argument says why."""


def _with(section: Json | None, path: str, value: Any) -> Json:
    """Return a copy of `section` with `value` at a dotted path."""
    key, _, rest = path.partition(".")
    section = section or {}
    return section | {key: _with(section.get(key), rest, value) if rest else value}


def _restart(service: Section, spec: Json) -> Any:
    if (policy := service.get("deploy", {}).get("restart_policy")) is not None:
        condition = RESTART_CONDITIONS.get(service["restart"], service["restart"])
        if (condition or "any") != (policy.get("condition") or "any"):
            raise _Conflict("deploy.restart_policy is used instead")
        return dig(spec, "TaskTemplate.RestartPolicy")
    if service["restart"] in ("no", "false"):
        return {"Condition": "none"}
    return dig(spec, "TaskTemplate.RestartPolicy")


def _tmpfs(service: Section, spec: Json) -> Any:
    mounts = dig(spec, f"{_CONTAINER}.Mounts") or []
    wanted = {mount["Target"].rstrip("/"): mount for mount in map(tmpfs_mount, service["tmpfs"])}
    if taken := wanted.keys() & {mount["Target"].rstrip("/") for mount in mounts}:
        raise _Conflict(f"there is another mount on {quote(min(taken))}; keep one of them")
    return [*mounts, *wanted.values()]


def _privileges(service: Section, spec: Json) -> Any:
    result = dig(spec, f"{_CONTAINER}.Privileges")
    for path, value in map(privilege, service["security_opt"]):
        if path == "Seccomp.Profile":
            result = _with(result, "Seccomp", {"Mode": "custom", "Profile": _seccomp_profile(value)})
        elif path == "Seccomp.Mode":
            result = _with(result, "Seccomp", {"Mode": value})
        else:
            result = _with(result, path, value)
    return result


def _seccomp_profile(file: str) -> str:
    try:
        profile = json.loads(read_bytes(file, "", MAX_SECCOMP_BYTES))
        text = json.dumps(profile, separators=(",", ":"), sort_keys=True)  # reformatting restarts nothing
    except ComposeError as error:
        raise _Conflict(error.text) from None
    except (ValueError, RecursionError) as error:
        raise _Conflict(f"{file} is not JSON of at most {MAX_SECCOMP_BYTES >> 10} KiB: {error}") from None
    return base64.b64encode(text.encode()).decode()


def _labels(service: Section, spec: Json) -> Any:
    labels: dict[str, str] = {}
    context = Context()
    try:
        for file in service["label_file"]:
            labels |= read_dotenv(context.read(file, ""), display_name(file), context, labels)
    except ComposeError as error:
        raise _Conflict(str(error)) from None
    return labels | dig(spec, f"{_CONTAINER}.Labels")


def _swap(service: Section, spec: Json) -> Any:
    total = service["memswap_limit"]
    memory = dig(spec, "TaskTemplate.Resources.Limits.MemoryBytes")
    if total > 0 and not (memory and memory <= total):
        raise _Conflict("it counts memory and swap together, so it needs a mem_limit that is not above it")
    return total - memory if total > 0 else total or None


def _cpu_quota(service: Section, spec: Json) -> Any:
    if dig(spec, "TaskTemplate.Resources.Limits.NanoCPUs"):
        raise _Conflict("`cpus` is used instead")
    return max(service["cpu_quota"], 0) * 10**9 // (service.get("cpu_period") or CPU_PERIOD) or None


def _network_mode(service: Section, spec: Json) -> Any:
    if service["network_mode"] == "none" or names_another(service["network_mode"]):
        return [{"Target": "none"}]
    if service["network_mode"] != "host":
        return dig(spec, "TaskTemplate.Networks")
    if service.get("networks"):
        raise _Conflict("remove `networks` to use the host's network")
    if any(name.startswith("net.") for name in service.get("sysctls", ())):
        raise _Conflict("remove the `net.` sysctls to use the host's network")
    return [{"Target": "host"}]


def _scale(service: Section, spec: Json) -> Any:
    count = service["scale"]
    if service.get("deploy", {}).get("replicas", count) != count:
        raise _Conflict("deploy.replicas is used instead")
    if "Replicated" in spec["Mode"]:
        return {"Replicated": {"Replicas": count}}
    if "ReplicatedJob" in spec["Mode"]:
        return {"ReplicatedJob": {"MaxConcurrent": count, "TotalCompletions": count}}
    raise _Conflict("a global service runs one task per node")


def _distinct(key: str) -> Callable[[Section, Json], Any]:
    return lambda service, _: list(dict.fromkeys(service[key])) or None


_EQUIVALENTS: dict[str, tuple[str, Callable[[Section, Json], Any]]] = {
    "cpu_quota": ("TaskTemplate.Resources.Limits.NanoCPUs", _cpu_quota),
    "dns_opt": (f"{_CONTAINER}.DNSConfig.Options", _distinct("dns_opt")),
    "group_add": (f"{_CONTAINER}.Groups", _distinct("group_add")),
    "label_file": (f"{_CONTAINER}.Labels", _labels),
    "mem_swappiness": (
        "TaskTemplate.Resources.MemorySwappiness",
        lambda service, _: service["mem_swappiness"] or None,  # Compose takes 0 for unset
    ),
    "memswap_limit": ("TaskTemplate.Resources.SwapBytes", _swap),
    "network_mode": ("TaskTemplate.Networks", _network_mode),
    "restart": ("TaskTemplate.RestartPolicy", _restart),
    "scale": ("Mode", _scale),
    "security_opt": (f"{_CONTAINER}.Privileges", _privileges),
    "tmpfs": (f"{_CONTAINER}.Mounts", _tmpfs),
}
"""By key: the field of the spec, and a function of the service and its spec that gives the field's value."""


@dataclass(frozen=True)
class Applied:
    """The effect of one key on a spec."""

    service: str
    key: str
    where: str
    path: str
    before: Any
    after: Any


def apply(name: str, service: Section, spec: Json, warnings: list[str]) -> Iterator[Applied]:
    """Apply the service's keys to its `spec`, and yield those that changed it."""
    if service.get("cpu_period", CPU_PERIOD) not in (0, CPU_PERIOD):
        text = f"services.{name}.cpu_period only scales cpu_quota: the limit is enforced every 100 ms"
        warnings.append(message(service.at("cpu_period"), text))
    for key, (path, value_of) in _EQUIVALENTS.items():
        if service.get(key) in (None, []):
            continue
        try:
            before, after = dig(spec, path), value_of(service, spec)
        except _Conflict as conflict:
            warnings.append(message(service.at(key), f"services.{name}.{key} is ignored: {conflict}"))
            continue
        if after != before:
            spec.update(_with(spec, path, after))
            yield Applied(spec["Name"], key, service.at(key), path, before, after)

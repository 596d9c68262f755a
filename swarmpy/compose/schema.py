"""The readers of the Compose keys that are applied. `keys` has the state of every key.

The result uses long forms and absolute paths only, and is itself a valid Compose file.
"""

import posixpath
import re
from dataclasses import dataclass, field
from typing import Any

from swarmpy.compose import (
    build,
    canary,
    container_labels,
    devices,
    equivalents,
    readers,
    replication,
    routes,
    shortforms,
)
from swarmpy.compose.context import Context
from swarmpy.compose.dependencies import CONDITIONS, LISTED_KEY
from swarmpy.compose.document import Node
from swarmpy.compose.equivalents import checked, each
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.keys import record
from swarmpy.compose.readers import (
    Protective,
    Reader,
    Section,
    boolean,
    choice,
    cpus,
    duration,
    integer,
    lenient,
    named,
    pairs,
    parsed,
    ratio,
    sequence,
    short_or_long,
    shorthand,
    size,
    string,
)
from swarmpy.compose.scope import DEFAULT_NETWORK_KEY, NAME_KEY
from swarmpy.model import platforms
from swarmpy.model.syntax import grammar

_DNS_NAME = r"(?=.{1,253}\Z)(?:[\w-]{1,63}\.)*[\w-]{1,63}"
_strings = sequence(string)
_one_or_more = sequence(string, single=True)
_count = integer()
_limit = integer(-1)


@dataclass(frozen=True)
class Variable:
    """The `environment` source of a secret or config. Only its name is ever printed."""

    name: str
    value: str | None = field(repr=False)


def _variable(node: Node, path: str, context: Context) -> Variable:
    name = string(node, path, context)
    return Variable(name, context.variables.get(name))


def _path(node: Node, path: str, context: Context) -> str:
    return context.path(string(node, path, context))


def _restart_text(text: str) -> str:
    if not re.fullmatch(r"|no|false|always|unless-stopped|on-failure(?::[0-9]{1,9})?", text):
        raise ValueError(text)
    return text


_long_port = record(
    "services.ports",
    {
        "target": integer(1, 65535),
        "published": parsed(shortforms.published, "use a port up to 65535, or a range such as 8000-8010"),
        "protocol": choice("tcp", "udp", "sctp", fold=True),
        "mode": choice("ingress", "host"),
        "host_ip": parsed(lambda text: text and grammar.parse_host_address(text), "use an IP address"),
    },
    "target",
)


def _port(node: Node, path: str, context: Context) -> list[Any]:
    if isinstance(node.value, dict):
        ports = [_long_port(node, path, context)]
    else:
        ports = shortforms.port(node, path, context)
    context.budget.spend(node.where, sum(len(shortforms.published_range(port)) or 1 for port in ports))
    for port in ports:
        if isinstance(port, Section) and port.get("host_ip") in ("0.0.0.0", "::"):  # noqa: S104 - not a bind
            del port["host_ip"]
    return ports


def _ports(node: Node, path: str, context: Context) -> list[Any]:
    return [port for ports in sequence(_port)(node, path, context) for port in ports]


_long_mount = record(
    "services.volumes",
    {
        **replication.MISPLACED,
        "type": choice("volume", "bind", "tmpfs", "npipe", "cluster", "image"),
        "source": string,
        "target": string,
        "read_only": boolean,
        "consistency": string,
        "bind": record(
            "services.volumes.bind",
            {
                "propagation": choice(*shortforms.PROPAGATIONS),
                "create_host_path": boolean,
                "recursive": lenient(choice("enabled", "disabled", "writable", "readonly")),
            },
        ),
        "volume": record("services.volumes.volume", {"nocopy": boolean, "subpath": string}),
        "tmpfs": record("services.volumes.tmpfs", {"size": size, "mode": shortforms.file_mode}),
    },
    "target",
)


def _mount(node: Node, path: str, context: Context) -> Any:
    mount = short_or_long(shortforms.volume, _long_mount)(node, path, context)
    if isinstance(mount, Section) and mount.get("type") == "bind" and mount.get("source"):
        mount.is_relative = not mount["source"].startswith("/")
        mount["source"] = context.path(mount["source"])
    return mount


def _mounts(node: Node, path: str, context: Context) -> list[Any]:
    """Read a service's `volumes`. As in Compose, the last mount on a target replaces the others."""
    by_target = {
        posixpath.normpath(mount["target"]) if isinstance(mount, Section) else mount: mount
        for mount in sequence(_mount)(node, path, context)
    }
    return list(by_target.values())


_attachment = record(
    "services.networks",
    {
        "aliases": _strings,
        "driver_opts": pairs(),
        "use_service_name_alias": boolean,
        **dict.fromkeys(("ipv4_address", "ipv6_address"), string),
    },
)


def _attachments(node: Node, path: str, context: Context) -> Any:
    if isinstance(node.value, list):
        names = {string(item, path, context): Node(None, item.where) for item in node.value}
        node = Node(names, node.where)
    return named(_attachment)(node, path, context)


def _short_env_file(node: Node, path: str, context: Context) -> Section:
    return Section(node.where, path=_path(node, path, context), format="auto")


_file_reference = shorthand(
    "source",
    record(
        "services.secrets",
        {"source": string, "target": string, "uid": string, "gid": string, "mode": shortforms.file_mode},
        "source",
    ),
)
_rollout = record(
    "services.deploy.update_config",
    {
        "parallelism": _count,
        "delay": duration,
        "failure_action": choice("pause", "continue", "rollback"),
        "monitor": duration,
        "max_failure_ratio": ratio,
        "order": choice("stop-first", "start-first"),
        **canary.MISPLACED,
    },
)
_generic_resource = record(
    "services.deploy.resources.reservations.generic_resources",
    {
        "discrete_resource_spec": record(
            "services.deploy.resources.reservations.generic_resources.discrete_resource_spec",
            {"kind": string, "value": _count},
            "kind",
            "value",
        )
    },
    "discrete_resource_spec",
)
_reservations = record(
    "services.deploy.resources.reservations",
    {
        "cpus": cpus,
        "memory": size,
        "generic_resources": sequence(_generic_resource),
        "devices": devices.reservations,
    },
)


def _restart_condition(text: str) -> str:
    """Return Swarm's name for a condition. As in Compose, it may be written like a value of `restart`."""
    condition = equivalents.RESTART_CONDITIONS.get(text, text)
    if condition not in ("", "none", "on-failure", "any"):
        raise ValueError(text)
    return condition


_deploy = record(
    "services.deploy",
    {
        "mode": choice("replicated", "global", "replicated-job", "global-job"),
        "replicas": _count,
        "labels": pairs(),
        "endpoint_mode": choice("vip", "dnsrr", fold=True),
        **canary.MISPLACED,
        "update_config": _rollout,
        "rollback_config": _rollout,
        "resources": record(
            "services.deploy.resources",
            {
                "limits": record(
                    "services.deploy.resources.limits", {"cpus": cpus, "memory": size, "pids": _limit}
                ),
                "reservations": _reservations,
            },
        ),
        "restart_policy": record(
            "services.deploy.restart_policy",
            {
                "condition": parsed(_restart_condition, "use one of: none, on-failure, any"),
                "delay": duration,
                "max_attempts": _count,
                "window": duration,
            },
        ),
        "placement": record(
            "services.deploy.placement",
            {
                "constraints": _strings,
                "preferences": sequence(
                    record("services.deploy.placement.preferences", {"spread": string}, "spread")
                ),
                "max_replicas_per_node": _count,
            },
        ),
    },
)
_healthcheck = record(
    "services.healthcheck",
    {
        "test": shortforms.health_test,
        "disable": boolean,
        "retries": _count,
        **dict.fromkeys(("interval", "timeout", "start_period", "start_interval"), duration),
    },
)
_env_file = record("services.env_file", {"path": _path, "required": boolean, "format": choice("raw")}, "path")
_dependency = record(
    "services.depends_on",
    {"condition": choice(*CONDITIONS), "required": boolean, "restart": boolean, LISTED_KEY: boolean},
)


def _short_dependencies(node: Node, path: str, context: Context) -> Section:
    result = Section(node.where)
    for name in each(string)(node, path, context) or ():
        result[name] = Section(node.where, **{LISTED_KEY: True})
    return result


def _pull_policy(node: Node, path: str, context: Context) -> str | None:
    """Return a policy that deployments honour, and warn of any other."""
    if isinstance(node.value, str) and node.value.lower() in ("always", "missing", "if_not_present", "never"):
        return node.value.lower()
    if node.value:
        context.warn(node.where, f"{path} is ignored: use always, or missing to keep the deployed image")
    return None


def _external_links(node: Node, path: str, context: Context) -> None:
    """Warn that the aliases in `external_links` are ignored.

    As in Compose, a container on a shared network is found by its own name.
    """
    for name, _, alias in (link.partition(":") for link in each(string)(node, path, context) or ()):
        if alias not in ("", name):
            advice = f"use the name {quote(name)}, or give that service `aliases`"
            context.warn(node.where, f"the alias {quote(alias)} in {path} is ignored: {advice}")


SERVICE_FIELDS: dict[str, Reader] = {
    **dict.fromkeys(("image", "hostname", "user", "working_dir", "stop_signal", "isolation"), string),
    **dict.fromkeys(("init", "privileged", "read_only", "stdin_open", "tty"), boolean),
    **dict.fromkeys(("cap_add", "cap_drop", "profiles"), _strings),
    **dict.fromkeys(("dns", "dns_search"), _one_or_more),
    **dict.fromkeys(("mem_limit", "shm_size"), size),
    **dict.fromkeys(("labels", "sysctls"), pairs()),
    **dict.fromkeys(("secrets", "configs"), sequence(_file_reference)),
    "build": build.section,
    "command": shortforms.command,
    "cpus": cpus,
    "credential_spec": readers.record(dict.fromkeys(("file", "registry", "config"), string)),
    "depends_on": short_or_long(_short_dependencies, named(_dependency)),
    "deploy": _deploy,
    canary.KEY: canary.steps,
    **replication.MISPLACED,
    routes.KEY: sequence(routes.route, single=True),
    "device_cgroup_rules": sequence(devices.cgroup_rule),
    "devices": sequence(devices.device),
    "entrypoint": shortforms.command,
    "env_file": sequence(short_or_long(_short_env_file, _env_file), single=True),
    "environment": pairs(None),
    "extends": shorthand(
        "service", record("services.extends", {"service": string, "file": _path}, "service")
    ),
    "extra_hosts": shortforms.extra_hosts,
    "healthcheck": _healthcheck,
    "logging": record("services.logging", {"driver": string, "options": pairs()}),
    "networks": _attachments,
    "oom_score_adj": integer(-1000, 1000),
    "pids_limit": _limit,
    "ports": _ports,
    "restart": parsed(_restart_text, "use no, always, unless-stopped or on-failure[:N]"),
    "stop_grace_period": duration,
    "ulimits": named(build.ulimit),
    "volumes": _mounts,
    "volumes_from": each(
        checked(re.compile(r"(container:)?[\w.-]+(:r[ow])?", re.ASCII).fullmatch, "write SERVICE[:ro]")
    ),
    NAME_KEY: string,
    DEFAULT_NETWORK_KEY: boolean,
    **equivalents.FIELDS,
    "container_name": lenient(checked(re.compile(f"|{_DNS_NAME}", re.ASCII).fullmatch, "use a DNS name")),
    "expose": each(string),
    "links": each(
        checked(re.compile(rf"[\w.-]+(?::{_DNS_NAME})?", re.ASCII).fullmatch, "write SERVICE[:NAME]")
    ),
    "platform": lenient(parsed(lambda text: text and platforms.parse(text), "use one such as linux/amd64")),
    "external_links": _external_links,
    "pull_policy": _pull_policy,
    "gpus": devices.gpus,
    **container_labels.FIELDS,
}
service = record("services", SERVICE_FIELDS)

_COMMON: dict[str, Reader] = {
    "name": string,
    "labels": pairs(),
    "external": short_or_long(boolean, record("networks.external", {"name": string})),
}
_DRIVER: dict[str, Reader] = {"driver": string, "driver_opts": pairs()}
_pool = record(
    "networks.ipam.config",
    {**dict.fromkeys(("subnet", "gateway", "ip_range"), string), "aux_addresses": pairs()},
)
_network = record(
    "networks",
    {
        **_COMMON,
        **_DRIVER,
        "internal": boolean,
        "attachable": boolean,
        "ipam": record("networks.ipam", {"driver": string, "config": sequence(_pool)}),
        "enable_ipv6": boolean,
    },
)
_volume = record(
    "volumes",
    {
        **_COMMON,
        **_DRIVER,
        replication.KEY: Protective(replication.settings),
    },
)
_FILE_OBJECT: dict[str, Reader] = {
    **_COMMON,
    "file": _path,
    "environment": _variable,
    "template_driver": choice("golang"),
}
_secret = record("secrets", _FILE_OBJECT)
_include = record(
    "include",
    {
        "path": sequence(_path, single=True),
        "env_file": sequence(_path, single=True),
        "project_directory": _path,
    },
    "path",
)


def _services(node: Node, path: str, context: Context) -> Any:
    services = named(service)(node, path, context)
    for name in services:
        if not re.fullmatch(r"[a-zA-Z0-9._-]+", name):
            raise ComposeError(
                services.at(name), "invalid service name; use letters, digits, `.`, `_` and `-`"
            )
    return services


def _volumes(node: Node, path: str, context: Context) -> Any:
    replication.check_indentation(node)
    return named(_volume)(node, path, context)


compose_file = record(
    "",
    {
        "name": string,
        "include": sequence(shorthand("path", _include)),
        "services": _services,
        "networks": named(_network),
        "volumes": _volumes,
        "secrets": named(_secret),
        "configs": named(record("configs", {**_FILE_OBJECT, "content": string})),
    },
)

"""The Compose schema as a table of readers: every key is normalised, ignored with a warning, or refused.

The result uses long forms and absolute paths only, and is itself a valid Compose file.
"""

import posixpath
import re
from dataclasses import dataclass, field
from typing import Any

from swarmpy.compose import build, canary, devices, equivalents, replication, routes, shortforms
from swarmpy.compose.context import Context
from swarmpy.compose.dependencies import CONDITIONS, LISTED_KEY
from swarmpy.compose.document import Node
from swarmpy.compose.equivalents import checked, each
from swarmpy.compose.errors import ComposeError, quote
from swarmpy.compose.readers import (
    Protective,
    Reader,
    Section,
    as_written,
    boolean,
    choice,
    cpus,
    duration,
    ignored,
    integer,
    lenient,
    named,
    pairs,
    parsed,
    ratio,
    record,
    refused,
    sequence,
    short_or_long,
    shorthand,
    size,
    string,
    unused,
)
from swarmpy.compose.scope import DEFAULT_NETWORK_KEY, NAME_KEY
from swarmpy.model import platforms
from swarmpy.model.compose_terms import SHARED_NETWORK, UNSUPPORTED_KEYS
from swarmpy.model.syntax import grammar

_UNSUPPORTED = "Swarm services do not support it"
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
    {
        "target": integer(1, 65535),
        "published": parsed(shortforms.port_range, "use a port up to 65535, or a range such as 8000-8010"),
        "protocol": choice("tcp", "udp", "sctp", fold=True),
        "mode": choice("ingress", "host"),
        "host_ip": parsed(lambda text: text and grammar.parse_host_address(text), "use an IP address"),
        **unused("name app_protocol"),
    },
    "target",
)


def _port(node: Node, path: str, context: Context) -> list[Any]:
    if isinstance(node.value, dict):
        ports = [_long_port(node, path, context)]
        published = ports[0].get("published")
        if isinstance(published, range):
            ports = [Section(node.where, **{**ports[0], "published": number}) for number in published]
    else:
        ports = shortforms.port(node, path, context)
    context.budget.spend(node.where, len(ports))
    if len(ports) > 1 and ports[0]["target"] == ports[1]["target"]:
        context.warn(node.where, f"{path} publishes every port of the range; Compose picks one of them")
    for port in ports:
        if isinstance(port, Section) and port.get("host_ip") in ("0.0.0.0", "::"):  # noqa: S104 - not a bind
            del port["host_ip"]
    return ports


def _ports(node: Node, path: str, context: Context) -> list[Any]:
    return [port for ports in sequence(_port)(node, path, context) for port in ports]


def _entrypoint(node: Node, path: str, context: Context) -> Any:
    if not (words := shortforms.command(node, path, context)):
        context.warn(
            node.where,
            f"an empty {path} keeps the image's, as in `docker stack deploy`; Compose removes it. "
            'To remove it, write `entrypoint: [""]`',
        )
    return words


_long_mount = record(
    {
        **replication.MISPLACED,
        "type": choice("volume", "bind", "tmpfs", "npipe", "cluster", "image"),
        "source": string,
        "target": string,
        "read_only": boolean,
        "consistency": string,
        "bind": record(
            {
                "propagation": choice(*shortforms.PROPAGATIONS),
                "create_host_path": boolean,
                "recursive": lenient(choice("enabled", "disabled", "writable", "readonly")),
                **ignored("selinux", _UNSUPPORTED),
            }
        ),
        "volume": record(
            {"nocopy": boolean, "subpath": string, **ignored("labels", "set them on the top-level volume")}
        ),
        "tmpfs": record({"size": size, "mode": shortforms.file_mode}),
        "image": record({"subpath": string}),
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
    {
        "aliases": _strings,
        "driver_opts": pairs(),
        **ignored("ipv4_address ipv6_address link_local_ips mac_address", "the cluster assigns addresses"),
        **ignored("priority gw_priority interface_name", _UNSUPPORTED),
    }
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
        {"source": string, "target": string, "uid": string, "gid": string, "mode": shortforms.file_mode},
        "source",
    ),
)
_rollout = record(
    {
        "parallelism": _count,
        "delay": duration,
        "failure_action": choice("pause", "continue", "rollback"),
        "monitor": duration,
        "max_failure_ratio": ratio,
        "order": choice("stop-first", "start-first"),
        **canary.MISPLACED,
    }
)
_generic_resource = record(
    {"discrete_resource_spec": record({"kind": string, "value": _count}, "kind", "value")},
    "discrete_resource_spec",
)
_reservations = record(
    {
        "cpus": cpus,
        "memory": size,
        "generic_resources": sequence(_generic_resource),
        "devices": devices.reservations,
    }
)


def _restart_condition(text: str) -> str:
    """Return Swarm's name for a condition. As in Compose, it may be written like a value of `restart`."""
    condition = equivalents.RESTART_CONDITIONS.get(text, text)
    if condition not in ("", "none", "on-failure", "any"):
        raise ValueError(text)
    return condition


_deploy = record(
    {
        "mode": choice("replicated", "global", "replicated-job", "global-job"),
        "replicas": _count,
        "labels": pairs(),
        "endpoint_mode": choice("vip", "dnsrr", fold=True),
        **canary.MISPLACED,
        "update_config": _rollout,
        "rollback_config": _rollout,
        "resources": record(
            {"limits": record({"cpus": cpus, "memory": size, "pids": _limit}), "reservations": _reservations}
        ),
        "restart_policy": record(
            {
                "condition": parsed(_restart_condition, "use one of: none, on-failure, any"),
                "delay": duration,
                "max_attempts": _count,
                "window": duration,
            }
        ),
        "placement": record(
            {
                "constraints": _strings,
                "preferences": sequence(record({"spread": string}, "spread")),
                "max_replicas_per_node": _count,
            }
        ),
    }
)
_healthcheck = record(
    {
        "test": shortforms.health_test,
        "disable": boolean,
        "retries": _count,
        **dict.fromkeys(("interval", "timeout", "start_period", "start_interval"), duration),
    }
)
_env_file = record({"path": _path, "required": boolean, "format": choice("raw")}, "path")
_dependency = record(
    {"condition": choice(*CONDITIONS), "required": boolean, "restart": boolean, LISTED_KEY: boolean}
)


def _short_dependencies(node: Node, path: str, context: Context) -> Section:
    result = Section(node.where)
    for name in each(string)(node, path, context) or ():
        result[name] = Section(node.where, **{LISTED_KEY: True})
    return result


def _pull_policy(node: Node, path: str, context: Context) -> str | None:
    """Return a policy that a followed stack honours, and warn of any other."""
    if isinstance(node.value, str) and node.value.lower() in ("always", "missing", "if_not_present"):
        return node.value.lower()
    ignored("pull_policy", "a deployment resolves each tag to a digest")["pull_policy"](node, path, context)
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
    **dict.fromkeys(("mem_limit", "mem_reservation", "shm_size"), size),
    **dict.fromkeys(("labels", "sysctls"), pairs()),
    **dict.fromkeys(("secrets", "configs"), sequence(_file_reference)),
    "build": build.section,
    "command": shortforms.command,
    "cpus": cpus,
    "credential_spec": record({"file": string, "registry": string, **refused("config", "it is for Windows")}),
    "depends_on": short_or_long(_short_dependencies, named(_dependency)),
    "deploy": _deploy,
    canary.KEY: canary.steps,
    **replication.MISPLACED,
    routes.KEY: sequence(routes.route, single=True),
    "device_cgroup_rules": sequence(devices.cgroup_rule),
    "devices": sequence(devices.device),
    "entrypoint": _entrypoint,
    "env_file": sequence(short_or_long(_short_env_file, _env_file), single=True),
    "environment": pairs(None),
    "extends": shorthand("service", record({"service": string, "file": _path}, "service")),
    "extra_hosts": shortforms.extra_hosts,
    "healthcheck": _healthcheck,
    "logging": record({"driver": string, "options": pairs()}),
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
    **unused("attach develop"),  # they concern Compose's terminal, and its `watch`
    "external_links": _external_links,
    "pull_policy": _pull_policy,
    **dict.fromkeys(sorted(UNSUPPORTED_KEYS.keys() - {SHARED_NETWORK}), as_written),
    **ignored("cgroup cgroupns_mode ipc", _UNSUPPORTED, "private"),
    **ignored("oom_kill_disable use_api_socket", _UNSUPPORTED, "false"),
    **ignored("volume_driver", _UNSUPPORTED, "local"),
    **ignored("cpu_count cpu_percent cpu_shares", "use deploy.resources", "0"),
    **ignored(
        "annotations blkio_config cgroup_parent cpu_rt_period cpu_rt_runtime cpuset domainname gpus "
        "mac_address models pid post_start pre_stop pull_refresh_after runtime "
        "storage_opt userns_mode uts",
        _UNSUPPORTED,
    ),
}
service = record(SERVICE_FIELDS)

_COMMON: dict[str, Reader] = {
    "name": string,
    "labels": pairs(),
    "external": short_or_long(boolean, record({"name": string})),
}
_DRIVER: dict[str, Reader] = {"driver": string, "driver_opts": pairs()}
_pool = record({**dict.fromkeys(("subnet", "gateway", "ip_range"), string), "aux_addresses": pairs()})
_network = record(
    {
        **_COMMON,
        **_DRIVER,
        "internal": boolean,
        "attachable": boolean,
        "ipam": record({"driver": string, "config": sequence(_pool), **ignored("options", _UNSUPPORTED)}),
        "enable_ipv6": boolean,
        **ignored("enable_ipv4", "every network has IPv4 addresses", "true"),
    }
)
_volume = record(
    {
        **_COMMON,
        **_DRIVER,
        replication.KEY: Protective(replication.settings),
        **ignored("spec", "cluster volumes are not supported"),
    }
)
_FILE_OBJECT: dict[str, Reader] = {
    **_COMMON,
    "file": _path,
    "environment": _variable,
    "template_driver": choice("golang"),
}
_secret = record(
    {
        **_FILE_OBJECT,
        **refused("driver", "swarmpy has no secret plugins; use `file` or `environment`"),
        **ignored("driver_opts", "swarmpy has no secret plugins"),
    }
)
_include = record(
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
    {
        "version": lambda *_: None,
        "name": string,
        "include": sequence(shorthand("path", _include)),
        "services": _services,
        "networks": named(_network),
        "volumes": _volumes,
        "secrets": named(_secret),
        "configs": named(record({**_FILE_OBJECT, "content": string})),
        **ignored("models", _UNSUPPORTED),
    }
)

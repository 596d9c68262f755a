"""`swarmpy service create`: build a service spec from flags, as the docker CLI does."""

import os
from collections.abc import Iterable
from typing import Any

from swarmpy.cli.commands.service.devices import apply_device_flags
from swarmpy.cli.commands.service.flags import create_flags
from swarmpy.cli.commands.service.label_flags import apply_label_flags
from swarmpy.cli.commands.service.secrets_configs import apply_secret_config_flags
from swarmpy.cli.commands.service.spec import Spec, apply_fields, apply_volume_affinity, set_field
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.structured_values import mount_notes
from swarmpy.cli.parser.values import parse_key_values
from swarmpy.client.api import Client
from swarmpy.model.syntax.grammar import merge_capabilities
from swarmpy.model.text import TextError, decode_text
lazy from swarmpy.cli.commands.service.image_registry import resolve_image
lazy from swarmpy.cli.commands.service.networks import resolve_attachments
lazy from swarmpy.cli.commands.service.waiting.port_conflicts import (
    port_query,
    publishes_ports,
    warn_of_late_conflicts,
)
lazy from swarmpy.cli.commands.service.waiting.progress import wait_for_service
lazy from swarmpy.cli.credentials import auth_header

HEALTH_FLAGS = (
    "health-cmd",
    "health-interval",
    "health-timeout",
    "health-start-period",
    "health-start-interval",
    "health-retries",
)
_UPDATE_CONFIG_FLAGS = ("delay", "failure-action", "max-failure-ratio", "monitor", "order", "parallelism")
_CONTAINER = "TaskTemplate.ContainerSpec"


def create(parsed: ParsedArgs) -> int:
    """Create a service, print its ID, and wait for it to converge."""
    spec = build_spec(parsed)
    for note in mount_notes(parsed.get_list("mount")):
        warn(note)
    client = Client(parsed.host)
    if parsed.get_list("network"):
        spec["TaskTemplate"]["Networks"] = resolve_attachments(client, parsed.get_list("network"))
    apply_secret_config_flags(client, spec, parsed)
    auth = ""
    if parsed.get_bool("with-registry-auth"):
        auth = auth_header(parsed.args[0])
    resolve_image(client, spec, auth, query_registry=not parsed.get_bool("no-resolve-image"))
    headers = {"X-Registry-Auth": auth} if auth else None
    response = client.call("POST", "/services/create", spec, query=port_query(spec), headers=headers)
    warnings = response.get("Warnings") or []
    for warning in warnings:
        warn(warning)
    echo(response["ID"])
    if not parsed.get_bool("detach"):
        with warn_of_late_conflicts(client, [response["ID"]] if publishes_ports(spec) else [], warnings):
            wait_for_service(client, response["ID"], quiet=parsed.get_bool("quiet"))
    return 0


def build_spec(parsed: ParsedArgs) -> Spec:
    """Build a service spec from the flags. Raises CommandError for conflicting flags."""
    container: Spec = {"Image": parsed.args[0], "Init": False, "DNSConfig": {}}
    spec: Spec = {
        "Name": parsed.get_str("name"),
        "Labels": parse_key_values(parsed.get_list("label")),
        "TaskTemplate": {
            "ContainerSpec": container,
            "Resources": {"Limits": {}, "Reservations": {}},
            "Placement": {},
            "ForceUpdate": 0,
        },
        "Mode": build_mode(parsed),
        "EndpointSpec": {"Mode": "vip"},
    }
    apply_fields(spec, create_flags(), parsed)
    apply_volume_affinity(spec, parsed)
    apply_label_flags(spec, parsed)
    if parsed.args[1:]:
        container["Args"] = parsed.args[1:]
    for flag, path in (
        ("mount", f"{_CONTAINER}.Mounts"),
        ("group", f"{_CONTAINER}.Groups"),
        ("host", f"{_CONTAINER}.Hosts"),
        ("dns", f"{_CONTAINER}.DNSConfig.Nameservers"),
        ("dns-search", f"{_CONTAINER}.DNSConfig.Search"),
        ("dns-option", f"{_CONTAINER}.DNSConfig.Options"),
        ("constraint", "TaskTemplate.Placement.Constraints"),
        ("placement-pref", "TaskTemplate.Placement.Preferences"),
        ("publish", "EndpointSpec.Ports"),
    ):
        set_field(spec, path, parsed.get_list(flag))
    set_field(spec, f"{_CONTAINER}.Labels", parse_key_values(parsed.get_list("container-label")))
    apply_device_flags(spec, parsed)
    set_field(spec, f"{_CONTAINER}.Sysctls", parse_key_values(parsed.get_list("sysctl")))
    set_field(spec, f"{_CONTAINER}.Ulimits", merge_ulimits(parsed.get_list("ulimit")))
    set_field(spec, f"{_CONTAINER}.Env", build_env(parsed))
    set_field(spec, f"{_CONTAINER}.Healthcheck", build_healthcheck(parsed))
    set_field(
        spec,
        "TaskTemplate.Resources.Reservations.GenericResources",
        check_generic_resources(parsed.get_list("generic-resource")),
    )
    set_field(spec, "TaskTemplate.LogDriver", build_log_driver(parsed))
    add, drop = merge_capabilities(parsed.get_list("cap-add"), parsed.get_list("cap-drop"))
    set_field(spec, f"{_CONTAINER}.CapabilityAdd", add)
    set_field(spec, f"{_CONTAINER}.CapabilityDrop", drop)
    return spec


def build_mode(parsed: ParsedArgs) -> Spec:
    """Build the spec's Mode. Raises CommandError for flags that do not apply to the mode."""
    mode = parsed.get_str("mode") or "replicated"
    replicas = parsed.values.get("replicas")
    concurrent = parsed.values.get("max-concurrent")
    if mode not in ("replicated", "global", "replicated-job", "global-job"):
        raise CommandError(f"unknown mode: {mode}, only replicated and global supported")
    if mode.startswith("global"):
        if replicas is not None:
            raise CommandError("replicas can only be used with replicated or replicated-job mode")
        if parsed.values.get("replicas-max-per-node"):
            raise CommandError(
                "replicas-max-per-node can only be used with replicated or replicated-job mode"
            )
    if mode != "replicated-job" and concurrent is not None:
        raise CommandError("max-concurrent can only be used with replicated-job mode")
    if mode.endswith("-job") and parsed.has(
        *(f"{kind}-{name}" for kind in ("update", "rollback") for name in _UPDATE_CONFIG_FLAGS)
    ):
        raise CommandError("update and rollback configuration is not supported for jobs")
    if mode == "replicated":
        return {"Replicated": {} if replicas is None else {"Replicas": replicas}}
    if mode == "replicated-job":
        counts = {
            "MaxConcurrent": replicas if concurrent is None else concurrent,
            "TotalCompletions": replicas,
        }
        return {"ReplicatedJob": {key: value for key, value in counts.items() if value is not None}}
    return {"Global": {}} if mode == "global" else {"GlobalJob": {}}


def build_env(parsed: ParsedArgs) -> list[str]:
    """Merge variables from --env-file, then --env. The last value for a name wins."""
    variables = [
        line for path in parsed.get_list("env-file") for line in _read_env_file(path)
    ] + parsed.get_list("env")
    result: list[str] = []
    for text in variables:
        if text in result:
            continue
        key = text.partition("=")[0]
        result = [item for item in result if not item.startswith(key + "=")]
        result.append(text)
    return result


def _read_env_file(path: str) -> Iterable[str]:
    """Read an env file: `KEY=VALUE` lines, bare `KEY` to inherit from this process, and `#` comments."""
    try:
        with open(path, "rb") as file:
            lines = decode_text(file.read(), path).split("\n")
    except TextError as error:
        raise CommandError(
            f"invalid env file ({path}): invalid utf8 bytes at line {error.line}; save the file as UTF-8"
        ) from None
    except OSError as error:
        raise CommandError(f"open {path}: {(error.strerror or str(error)).lower()}") from None
    result = []
    for raw in lines:
        line = raw.rstrip("\r").lstrip()
        if not line or line.startswith("#"):
            continue
        key, equals, value = line.partition("=")
        if not key:
            raise CommandError(f"invalid env file ({path}): no variable name on line '{line}'")
        if any(letter.isspace() for letter in key):
            raise CommandError(f"invalid env file ({path}): variable '{key}' contains whitespaces")
        if equals:
            result.append(f"{key}={value}")
        elif key in os.environ:
            result.append(f"{key}={os.environ[key]}")
    return result


def build_healthcheck(parsed: ParsedArgs) -> Spec:
    """Build the health check. An empty result selects the image's own."""
    if parsed.get_bool("no-healthcheck"):
        if parsed.has(*HEALTH_FLAGS):
            raise CommandError("--no-healthcheck conflicts with --health-* options")
        return {"Test": ["NONE"]}
    result: Spec = {}
    if not (
        parsed.get_str("health-cmd") or parsed.values.get("health-retries") or parsed.has(*HEALTH_FLAGS[1:-1])
    ):
        return result
    set_field(
        result, "Test", ["CMD-SHELL", parsed.get_str("health-cmd")] if parsed.get_str("health-cmd") else []
    )
    for flag, field in (
        ("health-interval", "Interval"),
        ("health-timeout", "Timeout"),
        ("health-start-period", "StartPeriod"),
        ("health-start-interval", "StartInterval"),
        ("health-retries", "Retries"),
    ):
        set_field(result, field, parsed.values.get(flag, 0))
    return result


def build_log_driver(parsed: ParsedArgs) -> Spec:
    """Build the log driver config. Options without a driver raise CommandError instead of being ignored."""
    name = parsed.get_str("log-driver")
    options = parse_key_values(parsed.get_list("log-opt"))
    if not name:
        if options:
            raise CommandError("--log-opt requires --log-driver")
        return {}
    return {"Name": name, "Options": options} if options else {"Name": name}


def merge_ulimits(entries: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Deduplicate and sort ulimits by name. The last entry for a name wins."""
    by_name = {entry["Name"]: entry for entry in entries}
    return [by_name[name] for name in sorted(by_name)]


def check_generic_resources(entries: list[dict[str, Any]]) -> list[dict[str, Any]]:
    """Return `entries` unchanged. Raises CommandError if a resource kind appears twice."""
    kinds = [entry["DiscreteResourceSpec"]["Kind"] for entry in entries]
    for kind in kinds:
        if kinds.count(kind) > 1:
            raise CommandError(f"generic-resource `{kind}` is given more than once")
    return entries

"""`swarmpy service update`: read-modify-write of a service spec.

Fields that no flag changes are written back as read, including fields unknown to this version.
"""

import copy
from collections.abc import Callable
from typing import Any

from swarmpy.cli.commands.service.create import HEALTH_FLAGS, check_generic_resources
from swarmpy.cli.commands.service.devices import apply_device_flags
from swarmpy.cli.commands.service.flags import update_flags
from swarmpy.cli.commands.service.handlers import send_update
from swarmpy.cli.commands.service.label_flags import apply_label_flags
from swarmpy.cli.commands.service.list_warnings import list_edit_warnings, resource_kind
from swarmpy.cli.commands.service.secrets_configs import apply_secret_config_flags
from swarmpy.cli.commands.service.spec import (
    Spec,
    apply_fields,
    apply_volume_affinity,
    ensure_section,
    set_field,
)
from swarmpy.cli.commands.service.waiting.port_conflicts import (
    port_query,
    publishes_ports,
    read_conflicts,
    warn_of_late_conflicts,
)
from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.structured_values import mount_notes
from swarmpy.cli.parser.values import parse_key_values
from swarmpy.client.api import Client, path_segment
from swarmpy.client.autoscale import refuse_manual_count
from swarmpy.model.dotted import dig
from swarmpy.model.syntax.grammar import normalize_capability
lazy from swarmpy.cli.commands.service.image_registry import resolve_image
lazy from swarmpy.cli.commands.service.networks import update_attachments
lazy from swarmpy.cli.commands.service.waiting.progress import wait_for_service
lazy from swarmpy.cli.credentials import auth_header

_CONTAINER = "TaskTemplate.ContainerSpec"
_GENERIC_RESOURCES = "TaskTemplate.Resources.Reservations.GenericResources"
_ROLLBACK_FLAGS = {"rollback", "detach", "quiet"}


def update(parsed: ParsedArgs) -> int:
    """Update a service, print its reference, and wait for it to converge."""
    if parsed.get_bool("fail-on-rollback") and parsed.get_bool("detach"):
        raise CommandError("--fail-on-rollback must wait for the update to finish: omit --detach")
    client = Client(parsed.host)
    reference = parsed.args[0]
    service = client.get(f"/services/{path_segment(reference)}")
    old_image = str(dig(service["Spec"], f"{_CONTAINER}.Image") or "")
    query: dict[str, str] = {}
    headers: dict[str, str] = {}
    if parsed.get_bool("rollback"):
        if parsed.given - _ROLLBACK_FLAGS:
            raise CommandError("other flags may not be combined with --rollback")
        query["rollback"] = "previous"
    before = copy.deepcopy(service["Spec"])
    _refuse_unset_variables(before, parsed)
    apply_update_flags(service["Spec"], parsed)
    if parsed.has("replicas"):
        refuse_manual_count(before, service["Spec"])
    for note in list_edit_warnings(before, service["Spec"], parsed):
        warn(f"Warning: {escape_control(note)}")
    for note in mount_notes(parsed.get_list("mount-add")):
        warn(note)
    if parsed.has("network-add", "network-rm"):
        update_attachments(
            client, service["Spec"], parsed.get_list("network-add"), parsed.get_list("network-rm")
        )
    apply_secret_config_flags(client, service["Spec"], parsed)
    auth = ""
    if parsed.get_bool("with-registry-auth"):
        auth = auth_header(str(ensure_section(service["Spec"], _CONTAINER).get("Image", "")))
        headers["X-Registry-Auth"] = auth
    else:
        query["registryAuthFrom"] = "spec"
    if parsed.has("image"):
        resolve_image(
            client,
            service["Spec"],
            auth,
            query_registry=not parsed.get_bool("no-resolve-image"),
            previous=old_image,
            service_id=service["ID"],
        )
    waits = not parsed.get_bool("detach")
    watched = [service["ID"]] if waits and publishes_ports(service["Spec"]) else []
    known = read_conflicts(client, watched)
    known += send_update(client, service, query | port_query(service["Spec"]), headers)
    if parsed.has("image") and not service.get("JobStatus"):
        _warn_if_image_is_stale(before, service["Spec"])
    echo(reference)
    if waits:
        with warn_of_late_conflicts(client, watched, known):
            _wait(client, reference, parsed)
    return 0


def _wait(client: Client, reference: str, parsed: ParsedArgs) -> None:
    outcome = wait_for_service(
        client, reference, quiet=parsed.get_bool("quiet"), manual_rollback=parsed.get_bool("rollback")
    )
    if outcome.rolled_back:
        raise CommandError(f"service update rolled back: {reference} keeps its previous spec")
    if outcome.fell_short:
        raise CommandError(
            f"service update incomplete: tasks of {reference} do not run its new spec: see 'swarmpy explain "
            f"{reference}'"
        )


def _refuse_unset_variables(spec: Spec, parsed: ParsedArgs) -> None:
    """Raise CommandError if `--env-add NAME` would erase a value because NAME is unset in this shell."""
    values = dict(entry.partition("=")[::2] for entry in dig(spec, f"{_CONTAINER}.Env") or ())
    for entry in parsed.get_list("env-add"):
        if "=" not in entry and values.get(entry) and entry not in parsed.get_list("env-rm"):
            name = escape_control(entry)
            raise CommandError(
                f"variable {name} is not set in this shell, but the service has a value for it: set it, or "
                f"remove it with --env-rm {name}"
            )


def _warn_if_image_is_stale(before: Spec, after: Spec) -> None:
    """Warn if --image changes nothing in the spec, so that no task is replaced.

    Without a digest, the spec stays the same even if the tag now refers to a new image.
    """
    image = str(dig(after, f"{_CONTAINER}.Image"))
    if "@" not in image and all(
        before.get(part) == after.get(part) for part in ("TaskTemplate", "EndpointSpec")
    ):
        warn(
            f"Warning: no task is replaced: the service already uses {escape_control(image)}, and without a "
            "digest a new image under that tag goes unnoticed; add --force to restart the tasks"
        )


def apply_update_flags(spec: Spec, parsed: ParsedArgs) -> None:
    """Apply the flags to an existing spec. Raises CommandError for flags that conflict with it."""
    apply_fields(spec, update_flags(), parsed)
    _update_replicas(spec, parsed)
    for step in (
        _update_labels,
        apply_volume_affinity,
        apply_label_flags,
        apply_device_flags,
        _update_lists,
        _update_env,
        _update_mounts,
        _update_dns,
        _update_hosts,
        _update_placement,
        _update_generic_resources,
        _update_ports,
        _update_ulimits,
        _update_healthcheck,
        _update_log_driver,
        _update_capabilities,
    ):
        step(spec, parsed)
    if parsed.get_bool("force"):
        template = ensure_section(spec, "TaskTemplate")
        template["ForceUpdate"] = int(template.get("ForceUpdate") or 0) + 1


def _update_replicas(spec: Spec, parsed: ParsedArgs) -> None:
    mode = spec.get("Mode") or {}
    if parsed.has("max-concurrent"):
        if mode.get("ReplicatedJob") is None:
            raise CommandError("max-concurrent can only be used with replicated-job mode")
        mode["ReplicatedJob"]["MaxConcurrent"] = parsed.values["max-concurrent"]
    if not parsed.has("replicas"):
        return
    if (
        mode.get("Global") is not None
        or mode.get("GlobalJob") is not None
        or mode.get("ReplicatedJob") is not None
    ):
        raise CommandError("replicas can only be used with replicated mode")
    ensure_section(spec, "Mode.Replicated")["Replicas"] = parsed.values["replicas"]


def _update_labels(spec: Spec, parsed: ParsedArgs) -> None:
    for flag, path in (
        ("label", "Labels"),
        ("container-label", f"{_CONTAINER}.Labels"),
        ("sysctl", f"{_CONTAINER}.Sysctls"),
    ):
        if parsed.has(f"{flag}-add", f"{flag}-rm"):
            removed = {
                text.partition("=")[0] if flag == "sysctl" else text for text in parsed.get_list(f"{flag}-rm")
            }
            remaining = {key: value for key, value in (dig(spec, path) or {}).items() if key not in removed}
            set_field(spec, path, {**remaining, **parse_key_values(parsed.get_list(f"{flag}-add"))})


def _update_lists(spec: Spec, parsed: ParsedArgs) -> None:
    """Update string lists, keeping them sorted so that a no-op update leaves the spec unchanged."""
    for flag, path in (
        ("group", f"{_CONTAINER}.Groups"),
        ("constraint", "TaskTemplate.Placement.Constraints"),
    ):
        if parsed.has(f"{flag}-add", f"{flag}-rm"):
            merged = [*(dig(spec, path) or []), *parsed.get_list(f"{flag}-add")]
            set_field(
                spec, path, sorted(item for item in merged if item not in parsed.get_list(f"{flag}-rm"))
            )


def _merge_by_key(old: list[Any], new: list[Any], removed: set[str], key: Callable[[Any], str]) -> list[Any]:
    """Merge `new` into `old` minus `removed`. For a duplicate key, the last item takes the first one's
    position.
    """
    result = {key(item): item for item in old if key(item) not in removed}
    result.update((key(item), item) for item in new)
    return list(result.values())


def _key_of(text: str) -> str:
    return text.partition("=")[0]


def _update_env(spec: Spec, parsed: ParsedArgs) -> None:
    if parsed.has("env-add", "env-rm"):
        path = f"{_CONTAINER}.Env"
        set_field(
            spec,
            path,
            _merge_by_key(
                dig(spec, path) or [],
                parsed.get_list("env-add"),
                set(parsed.get_list("env-rm")),
                _key_of,
            ),
        )


def _update_mounts(spec: Spec, parsed: ParsedArgs) -> None:
    if not parsed.has("mount-add", "mount-rm"):
        return
    path = f"{_CONTAINER}.Mounts"
    added = parsed.get_list("mount-add")
    targets = [item["Target"] for item in added]
    if len(set(targets)) < len(targets):
        raise CommandError("duplicate mount target")
    mounts = _merge_by_key(dig(spec, path) or [], added, set(), lambda item: str(item["Target"]))
    mounts = [mount for mount in mounts if mount["Target"] not in parsed.get_list("mount-rm")]
    set_field(spec, path, sorted(mounts, key=lambda item: (item.get("Source") or "", item["Target"])))


def _update_dns(spec: Spec, parsed: ParsedArgs) -> None:
    for flag, name in (("dns", "Nameservers"), ("dns-search", "Search"), ("dns-option", "Options")):
        if parsed.has(f"{flag}-add", f"{flag}-rm"):
            path = f"{_CONTAINER}.DNSConfig.{name}"
            merged = [*(dig(spec, path) or []), *parsed.get_list(f"{flag}-add")]
            set_field(
                spec, path, sorted({item for item in merged if item not in parsed.get_list(f"{flag}-rm")})
            )


def _update_hosts(spec: Spec, parsed: ParsedArgs) -> None:
    """Update `IP NAME [ALIAS...]` entries. Removal takes `NAME` or `NAME:IP` and drops entries left empty."""
    if not parsed.has("host-add", "host-rm"):
        return
    removed = [
        (name, address) for name, _, address in (text.partition(":") for text in parsed.get_list("host-rm"))
    ]
    result: dict[str, None] = {}
    for entry in dig(spec, f"{_CONTAINER}.Hosts") or []:
        address, *names = entry.split()
        names = [
            item for item in names if not any(name == item and ip in ("", address) for name, ip in removed)
        ]
        if names:
            result[" ".join([address, *names])] = None
    result.update(dict.fromkeys(parsed.get_list("host-add")))
    set_field(spec, f"{_CONTAINER}.Hosts", list(result))


def _update_placement(spec: Spec, parsed: ParsedArgs) -> None:
    if parsed.has("placement-pref-add", "placement-pref-rm"):
        path = "TaskTemplate.Placement.Preferences"
        removed = parsed.get_list("placement-pref-rm")
        remaining = [item for item in dig(spec, path) or [] if item not in removed]
        set_field(spec, path, [*remaining, *parsed.get_list("placement-pref-add")])


def _update_generic_resources(spec: Spec, parsed: ParsedArgs) -> None:
    if not parsed.has("generic-resource-add", "generic-resource-rm"):
        return

    merged = _merge_by_key(
        dig(spec, _GENERIC_RESOURCES) or [],
        check_generic_resources(parsed.get_list("generic-resource-add")),
        set(),
        resource_kind,
    )
    for name in parsed.get_list("generic-resource-rm"):
        if name not in [resource_kind(item) for item in merged]:
            raise CommandError(f"could not find generic-resource `{name}` to remove it")
        merged = [item for item in merged if resource_kind(item) != name]
    set_field(spec, _GENERIC_RESOURCES, merged)


def _port_key(port: dict[str, Any]) -> tuple[Any, ...]:
    return (
        port.get("PublishedPort") or 0,
        port.get("TargetPort"),
        port.get("Protocol") or "tcp",
        port.get("PublishMode") or "ingress",
    )


def _port_extensions(port: dict[str, Any]) -> tuple[Any, Any]:
    """Return the port's swarmpy-only fields. Re-adding a port with different values replaces it."""
    return (port.get("HostIP") or "", port.get("Source") or "")


def _update_ports(spec: Spec, parsed: ParsedArgs) -> None:
    """Update published ports. Removal matches on target port, protocol and mode."""
    if not parsed.has("publish-add", "publish-rm"):
        return
    removed = {_port_key(item)[1:] for item in parsed.get_list("publish-rm")}
    old = dig(spec, "EndpointSpec.Ports") or []
    ports = {_port_key(item): item for item in old if _port_key(item)[1:] not in removed}
    extended = {_port_key(item) for item in old if any(_port_extensions(item))}
    for one in parsed.get_list("publish-add"):
        if _port_key(one) in extended:  # omitted fields would keep their old values
            one = {"HostIP": "", "Source": "", **one}  # noqa: PLW2901  same port with explicit defaults
        if (
            _port_extensions(ports.get(_port_key(one), {})) != _port_extensions(one)
            or _port_key(one) not in ports
        ):
            ports[_port_key(one)] = one
    by_sort_key = {f"{key[0]}:{key[1]}/{key[2]}/{key[3]}": one for key, one in ports.items()}
    set_field(spec, "EndpointSpec.Ports", [by_sort_key[key] for key in sorted(by_sort_key)])


def _update_ulimits(spec: Spec, parsed: ParsedArgs) -> None:
    if parsed.has("ulimit-add", "ulimit-rm"):
        path = f"{_CONTAINER}.Ulimits"
        removed = {_key_of(text) for text in parsed.get_list("ulimit-rm")}
        merged = _merge_by_key(
            dig(spec, path) or [],
            parsed.get_list("ulimit-add"),
            removed,
            lambda item: str(item["Name"]),
        )
        set_field(spec, path, sorted(merged, key=lambda item: str(item["Name"])))


def _update_healthcheck(spec: Spec, parsed: ParsedArgs) -> None:
    if not parsed.has("no-healthcheck", *HEALTH_FLAGS):
        return
    container = ensure_section(spec, _CONTAINER)
    if parsed.get_bool("no-healthcheck"):
        if parsed.has(*HEALTH_FLAGS):
            raise CommandError("--no-healthcheck conflicts with --health-* options")
        container["Healthcheck"] = {"Test": ["NONE"]}
        return
    check = ensure_section(container, "Healthcheck")
    if (check.get("Test") or [""])[0] == "NONE":
        del check["Test"]
    for flag, field in (
        ("health-interval", "Interval"),
        ("health-timeout", "Timeout"),
        ("health-start-period", "StartPeriod"),
        ("health-start-interval", "StartInterval"),
        ("health-retries", "Retries"),
    ):
        if parsed.has(flag):
            set_field(check, field, parsed.values[flag])
    if parsed.has("health-cmd"):
        set_field(
            check, "Test", ["CMD-SHELL", parsed.get_str("health-cmd")] if parsed.get_str("health-cmd") else []
        )


def _update_log_driver(spec: Spec, parsed: ParsedArgs) -> None:
    """Replace the log driver together with all its options."""
    if not parsed.get_str("log-driver"):
        if parsed.has("log-opt"):
            raise CommandError(
                "--log-opt requires --log-driver: the driver and its options are replaced together"
            )
        return
    options = parse_key_values(parsed.get_list("log-opt"))
    name = parsed.get_str("log-driver")
    ensure_section(spec, "TaskTemplate")["LogDriver"] = (
        {"Name": name, "Options": options} if options else {"Name": name}
    )


def _update_capabilities(spec: Spec, parsed: ParsedArgs) -> None:
    """Update capabilities. Adding a dropped one, or the reverse, only cancels that entry. RESET clears the
    list.
    """
    if not parsed.has("cap-add", "cap-drop"):
        return
    container = ensure_section(spec, _CONTAINER)
    add = {normalize_capability(name) for name in container.get("CapabilityAdd") or []}
    drop = {normalize_capability(name) for name in container.get("CapabilityDrop") or []}
    to_add = {normalize_capability(name) for name in parsed.get_list("cap-add")}
    to_drop = {normalize_capability(name) for name in parsed.get_list("cap-drop")}
    if "RESET" in to_add:
        to_add = to_add - {"RESET"}
        add = set()
    if "RESET" in to_drop:
        to_drop = to_drop - {"RESET"}
        drop = set()
    for cap in to_drop - to_add:
        if cap in add:
            add.discard(cap)
        else:
            drop.add(cap)
    for cap in to_add:
        if cap in drop:
            drop.discard(cap)
        else:
            add.add(cap)
    set_field(container, "CapabilityAdd", ["ALL"] if "ALL" in add else sorted(add))
    set_field(container, "CapabilityDrop", ["ALL"] if "ALL" in drop else sorted(drop))

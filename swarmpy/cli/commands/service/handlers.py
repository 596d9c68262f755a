"""Handlers for `swarmpy service ls`, `inspect`, `ps`, `rm`, `scale` and `rollback`."""

import re
from functools import partial
from typing import Any

from swarmpy.cli.format.human import display_image, escape_control, natural_sort_key, short_id
from swarmpy.cli.format.output import echo, print_inspect, print_list, remove_each, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client, filter_query, path_segment
lazy from swarmpy.cli.commands.node.handlers import local_node_id
lazy from swarmpy.cli.commands.service.networks import network_names
lazy from swarmpy.cli.commands.service.waiting.outcome import idle_rollback_warning, paused_update_warning
lazy from swarmpy.cli.commands.service.waiting.progress import wait_for_service
lazy from swarmpy.cli.commands.task_table import print_tasks
lazy from swarmpy.cli.format.pretty import format_service
lazy from swarmpy.client.autoscale import refuse_manual_count

_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Mode": "MODE",
    "Replicas": "REPLICAS",
    "Image": "IMAGE",
    "Ports": "PORTS",
}
_DEFAULT_COLUMNS = ("ID", "Name", "Mode", "Replicas", "Image", "Ports")
_MODES = {
    "Replicated": "replicated",
    "Global": "global",
    "ReplicatedJob": "replicated job",
    "GlobalJob": "global job",
}
MAX_REPLICAS = 2**64 - 1


def _mode_name(spec: dict[str, Any]) -> str:
    """Return Docker's display name for the service mode, which defaults to replicated."""
    mode = spec.get("Mode") or {}
    for key, name in _MODES.items():
        if mode.get(key) is not None:
            return name
    return "replicated"


def _format_replicas(service: dict[str, Any], mode: str) -> str:
    """Format running and desired task counts for `service ls`."""
    status = service.get("ServiceStatus") or {}
    spec = service.get("Spec") or {}
    text = f"{status.get('RunningTasks', 0)}/{status.get('DesiredTasks', 0)}"
    if schedule := (service.get("JobStatus") or {}).get("Schedule"):
        text += f" ({schedule['Summary']})"
    elif mode == "replicated job":
        total = (spec["Mode"]["ReplicatedJob"] or {}).get("TotalCompletions") or 0
        text += f" ({status.get('CompletedTasks', 0)}/{total} completed)"
    elif mode == "global job":
        total = status.get("DesiredTasks", 0) + status.get("CompletedTasks", 0)
        text += f" ({status.get('CompletedTasks', 0)}/{total} completed)"
    max_per_node = ((spec.get("TaskTemplate") or {}).get("Placement") or {}).get("MaxReplicas") or 0
    if max_per_node and mode in ("replicated", "replicated job"):
        text += f" (max {max_per_node} per node)"
    if (canary := service.get("Canary") or {}).get("State") in ("running", "paused"):
        paused = ", paused" if canary["State"] == "paused" else ""
        text += f" (canary {canary['Percent']}%, step {canary['Step']}/{canary['Steps']}{paused})"
    elif canary.get("State") == "aborted":
        text += " (canary aborted)"
    elif (service.get("UpdateStatus") or {}).get("PausedByUser"):
        text += " (update paused)"
    return f"{text} (waiting for a volume)" if status.get("VolumeWaits") else text


def _bracket_ipv6(address: str) -> str:
    return f"[{address}]" if ":" in address else address


def _format_ports(service: dict[str, Any]) -> str:
    """Format ingress ports, collapsing consecutive ports into ranges. `*` means all node addresses."""
    ports = [
        (
            _bracket_ipv6(str(port.get("HostIP") or "*")),
            str(port.get("Protocol", "tcp")),
            int(port.get("TargetPort", 0)),
            int(port.get("PublishedPort", 0)),
        )
        for port in ((service.get("Endpoint") or {}).get("Ports") or [])
        if port.get("PublishMode", "ingress") == "ingress"
    ]
    groups: list[list[tuple[str, str, int, int]]] = []
    for port in sorted(ports):
        last = groups[-1][-1] if groups else None
        if last and last[:2] == port[:2] and port[2] - last[2] == 1 and port[3] - last[3] == 1:
            groups[-1].append(port)
        else:
            groups.append([port])
    return ", ".join(
        f"{group[0][0]}:{_format_range(group, 3)}->{_format_range(group, 2)}/{group[0][1]}"
        for group in sorted(groups, key=lambda item: item[0][3])
    )


def _format_range(group: list[tuple[str, str, int, int]], index: int) -> str:
    first = group[0][index]
    last = group[-1][index]
    return str(first) if first == last else f"{first}-{last}"


def _row(service: dict[str, Any], trunc: bool) -> dict[str, Any]:
    spec = service.get("Spec") or {}
    container = (spec.get("TaskTemplate") or {}).get("ContainerSpec") or {}
    mode = _mode_name(spec)
    return {
        "ID": short_id(service["ID"]) if trunc else service["ID"],
        "Name": spec.get("Name", ""),
        "Mode": mode,
        "Replicas": _format_replicas(service, mode),
        "Image": display_image(container.get("Image", "")),
        "Ports": _format_ports(service),
    }


def ls(parsed: ParsedArgs) -> int:
    """List services, sorted by name."""
    client = Client(parsed.host)
    print_services(client.get("/services", status="true", **filter_query(parsed.get_list("filter"))), parsed)
    return 0


def print_services(services: list[dict[str, Any]], parsed: ParsedArgs) -> None:
    """Print the `service ls` table."""
    rows = [_row(service, trunc=True) for service in services]
    rows.sort(key=lambda row: natural_sort_key(row["Name"]))
    print_list(
        rows, _HEADERS, _DEFAULT_COLUMNS, format_=parsed.get_str("format"), quiet=parsed.get_bool("quiet")
    )
    if parsed.get_bool("quiet") or parsed.get_str("format"):
        return
    for service in services:
        for wait in ((service.get("ServiceStatus") or {}).get("VolumeWaits") or ())[:1]:
            warn(escape_control(f"Warning: service {service['Spec']['Name']} is {wait}"))


def inspect(parsed: ParsedArgs) -> int:
    """Inspect services."""
    if parsed.get_bool("pretty") and parsed.get_str("format"):
        raise CommandError("--format is incompatible with human friendly format")
    client = Client(parsed.host)

    def fetch(reference: str) -> Any:
        try:
            return client.get(f"/services/{path_segment(reference)}", insertDefaults="true")
        except ApiError as error:
            if error.status == 404:
                raise CommandError(f"Error: no such service: {reference}") from None
            raise

    pretty = None
    if parsed.get_bool("pretty"):
        pretty = partial(_format_pretty, client)
    return print_inspect(parsed.args, fetch, parsed.get_str("format"), pretty)


def _format_pretty(client: Client, service: Any) -> str:
    return format_service(service, network_names(client, service))


def _resolve_service_ids(client: Client, references: list[str]) -> tuple[list[str], list[str]]:
    """Resolve `references` to service IDs. Also returns an error message for each one not found."""
    by_name = client.get("/services", **filter_query([("name", reference) for reference in references]))
    by_id = client.get("/services", **filter_query([("id", reference) for reference in references]))
    ids: list[str] = []
    missing: list[str] = []
    for reference in references:
        exact = [item["ID"] for item in by_id if item["ID"] == reference]
        exact = exact or [item["ID"] for item in by_name if item["Spec"].get("Name") == reference]
        prefixed = exact or [item["ID"] for item in by_id if item["ID"].startswith(reference)]
        if len(prefixed) > 1:
            raise CommandError(f"multiple services found with provided prefix: {reference}")
        if prefixed:
            ids.append(prefixed[0])
        else:
            missing.append(f"no such service: {reference}")
    return ids, missing


def ps(parsed: ParsedArgs) -> int:
    """List the tasks of services."""
    client = Client(parsed.host)
    ids, missing = _resolve_service_ids(client, parsed.args)
    if not ids:
        raise CommandError("\n".join(missing))
    task_filters = [
        (key, local_node_id(client) if (key, value) == ("node", "self") else value)
        for key, value in parsed.get_list("filter")
    ]
    tasks = client.get("/tasks", **filter_query([*task_filters, *(("service", item) for item in ids)]))
    print_tasks(client, tasks, parsed)
    for message in missing:
        warn(message)
    return 1 if missing else 0


def remove(parsed: ParsedArgs) -> int:
    """Remove services, continuing after failures."""
    client = Client(parsed.host)

    def remove_one(reference: str) -> None:
        response = client.call("DELETE", f"/services/{path_segment(reference)}")
        for warning in (response or {}).get("Warnings") or []:
            warn(warning)

    return remove_each(parsed.args, remove_one)


def send_update(
    client: Client, service: dict[str, Any], query: dict[str, str], headers: dict[str, str] | None = None
) -> list[str]:
    """Write back a service's spec, conditional on the version that was read. Prints the daemon's warnings to
    stderr and returns them.
    """
    query = {"version": str(service["Version"]["Index"]), **query}
    path = f"/services/{service['ID']}/update"
    response = client.call("POST", path, service["Spec"], query=query, headers=headers)
    warnings: list[str] = (response or {}).get("Warnings") or []
    for warning in warnings:
        warn(warning)
    if note := idle_rollback_warning(service) if "rollback" in query else paused_update_warning(service):
        warn(note)
    return warnings


def _scale_one(client: Client, reference: str, number: str) -> None:
    if not re.fullmatch(r"[0-9]+", number):
        raise CommandError(
            f'invalid replicas value {number}: strconv.ParseUint: parsing "{number}": invalid syntax'
        )
    replicas = int(number)
    if replicas > MAX_REPLICAS:
        raise CommandError(
            f'invalid replicas value {number}: strconv.ParseUint: parsing "{number}": value out of range'
        )
    service = client.get(f"/services/{path_segment(reference)}")
    refuse_manual_count(service["Spec"])
    mode = service["Spec"].setdefault("Mode", {})
    if mode.get("ReplicatedJob") is not None:
        mode["ReplicatedJob"]["TotalCompletions"] = replicas
    elif mode.get("Global") is not None or mode.get("GlobalJob") is not None:
        raise CommandError("scale can only be used with replicated or replicated-job mode")
    else:
        mode["Replicated"] = {**(mode.get("Replicated") or {}), "Replicas": replicas}
    send_update(client, service, {})


def scale(parsed: ParsedArgs) -> int:
    """Scale services, then wait for all of them to converge. Continues after failures."""
    targets = []
    for arg in parsed.args:
        reference, equals, number = arg.partition("=")
        if not equals or not reference or not number:
            raise CommandError(
                f"invalid scale specifier '{arg}'.\nSee '{parsed.path} --help'.\n\n"
                f"Usage:  {parsed.path} SERVICE=REPLICAS [SERVICE=REPLICAS...]\n\n"
                "Scale one or multiple replicated services"
            )
        targets.append((reference, number))
    client = Client(parsed.host)
    failures: list[str] = []
    scaled: list[str] = []
    for reference, number in targets:
        try:
            _scale_one(client, reference, number)
            echo(f"{reference} scaled to {int(number)}")
            scaled.append(reference)
        except CommandError as error:
            failures.append(f"{reference}: {error.message}")
    if not parsed.get_bool("detach"):
        for reference in scaled:
            try:
                wait_for_service(client, reference, quiet=False, skip_hold=True)
            except CommandError as error:
                failures.append(f"{reference}: {error.message}")
    for failure in failures:
        warn(failure)
    return 1 if failures else 0


def rollback(parsed: ParsedArgs) -> int:
    """Roll a service back to its previous spec."""
    client = Client(parsed.host)
    reference = parsed.args[0]
    service = client.get(f"/services/{path_segment(reference)}")
    send_update(client, service, {"rollback": "previous"})
    echo(reference)
    if not parsed.get_bool("detach"):
        wait_for_service(client, reference, quiet=parsed.get_bool("quiet"), manual_rollback=True)
    return 0

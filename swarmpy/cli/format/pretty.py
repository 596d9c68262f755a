"""`inspect --pretty` output for services and nodes, in Docker's layout."""

import base64
from typing import Any

from swarmpy.cli.format.human import (
    capitalize,
    escape_control,
    format_bytes,
    format_timestamp,
    go_duration,
    time_ago,
)
from swarmpy.gotemplate.values import go_text
from swarmpy.model.labels.devices import request_of

Lines = list[str]


def _get(value: Any, path: str) -> Any:
    for name in path.split("."):
        value = (value or {}).get(name)
    return value


def _join(lines: Lines) -> str:
    return "\n".join(map(escape_control, lines))


def _label_lines(labels: dict[str, str] | None, prefix: str) -> Lines:
    pairs = sorted((labels or {}).items())
    return [f"{prefix}{key}={value}" if value else f"{prefix}{key}" for key, value in pairs]


# ------------------------------------------------------------ services


def format_service(service: dict[str, Any], networks: list[str]) -> str:
    """Format a service. `networks` holds the names of its networks."""
    spec = service["Spec"]
    lines = ["", f"ID:\t\t{service['ID']}", f"Name:\t\t{spec.get('Name', '')}"]
    if spec.get("Labels"):
        lines += ["Labels:", *_label_lines(spec["Labels"], " ")]
    for part in (
        _mode_lines(spec),
        _schedule_lines(service) or _update_status_lines(service.get("UpdateStatus") or {}),
        _placement_lines(spec),
        _update_config_lines(spec.get("UpdateConfig"), "Update"),
        _update_config_lines(spec.get("RollbackConfig"), "Rollback"),
        _container_lines(_get(spec, "TaskTemplate.ContainerSpec") or {}),
        _log_driver_lines(spec),
        _resource_lines(_get(spec, "TaskTemplate.Resources")),
        ["Networks: " + "".join(f"{name} " for name in networks)] if networks else [],
        _endpoint_lines(service),
    ):
        lines += part
    check = _get(spec, "TaskTemplate.ContainerSpec.Healthcheck")
    return _join(lines) + _format_healthcheck(check) + "\n"


def _schedule_lines(service: dict[str, Any]) -> Lines:
    schedule = _get(service, "JobStatus.Schedule")
    if not schedule:
        return []
    lines = ["Schedule:", f" Status:\t{schedule['Summary']}"]
    if schedule["LastError"]:
        lines.append(f" Last error:\t{schedule['LastError']}")
    if "LastSuccess" in schedule:
        lines.append(f" Last success:\t{time_ago(schedule['LastSuccess'])}")
    return lines + [f" Skipped:\t{run['ScheduledAt']}: {run['Reason']}" for run in schedule["Skipped"]]


def _mode_lines(spec: dict[str, Any]) -> Lines:
    mode = spec.get("Mode") or {}
    if mode.get("Global") is not None:
        return ["Service Mode:\tGlobal"]
    if mode.get("Replicated") is not None:
        replicas = mode["Replicated"].get("Replicas")
        return ["Service Mode:\tReplicated", *([f" Replicas:\t{replicas}"] if replicas is not None else [])]
    if (job := mode.get("ReplicatedJob")) is not None:
        return [
            "Service Mode:\tReplicated job",
            f" Max concurrent:\t{job.get('MaxConcurrent', 1)}",
            f" Total completions:\t{job.get('TotalCompletions', 1)}",
        ]
    return ["Service Mode:\tGlobal job" if mode.get("GlobalJob") is not None else "Service Mode:"]


def _update_status_lines(status: dict[str, Any]) -> Lines:
    if not status.get("State"):
        return []
    lines = ["UpdateStatus:", f" State:\t\t{status['State']}"]
    if status.get("StartedAt"):
        lines.append(f" Started:\t{time_ago(status['StartedAt'])}")
    if status["State"] == "completed" and status.get("CompletedAt"):
        lines.append(f" Completed:\t{time_ago(status['CompletedAt'])}")
    return [*lines, f" Message:\t{status.get('Message', '')}"]


def _placement_lines(spec: dict[str, Any]) -> Lines:
    placement = _get(spec, "TaskTemplate.Placement") or {}
    lines = ["Placement:"]
    if placement.get("Constraints"):
        lines.append(f" Constraints:\t{go_text(placement['Constraints'])}")
    spread = [
        f"spread={item['Spread']['SpreadDescriptor']}"
        for item in placement.get("Preferences") or []
        if item.get("Spread")
    ]
    if spread:
        lines.append(f" Preferences:   {go_text(spread)}")
    if placement.get("MaxReplicas"):
        lines.append(f" Max Replicas Per Node:   {placement['MaxReplicas']}")
    return lines


def _update_config_lines(config: dict[str, Any] | None, operation: str) -> Lines:
    if config is None:
        return []
    lines = [f"{operation}Config:", f" Parallelism:\t{config.get('Parallelism', 0)}"]
    if config.get("Delay", 0) > 0:
        lines.append(f" Delay:\t\t{go_duration(config['Delay'])}")
    lines.append(f" On failure:\t{config.get('FailureAction', '')}")
    if config.get("Monitor", 0) > 0:
        lines.append(f" Monitoring Period: {go_duration(config['Monitor'])}")
    lines.append(f" Max failure ratio: {config.get('MaxFailureRatio', 0):g}")
    order = f"{operation} order:".ljust(len("Max failure ratio: "))
    return [*lines, f" {order}{config.get('Order', '')}"]


def _container_lines(spec: dict[str, Any]) -> Lines:
    lines = ["ContainerSpec:", f" Image:\t\t{spec.get('Image', '')}"]
    if spec.get("Args"):
        lines.append(" Args:\t\t" + "".join(f"{item} " for item in spec["Args"]))
    if spec.get("Env"):
        lines.append(" Env:\t\t" + "".join(f"{item} " for item in spec["Env"]))
    if spec.get("Dir"):
        lines.append(f" Dir:\t\t{spec['Dir']}")
    if spec.get("Init") is not None:
        lines.append(f" Init:\t\t{go_text(spec['Init'])}")
    if spec.get("User"):
        lines.append(f" User: {spec['User']}")
    return lines + _kernel_option_lines(spec) + _mount_lines(spec)


def _kernel_option_lines(spec: dict[str, Any]) -> Lines:
    request = request_of(spec.get("Labels") or {})
    lines = [" Privileged:\ttrue"] if request.privileged else []
    for heading, entries in (("Devices", request.devices), ("Device cgroup rules", request.rules)):
        if entries:
            lines += [f"{heading}:", *(f" {entry}" for entry in entries)]
    if spec.get("CapabilityAdd") or spec.get("CapabilityDrop"):
        lines.append("Capabilities:")
        lines += [
            f" {item}: {', '.join(spec[key])}"
            for item, key in (("Add", "CapabilityAdd"), ("Drop", "CapabilityDrop"))
            if spec.get(key)
        ]
    if spec.get("Sysctls"):
        lines += [
            "SysCtls:",
            *(f" {key}: {value}" if value else f" {key}" for key, value in sorted(spec["Sysctls"].items())),
        ]
    if spec.get("Ulimits"):
        lines.append("Ulimits:")
        lines += [
            f" {item['Name']}: {item.get('Soft', 0)}:{item.get('Hard', 0)}"
            for item in sorted(spec["Ulimits"], key=lambda item: str(item["Name"]))
        ]
    return lines


def _mount_lines(spec: dict[str, Any]) -> Lines:
    lines: Lines = []
    if spec.get("Mounts"):
        lines.append("Mounts:")
    for mount in spec.get("Mounts") or []:
        lines += [
            f" Target:\t{mount.get('Target', '')}",
            f"  Source:\t{mount.get('Source', '')}",
            f"  ReadOnly:\t{go_text(bool(mount.get('ReadOnly')))}",
            f"  Type:\t\t{mount.get('Type', '')}",
        ]
    for heading, key, name in (("Configs", "Configs", "ConfigName"), ("Secrets", "Secrets", "SecretName")):
        if spec.get(key):
            lines.append(f"{heading}:")
        for item in spec.get(key) or []:
            lines += [f" Target:\t{_get(item, 'File.Name') or ''}", f"  Source:\t{item.get(name, '')}"]
    return lines


def _log_driver_lines(spec: dict[str, Any]) -> Lines:
    driver = _get(spec, "TaskTemplate.LogDriver")
    if driver is None:
        return []
    lines = ["Log Driver:"]
    if driver.get("Name"):
        lines.append(f" Name:\t\t{driver['Name']}")
    if driver.get("Options"):
        lines.append(" LogOpts:")
        lines += [
            f"  {key}:       {value}" if value else f"  {key}"
            for key, value in sorted(driver["Options"].items())
        ]
    return [*lines, ""]


def _resource_lines(resources: dict[str, Any] | None) -> Lines:
    if resources is None:
        return []
    lines = ["Resources:"]
    for heading, part in (("Reservations", "Reservations"), ("Limits", "Limits")):
        amounts = resources.get(part) or {}
        cpus = amounts.get("NanoCPUs") or 0
        memory = amounts.get("MemoryBytes") or 0
        if cpus > 0 or memory > 0 or amounts.get("Pids"):
            lines.append(f" {heading}:")
            if cpus:
                lines.append(f"  CPU:\t\t{cpus / 1e9:g}")
            if memory:
                lines.append(f"  Memory:\t{format_bytes(memory)}")
            if amounts.get("Pids"):
                lines.append(f"  PIDs:\t\t{amounts['Pids']}")
    return lines


def _endpoint_lines(service: dict[str, Any]) -> Lines:
    endpoint = service.get("Endpoint") or {}
    mode = _get(service, "Spec.EndpointSpec.Mode") or ""
    lines = [f"Endpoint Mode:\t{mode}"]
    if not endpoint.get("Ports"):
        return lines
    lines.append("Ports:")
    for port in endpoint["Ports"]:
        lines += [
            f" PublishedPort = {port.get('PublishedPort', 0)}",
            f"  Protocol = {port.get('Protocol', '')}",
            f"  TargetPort = {port.get('TargetPort', 0)}",
            f"  PublishMode = {port.get('PublishMode', '')}",
            *(f"  {key} = {port[key]}" for key in ("HostIP", "Source") if port.get(key)),
        ]
    lines[-1] += " "
    return lines


def _format_healthcheck(check: dict[str, Any] | None) -> str:
    """Format the health check, the last section, with Docker's line breaks."""
    if check is None:
        return "\n"
    lines = [
        " Healthcheck:",
        f"  Interval = {go_duration(check.get('Interval', 0))}",
        f"  Retries = {check.get('Retries', 0)}",
        f"  StartPeriod =\t{go_duration(check.get('StartPeriod', 0))}",
        f"  Timeout =\t{go_duration(check.get('Timeout', 0))}",
    ]
    if check.get("Test"):
        lines += ["  Tests:", *(f"\t Test = {item}" for item in check["Test"])]
        lines[-1] += " "
    return "\n" + _join(lines) + "\n"


# ------------------------------------------------------------ nodes


def format_node(node: dict[str, Any]) -> str:
    """Format a node."""
    spec = node.get("Spec") or {}
    description = node.get("Description") or {}
    lines = [f"ID:\t\t\t{node['ID']}"]
    if spec.get("Name"):
        lines.append(f"Name:\t\t\t{spec['Name']}")
    if spec.get("Labels"):
        lines += ["Labels:", *_label_lines(spec["Labels"], " - ")]
    status = node.get("Status") or {}
    lines += [
        f"Hostname:              \t{description.get('Hostname', '')}",
        f"Joined at:             \t{format_timestamp(node.get('CreatedAt', ''))}",
        "Status:",
        f" State:\t\t\t{capitalize(status.get('State', ''))}",
    ]
    if status.get("Message"):
        lines.append(f" Message:              \t{capitalize(status['Message'])}")
    lines.append(f" Availability:         \t{capitalize(spec.get('Availability', ''))}")
    if status.get("Addr"):
        lines.append(f" Address:\t\t{status['Addr']}")
    lines += (
        _manager_lines(node.get("ManagerStatus"))
        + _description_lines(description)
        + _tls_lines(description.get("TLSInfo"))
    )
    return _join(lines) + "\n"


def _manager_lines(status: dict[str, Any] | None) -> Lines:
    if status is None:
        return []
    return [
        "Manager Status:",
        f" Address:\t\t{status.get('Addr', '')}",
        f" Raft Status:\t\t{capitalize(status.get('Reachability', ''))}",
        f" Leader:\t\t{'Yes' if status.get('Leader') else 'No'}",
    ]


def _description_lines(description: dict[str, Any]) -> Lines:
    platform = description.get("Platform") or {}
    resources = description.get("Resources") or {}
    engine = description.get("Engine") or {}
    lines = [
        "Platform:",
        f" Operating System:\t{platform.get('OS', '')}",
        f" Architecture:\t\t{platform.get('Architecture', '')}",
        "Resources:",
        f" CPUs:\t\t\t{resources.get('NanoCPUs', 0) // 10**9}",
        f" Memory:\t\t{format_bytes(resources.get('MemoryBytes', 0))}",
    ]
    plugins: dict[str, list[str]] = {}
    for plugin in engine.get("Plugins") or []:
        plugins.setdefault(plugin["Type"], []).append(plugin["Name"])
    if plugins:
        lines += ["Plugins:", *(f" {kind}:\t\t{', '.join(names)}" for kind, names in sorted(plugins.items()))]
    lines.append(f"Engine Version:\t\t{engine.get('EngineVersion', '')}")
    if description.get("SwarmpyVersion"):
        lines.append(f"Swarmpy Version:\t{description['SwarmpyVersion']}")
    if description.get("SwarmpyBalancer"):
        lines.append(f"Load Balancer:\t\t{description['SwarmpyBalancer']}")
    if access := description.get("SwarmpyDevices"):
        lines += [
            "Devices:",
            f" Allow Privileged:\t{'Yes' if access['AllowPrivileged'] else 'No'}",
            f" Allowed:\t\t{', '.join(access['AllowDevices']) or 'none'}",
            f" Present:\t\t{', '.join(access['Present']) or 'none'}",
            f" Engine CDI:\t\t{'Yes' if access['CDI'] else 'No'}",
        ]
    if engine.get("Labels"):
        lines += ["Engine Labels:", *_label_lines(engine["Labels"], " - ")]
    return lines


def _tls_lines(info: dict[str, Any] | None) -> Lines:
    if not info or not any(info.values()):
        return []
    lines = ["TLS Info:", " TrustRoot:", *str(info.get("TrustRoot", "")).split("\n")]
    for heading, key in (
        ("Issuer Subject", "CertIssuerSubject"),
        ("Issuer Public Key", "CertIssuerPublicKey"),
    ):
        raw = info.get(key) or ""
        text = base64.b64encode(raw).decode() if isinstance(raw, bytes) else raw
        lines.append(f" {heading}:\t{text}")
    return lines

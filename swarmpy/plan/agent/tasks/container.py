"""Translation of a task to the body of Docker's POST /containers/create.

Maps every supported field of the task template, adds the labels by which containers are found again, and
rejects unsupported settings.
"""

import math
import re
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from swarmpy.model.images import engine_tag, pushed_id_on
from swarmpy.model.labels import ISOLATED_LABEL
from swarmpy.model.labels.engine_options import options_of
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import (
    ContainerSpec,
    Healthcheck,
    LogDriver,
    Mount,
    Port,
    Privileges,
    Resources,
    TaskTemplate,
    TmpfsOptions,
    endpoint_view,
    template_view,
)
from swarmpy.plan import engine_versions
from swarmpy.plan.agent.network import private_networks
from swarmpy.plan.agent.network.endpoints import (
    OPTION_PREFIX,
    Connection,
    LocalNetwork,
    build_connection,
    dns_host_config,
    node_connection,
)
from swarmpy.plan.template import NodeContext, TemplateContext, expand_container

CLUSTER_LABEL = "io.swarmpy.cluster"
"""Label that marks a swarmpy container. Its value is the cluster ID."""
GRACE_LABEL = "io.swarmpy.grace"
"""Label with the seconds between the stop signal and SIGKILL, used once the task is no longer known."""
TASK_LABEL = "com.docker.swarm.task.id"
"""Label with the ID of the task for which the container was created.

`task_of` tells which task has the container now.
"""
TASK_NAME_LABEL = "com.docker.swarm.task.name"
NODE_LABEL = "com.docker.swarm.node.id"
DEFAULT_GRACE = 10.0
CPU_PERIODS = (100_000, 1_000_000)
"""The kernel's default and maximum CPU quota periods, in microseconds."""
MIN_CPU_QUOTA = 1000
"""The kernel's minimum CPU quota per period, in microseconds."""
ENDPOINT_SYSCTLS = "com.docker.network.endpoint.sysctls"
_INTERFACE_SYSCTL = re.compile(r"(net\.(?:ipv4|ipv6|mpls)\.\w+)\.eth(\d{1,3})\.(\w+)")
_PREDEFINED_NETWORKS = ("host", "none", "bridge")


class ContainerError(ValueError):
    """The task requires something that this node cannot provide. The message is shown to the user."""


def template_context(task: AssignedTask, node: NodeContext) -> TemplateContext:
    """Return the values available to the task's templates."""
    return TemplateContext(
        service_id=task.service_id,
        service_name=task.service_name,
        task_id=task.id,
        task_name=task.name,
        slot=str(task.slot) if task.slot else task.node_id,
        node=node,
        service_labels=task.service_labels,
    )


def engine_image(spec: ContainerSpec, architecture: str) -> str:
    """Return the name of the container's image in a node's Engine. Raises ValueError."""
    image_id = pushed_id_on(spec, architecture)
    return engine_tag(image_id) if image_id else spec.image


def create_body(
    task: AssignedTask, node: NodeContext, cluster_id: str, networks: Mapping[str, LocalNetwork]
) -> tuple[dict[str, Any], tuple[Connection, ...]]:
    """Return the create request for the task's container, and its network connections.

    The request includes the first connection; the others must be made one by one before the start. Raises
    ContainerError or TemplateError (both ValueError) with a user-facing message.
    """
    template = template_view(task.template)
    spec = expand_container(template.container, template_context(task, node))
    _reject_unsupported(template, spec)
    need = engine_versions.needed(spec)
    if need and engine_versions.is_older(node.engine_version, need.version):
        raise ContainerError(f"{need}, and this node has {node.engine_version}: upgrade its Engine")
    ports = _host_ports(task)
    body: dict[str, Any] = {
        "Image": engine_image(spec, node.architecture),
        "Env": [*spec.env, *(f"DOCKER_RESOURCE_{item.kind.upper()}={item.text}" for item in task.generic)],
        "Labels": _labels(task, spec, cluster_id),
        "Tty": spec.tty,
        "OpenStdin": spec.open_stdin,
        "StopTimeout": math.ceil(spec.grace_seconds),
        "HostConfig": _host_config(template, spec, ports, template.log_driver or task.log_driver),
    }
    connections = _connections(task, networks, spec.hostname)
    if _has_endpoint_sysctls(node.engine_version):
        connections = _move_interface_sysctls(body, connections)
    connections += tuple(map(node_connection, task.node_networks))
    _set_first_network(body, connections)
    body["HostConfig"] |= dns_host_config(
        body["HostConfig"], [networks[network.network_id] for network in task.networks]
    )
    optional = {
        "Entrypoint": list(spec.command),
        "Cmd": list(spec.args),
        "Hostname": spec.hostname,
        "WorkingDir": spec.dir,
        "User": spec.user,
        "StopSignal": spec.stop_signal,
        "Healthcheck": _healthcheck(spec.healthcheck),
        "ExposedPorts": {key: {} for key in ports},
    }
    body.update({key: value for key, value in optional.items() if value})
    if spec.command == ("",) and not spec.args:  # the Engine would drop the image's command too
        body["Entrypoint"] = []
    _set_engine_options(body, spec)
    return body, connections


def _set_engine_options(body: dict[str, Any], spec: ContainerSpec) -> None:
    for option, text in options_of(spec.labels).items():
        section, _, field = option.field.rpartition(".")
        target = body[section] if section else body
        target[field] = int(text) if field in ("CpuShares", "MemoryReservation") else text
    if "UTSMode" in body["HostConfig"]:  # the Engine refuses a hostname together with UTSMode
        body.pop("Hostname", None)


def _connections(
    task: AssignedTask, networks: Mapping[str, LocalNetwork], hostname: str
) -> tuple[Connection, ...]:
    """Return the task's connections to overlays.

    They are private where the Engine's resolver would mislead other containers: on ingress, which joins
    unrelated stacks, and everywhere if the task has a `hostname`, which may be the name of a service.

    Ingress asks for the outbound interface only if it is the task's only overlay. Engine 28 joins networks in
    any order, and would name that interface eth0 if ingress came first.
    """
    endpoint = endpoint_view(task.endpoint)
    internal = all(networks[network.network_id].internal for network in task.networks)
    internal |= ISOLATED_LABEL in template_view(task.template).container.labels
    connections = []
    for attachment in task.networks:
        network = networks[attachment.network_id]
        if network.ingress and endpoint.routed and not endpoint.ports:
            # The proxies use IPv4, and with glibc a server that listens on its hostname would prefer IPv6.
            network = replace(network, ipv6=False)
        if network.ingress or hostname:
            name = private_networks.private_name(network.name, task.id, ingress=network.ingress)
            network = replace(network, name=name)
        isolated = internal or (network.ingress and len(task.networks) > 1)
        connections.append(build_connection(task.id, attachment, network, isolated=isolated))
    return tuple(connections)


def on_private_networks(
    task_id: str, body: Mapping[str, Any], connections: tuple[Connection, ...]
) -> tuple[dict[str, Any], tuple[Connection, ...]]:
    """Move the result of `create_body` to private Engine networks.

    This is for a hostname that is stored with the task's data, which needs them just as a hostname in the
    spec does.
    """
    renamed = []
    for one in connections:
        if one.engine_config is None and not private_networks.task_of(one.network):
            name = private_networks.private_name(one.network, task_id, ingress=False)
            renamed.append(replace(one, network=name))
        else:
            renamed.append(one)
    changed = {**body, "HostConfig": dict(body["HostConfig"])}
    _set_first_network(changed, tuple(renamed))
    return changed, tuple(renamed)


def _has_endpoint_sysctls(engine_version: str) -> bool:
    major = engine_version.partition(".")[0]
    return major.isdecimal() and int(major) >= 27


def _move_interface_sysctls(
    body: dict[str, Any], connections: tuple[Connection, ...]
) -> tuple[Connection, ...]:
    """Turn sysctls of eth0, eth1... into options of those endpoints: Engine 28 rejects them in HostConfig."""
    host = body["HostConfig"]
    interfaces = [
        connection.network
        for connection in connections
        if connection.options[OPTION_PREFIX + "prefix"] == "eth"
    ]
    if not connections and host.get("NetworkMode", "bridge") == "bridge":
        interfaces = ["bridge"]
    moved: dict[str, list[str]] = {}
    for key in list(host.get("Sysctls", ())):
        matched = _INTERFACE_SYSCTL.fullmatch(key)
        if matched and int(matched[2]) < len(interfaces):
            setting = f"{matched[1]}.IFNAME.{matched[3]}={host['Sysctls'].pop(key)}"
            moved.setdefault(interfaces[int(matched[2])], []).append(setting)
    options = {network: {ENDPOINT_SYSCTLS: ",".join(settings)} for network, settings in moved.items()}
    if not connections and options:
        host["NetworkMode"] = "bridge"
        body["NetworkingConfig"] = {"EndpointsConfig": {"bridge": {"DriverOpts": options["bridge"]}}}
    return tuple(
        replace(connection, options={**connection.options, **options.get(connection.network, {})})
        for connection in connections
    )


def bridge_options(body: Mapping[str, Any]) -> Mapping[str, str] | None:
    """Return a create request's driver options on the default bridge, or None if it has other networks."""
    if body["HostConfig"].get("NetworkMode", "bridge") != "bridge":
        return None
    endpoints = body.get("NetworkingConfig", {}).get("EndpointsConfig", {})
    return dict(endpoints.get("bridge", {}).get("DriverOpts", {}))


def _set_first_network(body: dict[str, Any], connections: tuple[Connection, ...]) -> None:
    if not connections:
        return
    first = connections[0]
    host = body["HostConfig"]
    host["NetworkMode"] = first.network
    endpoint: dict[str, Any] = {"DriverOpts": dict(first.options)}
    if first.aliases:
        endpoint["Aliases"] = list(first.aliases)
    body["NetworkingConfig"] = {"EndpointsConfig": {first.network: endpoint}}


def _reject_unsupported(template: TaskTemplate, spec: ContainerSpec) -> None:
    if template.plugin_spec is not None or template.runtime not in ("", "container"):
        raise ContainerError(
            f"the runtime {template.runtime or 'plugin'!r} is not supported: tasks can only be containers"
        )
    if not spec.image:
        raise ContainerError("the task has no image: set ContainerSpec.Image")
    if spec.isolation not in ("", "default"):
        raise ContainerError(f"isolation {spec.isolation!r} is not supported on Linux: use 'default'")


def _labels(task: AssignedTask, spec: ContainerSpec, cluster_id: str) -> dict[str, str]:
    """Return the user's labels, overridden by Swarm's six and swarmpy's own."""
    return {
        **spec.labels,
        "com.docker.swarm.task": "",
        TASK_LABEL: task.id,
        TASK_NAME_LABEL: task.name,
        NODE_LABEL: task.node_id,
        "com.docker.swarm.service.id": task.service_id,
        "com.docker.swarm.service.name": task.service_name,
        CLUSTER_LABEL: cluster_id,
        GRACE_LABEL: format(spec.grace_seconds, "g"),
    }


def task_of(name: str, labels: Mapping[str, str]) -> str:
    """Return the ID of the task that has the container with this name and these labels, or "".

    A task that takes over a container renames it. The new name differs from the original only in the task ID.
    """
    slot, _, task_id = name.rpartition(".")
    if slot and slot == labels.get(TASK_NAME_LABEL, "").rpartition(".")[0]:
        return task_id
    return labels.get(TASK_LABEL, "")


def grace_period(labels: Mapping[str, str]) -> float:
    """Return the grace period in seconds from a container's labels, or the default if absent or invalid."""
    try:
        grace = float(labels.get(GRACE_LABEL, DEFAULT_GRACE))
    except ValueError:
        return DEFAULT_GRACE
    return grace if 0 <= grace < math.inf else DEFAULT_GRACE


def _host_ports(task: AssignedTask) -> dict[str, list[dict[str, str]]]:
    bindings: dict[str, list[dict[str, str]]] = {}
    for port in endpoint_view(task.endpoint).ports:
        if port.publish_mode == "host":
            host_ip = {"HostIp": port.host_ip} if port.host_ip else {}
            binding = {**host_ip, "HostPort": str(port.published_port or "")}
            bindings.setdefault(_port_key(port), []).append(binding)
    return bindings


def _port_key(port: Port) -> str:
    return f"{port.target_port}/{port.protocol or 'tcp'}"


def _host_config(
    template: TaskTemplate,
    spec: ContainerSpec,
    ports: Mapping[str, list[dict[str, str]]],
    log: LogDriver | None,
) -> dict[str, Any]:
    dns = spec.dns_config
    optional: dict[str, Any] = {
        "Mounts": [_mount(mount) for mount in spec.mounts if not _is_tmpfs_with_options(mount)],
        "Tmpfs": {mount.target: _tmpfs(mount) for mount in spec.mounts if _is_tmpfs_with_options(mount)},
        "PortBindings": dict(ports),
        "NetworkMode": _network_mode(template),
        "GroupAdd": list(spec.groups),
        "ReadonlyRootfs": spec.read_only,
        "Sysctls": dict(spec.sysctls),
        "CapAdd": list(spec.capability_add),
        "CapDrop": list(spec.capability_drop),
        "Ulimits": [
            {"Name": ulimit.name, "Hard": ulimit.hard, "Soft": ulimit.soft} for ulimit in spec.ulimits
        ],
        "OomScoreAdj": spec.oom_score_adj,
        "Dns": list(dns.nameservers) if dns else [],
        "DnsSearch": list(dns.search) if dns else [],
        "DnsOptions": list(dns.options) if dns else [],
        "ExtraHosts": [host for entry in spec.hosts for host in _extra_hosts(entry)],
        "LogConfig": {"Type": log.name, "Config": dict(log.options)} if log else None,
        "SecurityOpt": _security_opts(spec.privileges),
        **_resources(template.resources),
    }
    config = {key: value for key, value in optional.items() if value}
    if spec.init is not None:
        config["Init"] = spec.init
    if template.resources.memory_swappiness is not None:
        config["MemorySwappiness"] = template.resources.memory_swappiness
    # The cluster restarts tasks; the Engine must not.
    config["RestartPolicy"] = {"Name": "no", "MaximumRetryCount": 0}
    return config


def _network_mode(template: TaskTemplate) -> str:
    for network in template.networks:
        if network.target in _PREDEFINED_NETWORKS:
            return network.target
    return ""


def _resources(resources: Resources) -> dict[str, Any]:
    limits = resources.limits
    result: dict[str, Any] = {
        "Memory": limits.memory_bytes,
        "PidsLimit": limits.pids,
    }
    if limits.nano_cpus:  # the Engine rejects NanoCpus above the host's CPU count, but accepts any quota
        default_period, max_period = CPU_PERIODS
        period = default_period if limits.nano_cpus * default_period >= MIN_CPU_QUOTA * 10**9 else max_period
        result |= {"CpuPeriod": period, "CpuQuota": limits.nano_cpus * period // 10**9}
    swap = resources.swap_bytes
    if swap is not None:
        # Docker counts memory and swap together; -1 is no limit.
        result["MemorySwap"] = -1 if swap < 0 else limits.memory_bytes + swap
    return result


def _extra_hosts(entry: str) -> list[str]:
    """Convert Swarm's /etc/hosts format, "IP name [alias…]", to the Engine's "name:IP" entries."""
    parts = entry.split()
    if len(parts) < 2:
        raise ContainerError(f"invalid host entry {entry!r}: expected 'IP NAME'")
    return [f"{name}:{parts[0]}" for name in parts[1:]]


def _healthcheck(check: Healthcheck | None) -> dict[str, Any]:
    if check is None:
        return {}
    fields: dict[str, Any] = {
        "Test": list(check.test),
        "Interval": check.interval,
        "Timeout": check.timeout,
        "StartPeriod": check.start_period,
        "StartInterval": check.start_interval,
        "Retries": check.retries,
    }
    return {key: value for key, value in fields.items() if value}


def _mount(mount: Mount) -> dict[str, Any]:
    kind = mount.type or "volume"  # the same default as in admission; the Engine requires a type
    if kind not in ("volume", "bind", "tmpfs"):
        raise ContainerError(f"mounts of type {mount.type!r} are not supported: use volume, bind or tmpfs")
    if not mount.target:
        raise ContainerError("a mount has no target path")
    fields: dict[str, Any] = {
        "Type": kind,
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.read_only,
        "Consistency": mount.consistency,
        "BindOptions": _bind_options(mount),
        "VolumeOptions": _volume_options(mount),
        "TmpfsOptions": _tmpfs_options(mount),
    }
    return {key: value for key, value in fields.items() if value}


def _is_tmpfs_with_options(mount: Mount) -> bool:
    """Return whether `mount` is a tmpfs with options, which `Mounts` supports only partly, if at all."""
    return mount.type == "tmpfs" and mount.tmpfs_options is not None and bool(mount.tmpfs_options.options)


def _tmpfs(mount: Mount) -> str:
    """Return the options in `docker run --tmpfs` syntax, which every Engine version supports in full."""
    options = mount.tmpfs_options or TmpfsOptions()
    parts = ["ro"] if mount.read_only else []
    if options.size_bytes:
        parts.append(f"size={options.size_bytes}")
    if options.mode:
        parts.append(f"mode={options.mode:o}")
    return ",".join([*parts, *("=".join(option) for option in options.options)])


def _bind_options(mount: Mount) -> dict[str, Any]:
    options = mount.bind_options
    if options is None:
        return {}
    fields: dict[str, Any] = {
        "Propagation": options.propagation,
        "NonRecursive": options.non_recursive,
        "CreateMountpoint": options.create_mountpoint,
        "ReadOnlyNonRecursive": options.read_only_non_recursive,
        "ReadOnlyForceRecursive": options.read_only_force_recursive,
    }
    return {key: value for key, value in fields.items() if value}


def _volume_options(mount: Mount) -> dict[str, Any]:
    options = mount.volume_options
    if options is None:
        return {}
    driver = options.driver_config
    fields: dict[str, Any] = {
        "NoCopy": options.no_copy,
        "Labels": dict(options.labels),
        "DriverConfig": {"Name": driver.name, "Options": dict(driver.options)} if driver else None,
        "Subpath": options.subpath,
    }
    return {key: value for key, value in fields.items() if value}


def _tmpfs_options(mount: Mount) -> dict[str, Any]:
    options = mount.tmpfs_options
    if options is None:
        return {}
    fields = {"SizeBytes": options.size_bytes, "Mode": options.mode}
    return {key: value for key, value in fields.items() if value}


def _security_opts(privileges: Privileges) -> list[str]:
    """Return the values for Docker's --security-opt."""
    selinux = privileges.selinux_context
    seccomp = privileges.seccomp
    labels = {"user": selinux.user, "role": selinux.role, "type": selinux.type, "level": selinux.level}
    options = ["label=disable"] if selinux.disable else []
    options += [f"label={key}:{value}" for key, value in labels.items() if value]
    if seccomp.mode == "unconfined":
        options.append("seccomp=unconfined")
    if seccomp.mode == "custom":
        options.append(f"seccomp={seccomp.profile.decode(errors='replace')}")
    if privileges.app_armor.mode == "disabled":
        options.append("apparmor=unconfined")
    if privileges.no_new_privileges:
        options.append("no-new-privileges=true")
    return options

"""ServiceSpec validation that does not depend on the cluster state.

Error messages that Docker clients rely on match Docker's. Unsupported Swarm features raise Unimplemented with
a hint; they are never silently ignored.
"""

import posixpath
import re
from collections.abc import Iterable, Mapping
from ipaddress import IPv4Address, IPv6Address, ip_address

from swarmpy.model import project_mounts
from swarmpy.model.errors import InvalidArgument, Unimplemented, Unknown
from swarmpy.model.labels import devices, engine_options, lifecycle_hooks, namespaces
from swarmpy.model.labels import registry as service_labels
from swarmpy.model.labels.volumes import LABEL as AFFINITY_LABEL
from swarmpy.model.limits import MAX_PORTS, MAX_REPLICAS
from swarmpy.model.network import addressing
from swarmpy.model.specs import (
    ContainerSpec,
    EndpointSpec,
    Healthcheck,
    Mode,
    Mount,
    Placement,
    Port,
    Privileges,
    Resources,
    RestartPolicy,
    ServiceSpec,
    TaskTemplate,
    UpdateConfig,
)
from swarmpy.plan import api_socket, constraints, template
from swarmpy.plan.admission import runnable
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.drain_delay import DRAIN_LABEL, MAX_DRAIN_DELAY, parse_drain_delay

MIN_NANO_CPUS = 1_000_000
MIN_MEMORY = 4 * 1024 * 1024
MIN_DURATION_NS = 1_000_000

_NAME_PATTERN = re.compile(r"[a-zA-Z0-9](?:[a-zA-Z0-9_-]*[a-zA-Z0-9])?\Z")
"""Replaces Docker's `[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*`, which backtracks exponentially on some names."""
_DOMAIN = r"(?:\[[a-fA-F0-9:]+\]|(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9])(?:\.(?:[a-zA-Z0-9]|[a-zA-Z0-9][a-zA-Z0-9-]*[a-zA-Z0-9]))*)(?::[0-9]+)?"  # noqa: E501  one pattern
_PATH_COMPONENT = r"[a-z0-9]+(?:(?:[._]|__|-+)[a-z0-9]+)*"
_IMAGE_PATTERN = re.compile(
    rf"(?:(?P<domain>{_DOMAIN})/)?(?P<path>{_PATH_COMPONENT}(?:/{_PATH_COMPONENT})*)(?::[\w][\w.-]{{0,127}})?"
    r"(?:@[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,})?\Z",
    re.ASCII,
)
_HEX_ID_PATTERN = re.compile(r"[a-f0-9]{64}\Z")

_RESTART_CONDITIONS = ("", "none", "on-failure", "any")
_PROTOCOLS = ("", "tcp", "udp", "sctp")
_BROADCAST = IPv4Address("255.255.255.255")
_ERR_RELATIVE_PATH = "it must be an absolute path"


def check(spec: ServiceSpec) -> None:
    """Validate a spec in the same order as Docker. Raises InvalidArgument, Unimplemented or Unknown."""
    check_name(spec.name)
    _check_runtime(spec.task_template)
    _check_resources(spec.task_template.resources)
    _check_restart_policy(spec.task_template.restart_policy)
    _check_placement(spec.task_template.placement)
    _check_container(spec.task_template.container)
    runnable.check(spec.task_template)
    try:
        template.check_container(spec.task_template.container, spec.name, spec.labels)
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    _check_mode(spec.mode)
    _check_job(spec)
    _check_duration_labels(spec.labels)
    _check_feature_labels(spec)
    _check_api_socket(spec)
    if AFFINITY_LABEL in spec.task_template.container.labels:
        raise InvalidArgument(
            f"{AFFINITY_LABEL} is a service label: set it with --volume-affinity, or in a stack file under "
            "deploy.labels instead of labels"
        )
    for config, kind in ((spec.update_config, "update"), (spec.rollback_config, "rollback")):
        if config is not None:
            _check_update_config(config, kind)
    if spec.endpoint_spec is not None:
        _check_endpoint(spec.endpoint_spec)


def check_name(name: str) -> None:
    """Check that a service name is a DNS label; inner underscores are allowed."""
    if not name:
        raise InvalidArgument("meta: name must be provided")
    if not is_dns_label(name):
        raise InvalidArgument("name must be valid as a DNS name component")
    if len(name) > 63:
        raise InvalidArgument("name must be 63 characters or fewer")


def is_dns_label(name: str) -> bool:
    """Return whether `name` is a valid service or network name, ignoring length."""
    return _NAME_PATTERN.match(name) is not None


def is_container_id(text: str) -> bool:
    """Return whether `text` is a full container ID."""
    return _HEX_ID_PATTERN.match(text) is not None


def _check_runtime(task: TaskTemplate) -> None:
    if task.runtime == "plugin" or task.plugin_spec is not None:
        raise Unimplemented("plugin services are not supported by swarmpy: use the container runtime")
    if task.runtime not in {"", "container"}:
        raise InvalidArgument("unsupported runtime")
    if task.container_spec is None:
        raise InvalidArgument("mismatched Runtime and *Spec fields")


def _check_resources(resources: Resources) -> None:
    limits = resources.limits
    reserved = resources.reservations
    for cpus, memory in (
        (limits.nano_cpus, limits.memory_bytes),
        (reserved.nano_cpus, reserved.memory_bytes),
    ):
        if cpus != 0 and cpus < MIN_NANO_CPUS:
            raise InvalidArgument(f"invalid cpu value {cpus / 1e9:g}: Must be at least 0.001")
        if memory != 0 and memory < MIN_MEMORY:
            raise InvalidArgument(f"invalid memory value {memory}: Must be at least 4MiB")
    if limits.pids < 0:
        raise InvalidArgument(f"invalid pids limit {limits.pids}: cannot be negative (0 means unlimited)")
    for resource in reserved.generic_resources:
        discrete = resource.discrete_resource_spec
        named = resource.named_resource_spec
        if named is not None and discrete is None and named.kind and named.value:
            continue
        if discrete is None or named is not None:
            raise InvalidArgument(
                "a generic resource must be either a DiscreteResourceSpec or a NamedResourceSpec, with "
                "a kind and a value"
            )
        if discrete.value <= 0 or not discrete.kind:
            raise InvalidArgument(
                f"invalid generic resource {discrete.kind!r}={discrete.value}: "
                "it needs a kind and a value of at least 1"
            )
    swap = resources.swap_bytes
    swappiness = resources.memory_swappiness
    if swap is not None and swap < -1:
        raise InvalidArgument(f"invalid memory swap {swap}: must be a number of bytes, or -1 for unlimited")
    if swap is not None and swap >= 0 and not limits.memory_bytes:
        raise InvalidArgument("memory swap provided, but no memory-limit was set")
    if swappiness is not None and not -1 <= swappiness <= 100:
        raise InvalidArgument(
            f"invalid memory swappiness {swappiness}: must be from 0 to 100, or -1 for the default"
        )


def _check_restart_policy(policy: RestartPolicy) -> None:
    if policy.condition not in _RESTART_CONDITIONS:
        raise InvalidArgument(f'invalid RestartCondition: "{policy.condition}"')
    if policy.delay < 0:
        raise InvalidArgument("TaskSpec: restart-delay cannot be negative")
    if policy.window < 0:
        raise InvalidArgument("TaskSpec: restart-window cannot be negative")
    if policy.max_attempts < 0:
        raise InvalidArgument("TaskSpec: restart-max-attempts cannot be negative")


def _check_placement(placement: Placement) -> None:
    for text in placement.constraints:
        try:
            constraints.parse(text)
        except ValueError as error:
            # Docker returns 500 with code Unknown here, and clients depend on that.
            raise Unknown(str(error)) from None
    for preference in placement.preferences:
        if preference.spread is None or not preference.spread.spread_descriptor:
            raise InvalidArgument(
                "a placement preference must be spread=LABEL: no other strategy is supported"
            )
    if placement.max_replicas < 0:
        raise InvalidArgument("max replicas per node cannot be negative (0 means unlimited)")


def _check_container(container: ContainerSpec) -> None:
    _check_windows_options(container)
    _check_privileges(container.privileges)
    check_image(container.image)
    check_mounts(container.mounts)
    _check_files(container)
    _check_project_mounts(container)
    if container.healthcheck is not None:
        _check_healthcheck(container.healthcheck)
    if container.stop_grace_period < 0:
        raise InvalidArgument("ContainerSpec: StopGracePeriod cannot be negative")


def _check_windows_options(container: ContainerSpec) -> None:
    if container.isolation not in {"", "default"}:
        raise Unimplemented(
            f"isolation {container.isolation!r} requires Windows, which swarmpy does not support"
        )
    if any(container.privileges.credential_spec.values()):
        raise Unimplemented("credential specs require Windows, which swarmpy does not support")


def _check_files(container: ContainerSpec) -> None:
    if any(config.runtime is not None for config in container.configs):
        raise Unimplemented("runtime configs are Windows credential specs, which swarmpy does not support")
    paths = {posixpath.normpath(mount.target): "a mount" for mount in container.mounts}
    for file in container.files:
        subject = f"{file.kind} {file.name}"
        target = file.target
        if not file.id or not file.name:
            raise InvalidArgument(f"malformed {file.kind} reference: it needs an ID and a name")
        if not target.name or file.path in ("/", file.directory):
            raise InvalidArgument(f"invalid target {target.name!r} of {subject}: it must name a file")
        if paths.get(file.path) == subject:
            raise InvalidArgument(f"{subject} is already mounted at {file.path}: choose another target")
        if file.path in paths:
            raise InvalidArgument(f"{subject} and {paths[file.path]} have a conflicting target: {file.path}")
        paths[file.path] = subject
        for number in (target.uid or "0", target.gid or "0"):
            if not re.fullmatch("[0-9]{1,10}", number) or int(number) > runnable.MAX_UID:
                raise InvalidArgument(f"invalid uid or gid {number!r} of {subject}: it must be a number")
        if target.mode > 0o777:
            raise InvalidArgument(f"invalid mode 0{target.mode:o} of {subject}: it must be from 0 to 0777")


def _check_project_mounts(container: ContainerSpec) -> None:
    try:
        project_mounts.check(container)
    except ValueError as error:
        message = f"invalid label {project_mounts.LABEL}: {error}; change the mount in the stack's file"
        raise InvalidArgument(message) from None


def _check_api_socket(spec: ServiceSpec) -> None:
    """Validate the API socket label. An ineffective label would leave the task with full cluster access."""
    container = spec.task_template.container
    access = api_socket.access_mode(container)
    if access not in api_socket.ACCESS_MODES:
        raise InvalidArgument(
            f"invalid label {api_socket.LABEL}={access}: must be one of {', '.join(api_socket.ACCESS_MODES)}"
        )
    if spec.labels.get(api_socket.LABEL, access) != access:
        raise InvalidArgument(
            f"{api_socket.LABEL} is a container label: set it with --container-label, or in a stack file "
            "under labels instead of deploy.labels"
        )
    if access == api_socket.READ_ONLY and not any(map(api_socket.is_docker_socket, container.mounts)):
        raise InvalidArgument(
            f"the label {api_socket.LABEL}={access} would have no effect: it applies to a bind mount whose "
            f"source is {' or '.join(api_socket.SOCKET_PATHS)}"
        )


def _check_privileges(privileges: Privileges) -> None:
    seccomp = privileges.seccomp
    apparmor = privileges.app_armor
    if seccomp.mode not in {"", "default", "unconfined", "custom"}:
        raise InvalidArgument(f"invalid seccomp mode {seccomp.mode!r}: use default, unconfined or custom")
    if (seccomp.mode == "custom") != bool(seccomp.profile):
        raise InvalidArgument("a seccomp profile and seccomp mode custom must be specified together")
    if apparmor.mode not in {"", "default", "disabled"}:
        raise InvalidArgument(f"invalid AppArmor mode {apparmor.mode!r}: use default or disabled")


def check_image(image: str) -> None:
    """Raise InvalidArgument unless `image` is a valid reference."""
    if not image:
        raise InvalidArgument("ContainerSpec: image reference must be provided")
    match = _IMAGE_PATTERN.match(image) if len(image) <= 1024 else None
    if match is None or _HEX_ID_PATTERN.match(image) or len(match["path"]) > 255:
        raise InvalidArgument(f'ContainerSpec: "{image}" is not a valid repository/tag')


def check_mounts(mounts: Iterable[Mount]) -> None:
    """Raise InvalidArgument for a malformed or repeated mount."""
    targets: set[str] = set()
    for mount in mounts:
        if mount.target in targets:
            raise InvalidArgument(f"ContainerSpec: duplicate mount point: {mount.target}")
        targets.add(mount.target)
        _check_mount(mount)


def _check_mount(mount: Mount) -> None:
    if mount.type in {"npipe", "cluster", "image"}:
        raise Unimplemented(
            f"mounts of type {mount.type} are not supported by this version of swarmpy: "
            "use volume, bind or tmpfs"
        )
    if mount.type not in {"", "volume", "bind", "tmpfs"}:
        raise InvalidArgument(f"invalid mount type {mount.type!r}: use volume, bind or tmpfs")
    if not _is_absolute(mount.target):
        raise InvalidArgument(f"invalid mount target {mount.target!r}: {_ERR_RELATIVE_PATH}")
    if mount.type == "bind" and not _is_absolute(mount.source):
        raise InvalidArgument(f"invalid bind mount source {mount.source!r}: {_ERR_RELATIVE_PATH}")
    if mount.type == "tmpfs" and mount.source:
        raise InvalidArgument("invalid tmpfs mount: its source must be empty")
    if mount.type in {"", "volume"} and mount.source.startswith("/"):
        raise InvalidArgument(
            f"invalid volume mount source {mount.source!r}: it must not be an absolute path; use "
            "type=bind to mount a host directory"
        )
    if mount.tmpfs_options is not None and mount.tmpfs_options.size_bytes < 0:
        raise InvalidArgument("invalid tmpfs mount: its size cannot be negative")


def _is_absolute(path: str) -> bool:
    return path.startswith("/") or "{{" in path  # a template's value is only known on the node


def _check_healthcheck(healthcheck: Healthcheck) -> None:
    for name, value in (
        ("Interval", healthcheck.interval),
        ("Timeout", healthcheck.timeout),
        ("StartPeriod", healthcheck.start_period),
        ("StartInterval", healthcheck.start_interval),
    ):
        if value != 0 and value < MIN_DURATION_NS:
            raise InvalidArgument(f"ContainerSpec: {name} in HealthConfig cannot be less than 1ms")
    if healthcheck.retries < 0:
        raise InvalidArgument("ContainerSpec: Retries in HealthConfig cannot be negative")


def _check_mode(mode: Mode) -> None:
    parts = (mode.replicated, mode.global_, mode.replicated_job, mode.global_job)
    if sum(part is not None for part in parts) > 1:
        raise InvalidArgument("must specify only one service mode")
    replicas = mode.replicated.replicas if mode.replicated is not None else None
    if replicas is not None and replicas < 0:
        raise InvalidArgument("Number of replicas must be non-negative")
    if replicas is not None and replicas > MAX_REPLICAS:
        raise InvalidArgument(f"{replicas} replicas exceed the limit of {MAX_REPLICAS} per service")


def _check_job(spec: ServiceSpec) -> None:
    if not spec.is_job:
        return
    if spec.update_config is not None:
        raise InvalidArgument("Jobs may not have an update config")
    concurrent, total = spec.mode.job_counts
    if not (0 <= concurrent <= MAX_REPLICAS and 0 <= total <= MAX_REPLICAS):
        raise InvalidArgument(f"a job's MaxConcurrent and TotalCompletions must be from 0 to {MAX_REPLICAS}")
    if total and not concurrent:
        raise InvalidArgument("a job with MaxConcurrent 0 would never run: set it to at least 1")


def _check_update_config(config: UpdateConfig, kind: str) -> None:
    if config.order not in {"", "stop-first", "start-first"}:
        raise InvalidArgument(f"unrecognized update order {config.order}")
    if config.failure_action not in {"", "pause", "continue", "rollback"}:
        raise InvalidArgument(f"unrecognized update failure action {config.failure_action}")
    if config.parallelism < 0:
        raise InvalidArgument(f"TaskSpec: {kind}-parallelism cannot be negative (0 means all at once)")
    if config.delay < 0:
        raise InvalidArgument(f"TaskSpec: {kind}-delay cannot be negative")
    if config.monitor < 0:
        raise InvalidArgument(f"TaskSpec: {kind}-monitor cannot be negative")
    if not 0 <= config.max_failure_ratio <= 1:
        raise InvalidArgument(f"TaskSpec: {kind}-maxfailureratio cannot be less than 0 or bigger than 1")
    if kind == "rollback" and config.failure_action == "rollback":
        raise InvalidArgument("a failed rollback cannot be rolled back: use pause or continue")


def _check_feature_labels(spec: ServiceSpec) -> None:
    try:
        service_labels.check(spec.labels, spec.mode.api_name)
        service_labels.check_container(spec.task_template.container.labels)
        devices.check_service_labels(spec.labels)
        devices.parse_labels(spec.task_template.container.labels)
        engine_options.check(spec.task_template.container.labels)
        lifecycle_hooks.check(spec.task_template.container.labels)
        namespaces.check(spec.task_template.container.labels)
    except service_labels.LabelError as error:
        raise InvalidArgument(str(error)) from None


def _check_duration_labels(labels: Mapping[str, str]) -> None:
    """Reject malformed durations, which would otherwise silently fall back to the default."""
    text = labels.get(DRAIN_LABEL)
    if text is not None and parse_drain_delay(text) is None:
        raise InvalidArgument(
            f"invalid label {DRAIN_LABEL}={text}: must be a number of seconds from 0 to "
            f"{MAX_DRAIN_DELAY:.0f}, such as 10 or 0.5"
        )
    text = labels.get(readiness.LABEL)
    if text is not None and readiness.parse_wait(text) is None:
        raise InvalidArgument(
            f"invalid label {readiness.LABEL}={text}: must be a duration from 0s (do not wait) to "
            f"{readiness.MAX_WAIT / 3600:.0f}h, such as 30s or 1m30s"
        )
    text = labels.get(moves.TIMEOUT_LABEL)
    if text is not None and moves.parse_timeout(text) is None:
        raise InvalidArgument(
            f"invalid label {moves.TIMEOUT_LABEL}={text}: must be a duration from 0s (stop all tasks at "
            "once) to 24h, such as 90s or 10m"
        )


def _check_endpoint(endpoint: EndpointSpec) -> None:
    if endpoint.mode not in {"", "vip", "dnsrr"}:
        raise InvalidArgument(f'invalid resolution mode: "{endpoint.mode}"')
    if len(endpoint.ports) > MAX_PORTS:
        raise InvalidArgument(
            f"{len(endpoint.ports)} published ports exceed the limit of {MAX_PORTS} per service, "
            "because each adds a rule on every node: publish fewer, or use the host network"
        )
    seen: set[tuple[int, str]] = set()
    for port in endpoint.ports:
        _check_port(port)
        if port.publish_mode in {"", "ingress"} and endpoint.mode == "dnsrr":
            raise InvalidArgument(
                "EndpointSpec: port published with ingress mode can't be used with dnsrr mode"
            )
        if not port.published_port:
            continue
        key = (port.published_port, port.protocol or "tcp")
        if key in seen:
            raise InvalidArgument("EndpointSpec: duplicate published ports provided")
        seen.add(key)


def _check_port(port: Port) -> None:
    if port.protocol not in _PROTOCOLS:
        raise InvalidArgument(f"invalid protocol {port.protocol!r}: must be tcp, udp or sctp")
    if port.publish_mode not in {"", "ingress", "host"}:
        raise InvalidArgument(f"invalid publish mode {port.publish_mode!r}: must be ingress or host")
    _check_port_extensions(port)
    if not 1 <= port.target_port <= 65535:
        raise InvalidArgument(f"invalid target port {port.target_port}: must be from 1 to 65535")
    if not 0 <= port.published_port <= 65535:
        raise InvalidArgument(
            f"invalid published port {port.published_port}: must be from 1 to 65535, or 0 for a dynamic port"
        )


def _check_port_extensions(port: Port) -> None:
    """Validate swarmpy's port extensions: the bind address (HostIP) and the source mode (Source)."""
    if port.source not in {"", "preserve", "snat", "local"}:
        raise InvalidArgument(f"invalid port source {port.source!r}: must be preserve, snat or local")
    if port.source and port.publish_mode == "host":
        raise InvalidArgument(
            "a port published with mode=host always preserves the client address: omit source"
        )
    if port.source in {"preserve", "local"} and port.protocol == "sctp":
        raise InvalidArgument(
            f"source={port.source} is not supported for SCTP, because SCTP servers choose their own "
            "reply address: use source=snat (tasks see the ingress node's address) or mode=host "
            "(tasks see the client's)"
        )
    if port.host_ip and not addressing.is_interface(port.host_ip):
        try:
            address = ip_address(port.host_ip)
        except ValueError:
            raise InvalidArgument(
                f"invalid host_ip {port.host_ip!r}: must be an IP address or a network interface name"
            ) from None
        if port.publish_mode != "host":
            _check_ingress_address(address)


def _check_ingress_address(address: IPv4Address | IPv6Address) -> None:
    if isinstance(address, IPv6Address):
        _check_ingress_ipv6_address(address)
    if address.is_unspecified or address.is_multicast or address == _BROADCAST:
        raise InvalidArgument(
            f"host_ip {address} is not a valid node address: omit host_ip to publish on all addresses"
        )


def _check_ingress_ipv6_address(address: IPv6Address) -> None:
    if address.ipv4_mapped is not None:
        raise InvalidArgument(f"invalid host_ip {address}: write it as {address.ipv4_mapped}")
    if address.is_link_local or address.scope_id:
        raise InvalidArgument(
            f"host_ip {address}: the routing mesh does not support link-local addresses; use another "
            "address, or publish with mode=host"
        )

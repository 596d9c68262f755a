"""The rule for each field and label of a spec: which grant its value needs, if any.

A field that is set but has no rule needs the grant `privileged`, and so a new field is denied until it is
listed here. Fields that the typed views do not have never reach an Engine.
"""

import posixpath
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, NamedTuple

import msgspec

from swarmpy.model import databases, developer_tools
from swarmpy.model.grants import Grant, is_in_checkout
from swarmpy.model.images import ENGINE_REPOSITORY, repository_of
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.labels import (
    FORWARD_AUTH_LABEL,
    NAMESPACE_LABEL,
    dependencies,
    devices,
    engine_options,
    lifecycle_hooks,
    namespaces,
    snapshots,
)
from swarmpy.model.labels.registry import PREFIX
from swarmpy.model.labels.replication import declared_sizes
from swarmpy.model.labels.routes import Route
from swarmpy.model.labels.volumes import DISPOSABLE_LABEL, FROM_LABEL, parse_lenders
from swarmpy.model.lifecycle import Role
from swarmpy.model.network import fixed
from swarmpy.model.specs import base, container, files, network, service, task
from swarmpy.model.storage import bound_path
from swarmpy.plan import api_socket
from swarmpy.plan.access.names import contested
from swarmpy.plan.access.ownership import Owner, name_pattern, specs_of, stack_of
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.images import find, find_by_id
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.plan.lookup.grants import port_grant
from swarmpy.plan.network.isolation import is_ingress_isolated
from swarmpy.plan.volumes.mounts import ANONYMOUS_LABEL, is_plain, requested_volume

DEFAULT_REPLICAS = 100
DEFAULT_CAPABILITIES = frozenset(
    {"AUDIT_WRITE", "CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL", "MKNOD", "NET_BIND_SERVICE"}
    | {"SETFCAP", "SETGID", "SETPCAP", "SETUID", "SYS_CHROOT"}
)
"""The capabilities that every container has, without NET_RAW."""
SAFE_SYSCTLS = frozenset(
    {"kernel.shm_rmid_forced", "net.core.somaxconn"}
    | {f"net.ipv4.{name}" for name in ("ip_local_port_range", "ip_local_reserved_ports", "ping_group_range")}
    | {f"net.ipv4.{name}" for name in ("ip_unprivileged_port_start", "tcp_fin_timeout", "tcp_syncookies")}
    | {f"net.ipv4.tcp_keepalive_{name}" for name in ("intvl", "probes", "time")}
)
SAFE_ULIMITS = frozenset({"core", "cpu", "data", "fsize", "locks", "nofile", "nproc", "rss", "stack"})
FILE_LOG_DRIVERS = frozenset({"json-file", "local", "none"})
FILE_LOG_OPTIONS = frozenset(
    {"compress", "env", "env-regex", "labels", "labels-regex", "max-buffer-size", "max-file", "max-size"}
    | {"mode", "tag"}
)
ENDPOINT_SYSCTLS = "com.docker.network.endpoint.sysctls"
FREE_ENDPOINT_OPTIONS = frozenset({"com.docker.network.endpoint.ifname"})
PORT_KINDS = ("port", "host-port")
PROXY_LABELS = ("traefik.", "caddy")
"""Prefixes of the labels from which other programs take host names."""
_TMPFS_OPTION = re.compile(
    r"(no)?(exec|atime)|nosuid|nodev|r[ow]|(size|mode|uid|gid|nr_inodes)=[0-9]+[kmg%]?"
)
_IMAGE_ID = re.compile(r"(sha256:)?[0-9a-f]{12,64}(:latest)?(@.*)?|sha256:.*|[0-9a-f]{1,11}")


class Need(NamedTuple):
    """A setting that needs a grant."""

    field: str
    grant: Grant
    detail: str = ""
    """What else must stay as it is for the setting to count as unchanged."""
    exact: bool = False
    """Whether only this exact grant will do, and no wildcard, because another stack uses the same name."""
    objection: str = ""
    """The harm that the grant would do, and what to do instead. No suggested command has such a grant."""
    preface: str = ""
    """Advice that comes before the field in a message."""


@dataclass(frozen=True, slots=True)
class Subject:
    """The spec under examination, and the stack that it is for."""

    owner: Owner
    spec: Any


Rule = Callable[[Subject, Any], Iterable[Grant | Need]]
"""Given the struct that has the field, returns what the field's value needs."""


def free(_subject: Subject, _struct: Any) -> Iterable[Grant]:
    """The rule of a field that concerns only the stack's own tasks. Structs in it have their own rules."""
    return ()


def privileged(_subject: Subject, _struct: Any) -> Iterable[Grant]:
    """The rule of a field that weakens a container's confinement whenever it is set."""
    return (Grant("privileged"),)


def needs(owner: Owner, spec: base.Spec) -> list[Need]:
    """Return what the spec needs and its stack has no grant for."""
    found = dict.fromkeys(_walk(Subject(owner, spec), spec, ""))
    return [
        one for one in found if not (one.grant in owner.grants if one.exact else owner.has_grant(one.grant))
    ]


def _walk(subject: Subject, struct: base.Spec, path: str) -> Iterator[Need]:
    rules = FIELDS.get(type(struct), {})
    for name, encoded, default in _fields(type(struct)):
        if (value := getattr(struct, name)) == default:
            continue
        for found in rules.get(name, privileged)(subject, struct):
            need = found if isinstance(found, Need) else Need("", found)
            yield need._replace(field=f"{path}{encoded}{need.field}")
        items = value if isinstance(value, tuple) else (value,)
        for item in items:
            if isinstance(item, base.Spec):
                yield from _walk(subject, item, f"{path}{encoded}.")


@cache
def _fields(kind: type[base.Spec]) -> list[tuple[str, str, Any]]:
    return [
        (one.name, one.encode_name, one.default_factory() if callable(one.default_factory) else one.default)
        for one in msgspec.structs.fields(kind)
    ]


# ---- labels


def _routes(subject: Subject, _labels: Mapping[str, str]) -> Iterator[Grant | Need]:
    specs = (spec for item in subject.owner.other_services for spec in specs_of(item))
    taken = {route.host for spec in specs for route in spec.routes}
    for route in subject.spec.routes:
        grant = Grant("host", route.address)
        named = any(one.covers(grant) and not one.value.startswith("*") for one in subject.owner.grants)
        yield Need("", grant, exact=route.host in taken and not named)
        if route.secret:
            found = subject.owner.state.named(REGISTRY["secret"], route.secret)
            if not (
                stack_of(found) == subject.owner.stack if found else subject.owner.owns_name(route.secret)
            ):
                yield _certificate_need(route)


def _joins_ingress(subject: Subject, _labels: Mapping[str, str]) -> Iterable[Grant]:
    """Return the grant that the forward-auth label needs, if any.

    Unless the ingress network is isolated, the label lets tasks reach other stacks. A route does that too, so
    a stack that may have routes needs no further grant.
    """
    may_have_routes = any(grant.kind == "host" for grant in subject.owner.grants)
    if may_have_routes or is_ingress_isolated(subject.owner.state):
        return ()
    return [Grant("label", FORWARD_AUTH_LABEL)]


def _certificate_need(route: Route) -> Need:
    return Need("", Grant("secret", route.secret), f"certificate of {route.host}")


def is_for_route(need: Need, route: Route) -> bool:
    """Return whether a need is for exactly this route's address, or for its certificate."""
    return need.grant == Grant("host", route.address) or need._replace(field="") == _certificate_need(route)


def _dependencies(subject: Subject, labels: Mapping[str, str]) -> Iterator[Need]:
    return _awaited(subject.owner, dependencies.LABEL, dependencies.from_labels(labels))


def _start_order(subject: Subject, labels: Mapping[str, str]) -> Iterator[Need]:
    return _awaited(subject.owner, dependencies.ORDER_LABEL, dependencies.predecessors(labels))


def _volumes_from(subject: Subject, labels: Mapping[str, str]) -> Iterator[Need]:
    return _awaited(subject.owner, FROM_LABEL, map(str.lower, parse_lenders(labels)))


def _namespaces_from(subject: Subject, labels: Mapping[str, str]) -> Iterator[Need]:
    return _awaited(
        subject.owner, namespaces.LABEL, filter(None, [namespaces.shared_by(labels).owner.lower()])
    )


def _awaited(owner: Owner, label: str, names: Iterable[str]) -> Iterator[Need]:
    for name in names:
        found = owner.state.service_named(name)
        is_own = stack_of(found) == owner.stack if found else name.startswith(f"{owner.stack.lower()}_")
        if not is_own:
            yield Need("", Grant("label", label), name)


def _autoscale(subject: Subject, _labels: Mapping[str, str]) -> Iterable[Grant]:
    policy = policy_of(subject.spec)
    return _count(policy.max) if policy else ()


def _devices(_subject: Subject, labels: Mapping[str, str]) -> Iterator[Grant]:
    return (Grant("device", device.source) for device in devices.request_of(labels).devices)


def _privileged_mode(_subject: Subject, labels: Mapping[str, str]) -> Iterable[Grant]:
    return [Grant("privileged")] if devices.request_of(labels).needs_privilege else []


def _hooks(label: str, _subject: Subject, labels: Mapping[str, str]) -> Iterable[Grant]:
    return (Grant("privileged") for hook in lifecycle_hooks.hooks_of(labels, label) if hook.privileged)


def _engine_option(
    option: engine_options.Option, _subject: Subject, labels: Mapping[str, str]
) -> Iterable[Grant]:
    text = labels[option.label]
    return [Grant("privileged")] if option.accepts(text) and option.reaches_node(text) else []


def _replicated_volumes(subject: Subject, labels: Mapping[str, str]) -> Iterable[Grant]:
    return (Grant("volume", name) for name in declared_sizes(labels) if not subject.owner.owns_volume(name))


def _prefixed(rule: Rule, *names: str) -> dict[str, Rule]:
    return {PREFIX + name: rule for name in names}


LABELS: dict[str, Rule] = {
    **_prefixed(_routes, "routes"),
    FORWARD_AUTH_LABEL: _joins_ingress,
    **_prefixed(_dependencies, "depends-on"),
    **_prefixed(_start_order, "start-after"),
    **_prefixed(_volumes_from, "volumes-from"),
    namespaces.LABEL: _namespaces_from,
    **_prefixed(_autoscale, "autoscale"),
    **_prefixed(_devices, "devices"),
    **_prefixed(_privileged_mode, "privileged", "device-cgroup-rules"),
    **{label: partial(_hooks, label) for label in lifecycle_hooks.LABELS},
    **{option.label: partial(_engine_option, option) for option in engine_options.OPTIONS},
    dependencies.OPTIONAL_LABEL: free,
    fixed.SKIPPED_LABEL: free,
    **_prefixed(free, "docker-socket", "image", "image.platforms"),  # checked with the mount or the image
    # The label `default.docker-socket` is checked with the mount.
    **_prefixed(free, "default.docker-socket", "default.schedule-timezone"),
    **_prefixed(free, "default.socket-refusals"),
    **_prefixed(free, "checkpoint", "may-complete", "release-snapshot", "temporary"),
    **_prefixed(free, "compose", "docker-reading", "restart-in-place"),
    **_prefixed(free, "built", "built-over", "drain-delay", "listen-wait", "move-timeout", "skip-rebalance"),
    **_prefixed(free, "isolated", "leave-volume", "log-history", "private-files", "project-mounts"),
    **_prefixed(_replicated_volumes, "replicated-volumes"),
    **_prefixed(free, "schedule", "schedule-catch-up", "schedule-history", "schedule-overlap"),
    **_prefixed(
        free, "schedule-suspend", "schedule-timezone", "snapshot-command", "volume-affinity", "canary"
    ),
}
"""The rules of swarmpy's labels on services and containers. Any other needs the grant `label`."""
VOLUME_LABELS = (ANONYMOUS_LABEL, DISPOSABLE_LABEL, snapshots.VOLUME_LABEL)
"""The labels that a deployer may set on a volume without a grant."""


def _labels(subject: Subject, struct: Any) -> Iterator[Need]:
    labels = struct.labels
    on_service = isinstance(struct, service.ServiceSpec | container.ContainerSpec)
    for key, value in labels.items():
        found: Iterable[Grant | Need] = ()
        if key in VOLUME_LABELS and isinstance(struct, container.VolumeOptions):
            continue
        if key == fixed.RESERVED_LABEL and isinstance(struct, network.NetworkSpec):
            continue
        if on_service and key in LABELS:
            found = LABELS[key](subject, labels)
        elif key.lower().startswith(PREFIX) or (key == NAMESPACE_LABEL and value != subject.owner.stack):
            found = [Need("", Grant("label", key), value)]
        elif prefix := next((one for one in PROXY_LABELS if key.lower().startswith(one)), ""):
            found = [Need("", Grant("label", f"{prefix}*"), value)]
        for one in found:
            need = one if isinstance(one, Need) else Need("", one)
            yield need._replace(field=f"[{key}]")


# ---- the container


def _image(subject: Subject, spec: container.ContainerSpec) -> Iterator[Grant]:
    owner = subject.owner
    name = repository_of(spec.image)
    if (image := find(owner.state, spec.image) or find_by_id(owner.state, spec.image)) is not None:
        # Use the image's stored names, because the spec can give the image any name.
        names = [repository_of(one) for one in (image.name, *image.tags)]
        if not owner.owns_image(image) and not any(owner.has_grant(Grant("image", one)) for one in names):
            yield Grant("image", name if name in names else names[0])
    elif _IMAGE_ID.fullmatch(spec.image) or name == ENGINE_REPOSITORY:
        yield Grant("image", "*")  # an Engine finds any of its images by ID
    elif owner.is_private(name):
        yield Grant("image", name)


def _mounts(subject: Subject, spec: container.ContainerSpec) -> Iterator[Grant | Need]:
    for mount in spec.mounts:
        source = name_pattern(mount.source, subject.spec.name)
        if source is None or mount.type not in ("", "volume", "bind", "tmpfs"):
            yield Grant("privileged")
        elif mount.type == "bind" and is_in_checkout(mount.source):
            objection = "would share the directory with other stacks: deploy a commit, which needs none"
            yield Need("", bind_grant(spec, mount), objection=objection)
        elif api_socket.is_docker_socket(mount) and api_socket.access_mode(spec) != api_socket.READ_ONLY:
            objection = (
                "would make the stack root on the nodes, through the Docker socket. If routes replace "
                "this service, leave it out with `profiles: [local]`. If it only reads, "
                f"label it {api_socket.LABEL}={api_socket.READ_ONLY}"
            )
            yield Need("", bind_grant(spec, mount), objection=objection)
        elif mount.type == "bind":
            yield bind_grant(spec, mount)
        elif mount.type != "tmpfs":
            yield from _volume(subject.owner, source or f"{subject.spec.name}.*", mount)


def bind_grant(spec: container.ContainerSpec, mount: container.Mount) -> Grant:
    """Return the grant that a bind mount needs."""
    if api_socket.is_docker_socket(mount):
        return Grant(
            "docker-socket" if api_socket.access_mode(spec) == api_socket.READ_ONLY else "privileged"
        )
    if "{{" in mount.source or ".." in mount.source.split("/"):  # either may lead anywhere
        return Grant("privileged")
    writes = not mount.read_only or (mount.bind_options and mount.bind_options.create_mountpoint)
    return Grant("bind" if writes else "bind-ro", posixpath.normpath("/" + mount.source.lstrip("/")))


def _volume(owner: Owner, name: str, mount: container.Mount) -> Iterator[Grant | Need]:
    wanted = requested_volume(mount)
    known = owner.definitions(name)
    is_defined = any((one.driver, one.options) == (wanted.driver, wanted.options) for one in known)
    if not is_plain(wanted) and not is_defined:
        yield Grant("volume-driver", wanted.driver)
    inherits = any(not owner.has_grant(Grant("volume-driver", one.driver)) for one in known)
    if inherits or not owner.owns_volume(name):
        is_declared = mount.volume_options is not None and NAMESPACE_LABEL in mount.volume_options.labels
        objection = ""
        if is_declared and owner.only_others_mount(name):
            objection = (
                "would give it another stack's data: let the volume's `name` begin with "
                f"{owner.stack}_ in this stack, or declare it `external` to share it"
            )
        prefix, wildcard, _ = name.partition("*")
        yield Need("", Grant("volume", prefix + wildcard), objection=objection)


def _propagation(_subject: Subject, options: container.BindOptions) -> Iterable[Grant]:
    return [Grant("privileged")] if options.propagation.endswith("shared") else []


def _tmpfs_options(_subject: Subject, options: container.TmpfsOptions) -> Iterable[Grant]:
    if all(_TMPFS_OPTION.fullmatch("=".join(one)) for one in options.options):
        return []
    return [Grant("privileged")]


def _capabilities(_subject: Subject, spec: container.ContainerSpec) -> Iterator[Grant]:
    names = (name.upper().removeprefix("CAP_") for name in spec.capability_add)
    return (Grant("capability", name) for name in names if name not in DEFAULT_CAPABILITIES)


def _sysctls(_subject: Subject, spec: container.ContainerSpec) -> Iterator[Need]:
    return (
        Need("", Grant("sysctl", key), text) for key, text in spec.sysctls.items() if key not in SAFE_SYSCTLS
    )


def _ulimit(_subject: Subject, limit: container.Ulimit) -> Iterable[Need]:
    if limit.name in SAFE_ULIMITS:
        return []
    return [Need("", Grant("ulimit", limit.name), repr(limit))]


def _oom_score(_subject: Subject, spec: container.ContainerSpec) -> Iterable[Grant]:
    return [Grant("privileged")] if spec.oom_score_adj < 0 else []


def _profile(_subject: Subject, profile: container.SecurityProfile) -> Iterable[Grant]:
    return [Grant("privileged")] if profile.mode != "default" else []


def _files(kind: str) -> Rule:
    def rule(subject: Subject, spec: container.ContainerSpec) -> Iterator[Grant]:
        state = subject.owner.state
        for file in (file for file in spec.files if file.kind == kind):
            found = state.table(REGISTRY[kind]).get(file.id)
            name = found.name if found else file.name
            found = state.named(REGISTRY[kind], name)  # the label of the latest revision counts
            if not (stack_of(found) == subject.owner.stack if found else subject.owner.owns_name(name)):
                yield Grant(kind, name)

    return rule


# ---- the task and the service


def _log_driver(_subject: Subject, template: task.TaskTemplate) -> Iterator[Need]:
    log = template.log_driver or container.LogDriver()
    if log.name not in (*FILE_LOG_DRIVERS, "") or not FILE_LOG_OPTIONS.issuperset(log.options):
        yield Need("", Grant("log-driver", log.name or "*"), repr(log))


def _runtime(_subject: Subject, template: task.TaskTemplate) -> Iterable[Grant]:
    return [Grant("privileged")] if template.runtime != "container" else []


def _networks(subject: Subject, struct: service.ServiceSpec | task.TaskTemplate) -> Iterator[Grant]:
    owner = subject.owner
    state = subject.owner.state
    for attachment in struct.networks:
        if attachment.target == "none":
            continue
        found = state.networks.get(attachment.target) or state.network_named(attachment.target)
        if not (stack_of(found) == owner.stack if found else owner.owns_name(attachment.target)):
            yield Grant("network", found.name if found else attachment.target)
        if found is not None:
            yield from (Grant("alias", name) for name in contested(owner, subject.spec, found, attachment))


def _endpoint_options(subject: Subject, attachment: task.NetworkAttachment) -> Iterator[Grant | Need]:
    """Yield the grants that a network attachment's driver options need.

    The Engine reads some of these options itself, and gives all of them to the network's driver.
    """
    state = subject.owner.state
    found = state.networks.get(attachment.target) or state.network_named(attachment.target)
    for key, value in attachment.driver_opts.items():
        if key == ENDPOINT_SYSCTLS:
            for name, _, text in (entry.partition("=") for entry in value.split(",")):
                yield Need("", Grant("sysctl", name), text)
        # On a shared network, other stacks may trust a fixed address or send traffic to it.
        elif key in fixed.OPTIONS:
            if found and stack_of(found) != subject.owner.stack and (address := fixed.parse(value)):
                yield Grant("subnet", f"{address}/{128 if ':' in address else 32}")
        elif key not in FREE_ENDPOINT_OPTIONS:
            yield Grant("network-driver", (found.view.driver if found else "") or "overlay")


def _constraints(subject: Subject, placement: task.Placement) -> Iterable[Grant]:
    """Return the grant `managers` if the constraints match only managers although there are workers.

    Constraints on `node.id` are ignored if the service mounts a folder of a node. A deployment adds them to
    tie the service to the nodes with its folders, and the folders need their own grants.
    """
    mounts = (
        one for one in subject.spec.task_template.container.mounts if not api_socket.is_docker_socket(one)
    )
    has_folder = any(one.type == "bind" or bound_path(requested_volume(one).options) for one in mounts)
    own = tuple(text for text in placement.constraints if not (has_folder and text.startswith("node.id==")))
    nodes = subject.owner.state.nodes.rows.values()
    roles = {node.role for node in nodes if node_matches(own, node)}
    if roles == {Role.MANAGER} and any(node.role is Role.WORKER for node in nodes):
        return [Grant("managers")]
    return []


def _count(number: int) -> list[Grant]:
    return [Grant("replicas", str(number))] if number > DEFAULT_REPLICAS else []


def database_listener(spec: service.ServiceSpec, target: int) -> str:
    """Return the database or other store that is probably behind a container's port, or ""."""
    return databases.listening_on(target, repository_of(spec.task_template.container.image))


def private_listener(spec: service.ServiceSpec, target: int) -> str:
    """Return the database or developer's tool that is probably behind a container's port, or ""."""
    image = repository_of(spec.task_template.container.image)
    return database_listener(spec, target) or developer_tools.listening_on(target, image)


def _objection_to_port(spec: service.ServiceSpec, target: int, protocol: str) -> str:
    """Return why a container's port should not be published.

    Every port gets an objection, because a file cannot show that publishing it is safe.
    """
    if private := private_listener(spec, target):
        return (
            f"could put {private} on the internet: remove it from `ports`. Services reach each other by "
            "name, and you can use 'swarmpy port-forward'"
        )
    if protocol == "tcp" and any(route.port == target for route in spec.routes):
        return (
            "would let visitors bypass the route with its HTTPS and access rules: remove it from `ports`, "
            f"and give the route port={target}"
        )
    return "would open it to anyone who can reach a node: services reach each other by name without it"


def needs_grant(port: service.Port) -> bool:
    """Return whether a deployer needs a grant for the port.

    No grant is needed for an ingress port whose number the cluster chooses.
    """
    return bool(port.published_port) or port_grant(port).kind == "host-port"


def _ports(subject: Subject, endpoint: service.EndpointSpec) -> Iterator[Need]:
    for port in endpoint.ports:
        if needs_grant(port):
            objection = _objection_to_port(subject.spec, port.target_port, port.protocol.lower() or "tcp")
            yield Need("", port_grant(port), port.host_ip, objection=objection)


# ---- networks


def _network_driver(subject: Subject, _struct: Any) -> Iterable[Grant]:
    return [Grant("network-driver", subject.spec.driver or "overlay")]


def _network_options(subject: Subject, spec: network.NetworkSpec) -> Iterable[Grant]:
    return () if spec.options.keys() <= {"encrypted", network.MTU_OPTION} else _network_driver(subject, spec)


def _rules(unchecked: str = "", **checked: Rule) -> dict[str, Rule]:
    return dict.fromkeys(unchecked.split(), free) | checked


FIELDS: dict[type[base.Spec], dict[str, Rule]] = {
    service.ServiceSpec: _rules(  # the name is checked with the stack
        "name task_template mode update_config rollback_config endpoint_spec",
        labels=_labels,
        networks=_networks,
    ),
    service.Mode: _rules("replicated global_ replicated_job global_job"),
    service.Empty: {},
    service.Replicated: _rules(replicas=lambda _, mode: _count(mode.replicas)),
    service.ReplicatedJob: _rules(
        max_concurrent=lambda _, job: _count(job.max_concurrent),
        total_completions=lambda _, job: _count(job.total_completions),
    ),
    service.UpdateConfig: _rules("parallelism delay failure_action monitor max_failure_ratio order"),
    service.EndpointSpec: _rules("mode", ports=_ports),
    service.Port: _rules("name protocol target_port published_port publish_mode host_ip source"),
    task.TaskTemplate: _rules(
        "container_spec resources restart_policy placement force_update",
        plugin_spec=privileged,
        runtime=_runtime,
        networks=_networks,
        log_driver=_log_driver,
    ),
    task.Resources: _rules("limits reservations swap_bytes memory_swappiness"),
    task.Limits: _rules("nano_cpus memory_bytes pids"),
    task.Reservations: _rules("nano_cpus memory_bytes generic_resources"),
    task.GenericResource: _rules("discrete_resource_spec named_resource_spec"),
    task.DiscreteResource: _rules("kind value"),
    task.NamedResource: _rules("kind value"),
    task.RestartPolicy: _rules("condition delay max_attempts window"),
    task.Placement: _rules("preferences max_replicas platforms", constraints=_constraints),
    task.Preference: _rules("spread"),
    task.Spread: _rules("spread_descriptor"),
    task.Platform: _rules("architecture os"),
    task.NetworkAttachment: _rules("target aliases", driver_opts=_endpoint_options),
    container.LogDriver: _rules("name options"),
    container.ContainerSpec: _rules(
        "command args hostname env dir user groups tty open_stdin read_only stop_signal stop_grace_period "
        "healthcheck hosts dns_config isolation init capability_drop ulimits privileges",
        image=_image,
        labels=_labels,
        mounts=_mounts,
        sysctls=_sysctls,
        capability_add=_capabilities,
        oom_score_adj=_oom_score,
        secrets=_files("secret"),
        configs=_files("config"),
    ),
    container.Healthcheck: _rules("test interval timeout start_period start_interval retries"),
    container.DNSConfig: _rules("nameservers search options"),
    container.Ulimit: _rules("hard soft", name=_ulimit),
    container.Mount: _rules(
        "type source target read_only consistency bind_options volume_options tmpfs_options"
    ),
    container.BindOptions: _rules(
        "non_recursive create_mountpoint read_only_force_recursive",
        propagation=_propagation,
        read_only_non_recursive=privileged,
    ),
    container.VolumeOptions: _rules("no_copy driver_config subpath", labels=_labels),
    container.DriverConfig: _rules("name options"),
    container.TmpfsOptions: _rules("size_bytes mode", options=_tmpfs_options),
    container.Privileges: _rules(
        "seccomp app_armor no_new_privileges", credential_spec=privileged, selinux_context=privileged
    ),
    container.SELinuxContext: _rules("disable user role type level"),
    container.SecurityProfile: _rules(mode=_profile, profile=privileged),
    files.SecretFile: _rules("id name file"),
    files.ConfigFile: _rules("id name file", runtime=privileged),
    files.FileTarget: _rules("name uid gid mode"),
    files.FileSpec: _rules("name data driver templating", labels=_labels),
    files.Driver: _rules("name options"),  # admission refuses all but the template driver
    network.NetworkSpec: _rules(
        "name scope internal attachable enable_ipv4 enable_ipv6 ipam",
        driver=lambda subject, spec: _network_driver(subject, spec) if spec.node_local else (),
        options=_network_options,
        labels=_labels,
        config_only=_network_driver,
        config_from=lambda subject, spec: _network_driver(subject, spec) if spec.config_from.network else (),
        ingress=privileged,
        removed=privileged,
    ),
    network.IPAM: _rules(
        "config",
        driver=lambda subject, ipam: () if ipam.driver == "default" else _network_driver(subject, ipam),
        options=_network_driver,
    ),
    network.IPAMConfig: _rules(
        "ip_range gateway auxiliary_addresses", subnet=lambda _, config: [Grant("subnet", config.subnet)]
    ),
    network.ConfigReference: _rules("network"),
}
"""By struct, the rule of each field. Some that are free here are covered by the rule of their parent."""

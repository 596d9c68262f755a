"""Scheduler filters: a task's requirements, and whether a node meets them.

The filters, their order and their messages follow SwarmKit, because users see the messages on pending tasks.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache

import msgspec

from swarmpy.model import status_text
from swarmpy.model.labels.devices import NOTHING, Request, request_of
from swarmpy.model.lifecycle import Availability, NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, NodeDescription, Resource, Task
from swarmpy.model.platforms import architecture
from swarmpy.model.specs import GenericResource, Platform, TaskTemplate, endpoint_view, template_view
from swarmpy.plan import constraints, devices, engine_versions
from swarmpy.plan.allocator.attachments import NetworkSummary, task_network_ids
from swarmpy.plan.nodes.status import availability

HostPort = tuple[str, int]
"""(protocol, published port) of a port published in host mode."""


class Requirements(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
    """A task's requirements for its node. CPU is in nano-CPUs and memory in bytes; limits are ignored."""

    cpus: int
    memory: int
    generic: tuple[tuple[str, int], ...]
    ports: tuple[HostPort, ...]
    max_replicas: int
    constraints: tuple[str, ...]
    platforms: tuple[Platform, ...]
    volume_drivers: tuple[str, ...]
    log_driver: str
    encrypted: bool
    """Whether the task is on an encrypted network."""
    spread: tuple[str, ...]
    named: tuple[tuple[str, str], ...] = ()
    """(kind, name) of the generic resources requested by name; they are also counted in `generic`."""
    devices: Request = NOTHING
    engine: int = 0
    """The oldest major version of the Engine that has all of its settings."""

    @property
    def static_key(self) -> tuple[object, ...]:
        """The requirements that do not depend on a node's other tasks. Equal keys have the same feasible
        nodes.
        """
        return (
            self.constraints,
            self.platforms,
            self.volume_drivers,
            self.log_driver,
            self.encrypted,
            self.devices,
            self.engine,
        )


@lru_cache(maxsize=20_000)
def spec_requirements(template: str, endpoint: str, *, encrypted: bool = False) -> Requirements:
    """Return the requirements for a template and endpoint (both JSON). `encrypted` depends on the task's
    networks, so the caller supplies it.
    """
    view = template_view(template)
    reserved = view.resources.reservations
    log = view.log_driver.name if view.log_driver else ""
    need = engine_versions.needed(view.container)
    return Requirements(
        engine=need.version if need else 0,
        cpus=reserved.nano_cpus,
        memory=reserved.memory_bytes,
        generic=_sum_generic(reserved.generic_resources),
        ports=tuple(
            (port.protocol or "tcp", port.published_port)
            for port in endpoint_view(endpoint).ports
            if port.publish_mode == "host" and port.published_port
        ),
        max_replicas=view.placement.max_replicas,
        constraints=view.placement.constraints,
        platforms=view.placement.platforms,
        volume_drivers=_volume_drivers(view),
        log_driver="" if log == "none" else log,
        encrypted=encrypted,
        devices=request_of(view.container.labels),
        named=tuple(
            (named.kind, named.value)
            for resource in reserved.generic_resources
            if (named := resource.named_resource_spec)
        ),
        spread=tuple(
            preference.spread.spread_descriptor
            for preference in view.placement.preferences
            if preference.spread and _is_label(preference.spread.spread_descriptor)
        ),
    )


def task_requirements(task: Task) -> Requirements:
    """Return the requirements used to account for a task on its node."""
    return spec_requirements(task.template, task.endpoint)


def placement_requirements(networks: NetworkSummary, template: str, endpoint: str) -> Requirements:
    """Return the full requirements for scheduling a task, including those of its networks."""
    attached = task_network_ids(template, endpoint, networks.ingress)
    return spec_requirements(template, endpoint, encrypted=not networks.encrypted.isdisjoint(attached))


def _sum_generic(reserved: tuple[GenericResource, ...]) -> tuple[tuple[str, int], ...]:
    totals: dict[str, int] = {}
    for item in reserved:
        if item.discrete_resource_spec:
            kind = item.discrete_resource_spec.kind
            value = item.discrete_resource_spec.value
        elif item.named_resource_spec:
            kind = item.named_resource_spec.kind
            value = 1
        else:
            continue
        totals[kind] = totals.get(kind, 0) + value
    return tuple(sorted(totals.items()))


def _volume_drivers(view: TaskTemplate) -> tuple[str, ...]:
    drivers = {
        mount.volume_options.driver_config.name
        for mount in view.container.mounts
        if mount.type in {"", "volume"} and mount.volume_options and mount.volume_options.driver_config
    }
    return tuple(sorted(drivers - {"", "local"}))


def _is_label(descriptor: str) -> bool:
    lower = descriptor.lower()
    return any(
        lower.startswith(prefix) and len(lower) > len(prefix)
        for prefix in (constraints.NODE_LABEL_PREFIX, constraints.ENGINE_LABEL_PREFIX)
    )


@dataclass(slots=True)
class NodeInfo:
    """A node with its remaining resources and task counts. Ties go to the higher `rank`."""

    node: Node
    rank: int
    cpus: int
    memory: int
    generic: dict[str, int]
    ready: bool
    active_tasks: int = 0
    """Number of active tasks."""
    active_by_service: dict[str, int] = field(default_factory=dict)
    """Number of active tasks by service ID."""
    ports: set[HostPort] = field(default_factory=set)
    used_names: set[tuple[str, str]] = field(default_factory=set)
    """(kind, name) of the generic resources in use."""

    def add_task(self, task: Task, required: Requirements) -> None:
        """Account for an assigned, non-terminal task. It counts as active until it is asked to shut down, and
        holds its reservations and ports until it terminates.
        """
        self.cpus -= required.cpus
        self.memory -= required.memory
        for kind, value in required.generic:
            self.generic[kind] = self.generic.get(kind, 0) - value
        if required.ports:
            self.ports.update(required.ports)
        if required.generic:
            self.used_names.update((item.kind, name) for item in task.generic for name in item.names)
        if task.desired <= TaskState.COMPLETE:
            self.active_tasks += 1
            self.active_by_service[task.service_id] = self.active_by_service.get(task.service_id, 0) + 1

    def remove_task(self, task: Task, required: Requirements) -> None:
        """Undo `add_task`, except for ports and named resources, which are not reference-counted."""
        self.cpus += required.cpus
        self.memory += required.memory
        for kind, value in required.generic:
            self.generic[kind] += value
        if task.desired <= TaskState.COMPLETE:
            self.active_tasks -= 1
            self.active_by_service[task.service_id] -= 1
            if not self.active_by_service[task.service_id]:
                del self.active_by_service[task.service_id]

    def claim_generic(self, required: Requirements) -> tuple[Resource, ...]:
        """Choose generic resources for a task that fits: the first free names, or a number of units."""
        counts = dict(required.generic)
        claimed = list[Resource]()
        for item in self.node.description.generic:
            if count := counts.get(item.kind, 0):
                free = [name for name in item.names if (item.kind, name) not in self.used_names]
                requested = [name for name in free if (item.kind, name) in required.named]
                free = [*requested, *(name for name in free if name not in requested)]
                claimed.append(Resource(item.kind, 0 if item.names else count, tuple(free[:count])))
        return tuple(claimed)


def build_node_info(node: Node, rank: int, tasks: list[Task]) -> NodeInfo:
    """Build a NodeInfo that accounts for `tasks`."""
    description = node.description
    generic: dict[str, int] = {}
    for item in description.generic:
        generic[item.kind] = generic.get(item.kind, 0) + (len(item.names) or item.value)
    info = NodeInfo(node, rank, description.nano_cpus, description.memory_bytes, generic, is_ready(node))
    for task in tasks:
        if holds_resources(task.status.state):
            info.add_task(task, task_requirements(task))
    return info


def is_ready(node: Node) -> bool:
    """Return whether the node accepts new tasks: ready (not suspect), active and reporting no problem."""
    ready = node.status.state == NodeState.READY and not node.description.problem
    return ready and availability(node) == Availability.ACTIVE


# ---- filters


def _ready_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return info.ready


def _resource_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    # Free resources can be negative after a node shrinks; a task without reservations still fits.
    return (
        (not required.cpus or required.cpus <= info.cpus)
        and (not required.memory or required.memory <= info.memory)
        and (
            not required.generic
            or all(value <= info.generic.get(kind, 0) for kind, value in required.generic)
        )
        and (not required.named or not missing_named_resources(required, info))
    )


def missing_named_resources(required: Requirements, info: NodeInfo) -> list[tuple[str, str]]:
    """Return the generic resources requested by name that are not free on the node."""
    free = {
        (item.kind, name) for item in info.node.description.generic for name in item.names
    } - info.used_names
    return [item for item in required.named if item not in free]


def _plugin_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not missing_plugins(required, info.node.description)


def missing_plugins(required: Requirements, description: NodeDescription) -> list[tuple[str, str]]:
    """Return (type, name) of the missing plugins."""
    if not required.volume_drivers and not required.log_driver:
        return []
    installed = _installed(description, "volume")
    missing = [
        ("Volume", name) for name in required.volume_drivers if name.removesuffix(":latest") not in installed
    ]
    if lacks_log_driver(description, required.log_driver):
        missing.append(("Log", required.log_driver))
    return missing


def lacks_log_driver(description: NodeDescription, name: str) -> bool:
    """Return whether a node cannot use this log driver. It is not checked if the Engine lists none."""
    installed = _installed(description, "log")
    return bool(installed) and name not in ("", "none") and name.removesuffix(":latest") not in installed


def _installed(description: NodeDescription, plugin_type: str) -> set[str]:
    return {name.removesuffix(":latest") for kind, name in description.plugins if kind.lower() == plugin_type}


def _encryption_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.encrypted or "encryption" in info.node.description.features


def _engine_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.engine or not engine_versions.is_older(
        info.node.description.engine_version, required.engine
    )


def _constraint_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return constraints.node_matches(required.constraints, info.node)


def _platform_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return supports_platform(required.platforms, info.node.description)


def supports_platform(platforms: tuple[Platform, ...], description: NodeDescription) -> bool:
    """Return whether the node matches one of `platforms`. An empty tuple matches any node."""
    return not platforms or any(
        _has_architecture(description, architecture(platform.architecture))
        and (not platform.os or platform.os.lower() == description.os.lower())
        for platform in platforms
    )


def _has_architecture(description: NodeDescription, wanted: str) -> bool:
    """Return whether the node can run an image for the `wanted` architecture.

    As in Swarm, 64-bit nodes get images for 32-bit ARM, but none for 32-bit x86.
    """
    own = architecture(description.architecture)
    return wanted in ("", own) or (wanted, own) == ("arm", "arm64")


def _has_devices(required: Requirements, info: NodeInfo) -> bool:
    return required.devices == NOTHING or not any(
        devices.refusals(required.devices, info.node.description.devices)
    )


def _host_port_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.ports or info.ports.isdisjoint(required.ports)


def _max_replicas_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.max_replicas or info.active_by_service.get(service_id, 0) < required.max_replicas


FilterFunc = Callable[[Requirements, NodeInfo, str], bool]


@dataclass(frozen=True, slots=True)
class Filter:
    """A scheduler filter. `singular` and `plural` are SwarmKit's failure messages."""

    name: str
    check: FilterFunc
    singular: str
    plural: str

    def explain(self, nodes: int) -> str:
        """Return the failure message for a number of nodes."""
        return self.singular if nodes == 1 else self.plural.format(nodes)


def _device_filter(kind: devices.Kind, problem: str, hint: str = "") -> Filter:
    """Return the filter for one kind of refusal, so that a pending task's error names the cause."""

    def check(required: Requirements, info: NodeInfo, service_id: str) -> bool:
        return required.devices == NOTHING or all(
            refusal.kind != kind
            for refusal in devices.refusals(required.devices, info.node.description.devices)
        )

    return Filter(kind, check, f"{problem} on 1 node{hint}", f"{problem} on {{}} nodes{hint}")


FILTERS = (
    Filter(
        "ready", _ready_filter, "1 node not available for new tasks", "{} nodes not available for new tasks"
    ),
    Filter(
        "resources",
        _resource_filter,
        status_text.INSUFFICIENT_RESOURCES + " on 1 node",
        status_text.INSUFFICIENT_RESOURCES + " on {} nodes",
    ),
    Filter("plugins", _plugin_filter, "missing plugin on 1 node", "missing plugin on {} nodes"),
    Filter(
        "encryption",
        _encryption_filter,
        "no IPsec for encrypted networks on 1 node",
        "no IPsec for encrypted networks on {} nodes",
    ),
    Filter(
        "constraints",
        _constraint_filter,
        status_text.CONSTRAINTS_NOT_SATISFIED + " on 1 node",
        status_text.CONSTRAINTS_NOT_SATISFIED + " on {} nodes",
    ),
    Filter(
        "platforms", _platform_filter, "unsupported platform on 1 node", "unsupported platform on {} nodes"
    ),
    Filter(
        "engine",
        _engine_filter,
        "Docker Engine too old for the mounts on 1 node",
        "Docker Engine too old for the mounts on {} nodes",
    ),
    _device_filter(
        "privileged", "privileged access not allowed", ": needs the daemon flag --allow-privileged"
    ),
    _device_filter("device-policy", "device not allowed", ": needs the daemon flag --allow-device"),
    _device_filter("cdi", "no CDI support in the Engine"),
    _device_filter("device-missing", "missing device"),
    Filter(
        "host-ports",
        _host_port_filter,
        status_text.HOST_PORT_IN_USE + " on 1 node",
        status_text.HOST_PORT_IN_USE + " on {} nodes",
    ),
    Filter(
        "max-replicas",
        _max_replicas_filter,
        status_text.MAX_REPLICAS_EXCEEDED,
        status_text.MAX_REPLICAS_EXCEEDED,
    ),
)
"""SwarmKit's order, plus `encryption`, `engine` and the device filters. A node is counted under the first
filter that it fails.
"""


def passes_static_filters(required: Requirements, info: NodeInfo) -> bool:
    """Return whether the node passes the filters that do not depend on its readiness or other tasks."""
    return (
        _plugin_filter(required, info, "")
        and _encryption_filter(required, info, "")
        and _constraint_filter(required, info, "")
        and _platform_filter(required, info, "")
        and _engine_filter(required, info, "")
        and _has_devices(required, info)
    )


def is_filter_equivalent(old: Node, new: Node) -> bool:
    """Return whether two versions of a node differ only in ways that affect the `ready` filter."""
    return (
        old.description == new.description
        and old.spec == new.spec
        and old.role is new.role
        and old.status.address == new.status.address
    )


def has_capacity(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    """Return whether the node currently has capacity for one more such task."""
    return (
        _resource_filter(required, info, service_id)
        and _host_port_filter(required, info, service_id)
        and _max_replicas_filter(required, info, service_id)
    )


def first_failing_filter(required: Requirements, info: NodeInfo, service_id: str) -> Filter | None:
    """Return the first filter that the node fails, or None if the task fits."""
    for item in FILTERS:
        if not item.check(required, info, service_id):
            return item
    return None


def explain_failures(counts: list[int]) -> str:
    """Join the filters' messages, most frequent first. `counts` is the number of nodes that each rejected."""
    failing = sorted(
        (index for index in range(len(FILTERS)) if counts[index]), key=lambda item: -counts[item]
    )
    return "; ".join(FILTERS[index].explain(counts[index]) for index in failing)


def rejection_reason(required: Requirements, info: NodeInfo, service_id: str) -> str:
    """Return why the node cannot run the task, or "" if it can."""
    failing = first_failing_filter(required, info, service_id)
    return failing.explain(1) if failing is not None else ""

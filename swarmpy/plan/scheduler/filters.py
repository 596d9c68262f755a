"""Filters: what a task needs of a node, and whether a node has it.

The filters, their order and their sentences are SwarmKit's, because users read the sentences on pending
tasks. What belongs here: one node against one task. What does not: choosing among fitting nodes
(ranking.py), the long explanation (plan/explain.py).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import lru_cache

import msgspec

from swarmpy.model.lifecycle import Availability, NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, NodeDescription, Resource, Task
from swarmpy.model.specs import GenericResource, Platform, TaskTemplate, endpoint_view, template_view
from swarmpy.plan import features
from swarmpy.plan.allocator.attachments import NetworkSummary, task_network_ids
from swarmpy.plan.nodes import availability
from swarmpy.plan.scheduler import constraints

HostPort = tuple[str, int]
"""(protocol, published port) of a port published in host mode."""

_ARCHITECTURE_ALIASES = {"x86_64": "amd64", "aarch64": "arm64"}


class Requirements(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
    """What a task asks of its node. CPU in nano-CPUs, memory in bytes; limits do not count."""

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
    """Whether it is in an encrypted network."""
    spread: tuple[str, ...]
    feature_level: int = 0
    named: tuple[tuple[str, str], ...] = ()
    """(kind, name) of the generic resources that it asks for by name; `generic` counts them too."""

    @property
    def static_key(self) -> tuple[object, ...]:
        """What does not depend on the node's other tasks: equal keys, equal candidates."""
        return (
            self.constraints,
            self.platforms,
            self.volume_drivers,
            self.log_driver,
            self.encrypted,
            self.feature_level,
        )


@lru_cache(maxsize=20_000)
def spec_requirements(
    template: str, endpoint: str, *, encrypted: bool = False, feature_level: int = 0
) -> Requirements:
    """What a task of that template and endpoint (JSON texts) needs; whether it is in an encrypted network,
    and the feature level that its mode and networks need, are not in them."""
    view = template_view(template)
    reserved = view.resources.reservations
    log = view.log_driver.name if view.log_driver else ""
    return Requirements(
        cpus=reserved.nano_cpus, memory=reserved.memory_bytes, generic=_sum_generic(reserved.generic_resources),
        ports=tuple(
            (port.protocol or "tcp", port.published_port) for port in endpoint_view(endpoint).ports
            if port.publish_mode == "host" and port.published_port
        ),
        max_replicas=view.placement.max_replicas, constraints=view.placement.constraints,
        platforms=view.placement.platforms, volume_drivers=_volume_drivers(view),
        log_driver="" if log == "none" else log, encrypted=encrypted,
        feature_level=max([feature_level, *(item.level for item in features.used_by_template(view))]),
        named=tuple(
            (named.kind, named.value) for resource in reserved.generic_resources if (named := resource.named_resource_spec)
        ),
        spread=tuple(
            preference.spread.spread_descriptor for preference in view.placement.preferences
            if preference.spread and _is_label(preference.spread.spread_descriptor)
        ),
    )  # fmt: skip


def task_requirements(task: Task) -> Requirements:
    """What the task takes up where it is."""
    return spec_requirements(task.template, task.endpoint)


def placement_requirements(
    networks: NetworkSummary, template: str, endpoint: str, job: str = ""
) -> Requirements:
    """What a task of that template and endpoint needs of a node, where these networks exist."""
    attached = task_network_ids(template, endpoint, networks.ingress)
    level = max(
        features.JOBS.level if job else 0,
        0 if networks.node_local.isdisjoint(attached) else features.NODE_NETWORKS.level,
    )
    return spec_requirements(
        template, endpoint, encrypted=not networks.encrypted.isdisjoint(attached), feature_level=level
    )


def _sum_generic(reserved: tuple[GenericResource, ...]) -> tuple[tuple[str, int], ...]:
    totals: dict[str, int] = {}
    for item in reserved:
        if item.discrete_resource_spec:
            kind, value = item.discrete_resource_spec.kind, item.discrete_resource_spec.value
        elif item.named_resource_spec:
            kind, value = item.named_resource_spec.kind, 1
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
    """A node as placement fills it: what is left of it and what it holds. Of equals the one with the higher
    `rank` comes first."""

    node: Node
    rank: int
    cpus: int
    memory: int
    generic: dict[str, int]
    ready: bool
    active_tasks: int = 0
    """Active tasks on it."""
    active_by_service: dict[str, int] = field(default_factory=dict)
    """Active tasks on it by service."""
    ports: set[HostPort] = field(default_factory=set)
    used_names: set[tuple[str, str]] = field(default_factory=set)
    """(kind, name) of the generic resources that its tasks have."""

    def add_task(self, task: Task, required: Requirements) -> None:
        """Account for a task that the node holds (assigned, not ended); it counts as active while it is
        wanted, and keeps its reservations and ports until it has ended."""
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
        """Undo `hold`, but for ports and names: which of them others hold too is not kept."""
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
        """What a task that fits gets of the generic resources: the first free names, or a number of units."""
        counts, claimed = dict(required.generic), list[Resource]()
        for item in self.node.description.generic:
            if count := counts.get(item.kind, 0):
                free = [name for name in item.names if (item.kind, name) not in self.used_names]
                requested = [name for name in free if (item.kind, name) in required.named]
                free = [*requested, *(name for name in free if name not in requested)]
                claimed.append(Resource(item.kind, 0 if item.names else count, tuple(free[:count])))
        return tuple(claimed)


def build_node_info(node: Node, rank: int, tasks: list[Task]) -> NodeInfo:
    """The node with the tasks that it holds."""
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
    """Whether new tasks may be placed on the node: ready (a suspect one is not), active, in no trouble."""
    ready = node.status.state == NodeState.READY and not node.description.problem
    return ready and availability(node) == Availability.ACTIVE


# ---- the filters, one node against one task


def _ready_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return info.ready


def _resource_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    # A node that was shrunk may have less than nothing left: that is no matter for who asks for nothing.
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
    """The generic resources that the task asks for by name and the node does not have free."""
    free = {
        (item.kind, name) for item in info.node.description.generic for name in item.names
    } - info.used_names
    return [item for item in required.named if item not in free]


def _version_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.feature_level or features.node_level(info.node.description) >= required.feature_level


def _plugin_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not missing_plugins(required, info.node.description)


def missing_plugins(required: Requirements, description: NodeDescription) -> list[tuple[str, str]]:
    """(type, name) of the drivers that the node lacks. Engines that list no log drivers are not asked."""
    if not required.volume_drivers and not required.log_driver:
        return []
    installed = {(kind.lower(), name.removesuffix(":latest")) for kind, name in description.plugins}
    drivers = [("Volume", name) for name in required.volume_drivers]
    if required.log_driver and any(kind == "log" for kind, _ in installed):
        drivers.append(("Log", required.log_driver))
    return [
        (kind, name)
        for kind, name in drivers
        if (kind.lower(), name.removesuffix(":latest")) not in installed
    ]


def _encryption_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.encrypted or "encryption" in info.node.description.features


def _constraint_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return constraints.node_matches(required.constraints, info.node)


def _platform_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return supports_platform(required.platforms, info.node.description)


def supports_platform(platforms: tuple[Platform, ...], description: NodeDescription) -> bool:
    """Whether the node is one of the platforms (none given: any)."""
    return not platforms or any(
        (
            not platform.architecture
            or _normalize_architecture(platform.architecture)
            == _normalize_architecture(description.architecture)
        )
        and (not platform.os or platform.os.lower() == description.os.lower())
        for platform in platforms
    )


def _normalize_architecture(name: str) -> str:
    return _ARCHITECTURE_ALIASES.get(name.lower(), name.lower())


def _host_port_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.ports or info.ports.isdisjoint(required.ports)


def _max_replicas_filter(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    return not required.max_replicas or info.active_by_service.get(service_id, 0) < required.max_replicas


FilterFunc = Callable[[Requirements, NodeInfo, str], bool]


@dataclass(frozen=True, slots=True)
class Filter:
    """A reason for which a node cannot take a task. `one` and `many` are SwarmKit's sentences."""

    name: str
    check: FilterFunc
    singular: str
    plural: str

    def explain(self, nodes: int) -> str:
        """The reason, for so many nodes."""
        return self.singular if nodes == 1 else self.plural.format(nodes)


FILTERS = (
    Filter("ready", _ready_filter, "1 node not available for new tasks", "{} nodes not available for new tasks"),
    Filter("resources", _resource_filter, "insufficient resources on 1 node", "insufficient resources on {} nodes"),
    Filter("plugins", _plugin_filter, "missing plugin on 1 node", "missing plugin on {} nodes"),
    Filter("encryption", _encryption_filter, "no IPsec for encrypted networks on 1 node",
           "no IPsec for encrypted networks on {} nodes"),
    Filter("version", _version_filter, "swarmpy too old on 1 node", "swarmpy too old on {} nodes"),
    Filter("constraints", _constraint_filter, "scheduling constraints not satisfied on 1 node",
           "scheduling constraints not satisfied on {} nodes"),
    Filter("platforms", _platform_filter, "unsupported platform on 1 node", "unsupported platform on {} nodes"),
    Filter("host-ports", _host_port_filter, "host-mode port already in use on 1 node",
           "host-mode port already in use on {} nodes"),
    Filter("max-replicas", _max_replicas_filter, "max replicas per node limit exceed",
           "max replicas per node limit exceed"),
)  # fmt: skip
"""In SwarmKit's order, plus `encryption` and `version`: a node counts for the first filter that it fails."""


def passes_static_filters(required: Requirements, info: NodeInfo) -> bool:
    """Whether the node may take such a task whenever it is ready, whatever else it holds."""
    return (_plugin_filter(required, info, "") and _encryption_filter(required, info, "") and _version_filter(required, info, "")
            and _constraint_filter(required, info, "") and _platform_filter(required, info, ""))  # fmt: skip


def is_filter_equivalent(old: Node, new: Node) -> bool:
    """Whether only how the node is doing differs: all filters but `ready` judge both alike."""
    return (
        old.description == new.description and old.spec == new.spec and old.role is new.role
        and old.status.address == new.status.address
    )  # fmt: skip


def has_capacity(required: Requirements, info: NodeInfo, service_id: str) -> bool:
    """Whether the node has room for one more such task now."""
    return (_resource_filter(required, info, service_id) and _host_port_filter(required, info, service_id)
            and _max_replicas_filter(required, info, service_id))  # fmt: skip


def first_failing_filter(required: Requirements, info: NodeInfo, service_id: str) -> Filter | None:
    """The first filter that the node fails; None where the task fits."""
    for item in FILTERS:
        if not item.check(required, info, service_id):
            return item
    return None


def explain_failures(counts: list[int]) -> str:
    """Why none of the nodes fits, of how many fail each filter first: the filters' sentences, most frequent
    first ("" without nodes)."""
    failing = sorted(
        (index for index in range(len(FILTERS)) if counts[index]), key=lambda item: -counts[item]
    )
    return "; ".join(FILTERS[index].explain(counts[index]) for index in failing)


def rejection_reason(required: Requirements, info: NodeInfo, service_id: str) -> str:
    """Why the one node cannot take the task ("" if it can)."""
    failing = first_failing_filter(required, info, service_id)
    return failing.explain(1) if failing is not None else ""

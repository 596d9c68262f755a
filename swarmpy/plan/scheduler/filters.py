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

from swarmpy.model.lifecycle import Availability, NodeState, TaskState, is_held
from swarmpy.model.objects import Description, Node, Resource, Task
from swarmpy.model.specs import GenericResource, Platform, TaskTemplate, endpoint_view, template_view
from swarmpy.plan import features
from swarmpy.plan.allocator.attachments import Networks, targets
from swarmpy.plan.nodes import availability
from swarmpy.plan.scheduler import constraints

HostPort = tuple[str, int]
"""(protocol, published port) of a port published in host mode."""

_SAME_ARCHITECTURE = {"x86_64": "amd64", "aarch64": "arm64"}


class Needs(msgspec.Struct, frozen=True, gc=False, cache_hash=True):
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
    def static(self) -> tuple[object, ...]:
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
def needs(template: str, endpoint: str, *, encrypted: bool = False, feature_level: int = 0) -> Needs:
    """What a task of that template and endpoint (JSON texts) needs; whether it is in an encrypted network,
    and the feature level that its mode and networks need, are not in them."""
    view = template_view(template)
    asked = view.resources.reservations
    log = view.log_driver.name if view.log_driver else ""
    return Needs(
        cpus=asked.nano_cpus, memory=asked.memory_bytes, generic=_generic(asked.generic_resources),
        ports=tuple(
            (port.protocol or "tcp", port.published_port) for port in endpoint_view(endpoint).ports
            if port.publish_mode == "host" and port.published_port
        ),
        max_replicas=view.placement.max_replicas, constraints=view.placement.constraints,
        platforms=view.placement.platforms, volume_drivers=_volume_drivers(view),
        log_driver="" if log == "none" else log, encrypted=encrypted,
        feature_level=max([feature_level, *(one.level for one in features.of_template(view))]),
        named=tuple(
            (named.kind, named.value) for one in asked.generic_resources if (named := one.named_resource_spec)
        ),
        spread=tuple(
            one.spread.spread_descriptor for one in view.placement.preferences
            if one.spread and _is_label(one.spread.spread_descriptor)
        ),
    )  # fmt: skip


def needs_of(task: Task) -> Needs:
    """What the task takes up where it is."""
    return needs(task.template, task.endpoint)


def needs_among(networks: Networks, template: str, endpoint: str, job: str = "") -> Needs:
    """What a task of that template and endpoint needs of a node, where these networks exist."""
    attached = targets(template, endpoint, networks.ingress)
    level = max(
        features.JOBS.level if job else 0,
        0 if networks.node_local.isdisjoint(attached) else features.NODE_NETWORKS.level,
    )
    return needs(
        template, endpoint, encrypted=not networks.encrypted.isdisjoint(attached), feature_level=level
    )


def _generic(asked: tuple[GenericResource, ...]) -> tuple[tuple[str, int], ...]:
    totals: dict[str, int] = {}
    for one in asked:
        if one.discrete_resource_spec:
            kind, value = one.discrete_resource_spec.kind, one.discrete_resource_spec.value
        elif one.named_resource_spec:
            kind, value = one.named_resource_spec.kind, 1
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
        for prefix in (constraints.NODE_LABELS, constraints.ENGINE_LABELS)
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
    total: int = 0
    """Active tasks on it."""
    services: dict[str, int] = field(default_factory=dict)
    """Active tasks on it by service."""
    ports: set[HostPort] = field(default_factory=set)
    names: set[tuple[str, str]] = field(default_factory=set)
    """(kind, name) of the generic resources that its tasks have."""

    def hold(self, task: Task, need: Needs) -> None:
        """Account for a task that the node holds (assigned, not ended); it counts as active while it is
        wanted, and keeps its reservations and ports until it has ended."""
        self.cpus -= need.cpus
        self.memory -= need.memory
        for kind, value in need.generic:
            self.generic[kind] = self.generic.get(kind, 0) - value
        if need.ports:
            self.ports.update(need.ports)
        if need.generic:
            self.names.update((one.kind, name) for one in task.generic for name in one.names)
        if task.desired <= TaskState.COMPLETE:
            self.total += 1
            self.services[task.service_id] = self.services.get(task.service_id, 0) + 1

    def release(self, task: Task, need: Needs) -> None:
        """Undo `hold`, but for ports and names: which of them others hold too is not kept."""
        self.cpus += need.cpus
        self.memory += need.memory
        for kind, value in need.generic:
            self.generic[kind] += value
        if task.desired <= TaskState.COMPLETE:
            self.total -= 1
            self.services[task.service_id] -= 1
            if not self.services[task.service_id]:
                del self.services[task.service_id]

    def grant(self, need: Needs) -> tuple[Resource, ...]:
        """What a task that fits gets of the generic resources: the first free names, or a number of units."""
        wanted, found = dict(need.generic), list[Resource]()
        for one in self.node.description.generic:
            if count := wanted.get(one.kind, 0):
                free = [name for name in one.names if (one.kind, name) not in self.names]
                asked = [name for name in free if (one.kind, name) in need.named]
                free = [*asked, *(name for name in free if name not in asked)]
                found.append(Resource(one.kind, 0 if one.names else count, tuple(free[:count])))
        return tuple(found)


def info_of(node: Node, rank: int, tasks: list[Task]) -> NodeInfo:
    """The node with the tasks that it holds."""
    about = node.description
    generic: dict[str, int] = {}
    for one in about.generic:
        generic[one.kind] = generic.get(one.kind, 0) + (len(one.names) or one.value)
    info = NodeInfo(node, rank, about.nano_cpus, about.memory_bytes, generic, is_ready(node))
    for task in tasks:
        if is_held(task.status.state):
            info.hold(task, needs_of(task))
    return info


def is_ready(node: Node) -> bool:
    """Whether new tasks may be placed on the node: ready (a suspect one is not), active, in no trouble."""
    ready = node.status.state == NodeState.READY and not node.description.trouble
    return ready and availability(node) == Availability.ACTIVE


# ---- the filters, one node against one task


def _ready(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return info.ready


def _resources(need: Needs, info: NodeInfo, service_id: str) -> bool:
    # A node that was shrunk may have less than nothing left: that is no matter for who asks for nothing.
    return (
        (not need.cpus or need.cpus <= info.cpus)
        and (not need.memory or need.memory <= info.memory)
        and (not need.generic or all(value <= info.generic.get(kind, 0) for kind, value in need.generic))
        and (not need.named or not missing_names(need, info))
    )


def missing_names(need: Needs, info: NodeInfo) -> list[tuple[str, str]]:
    """The generic resources that the task asks for by name and the node does not have free."""
    free = {(one.kind, name) for one in info.node.description.generic for name in one.names} - info.names
    return [one for one in need.named if one not in free]


def _version(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return not need.feature_level or features.level_of(info.node.description) >= need.feature_level


def _plugins(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return not missing_plugins(need, info.node.description)


def missing_plugins(need: Needs, about: Description) -> list[tuple[str, str]]:
    """(type, name) of the drivers that the node lacks. Engines that list no log drivers are not asked."""
    if not need.volume_drivers and not need.log_driver:
        return []
    have = {(kind.lower(), name.removesuffix(":latest")) for kind, name in about.plugins}
    wanted = [("Volume", name) for name in need.volume_drivers]
    if need.log_driver and any(kind == "log" for kind, _ in have):
        wanted.append(("Log", need.log_driver))
    return [(kind, name) for kind, name in wanted if (kind.lower(), name.removesuffix(":latest")) not in have]


def _encryption(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return not need.encrypted or "encryption" in info.node.description.features


def _constraints(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return constraints.satisfied(need.constraints, info.node)


def _platforms(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return supports(need.platforms, info.node.description)


def supports(platforms: tuple[Platform, ...], about: Description) -> bool:
    """Whether the node is one of the platforms (none given: any)."""
    return not platforms or any(
        (not one.architecture or _architecture(one.architecture) == _architecture(about.architecture))
        and (not one.os or one.os.lower() == about.os.lower())
        for one in platforms
    )


def _architecture(word: str) -> str:
    return _SAME_ARCHITECTURE.get(word.lower(), word.lower())


def _host_ports(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return not need.ports or info.ports.isdisjoint(need.ports)


def _max_replicas(need: Needs, info: NodeInfo, service_id: str) -> bool:
    return not need.max_replicas or info.services.get(service_id, 0) < need.max_replicas


Check = Callable[[Needs, NodeInfo, str], bool]


@dataclass(frozen=True, slots=True)
class Filter:
    """A reason for which a node cannot take a task. `one` and `many` are SwarmKit's sentences."""

    name: str
    check: Check
    one: str
    many: str

    def sentence(self, nodes: int) -> str:
        """The reason, for so many nodes."""
        return self.one if nodes == 1 else self.many.format(nodes)


FILTERS = (
    Filter("ready", _ready, "1 node not available for new tasks", "{} nodes not available for new tasks"),
    Filter("resources", _resources, "insufficient resources on 1 node", "insufficient resources on {} nodes"),
    Filter("plugins", _plugins, "missing plugin on 1 node", "missing plugin on {} nodes"),
    Filter("encryption", _encryption, "no IPsec for encrypted networks on 1 node",
           "no IPsec for encrypted networks on {} nodes"),
    Filter("version", _version, "swarmpy too old on 1 node", "swarmpy too old on {} nodes"),
    Filter("constraints", _constraints, "scheduling constraints not satisfied on 1 node",
           "scheduling constraints not satisfied on {} nodes"),
    Filter("platforms", _platforms, "unsupported platform on 1 node", "unsupported platform on {} nodes"),
    Filter("host-ports", _host_ports, "host-mode port already in use on 1 node",
           "host-mode port already in use on {} nodes"),
    Filter("max-replicas", _max_replicas, "max replicas per node limit exceed",
           "max replicas per node limit exceed"),
)  # fmt: skip
"""In SwarmKit's order, plus `encryption` and `version`: a node counts for the first filter that it fails."""


def static_fit(need: Needs, info: NodeInfo) -> bool:
    """Whether the node may take such a task whenever it is ready, whatever else it holds."""
    return (_plugins(need, info, "") and _encryption(need, info, "") and _version(need, info, "")
            and _constraints(need, info, "") and _platforms(need, info, ""))  # fmt: skip


def same_to_filters(old: Node, new: Node) -> bool:
    """Whether only how the node is doing differs: all filters but `ready` judge both alike."""
    return (
        old.description == new.description and old.spec == new.spec and old.role is new.role
        and old.status.address == new.status.address
    )  # fmt: skip


def room_for(need: Needs, info: NodeInfo, service_id: str) -> bool:
    """Whether the node has room for one more such task now."""
    return (_resources(need, info, service_id) and _host_ports(need, info, service_id)
            and _max_replicas(need, info, service_id))  # fmt: skip


def first_failing(need: Needs, info: NodeInfo, service_id: str) -> Filter | None:
    """The first filter that the node fails; None where the task fits."""
    for one in FILTERS:
        if not one.check(need, info, service_id):
            return one
    return None


def sentence(counts: list[int]) -> str:
    """Why none of the nodes fits, of how many fail each filter first: the filters' sentences, most frequent
    first ("" without nodes)."""
    found = sorted((place for place in range(len(FILTERS)) if counts[place]), key=lambda one: -counts[one])
    return "; ".join(FILTERS[place].sentence(counts[place]) for place in found)


def why_not(need: Needs, info: NodeInfo, service_id: str) -> str:
    """Why the one node cannot take the task ("" if it can)."""
    failing = first_failing(need, info, service_id)
    return failing.sentence(1) if failing is not None else ""

"""Detailed explanations of why a task does or does not fit each node, with suggested remedies.

The scheduler stops at the first failing filter; this module reports all of them.
"""

from dataclasses import dataclass, replace

from swarmpy.model.lifecycle import Availability, NodeState, Role, holds_resources
from swarmpy.model.objects import Node, Task
from swarmpy.plan import constraints, devices
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.constraints import NODE_LABEL_PREFIX, Constraint
from swarmpy.plan.nodes.status import availability, tunnel_problem
from swarmpy.plan.scheduler.filters import (
    NodeInfo,
    Requirements,
    build_node_info,
    missing_named_resources,
    missing_plugins,
    placement_requirements,
    supports_platform,
    task_requirements,
)
from swarmpy.state.cluster_state import ClusterState

_UNITS = ((1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB"))


@dataclass(frozen=True, slots=True)
class Obstacle:
    """A reason why a node cannot run a task, with a remedy and its cost (1: change a flag; 10: add a
    node).
    """

    text: str
    remedy: str
    cost: int


@dataclass(frozen=True, slots=True)
class NodeVerdict:
    """Whether a task fits a node and, if not, all reasons and the change that would make it fit."""

    node_id: str
    node: str
    fits: bool
    reasons: tuple[str, ...] = ()
    change: str = ""
    cost: int = 0


def evaluate_nodes(state: ClusterState, task: Task) -> list[NodeVerdict]:
    """Evaluate every node for the task, sorted by hostname. A preassigned task is checked on its node
    only.
    """
    nodes = [node for node in state.nodes if not task.node_id or node.id == task.node_id]
    required = placement_requirements(summarize_networks(state), task.template, task.endpoint)
    results = [
        evaluate_node(
            state,
            required,
            build_node_info(node, 0, [item for item in state.tasks_on(node.id) if item.id != task.id]),
            task.service_id,
        )
        for node in nodes
    ]
    noted = map(_with_last_resort_note, nodes, results, strict=False)
    return sorted(noted, key=lambda item: (item.node, item.node_id))


def last_resort_note(node: Node) -> str:
    """Return why the scheduler avoids the node although tasks fit on it, or ""."""
    disk = node.description.disk
    cause = disk.text if disk and disk.is_full else ""
    if problem := tunnel_problem(node):
        cause = f"has no working tunnel ({problem})"
    return cause and f"{cause}, so it gets only tasks that cannot run elsewhere"


def _with_last_resort_note(node: Node, verdict: NodeVerdict) -> NodeVerdict:
    note = last_resort_note(node)
    return replace(verdict, reasons=(*verdict.reasons, note)) if note else verdict


def cheapest_remedy(results: list[NodeVerdict]) -> str:
    """Return the cheapest change that would make a node fit, or "" if one already fits."""
    if any(result.fits for result in results):
        return ""
    best = min(results, key=lambda item: (item.cost, len(item.reasons), item.node), default=None)
    return best.change if best else "add a node to the cluster"


def evaluate_node(
    state: ClusterState, required: Requirements, info: NodeInfo, service_id: str
) -> NodeVerdict:
    """Evaluate one node against a task's requirements."""
    obstacles = [
        *_check_state(info.node),
        *_check_resources(required, info),
        *_check_plugins(required, info),
        *_check_encryption(required, info.node),
        *_check_constraints(required, info),
        *_check_platform(required, info),
        *_check_devices(required, info.node),
        *_check_ports(state, required, info),
        *_check_max_replicas(required, info, service_id),
    ]
    node = info.node
    remedies = {
        obstacle.remedy: obstacle.cost for obstacle in obstacles
    }  # one remedy can clear several obstacles
    return NodeVerdict(
        node.id,
        node.hostname,
        not obstacles,
        tuple(obstacle.text for obstacle in obstacles),
        " and ".join(remedies),
        sum(remedies.values()),
    )


def _check_state(node: Node) -> list[Obstacle]:
    name = node.hostname
    state = node.status.state
    obstacles: list[Obstacle] = []
    if state == NodeState.DOWN:
        note = f" ({node.status.message})" if node.status.message else ""
        obstacles.append(Obstacle(f"is down{note}", f"bring node {name} back up", 10))
    elif state != NodeState.READY:
        label = "suspect (connection lost)" if state == NodeState.DISCONNECTED else "not connected yet"
        obstacles.append(Obstacle(f"is {label}", f"wait for node {name} to connect", 6))
    if node.description.problem:
        obstacles.append(Obstacle(f"reports a problem: {node.description.problem}", f"repair node {name}", 8))
    node_availability = availability(node)
    if node_availability != Availability.ACTIVE:
        label = "paused" if node_availability == Availability.PAUSE else "drained"
        obstacles.append(Obstacle(f"is {label}", f"set node {name} to active", 1))
    return obstacles


def _check_resources(required: Requirements, info: NodeInfo) -> list[Obstacle]:
    description = info.node.description
    obstacles = []
    if required.cpus > max(info.cpus, 0):
        obstacles.append(
            _shortage(
                "CPU",
                format_cpus(required.cpus),
                format_cpus(max(info.cpus, 0)),
                format_cpus(description.nano_cpus),
                "reserve-cpu",
                info,
                info.cpus > 0,
            )
        )
    if required.memory > max(info.memory, 0):
        obstacles.append(
            _shortage(
                "memory",
                format_bytes(required.memory),
                format_bytes(max(info.memory, 0)),
                format_bytes(description.memory_bytes),
                "reserve-memory",
                info,
                info.memory > 0,
            )
        )
    for kind, value in required.generic:
        free = max(0, info.generic.get(kind, 0))
        if value > free:
            total = sum(len(item.names) or item.value for item in description.generic if item.kind == kind)
            shortage = _shortage(kind, str(value), str(free), str(total), "generic-resource", info, free > 0)
            if not free and total < value:  # stopping other tasks would not help
                remedy = (
                    f"add {value} {kind} to node-generic-resources of the Engine on node {info.node.hostname}"
                )
                shortage = Obstacle(shortage.text, remedy, 10)
            obstacles.append(shortage)
    obstacles += (
        Obstacle(
            f"has no free {kind} named {name}", f"free or add {kind}={name} on node {info.node.hostname}", 6
        )
        for kind, name in missing_named_resources(required, info)
    )
    return obstacles


def _shortage(
    resource: str, requested: str, free: str, total: str, flag: str, info: NodeInfo, any_free: bool
) -> Obstacle:
    text = f"needs {requested} {resource}, has {free} of {total} free"
    if any_free:
        return Obstacle(text, f"lower {flag} to {free}", 2)
    return Obstacle(text, f"free {requested} {resource} on node {info.node.hostname}", 5)


def _check_plugins(required: Requirements, info: NodeInfo) -> list[Obstacle]:
    return [
        Obstacle(
            f"lacks the {kind.lower()} plugin {name}",
            f"install the {kind.lower()} plugin {name} on node {info.node.hostname}",
            4,
        )
        for kind, name in missing_plugins(required, info.node.description)
    ]


def _check_encryption(required: Requirements, node: Node) -> list[Obstacle]:
    if not required.encrypted or "encryption" in node.description.features:
        return []
    text = "has no kernel IPsec support, which encrypted networks require"
    return [Obstacle(text, f"load the esp4 and xfrm_user modules on node {node.hostname}", 4)]


def _check_constraints(required: Requirements, info: NodeInfo) -> list[Obstacle]:
    obstacles: list[Obstacle] = []
    for text in required.constraints:
        try:
            one = constraints.parse(text)
        except ValueError as error:
            obstacles.append(
                Obstacle(f"no node satisfies '{text}': {error}", f"correct the constraint '{text}'", 2)
            )
            continue
        if not one.matches(info.node):
            actual = _describe_value(one.key, info.node)
            obstacles.append(
                Obstacle(f"does not satisfy {one}: {actual}", *_constraint_remedy(one, info.node))
            )
    return obstacles


def _describe_value(key: str, node: Node) -> str:
    value = constraints.lookup(key, node)
    if value is None:
        return "unknown node property"
    if value:
        return f"the node has '{value}'"
    for prefix, labels in (
        (NODE_LABEL_PREFIX, node.view.labels),
        (constraints.ENGINE_LABEL_PREFIX, node.description.engine_labels),
    ):
        if key.lower().startswith(prefix) and key[len(prefix) :] not in labels:
            return "the node has no such label"
    return "the node's value is empty"


def _constraint_remedy(one: Constraint, node: Node) -> tuple[str, int]:
    correction = constraints.suggest_correction(one)
    if correction:
        return correction, 1
    if one.key.lower().startswith(NODE_LABEL_PREFIX):
        label = one.key[len(NODE_LABEL_PREFIX) :]
        if one.equal:
            return f"add label {label}={one.value} to node {node.hostname}", 1
        return f"remove label {label} from node {node.hostname}", 1
    if one.key.lower() == "node.role":
        verb = "demote" if node.role == Role.MANAGER else "promote"
        return f"{verb} node {node.hostname}", 3
    return f"remove the constraint {one}", 3


def _check_platform(required: Requirements, info: NodeInfo) -> list[Obstacle]:
    description = info.node.description
    if supports_platform(required.platforms, description):
        return []
    supported = ", ".join(
        f"{platform.os or 'any'}/{platform.architecture or 'any'}" for platform in required.platforms
    )
    actual = f"{description.os}/{description.architecture}"
    return [
        Obstacle(f"is {actual}, but the image supports {supported}", f"use an image built for {actual}", 5)
    ]


def _check_devices(required: Requirements, node: Node) -> list[Obstacle]:
    return [
        Obstacle(refusal.text, f"{refusal.remedy} on node {node.hostname}", 4)
        for refusal in devices.refusals(required.devices, node.description.devices)
    ]


def _check_ports(state: ClusterState, required: Requirements, info: NodeInfo) -> list[Obstacle]:
    obstacles: list[Obstacle] = []
    for protocol, number in required.ports:
        if (protocol, number) in info.ports:
            holder = _port_holder(state, info.node, (protocol, number))
            obstacles.append(
                Obstacle(
                    f"host port {number}/{protocol} is in use by task {holder}",
                    f"publish a port other than {number}/{protocol}",
                    3,
                )
            )
    return obstacles


def _port_holder(state: ClusterState, node: Node, port: tuple[str, int]) -> str:
    for task in state.tasks_on(node.id):
        if holds_resources(task.status.state) and port in task_requirements(task).ports:
            return task.name
    return "of the same service"


def _check_max_replicas(required: Requirements, info: NodeInfo, service_id: str) -> list[Obstacle]:
    count = info.active_by_service.get(service_id, 0)
    if not required.max_replicas or count < required.max_replicas:
        return []
    tasks = "1 task" if count == 1 else f"{count} tasks"
    return [
        Obstacle(
            f"already has {tasks} of the service, and the limit is {required.max_replicas}",
            f"raise replicas-max-per-node to {count + 1}",
            1,
        )
    ]


def format_bytes(number: int) -> str:
    """Format bytes, such as 512MiB or 1.5GiB. Rounds down, so that the value can be used as a reservation."""
    for unit, suffix in _UNITS:
        if number >= unit:
            return f"{number * 100 // unit / 100:g}{suffix}"
    return f"{number}B"


def format_cpus(nano: int) -> str:
    """Format nano-CPUs as CPUs, such as 0.5, rounding down."""
    return f"{nano // 1_000_000 / 1000:g}"

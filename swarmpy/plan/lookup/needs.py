"""What a service needs, and whether a known fault explains its errors. Every automatic action asks here.

swarmpy does not see which services a task calls. It has declarations, which are the labels for Compose's
`depends_on` and `links`, and it has guesses. A declaration outranks any number of guesses. A guess may steer
traffic or excuse errors, but never holds a request or rolls anything back.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from swarmpy.model.conditions import ENGINE_FIREWALL, printable
from swarmpy.model.labels import NAMESPACE_LABEL, dependencies
from swarmpy.model.lifecycle import MESSAGE_ENFORCED, SELF_TERMINATED, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

MAX_START = 300 * SECOND
"""The longest time for which another service's new task excuses errors."""
RECONNECT = 3 * SECOND
"""How long it still excuses them once it runs, so that its clients can connect."""
RECOVERY = 60 * SECOND
"""Replaces RECONNECT after the loss of a node, because a database then replays its log before it serves."""

# ------------------------------------------------------------ declarations


def declared(state: ClusterState, service: Service) -> list[Service]:
    """Return the services that `service` itself declares, in any stack, sorted by name."""
    return list(filter(None, map(state.service_named, dependencies.required(service.view.labels))))


def failing_dependency(state: ClusterState, service: Service) -> Service | None:
    """Return a service that `service` declares, directly or not, and most of whose slots are not healthy."""
    for other, live in _declared_tasks(state, service):
        healthy = {task.slot_key for task in live if task.is_healthy}
        if 2 * len(healthy) < len({task.slot_key for task in live}):
            return other
    return None


def recovered_at(state: ClusterState, service: Service) -> int:
    """Return since when each of those services has had a healthy task (cluster time, ns), or 0."""
    times = (
        min((task.health_changed_at for task in live if task.is_healthy), default=0)
        for _, live in _declared_tasks(state, service)
    )
    return max(times, default=0)


def _declared_tasks(state: ClusterState, service: Service) -> Iterator[tuple[Service, list[Task]]]:
    for other in closure(service, lambda one: declared(state, one)):
        if not other.view.is_job:
            tasks = state.tasks_of(other.id)
            yield other, [task for task in tasks if task.desired <= TaskState.RUNNING and not task.is_canary]


def serves_routes(service: Service) -> bool:
    """Return whether a route leads to the service's tasks. The proxies answer a redirect themselves."""
    return any(not route.redirect for route in service.view.routes)


def declared_behind(state: ClusterState, routed: Service) -> list[Service]:
    """Return the services behind the routes of `routed`: those that it declares, directly or not.

    Only its own stack counts, so that no stack changes how another is updated.
    """
    if not serves_routes(routed):
        return []
    return closure(routed, lambda one: _same_stack(routed, declared(state, one)))


def routed_in_front(state: ClusterState, service: Service) -> list[Service]:
    """Return the routed services that `service` is behind, sorted by name."""
    dependents = closure(service, lambda one: _same_stack(service, state.services_requiring(one.name)))
    return list(filter(serves_routes, dependents))


def affects_routes(state: ClusterState, service: Service) -> bool:
    """Return whether the service has a route, or is behind one of its stack."""
    if service.view.routes:
        return True
    return NAMESPACE_LABEL in service.view.labels and bool(routed_in_front(state, service))


def closure(start: Service, neighbours: Callable[[Service], Iterable[Service]]) -> list[Service]:
    """Return the other services that `neighbours` leads to in any number of steps, sorted by name."""
    seen = {start.id}
    queue = [start]
    for service in queue:
        for other in neighbours(service):
            if other.id not in seen:
                seen.add(other.id)
                queue.append(other)
    return sorted(queue[1:], key=lambda service: service.name)


def _same_stack(service: Service, others: Iterable[Service]) -> list[Service]:
    stack = service.view.labels.get(NAMESPACE_LABEL)
    return [one for one in others if one.view.labels.get(NAMESPACE_LABEL) == stack]


# ------------------------------------------------------------ guesses


def probably_uses(service: Service, other: Service) -> bool:
    """Return whether `other` looks like its database: it has a volume, no route, and no need of `service`."""
    if other.view.routes or service.name.lower() in dependencies.required(other.view.labels):
        return False
    return any(mount.type == "volume" for mount in other.view.task_template.container.mounts)


def needed(state: ClusterState, service: Service) -> list[Service]:
    """Return the services on its networks that `service` declares or probably uses. Nobody calls a job."""
    names = dependencies.required(service.view.labels)
    neighbours: set[str] = set()
    for network in service.view.task_template.networks:
        neighbours.update(state.services_in(network.target) or ())
        # A service with DNS round robin has no VIP there, only tasks.
        neighbours.update(task.service_id for task in (state.task_map_in(network.target) or {}).values())
    servers = (one for one in map(state.services.get, sorted(neighbours)) if one and not one.view.is_job)
    return [one for one in servers if one.name.lower() in names or probably_uses(service, one)]


# ------------------------------------------------------------ explanations of errors


def explaining_fault(state: ClusterState, service: Service) -> str:
    """Describe a node or path fault under the service or under one that it needs, or return "".

    A lack of memory or CPU explains nothing, because the service's own new version may be the cause.
    """
    involved = [service, *closure(service, lambda one: declared(state, one) + needed(state, one))]
    hosts = {node.id: node for one in involved for node in _hosts(state, one)}
    for _, node in sorted(hosts.items()):
        if not is_reachable(node):
            return f"node {node.hostname} is down"
        if sickness.is_sick(node):
            return sickness.describe(node)
        if condition := node.description.condition(ENGINE_FIREWALL):
            return f"node {node.hostname} reports a problem ({printable(condition.detail)})"
        verdict = node.description.path_verdict
        peers = [hosts[path.peer] for path in verdict.confirmed if path.peer in hosts] if verdict else []
        if peers:
            return f"the network path between {node.hostname} and {peers[0].hostname} is broken"
    return ""


def _hosts(state: ClusterState, service: Service) -> list[Node]:
    """Return the nodes of the service's live tasks, and of the tasks that those have yet to replace."""
    live = [task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING]
    replaced = (state.tasks.get(task.replaces) for task in live if task.status.state < TaskState.RUNNING)
    return list(filter(None, (state.nodes.get(task.node_id) for task in (*live, *filter(None, replaced)))))


def is_neighbour_starting(now: int, state: ClusterState, service: Service) -> bool:
    """Return whether a service of the same stack, or one in its `--depends-on`, has a task that is starting.

    Restarts after a crash do not count, or one service that keeps failing would excuse every update.
    """
    stack = service.requested.view.labels.get(NAMESPACE_LABEL)
    conditions = dependencies.from_labels(service.view.labels)
    if not stack and not conditions:
        return False
    for other in state.services:
        is_in_stack = stack and other.requested.view.labels.get(NAMESPACE_LABEL) == stack
        if other.id == service.id or other.runs is not None:
            continue
        if not is_in_stack and other.name.lower() not in conditions:
            continue
        if any(_is_starting(now, state, other, task) for task in state.tasks_of(other.id)):
            return True
    return False


def is_restart(state: ClusterState, task: Task) -> bool:
    """Return whether the task replaces one of the same version that has ended by itself."""
    if task.not_before:
        return True
    replaced = state.tasks.get(task.replaces)
    if replaced is None or replaced.spec_version != task.spec_version:
        return False
    return replaced.status.state in SELF_TERMINATED and replaced.status.message != MESSAGE_ENFORCED


def _is_starting(now: int, state: ClusterState, service: Service, task: Task) -> bool:
    if task.desired > TaskState.RUNNING or now >= task.created_at + MAX_START or is_restart(state, task):
        return False
    ready = TaskState.COMPLETE if service.view.is_job else TaskState.RUNNING
    replaced = state.tasks.get(task.replaces)
    is_failover = replaced and replaced.node_id and not is_reachable(state.nodes.get(replaced.node_id))
    wait = RECOVERY if is_failover else RECONNECT
    return task.status.state < ready or now < task.state_since + wait

"""Works out what a service depends on, and whether a known fault explains its errors.

Every automatic action consults this module. swarmpy does not see which services a task calls. It has
declarations, which are the labels for Compose's `depends_on` and `links`, and it has guesses. A declaration
outranks any number of guesses. A guess may steer traffic or cause errors to be discounted, but never holds a
request or rolls anything back.
"""

from collections.abc import Callable, Iterable, Iterator

from swarmpy.model.conditions import ENGINE_FIREWALL, printable
from swarmpy.model.labels import BUILT_LABEL, NAMESPACE_LABEL, dependencies
from swarmpy.model.lifecycle import MESSAGE_ENFORCED, SELF_TERMINATED, TaskState
from swarmpy.model.objects import Node, Release, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.namespaces import owner_of, sharers_of
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.state.cluster_state import ClusterState

MAX_EXCUSE = 300 * SECOND
"""The longest time for which errors are discounted because of a fault, or of another service's new task."""
RECOVERY = 60 * SECOND
"""How long errors are still discounted after a fault has ended, because a database then replays its log."""
ORDINARY_STOP = 15 * SECOND
"""The time in which a task with the default grace period leaves the load balancers and stops."""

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
    """Return since when all services that `service` declares, directly or not, have had a healthy task.

    The result is cluster time (ns), or 0.
    """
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
    """Return the services behind the routes of `routed`: those that it declares or that share its
    namespaces, directly or not.

    Only its own stack counts, so that no stack changes how another is updated.
    """
    if not serves_routes(routed):
        return []
    return closure(routed, lambda one: _same_stack(routed, declared(state, one)) + sharers_of(state, one))


def routed_in_front(state: ClusterState, service: Service) -> list[Service]:
    """Return the routed services that `service` is behind, sorted by name."""

    def in_front(one: Service) -> list[Service]:
        return [
            *_same_stack(service, state.services_requiring(one.name)),
            *filter(None, [owner_of(state, one)]),
        ]

    return list(filter(serves_routes, closure(service, in_front)))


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
    """Return whether `other` looks like the database of `service`.

    It does if it has a volume and no route, and does not declare a dependency on `service`.
    """
    if other.view.routes or service.name.lower() in dependencies.required(other.view.labels):
        return False
    return any(mount.type == "volume" for mount in other.view.task_template.container.mounts)


def needed(state: ClusterState, service: Service) -> list[Service]:
    """Return the services on its networks that `service` declares or probably uses.

    Jobs are left out, because no service calls a job.
    """
    names = dependencies.required(service.view.labels)
    neighbours: set[str] = set()
    for network in service.view.task_template.networks:
        neighbours.update(state.services_in(network.target) or ())
        # A service with DNS round robin has no VIP there, only tasks.
        neighbours.update(task.service_id for task in (state.task_map_in(network.target) or {}).values())
    servers = (one for one in map(state.services.get, sorted(neighbours)) if one and not one.view.is_job)
    return [one for one in servers if one.name.lower() in names or probably_uses(service, one)]


def has_unhealthy_neighbour(state: ClusterState, service: Service) -> bool:
    """Return whether a service on one of its networks fails its health check, and does not need this one."""
    networks = {one.target for one in service.view.task_template.networks}
    dependents = closure(service, lambda one: state.services_requiring(one.name))
    excluded = {service.id, *(one.id for one in dependents)}
    return any(
        task.service_id not in excluded and any(one.target in networks for one in task.view.networks)
        for task in state.unhealthy_tasks()
    )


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


class FaultExcuse:
    """Decides whether a fault explains the errors of one change, so that they are discounted.

    That holds during an `explaining_fault` and for RECOVERY afterwards, but for MAX_EXCUSE at most.
    """

    def __init__(self) -> None:
        self._fault = ""
        self._first_seen = self._last_seen = 0

    def check(self, now: int, state: ClusterState, service: Service) -> str:
        """Return the start of a sentence that blames the service's current errors on a fault, or ""."""
        if fault := explaining_fault(state, service):
            self._fault = fault
            self._first_seen = self._first_seen or now
            self._last_seen = now
        if now >= min(self._first_seen + MAX_EXCUSE, self._last_seen + RECOVERY):
            return ""
        return f"{fault}, which may be why " if fault else f"a fault has just ended ({self._fault}), and "


def neighbours_started_at(
    now: int, state: ClusterState, service: Service, release: Release | None = None
) -> int:
    """Return when the other services of its stack, and those in its `--depends-on`, last had a task starting.

    A job's task counts as starting until it has completed. With a `release`, only tasks created since the
    release began count, and the services that it changes may take longer than MAX_EXCUSE.
    """
    since = release.created_at if release else 0
    started_at = 0
    for other in _neighbours(state, service):
        has_limit = release is None or other.name not in release.changed
        for task in state.tasks_of(other.id):
            if task.created_at < since or (has_limit and now >= task.created_at + MAX_EXCUSE):
                continue
            is_overdue = now >= task.created_at + ORDINARY_STOP and awaits_worker(state, task, [service])
            if _is_planned_start(state, task) and not is_overdue:
                started_at = max(started_at, _started_at(now, state, task))
    return started_at


def _neighbours(state: ClusterState, service: Service) -> Iterator[Service]:
    stack = service.requested.view.labels.get(NAMESPACE_LABEL)
    conditions = dependencies.from_labels(service.view.labels)
    if not stack and not conditions:
        return
    for other in state.services:
        is_in_stack = stack and other.requested.view.labels.get(NAMESPACE_LABEL) == stack
        if (
            other.id != service.id
            and other.runs is None
            and (is_in_stack or other.name.lower() in conditions)
        ):
            yield other


def _is_planned_start(state: ClusterState, task: Task) -> bool:
    """Return whether the task's start was planned, unlike a restart after a crash.

    If such restarts counted, one service that keeps failing would have the errors of every update discounted.
    """
    if task.desired > TaskState.RUNNING or task.one_off or task.not_before:
        return False
    replaced = state.tasks.get(task.replaces)
    if replaced is None or replaced.spec_version != task.spec_version:
        return True
    return replaced.status.state not in SELF_TERMINATED or replaced.status.message == MESSAGE_ENFORCED


def _started_at(now: int, state: ClusterState, task: Task) -> int:
    if task.status.state < (TaskState.COMPLETE if task.job else TaskState.RUNNING):
        return now
    replaced = state.tasks.get(task.replaces)
    if replaced and replaced.node_id and not is_reachable(state.nodes.get(replaced.node_id)):
        return min(now, task.state_since + RECOVERY)
    return task.state_since


def awaits_worker(state: ClusterState, task: Task, clients: Iterable[Service]) -> bool:
    """Return whether the task waits for an old task that has a long grace period, and that no client needs.

    The old task is typically a queue's worker, which is finishing its work. The `clients` may need a task of
    a service that they declare, unless the task never listened. They may also need a task that looks like a
    database.
    """
    if task.desired is not TaskState.READY or task.only_pulls:
        return False
    service = state.services[task.service_id]
    if BUILT_LABEL not in service.view.labels and service.view.private_mounts(service.shared_names):
        return False
    dependents = closure(service, lambda one: state.services_requiring(one.name))
    is_declared = any(client in dependents for client in clients)
    return any(
        old.status.state is TaskState.RUNNING
        and old.view.container.grace_seconds * SECOND > ORDINARY_STOP
        and (old.status.listeners == 0 or not is_declared)
        for old in state.tasks_of(service.id)
        if old.slot_key == task.slot_key and old.desired > TaskState.RUNNING
    )

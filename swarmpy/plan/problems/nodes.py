"""The status of nodes, and the problems of nodes and of the quorum."""

from collections.abc import Iterable, Iterator, Set

from swarmpy.model import conditions
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Service
from swarmpy.model.reasons import ProblemReason
from swarmpy.plan import levels
from swarmpy.plan.nodes.liveness import FLAPPING_WINDOW
from swarmpy.plan.nodes.status import is_flapping, is_unresponsive, planned_reboot, was_refused
from swarmpy.plan.problem_types import MINUTE, NOTIFY_DELAY, Facts, Problem, Status
from swarmpy.plan.volumes import recovery
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

UNDECIDED_DELAY = 2 * MINUTE
"""The delay for a node that is neither ready nor down. It is usually one or the other within seconds."""
SHUTDOWN_TIME = 3 * MINUTE
"""Tasks that stopped this shortly before their node went down were stopped for its shutdown."""


def managers_of(state: ClusterState) -> list[Node]:
    """Return the Raft members, sorted by ID."""
    return [node for node in state.nodes if node.manager_address]


def majority(managers: int) -> int:
    """Return how many of this many managers are a quorum."""
    return managers // 2 + 1


def manager_role(node: Node, leader: str | None, reachable: Set[str]) -> str:
    """Return leader, reachable or unreachable, or "" if the node is no Raft member."""
    if node.id == leader:
        return "leader"
    if not node.manager_address:
        return ""
    return "reachable" if node.id in reachable and not node.description.stalled else "unreachable"


def fault(node: Node, role: str) -> str:
    """Return why a node with this `manager_role` cannot start tasks or apply the Raft log, or ""."""
    return node.description.problem or (node.description.stalled if role == "unreachable" else "")


def outage_reason(node: Node) -> str:
    """Return the message of a node that is not ready, with what the probes of its machine have shown."""
    answers = node.liveness.host_answers
    if is_unresponsive(node) and answers:
        return f"{node.status.message}; the machine still answered, but its daemon did not"
    if is_unresponsive(node) and (answers is False or node.liveness.may_serve):
        return f"{node.status.message}; the machine did not answer"
    return node.status.message


def node_status(node: Node, role: str) -> Status:
    """Return the status of a node with this `manager_role`."""
    if was_refused(node):
        return Status("bad", "Too old", levels.too_old_reason(node.description))
    if node.status.state != NodeState.READY:
        is_down = node.status.state == NodeState.DOWN
        label = node.status.state.api_name.capitalize()
        return Status("bad" if is_down else "warn", label, outage_reason(node))
    reason = fault(node, role)
    if role == "unreachable":
        return Status("warn", "Unreachable", reason or "the leader cannot reach this manager")
    if reason:
        return Status("warn", "Degraded", reason)
    if node.view.availability == "active":
        return Status("ok", "Ready")
    return Status("idle", "Drain" if node.view.availability == "drain" else "Paused")


def shown_status(state: ClusterState, node: Node, role: str) -> Status:
    """Return `node_status`, with what a drain has yet to take off the node."""
    status = node_status(node, role)
    if status.tone != "idle" or node.view.availability != "drain":
        return status
    volumes = state.volumes_on(node.id)
    for volume in volumes:
        if volume.move is not None and volume.move.phase != "failed":
            target = node_name(state, volume.move.target)
            return Status("busy", "Draining", f"volume {volume.name} is moving to {target}")
    if any(TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING for task in state.tasks_on(node.id)):
        return Status("busy", "Draining", "some of its tasks have yet to stop")
    data = {one.name: one.users for one in volumes}
    data |= {one.path: one.users for one in state.bind_sources if one.node_id == node.id}
    if names := {name for name, users in data.items() if any(state.service_named(u.service) for u in users)}:
        return Status("idle", "Drain", f"it still has the data of {listed(names)}")
    condition = ", if the other managers keep a quorum" if role else ""
    return Status(
        "idle", "Drain", f"it has no tasks and no service's data: it can be switched off{condition}"
    )


def node_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that are down, unreachable or unable to start tasks."""
    for node in facts.state.nodes:
        status = node_status(node, manager_role(node, facts.leader, facts.reachable))
        if status.severity is None:
            continue
        if node.status.state == NodeState.READY and node.description.condition(conditions.DISK_FAILURE):
            continue  # `condition_problems` has the fix
        fix = f"run 'swarmpy doctor' on {node.hostname}"
        if was_refused(node):
            fix = levels.too_old_fix(node.description)
        elif is_unresponsive(node) and node.liveness.host_answers:
            fix = f"check the memory, the disk and the daemon on {node.hostname}: 'systemctl status swarmpy'"
        elif node.status.state == NodeState.DOWN:
            demote = f"'swarmpy node demote {node.hostname}' and " if node.manager_address else ""
            command = recovery.node_command(facts.state, node.id)
            restore = f"restore its data on other nodes with '{command}', and then " if command else ""
            fix = f"start it, or {restore}remove it with {demote}'swarmpy node rm {node.hostname}'"
        yield Problem(
            kind="node",
            subject=node.id,
            name=node.hostname,
            severity=status.severity,
            label=status.label,
            detail=status.detail,
            fix=fix,
            link=f"nodes/{node.id}",
            delay=NOTIFY_DELAY if node.status.state in (NodeState.READY, NodeState.DOWN) else UNDECIDED_DELAY,
        )


def condition_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the conditions that nodes report. A node that is down keeps its last ones."""
    for node in facts.state.nodes:
        for condition in node.description.conditions:
            yield Problem(
                kind=condition.kind,
                subject=node.id,
                name=node.hostname,
                severity="warning" if condition.kind == conditions.MEMORY_PRESSURE else "critical",
                label=conditions.LABELS.get(condition.kind, condition.kind),
                detail="; ".join((condition.detail, *_task_notes(facts.state, condition))),
                fix=condition.fix,
                link=f"nodes/{node.id}",
                node_id=node.id,
            )


def _task_notes(state: ClusterState, condition: conditions.Condition) -> Iterator[str]:
    """Yield what a condition says about tasks. A user's view of the state lacks those of other stacks."""
    for note in condition.tasks:
        if task := state.tasks.get(note.task_id):
            yield f"{task.name.removesuffix(f'.{task.id}')} {note.text}"


def flapping_problems(facts: Facts) -> Iterator[Problem]:
    """Yield the nodes that keep going down, each time perhaps too briefly for a notification."""
    for node in filter(is_flapping, facts.state.nodes):
        yield Problem(
            kind="node-flapping",
            subject=node.id,
            name=node.hostname,
            severity="warning",
            label="Keeps dropping out",
            detail=f"it went down {node.liveness.losses} times, and gets only tasks that fit "
            f"nowhere else until {FLAPPING_WINDOW // MINUTE} minutes after the last",
            fix=f"see the causes with 'swarmpy explain --since 1h {node.hostname}'",
            link=f"nodes/{node.id}",
        )


def without_planned(facts: Facts, problems: Iterable[Problem]) -> list[Problem]:
    """Leave out what a planned reboot explains, until its node is overdue."""
    state = facts.state
    away = {node.id for node in state.nodes if (plan := planned_reboot(node)) and facts.now < plan.until}
    services = {task.service_id for key in away for task in state.tasks_on(key)}
    return [
        problem
        for problem in problems
        if problem.node_id not in away
        and not (problem.kind == "node" and problem.subject in away)
        and not (
            problem.kind == "service"
            and problem.subject in services
            and problem.reason != ProblemReason.FAILING
        )
    ]


def services_lost_with(state: ClusterState, node: Node) -> list[Service]:
    """Return the services that had a task or current data on a node when it went down."""
    keys = {
        task.service_id
        for task in (state.task_map_on(node.id) or {}).values()
        if task.status.state <= TaskState.RUNNING
        or (
            node.view.availability != "drain"
            and task.status.state == TaskState.SHUTDOWN
            and task.state_since > node.status.since - SHUTDOWN_TIME
        )
    }
    names = {user.service for volume in state.volumes_on(node.id) for user in volume.users}
    found = (*map(state.services.get, sorted(keys)), *map(state.service_named, sorted(names)))
    return list({service.id: service for service in found if service}.values())


def quorum_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem if there are several managers and none of them may fail."""
    managers = managers_of(facts.state)
    missing = [
        node for node in managers if manager_role(node, facts.leader, facts.reachable) == "unreachable"
    ]
    reachable = len(managers) - len(missing)
    if len(managers) < 2 or reachable > majority(len(managers)):
        return
    names = ", ".join(sorted(node.hostname for node in missing))
    yield Problem(
        kind="quorum",
        subject="cluster",
        name="Cluster",
        severity="warning",
        label="Quorum at risk",
        detail=f"{reachable} of {len(managers)} managers reachable; one more failure loses quorum",
        fix=f"bring back or replace {names}" if missing else "add a manager with 'swarmpy node promote NODE'",
        link="nodes",
        node_id=missing[0].id if missing else "",
    )

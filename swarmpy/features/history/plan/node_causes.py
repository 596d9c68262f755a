"""Tells from two descriptions of a node what has happened to its machine in between."""

from collections.abc import Iterator

from swarmpy.model.conditions import DISK_FAILURE, LABELS, printable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node
from swarmpy.plan.nodes.sickness import is_sick
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problems import paths
from swarmpy.state.cluster_state import ClusterState

REBOOTED = "the machine had rebooted"


def of_return(before: Node, node: Node) -> str:
    """Return what explains the absence of a node that has come back, or ""."""
    old, new = before.description, node.description
    if not (old.boot_id and new.boot_id):  # a boot ID is unknown
        return ""
    if old.boot_id != new.boot_id:
        return REBOOTED
    if old.started_at != new.started_at:
        return _restart(before, node)
    if before.liveness.host_answers and before.liveness.host_since <= before.status.since:
        return "neither the machine nor its daemon had restarted"
    return "the machine had not restarted, so it was cut off from the network or suspended"


def resumed_tasks(old: ClusterState, new: ClusterState, node_id: str) -> str:
    """Return a sentence if a returning node's tasks are back in service, and otherwise "".

    The sentence names no task, because all users see a node's events.
    """
    later = (new.tasks.get(task.id) for task in old.tasks_on(node_id) if task.is_resumable)
    if any(task is not None and task.desired is TaskState.RUNNING for task in later):
        return "its tasks that could not move are back in service, without a restart"
    return ""


def _restart(before: Node, node: Node) -> str:
    text = "the daemon had restarted"
    kills = node.description.oom_kills - before.description.oom_kills
    if kills > 0:
        text += f"; in its last run, the kernel killed processes for lack of memory (OOM kills: {kills})"
    return text


def new_faults(before: Node, node: Node) -> Iterator[tuple[str, str]]:
    """Yield (kind, text) for each new fault of a node.

    The faults are incidents, an Engine outage, and a reboot or daemon crash that was too short for the node
    to be marked down.
    """
    old, new = before.description, node.description
    has_restarted = old.started_at != new.started_at
    if has_restarted and old.boot_id and new.boot_id and is_reachable(before):
        if old.boot_id != new.boot_id:
            yield "reboot", REBOOTED
        elif not before.status.grace_until:
            yield "restart", _restart(before, node)
    if _lacks_engine(node) and not old.problem and not has_restarted:  # at boot, the Engine starts later
        yield "engine", printable(new.problem)
    for incident in new.incidents:
        if has_restarted or incident not in old.incidents:
            label = LABELS.get(incident.kind)
            yield incident.kind, f"{label.lower()}: {incident.text}" if label else incident.text


def _lacks_engine(node: Node) -> bool:
    """Return whether the node is sick because of its Engine.

    A failed disk is excluded, because it is reported as an incident of its own.
    """
    return is_sick(node) and not node.description.condition(DISK_FAILURE)


def new_path_fault(state: ClusterState, before: Node, node: Node) -> str:
    """Describe the node's broken paths if they, or their effects on it, have grown. Otherwise return ""."""
    broken = paths.confirmed_paths(node)
    peers = {one.peer for one in broken}
    effects = _path_effects(node)
    if peers <= {one.peer for one in paths.confirmed_paths(before)} and effects <= _path_effects(before):
        return ""
    return "; ".join([f"{paths.loss(broken)} to or from {paths.names(state, peers)}", *sorted(effects)])


def path_remedy(state: ClusterState, node: Node) -> str:
    """Say what to change so that the node's broken paths work."""
    broken = paths.confirmed_paths(node)
    peers = {one.peer for one in broken if one.peer in state.nodes}
    return paths.remedy(state, node, {node.id, *peers}, broken)


def _path_effects(node: Node) -> set[str]:
    verdict = node.description.path_verdict
    effects = set()
    if verdict and verdict.unreachable:
        effects.add("no replica of a service on this node reaches all the services that it may need")
    if verdict and verdict.avoided:
        effects.add("replicas on other nodes are preferred")
    if verdict and verdict.unavailable:
        effects.add("visitors are sent to other nodes")
    return effects


def recoveries(before: Node, node: Node) -> Iterator[str]:
    """Yield a text for each of the node's faults that has ended.

    Nothing is yielded if the daemon has restarted, because a new daemon has not yet detected the faults that
    remain.
    """
    if before.description.started_at != node.description.started_at:
        return
    if _lacks_engine(before) and is_reachable(node) and not node.description.problem:
        yield "recovered: the Docker Engine answers"
    was_broken = {one.peer for one in paths.confirmed_paths(before)}
    if was_broken and was_broken.isdisjoint(one.peer for one in node.description.broken_paths):
        yield "recovered: overlay traffic passes again"
    for condition in before.description.conditions:
        if not node.description.condition(condition.kind):
            yield f"recovered: {LABELS.get(condition.kind, condition.kind).lower()}"

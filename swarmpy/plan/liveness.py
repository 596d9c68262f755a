"""Liveness: when a node that fell silent counts as down, and what becomes of the tasks of lost nodes.

What belongs here: the two time-outs, a new leader's beginning, orphans. What does not: noticing silence
(manager/dispatcher/heartbeats), replacing the tasks of a node that is down (plan/orchestrator/restart.py).
"""

from __future__ import annotations

import msgspec

from swarmpy.model.lifecycle import NodeState, TaskState, holds_resources
from swarmpy.model.objects import Node, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.orchestrator.slots import with_state
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState

MESSAGE_DOWN = "heartbeat failure"
MESSAGE_ORPHANED = "task orphaned"
MESSAGE_LEADER_CHANGED = "the leader changed"
ORPHAN_TIMEOUT = 24 * 3600 * SECOND
"""A node that was down for so long is taken to have lost its tasks (Swarm's default), or to be gone."""
RESTART_GRACE = 30 * SECOND
"""How long a daemon may be away that said that it restarts: it finds its containers as they were. Likewise a
machine when all of them begin anew."""
MAX_EXTENDED_TIMEOUT = 10 * SECOND
"""How long a node whose machine answers may be silent, at most; where others may be silent for more than half
of that, twice as long as they. Nobody looks after its tasks meanwhile."""


def heartbeat_period(state: ClusterState) -> float:
    """The heartbeat period that the cluster wants, in seconds."""
    return state.cluster.view.heartbeat_seconds if state.cluster else 5.0


def cap_silence(state: ClusterState, elapsed: float) -> float:
    """How many seconds count of a silence that is noticed after so many: 8/10 of the period at most. What is
    left until the node is down (0.5 s by default) is for its machine to answer."""
    return min(elapsed, 0.8 * heartbeat_period(state))


def down_timeout(cluster_state: ClusterState, state: NodeState) -> int | None:
    """How long, in ns, a node may stay in the state before it is down; None: for ever.

    A suspect node gets 9/10 of the heartbeat period, so that with the default of 5 s it is down after
    4.5 s. After a change of leader all nodes are unknown and get one period to come back: agents
    look for the new leader within a second or two, and a node may have died together with the old one.
    A manager of whom the log heard nothing meanwhile becomes suspect, from the last word on: the dispatcher
    reports it, so that the machine of the old leader is down no later than another.
    """
    period = heartbeat_period(cluster_state)
    if state == NodeState.DISCONNECTED:
        return int(period * 0.9 * SECOND)
    if state == NodeState.UNKNOWN:
        return int(period * SECOND)
    return None


def down_deadline(state: ClusterState, node: Node) -> int | None:
    """When the node is down if nothing is heard of it, in ns since the epoch; None: it is not missed."""
    timeout, status = down_timeout(state, node.status.state), node.status
    return (
        None
        if timeout is None
        else max(status.since + max(timeout, status.extended_timeout), status.grace_until)
    )


def extended_timeout(now: int, state: ClusterState, node: Node) -> int:
    """For how long in all, in ns, a node may be silent whose machine answers now; 0: it is not missed.

    Its daemon is slow, or starts anew, and its containers run on. Where a whole cluster has too much to do,
    its nodes would else be lost in turn, and to make their tasks anew elsewhere is more work still. The time
    that all have is counted from the machine's last answer: one that dies is down no later than any other.
    """
    timeout = down_timeout(state, node.status.state)
    if timeout is None:
        return 0
    return min(now - node.status.since + timeout, max(2 * timeout, MAX_EXTENDED_TIMEOUT))


def should_probe(now: int, state: ClusterState, node: Node) -> bool:
    """Whether to ask the node's machine if it is there: a third of its time is over, and an answer would give
    it more. Not sooner: after a change of leader all nodes are missed, and most for a moment only."""
    timeout = down_timeout(state, node.status.state)
    if timeout is None or (deadline := down_deadline(state, node)) is None:
        return False
    return (
        deadline - now < 2 * timeout // 3
        and node.status.since + extended_timeout(now, state, node) > deadline
    )


def begin_term(started_at: int, state: ClusterState, *, cold_start: bool = False) -> list[Change]:
    """A leader takes office, before it plans anything: it has heard nobody yet, and what it knows of nodes is
    hearsay. Whoever is not known to be down is unknown from this moment on, and has its time to come back:
    also who was so under a leader before, whose time may have run out while nobody led. Nodes that were told
    are left out, so that it may be done in parts. `began` in ns since the epoch, the same for all parts.

    `first`: nobody led since this manager's daemon began. So all of them were away, as after a power cut, and
    machines take their time to start: else those that are up first would get all tasks, and keep them."""
    changes: list[Change] = []
    for node in state.nodes:
        unknown = msgspec.structs.replace(
            node.status, state=NodeState.UNKNOWN, message=MESSAGE_LEADER_CHANGED, since=started_at, extended_timeout=0,
            grace_until=max(node.status.grace_until, started_at + RESTART_GRACE if cold_start else 0),
        )  # fmt: skip
        if node.status.state is not NodeState.DOWN and node.status != unknown:
            changes.append(Put(msgspec.structs.replace(node, status=unknown), MESSAGE_LEADER_CHANGED))
    return changes


def check_node(now: int, state: ClusterState, node: Node) -> Plan:
    """One node: down when it was silent for too long; what it held is lost when it was down for too long, its
    addresses in the ingress network included, which has room for 253 nodes and tasks as a rule."""
    deadline = down_deadline(state, node)
    if deadline is not None:
        if now < deadline:
            return Plan(wake_at=deadline)
        orphan_at = now + ORPHAN_TIMEOUT if node.ingress or state.has_tasks_on(node.id) else None
        return Plan((_mark_down(now, node, deadline - node.status.since),), orphan_at)
    if node.status.state != NodeState.DOWN or not (node.ingress or state.has_tasks_on(node.id)):
        return EMPTY_PLAN
    deadline = node.status.since + ORPHAN_TIMEOUT
    active = [task for task in state.tasks_on(node.id) if holds_resources(task.status.state)]
    if now < deadline:
        return Plan(wake_at=deadline) if node.ingress or active else EMPTY_PLAN
    reason = f"node {node.hostname} was down for 24 hours"
    freed = [Put(msgspec.structs.replace(node, ingress=()), reason)] if node.ingress else []
    return Plan((*freed, *(_orphan(now, task, reason) for task in active)))


def orphan_removed_node_tasks(now: int, state: ClusterState, node_id: str) -> Plan:
    """One node that was removed: its tasks are orphaned."""
    return Plan(tuple(
        _orphan(now, task, "its node was removed from the cluster") for task in state.tasks_on(node_id)
        if task.status.state <= TaskState.RUNNING
    ))  # fmt: skip


def _mark_down(now: int, node: Node, timeout: int) -> Put:
    status = msgspec.structs.replace(node.status, state=NodeState.DOWN, message=MESSAGE_DOWN, since=now)
    previous = "suspect" if node.status.state == NodeState.DISCONNECTED else "unknown"
    return Put(
        msgspec.structs.replace(node, status=status),
        f"node {node.hostname} was {previous} for {timeout / SECOND:g} s: it is down",
    )


def _orphan(now: int, task: Task, reason: str) -> Put:
    state = TaskState.ORPHANED if task.status.state >= TaskState.ASSIGNED else TaskState.SHUTDOWN
    return Put(with_state(task, now, state, MESSAGE_ORPHANED), f"task {task.name} is lost: {reason}")

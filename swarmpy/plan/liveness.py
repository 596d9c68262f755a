"""Liveness: when a node that fell silent counts as down, and what becomes of the tasks of lost nodes.

What belongs here: the two time-outs, a new leader's beginning, orphans. What does not: noticing silence
(manager/dispatcher/heartbeats), replacing the tasks of a node that is down (plan/orchestrator/restart.py).
"""

from __future__ import annotations

import msgspec

from swarmpy.model.lifecycle import NodeState, TaskState, is_held
from swarmpy.model.objects import Node, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.orchestrator.slots import with_state
from swarmpy.plan.types import NOTHING, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import Snapshot

MESSAGE_DOWN = "heartbeat failure"
MESSAGE_ORPHANED = "task orphaned"
MESSAGE_TERM = "the leader changed"
ORPHAN_AFTER = 24 * 3600 * SECOND
"""A node that was down for so long is taken to have lost its tasks (Swarm's default), or to be gone."""
EXCUSE = 30 * SECOND
"""How long a daemon may be away that said that it restarts: it finds its containers as they were. Likewise a
machine when all of them begin anew."""
MOST_PATIENCE = 10 * SECOND
"""How long a node whose machine answers may be silent, at most; where others may be silent for more than half
of that, twice as long as they. Nobody looks after its tasks meanwhile."""


def period_of(world: Snapshot) -> float:
    """The heartbeat period that the cluster wants, in seconds."""
    return world.cluster.view.heartbeat_seconds if world.cluster else 5.0


def silence_counted(world: Snapshot, silent: float) -> float:
    """How many seconds count of a silence that is noticed after so many: 8/10 of the period at most. What is
    left until the node is down (0.5 s by default) is for its machine to answer."""
    return min(silent, 0.8 * period_of(world))


def silence_allowed(world: Snapshot, state: NodeState) -> int | None:
    """How long, in ns, a node may stay in the state before it is down; None: for ever.

    A suspect node gets 9/10 of the heartbeat period, so that with the default of 5 s it is down after
    4.5 s. After a change of leader all nodes are unknown and get one period to come back: agents
    look for the new leader within a second or two, and a node may have died together with the old one.
    A manager of whom the log heard nothing meanwhile becomes suspect, from the last word on: the dispatcher
    reports it, so that the machine of the old leader is down no later than another.
    """
    period = period_of(world)
    if state == NodeState.DISCONNECTED:
        return int(period * 0.9 * SECOND)
    if state == NodeState.UNKNOWN:
        return int(period * SECOND)
    return None


def down_at(world: Snapshot, node: Node) -> int | None:
    """When the node is down if nothing is heard of it, in ns since the epoch; None: it is not missed."""
    allowed, status = silence_allowed(world, node.status.state), node.status
    return None if allowed is None else max(status.since + max(allowed, status.patience), status.excused)


def patience(now: int, world: Snapshot, node: Node) -> int:
    """For how long in all, in ns, a node may be silent whose machine answers now; 0: it is not missed.

    Its daemon is slow, or starts anew, and its containers run on. Where a whole cluster has too much to do,
    its nodes would else be lost in turn, and to make their tasks anew elsewhere is more work still. The time
    that all have is counted from the machine's last answer: one that dies is down no later than any other.
    """
    allowed = silence_allowed(world, node.status.state)
    if allowed is None:
        return 0
    return min(now - node.status.since + allowed, max(2 * allowed, MOST_PATIENCE))


def is_in_doubt(now: int, world: Snapshot, node: Node) -> bool:
    """Whether to ask the node's machine if it is there: a third of its time is over, and an answer would give
    it more. Not sooner: after a change of leader all nodes are missed, and most for a moment only."""
    allowed = silence_allowed(world, node.status.state)
    if allowed is None or (until := down_at(world, node)) is None:
        return False
    return until - now < 2 * allowed // 3 and node.status.since + patience(now, world, node) > until


def begin_term(began: int, world: Snapshot, *, first: bool = False) -> list[Change]:
    """A leader takes office, before it plans anything: it has heard nobody yet, and what it knows of nodes is
    hearsay. Whoever is not known to be down is unknown from this moment on, and has its time to come back:
    also who was so under a leader before, whose time may have run out while nobody led. Nodes that were told
    are left out, so that it may be done in parts. `began` in ns since the epoch, the same for all parts.

    `first`: nobody led since this manager's daemon began. So all of them were away, as after a power cut, and
    machines take their time to start: else those that are up first would get all tasks, and keep them."""
    changes: list[Change] = []
    for node in world.nodes:
        unknown = msgspec.structs.replace(
            node.status, state=NodeState.UNKNOWN, message=MESSAGE_TERM, since=began, patience=0,
            excused=max(node.status.excused, began + EXCUSE if first else 0),
        )  # fmt: skip
        if node.status.state is not NodeState.DOWN and node.status != unknown:
            changes.append(Put(msgspec.structs.replace(node, status=unknown), MESSAGE_TERM))
    return changes


def of_node(now: int, world: Snapshot, node: Node) -> Plan:
    """One node: down when it was silent for too long; what it held is lost when it was down for too long, its
    addresses in the ingress network included, which has room for 253 nodes and tasks as a rule."""
    until = down_at(world, node)
    if until is not None:
        if now < until:
            return Plan(wake_at=until)
        lost = now + ORPHAN_AFTER if node.ingress or world.has_tasks_on(node.id) else None
        return Plan((_down(now, node, until - node.status.since),), lost)
    if node.status.state != NodeState.DOWN or not (node.ingress or world.has_tasks_on(node.id)):
        return NOTHING
    until = node.status.since + ORPHAN_AFTER
    held = [task for task in world.tasks_on(node.id) if is_held(task.status.state)]
    if now < until:
        return Plan(wake_at=until) if node.ingress or held else NOTHING
    why = f"node {node.hostname} was down for 24 hours"
    freed = [Put(msgspec.structs.replace(node, ingress=()), why)] if node.ingress else []
    return Plan((*freed, *(_orphaned(now, task, why) for task in held)))


def of_removed(now: int, world: Snapshot, node_id: str) -> Plan:
    """One node that was removed: its tasks are orphaned."""
    return Plan(tuple(
        _orphaned(now, task, "its node was removed from the cluster") for task in world.tasks_on(node_id)
        if task.status.state <= TaskState.RUNNING
    ))  # fmt: skip


def _down(now: int, node: Node, allowed: int) -> Put:
    status = msgspec.structs.replace(node.status, state=NodeState.DOWN, message=MESSAGE_DOWN, since=now)
    was = "suspect" if node.status.state == NodeState.DISCONNECTED else "unknown"
    return Put(
        msgspec.structs.replace(node, status=status),
        f"node {node.hostname} was {was} for {allowed / SECOND:g} s: it is down",
    )


def _orphaned(now: int, task: Task, why: str) -> Put:
    state = TaskState.ORPHANED if task.status.state >= TaskState.ASSIGNED else TaskState.SHUTDOWN
    return Put(with_state(task, now, state, MESSAGE_ORPHANED), f"task {task.name} is lost: {why}")

"""Failure detection timeouts: when an unresponsive node is marked down and its tasks are orphaned."""

import msgspec

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Liveness, Node
from swarmpy.model.specs import SECOND
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_LEADER_CHANGED = "the leader changed"
ORPHAN_TIMEOUT = 24 * 3600 * SECOND
"""How long (ns) a node is down before its tasks are orphaned (Swarm's default) and its addresses freed."""
RESTART_GRACE = 30 * SECOND
"""Grace period (ns) for a daemon that announced a restart, and for all nodes after a cluster cold start."""
MAX_EXTENDED_TIMEOUT = 10 * SECOND
"""Maximum timeout (ns) for an unresponsive node whose host answers probes, or twice the normal timeout if
that is longer. The node's tasks are unsupervised in the meantime.
"""
SHARED_CAUSE_TIMEOUT = 60 * SECOND
"""Maximum timeout (ns) while the cause is more likely the leader's, or one that several nodes share. Those
nodes are then marked down one at a time, this far apart.
"""
LEADER_STALL = SECOND // 5
"""How late (ns) the leader may be for a node's deadline before it doubts its own observations."""
STALL_EXTENSION = 3 * SECOND
"""The time (ns) that such a leader then takes to read waiting heartbeats and to probe."""
FLAPPING_WINDOW = 600 * SECOND
"""How long (ns) after its last loss a node's losses are forgotten."""
SERVING_GRACE = 10 * SECOND
"""How long (ns) the resumable tasks of a down node get traffic while its host does not answer. That bridges a
short outage of the network. Later, clients are better off being refused than waiting for a dead machine.
"""


def heartbeat_period(state: ClusterState) -> float:
    """Return the cluster's heartbeat period in seconds."""
    return state.cluster.view.heartbeat_seconds if state.cluster else 5.0


def cap_silence(state: ClusterState, elapsed: float) -> float:
    """Cap the seconds since the last heartbeat at 8/10 of the period. This leaves the host time to answer a
    probe (0.5 s by default) before the node is marked down.
    """
    return min(elapsed, 0.8 * heartbeat_period(state))


def down_timeout(cluster_state: ClusterState, state: NodeState) -> int | None:
    """Return how long (ns) a node may stay in `state` before it is marked down, or None for no limit.

    A suspect node gets 9/10 of the heartbeat period: 4.5 s by default. After a leader change all nodes are
    unknown and get one period to reconnect: agents find the new leader within a second or two, and a node may
    have failed together with the old leader. The dispatcher reports a manager with no Raft traffic as suspect
    since its last message, so the old leader is marked down no later than any other node.
    """
    period = heartbeat_period(cluster_state)
    if state == NodeState.DISCONNECTED:
        return int(period * 0.9 * SECOND)
    if state == NodeState.UNKNOWN:
        return int(period * SECOND)
    return None


def down_deadline(state: ClusterState, node: Node) -> int | None:
    """Return when the node will be marked down (ns since the epoch), or None unless it is suspect or
    unknown.
    """
    timeout = down_timeout(state, node.status.state)
    status = node.status
    return (
        None
        if timeout is None
        else max(status.since + max(timeout, status.extended_timeout), status.grace_until)
    )


def extended_timeout(now: int, state: ClusterState, node: Node) -> int:
    """Return the total timeout (ns) for a node whose host answered a probe now, or 0 if it has no timeout.

    Its daemon is slow or restarting, but its containers are running. Without the extension, an overloaded
    cluster would lose nodes one after another, and rescheduling would add more load. The normal timeout
    counts from the host's last answer, so a real failure is detected no later than usual.
    """
    timeout = down_timeout(state, node.status.state)
    if timeout is None:
        return 0
    wanted = now - node.status.since + timeout
    limit = max(2 * timeout, MAX_EXTENDED_TIMEOUT)
    if wanted > limit:
        limit = max(limit, _shared_cause_timeout(state, node))
    return min(wanted, limit)


def _shared_cause_timeout(state: ClusterState, node: Node) -> int:
    """Return the timeout (ns) that a silent node has on account of other silent nodes whose hosts answer.

    Each replacement adds load to the rest, so such nodes take turns, as Kubernetes limits its evictions.
    """
    others = [one for one in state.nodes.rows.values() if one.liveness.host_answers and one.id != node.id]
    waiting = [(one.status.since, one.id) for one in others if one.status.state is not NodeState.DOWN]
    given_up = [one.status.since for one in others if one.status.state is NodeState.DOWN]
    since = node.status.since
    starts = [since, *given_up] if waiting else given_up
    turn = 1 + sum(key < (since, node.id) for key in waiting)
    return max(starts) + turn * SHARED_CAUSE_TIMEOUT - since if starts else 0


def extend_after_stall(now: int, state: ClusterState, *, is_slow: bool = False) -> list[Change]:
    """Extend the timeouts that ran out while the leader was stalled or waiting for a commit, or all that have
    run out if it `is_slow` in general.

    It could not register those nodes meanwhile. A host that has failed a probe gets no more time.
    """
    changes: list[Change] = []
    for node in state.nodes:
        deadline = down_deadline(state, node)
        if deadline is None or now < deadline or (now - deadline <= LEADER_STALL and not is_slow):
            continue
        limit = max(SHARED_CAUSE_TIMEOUT, _shared_cause_timeout(state, node))
        if deadline - node.status.since < limit and node.liveness.host_answers is not False:
            timeout = now - node.status.since + STALL_EXTENSION
            status = msgspec.structs.replace(node.status, extended_timeout=timeout)
            changes.append(Put(msgspec.structs.replace(node, status=status), "the leader was stalled"))
    return changes


def with_liveness(node: Node, liveness: Liveness) -> Node:
    """Return the node with these findings."""
    description = msgspec.structs.replace(node.description, liveness=liveness)
    return msgspec.structs.replace(node, description=description)


def should_probe(now: int, state: ClusterState, node: Node) -> bool:
    """Return whether to probe the node's host: a third of its timeout has elapsed and an answer would be
    news or extend it, or the node is down and may still get traffic.

    Probing earlier is wasteful, because a leader change briefly makes all nodes unknown.
    """
    timeout = down_timeout(state, node.status.state)
    if timeout is None or (deadline := down_deadline(state, node)) is None:
        return node.liveness.may_serve
    if deadline - now >= 2 * timeout // 3:
        return False
    is_first = node.liveness.host_answers is None
    return is_first or node.status.since + extended_timeout(now, state, node) > deadline


def begin_term(started_at: int, state: ClusterState, *, cold_start: bool = False) -> list[Change]:
    """Mark every node that is not down as unknown, before a new leader plans anything.

    Each node gets a fresh timeout, even if it was already unknown: the old one may have expired while there
    was no leader. Nodes already marked are skipped, so the changes can be committed in parts with the same
    `started_at` (ns since the epoch).

    `cold_start` means that there has been no leader since this daemon started, as after a power failure.
    Nodes then get RESTART_GRACE to boot; otherwise the first ones up would get all tasks and keep them.
    """
    changes: list[Change] = []
    for node in state.nodes:
        unknown = msgspec.structs.replace(
            node.status,
            state=NodeState.UNKNOWN,
            message=MESSAGE_LEADER_CHANGED,
            since=started_at,
            extended_timeout=0,
            grace_until=max(node.status.grace_until, started_at + RESTART_GRACE if cold_start else 0),
        )
        if node.status.state is not NodeState.DOWN and node.status != unknown:
            changes.append(Put(msgspec.structs.replace(node, status=unknown), MESSAGE_LEADER_CHANGED))
    return changes

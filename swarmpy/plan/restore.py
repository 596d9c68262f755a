"""Turns the cluster state in a backup into the first state of the restored, one-manager cluster."""

import json
from collections.abc import Iterator
from typing import TYPE_CHECKING

from msgspec.structs import replace

from swarmpy.model.commands import JoinNode, SetRole
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.network.floating import STOPPED, FloatingMember
from swarmpy.model.network.keys import KeyRing
from swarmpy.model.objects import Address, Checkpoint, CheckpointPhase, Node, NodeStatus, Release
from swarmpy.model.specs import SECOND, compact_json
from swarmpy.plan.admission import node as nodes
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.allocator.pools import skip_ahead
from swarmpy.plan.network.key_rotation import ROTATION_PERIOD_NS, rotate
from swarmpy.plan.orchestrator.slots import retire
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import volume_mounts
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

if TYPE_CHECKING:
    from swarmpy.plan.rules import Rules

DEFAULT_GRACE = 3600 * SECOND
MAX_GRACE = 7 * 24 * 3600 * SECOND
"""How long (ns) workers have to reconnect before they are marked down: the default and the maximum."""
INDEX_GAP = 1_000_000_000
"""Raft indexes that are skipped, plus one per millisecond since the backup. Object versions and task IDs
derive from the index, and those of the lost history or of an earlier restore must not be used again.
"""
MESSAGE_LOST = "was a manager before the cluster was restored"


def restore(
    now: int, state: ClusterState, manager: JoinNode, manager_address: str, grace: int, rules: Rules
) -> ClusterState:
    """Return the restored state, whose version is the index at which the new Raft log begins.

    If `manager` has the ID of a node in the backup, it is that node's machine and keeps its labels, tasks and
    volumes. Raises ClusterError if `manager` could not have joined this cluster, for example because of its
    address.
    """
    now = max(now, state.at)
    index = state.version + INDEX_GAP + (now - state.at) // (SECOND // 1000)
    cluster = require_cluster(state)
    if cluster.root_rotation is not None:  # what a node confirmed before the backup may no longer hold
        cluster = replace(cluster, root_rotation=replace(cluster.root_rotation, confirmed=()))
    # The built-in repository is new if the conversion of this backup has added it.
    is_unused = cluster.upgraded_at > state.at and cluster.built_in and not cluster.built_in.retired_at
    if cluster.snapshots is not None and not is_unused:  # the original may still be using the repository
        cluster = replace(cluster, snapshots=replace(cluster.snapshots, suspended=True))
    changes = [
        Put(replace(cluster, network_keys=_catch_up(now, cluster.network_keys))),
        *(Put(_as_worker(now, node, grace)) for node in state.nodes),
        *(Put(replace(item, subnets=tuple(map(skip_ahead, item.subnets)))) for item in state.networks),
        *_unconfirmed_volumes(now, state),
        *replicas.mark_unconfirmed(state),
        *(Put(_suspended(address)) for address in state.addresses),
        *(Put(user.with_suspension(on=True)) for user in state.users if user.credentials),
        *_abandoned_snapshots(state),
        *(Put(_abandoned_rollback(now, item)) for item in state.releases if item.awaits_data),
        *_abandoned_takeovers(now, state),
        *(Put(_outdated_checkpoint(item)) for item in state.checkpoints),
        *(Put(retire(task, now, TaskState.REMOVE)) for task in state.one_off_tasks()),
    ]
    state = state.with_changes(changes, index, now)
    former = state.nodes.get(manager.id)
    joined, _ = rules.amended(now, state, manager, nodes.join(now, state, manager))
    state = state.with_changes(joined, index, now)
    if former is not None:
        state = state.with_changes([Put(_as_successor(state.nodes[manager.id], former))], index, now)
    member = SetRole(node=manager.id, role=Role.MANAGER, manager_address=manager_address)
    return state.with_changes(nodes.set_role(now, state, member)[0], index, now)


def _as_successor(node: Node, former: Node) -> Node:
    """Return the joined `node` with all properties of the `former` node that decide whether its tasks may
    stay.
    """
    spec = compact_json({**json.loads(former.spec), **json.loads(node.spec)})
    description = replace(
        former.description, hostname=node.hostname, feature_level=node.description.feature_level, stalled=""
    )
    return replace(node, spec=spec, description=description, ingress=former.ingress)


def _as_worker(now: int, node: Node, grace: int) -> Node:
    """Return the node as a worker. Its role is assigned afresh, to override any change since the backup.

    Former managers are down, so that their tasks are replaced. Workers keep their tasks for `grace`. For a
    node that was down already, the time until its tasks are orphaned starts again.
    """
    status = NodeStatus(state=NodeState.DOWN, address=node.status.address, since=now)
    if node.status.state is NodeState.DOWN:
        status = replace(status, message=node.status.message)
    elif node.role is Role.MANAGER:
        status = replace(status, message=MESSAGE_LOST)
    else:
        status = replace(status, state=NodeState.UNKNOWN, grace_until=now + grace)
    return replace(
        node,
        spec=compact_json({**json.loads(node.spec), "Role": "worker"}),
        role=Role.WORKER,
        role_requested_at=now,
        role_version=now,
        manager_address="",
        status=status,
        description=replace(node.description, unconfirmed=True),
    )


def _unconfirmed_volumes(now: int, state: ClusterState) -> Iterator[Change]:
    """Make the volumes wait for a survey, and with them the tasks that have yet to start on one."""
    # A move marks its volumes before its Raft entry, which the backup may have missed.
    at = min([state.at, *(item.move.since - 1 for item in state.moving_volumes() if item.move)])
    for volume in state.volumes:
        pending = volume.restore if volume.restore and not volume.restore.requested else None
        restored = replace(
            volume,
            hold=None,
            move=None,
            restored_from=volume.restored_from or at,
            restore=pending and replace(pending, target="", phase="queued", written=False),
        )
        yield Delete("volume", volume.id) if volume.provisional and not pending else Put(restored)
    for task in state.tasks:
        if (
            volume_mounts(task.template)
            and task.status.state < TaskState.RUNNING
            and task.desired <= TaskState.RUNNING
        ):
            yield Put(retire(task, now) if task.node_id else replace(task, volumes_surveyed=False))


def _abandoned_snapshots(state: ClusterState) -> list[Change]:
    """Keep the restored cluster from continuing the original's work in the repository."""
    unfinished = [Delete("snapshot", item.id) for item in state.snapshots if not item.ended]
    pending = (item for item in state.snapshots if item.retention == "pending")
    return [*unfinished, *(Put(replace(item, retention="")) for item in pending)]


def _abandoned_rollback(now: int, release: Release) -> Release:
    """End a rollback with data, which would replace what has been written since the backup."""
    reason = "the cluster was restored: if the rollback had not ended, run it again, or the data may be mixed"
    return replace(release, state="failed", reason=reason, steps=b"", ended_at=now)


def _abandoned_takeovers(now: int, state: ClusterState) -> Iterator[Put]:
    """End the take-overs, because what has run since the backup is unknown.

    An admin can hand each project back.
    """
    reason = "the cluster was restored"
    for takeover in (item for item in state.takeovers if not item.has_ended):
        yield Put(replace(takeover, phase="failed", since=now, error="", reason=reason))
    for release in (item for item in state.releases if item.takeover):
        yield Put(replace(release, state="failed", reason=reason, steps=b"", ended_at=now, takeover=None))


def _outdated_checkpoint(checkpoint: Checkpoint) -> Checkpoint:
    """Rule out an automatic restore, because clients may have written since the backup."""
    phase: CheckpointPhase = "kept" if checkpoint.has_copy else "discarding"
    return replace(checkpoint, phase=phase, reason="the cluster was restored", failure="", failed_version=0)


def _suspended(address: Address) -> Address:
    """Return the address suspended, with no node holding it.

    The node that held it at the time of the backup may still serve the original cluster.
    """
    floating = address.floating
    if floating is not None:
        members = {
            key: FloatingMember(source=member.source, state=STOPPED)
            for key, member in floating.members.items()
        }
        floating = replace(floating, members=members)
    return replace(address, suspended=True, floating=floating)


def _catch_up(now: int, ring: KeyRing) -> KeyRing:
    """Repeat the IPsec key rotations since the backup, and postpone the next one by a full period.

    Rotation is deterministic, so this yields the keys that the workers hold, or those one rotation later if
    the managers were lost less than a period ago. Nodes one rotation apart can decrypt each other's traffic.
    """
    if not ring.keys:
        return ring
    for _ in range((now - ring.since) // ROTATION_PERIOD_NS):
        ring = rotate(ring, now)
    return replace(ring, since=now)

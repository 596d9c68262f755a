"""What a task can wait for because of its volumes, and the commands that end each wait."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarmpy.model import status_text
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Task, Volume
from swarmpy.plan.nodes.status import lacks_only_daemon
from swarmpy.plan.volumes import recovery, restores
from swarmpy.plan.volumes.mounts import node_name, user_of
from swarmpy.state.cluster_state import ClusterState

ELSEWHERE = "to start elsewhere, on an empty volume or an older copy"
GIVE_UP = "set --volume-affinity none if the data is disposable"
MAX_LISTED = 5
"""Nodes or services named in one message."""


@dataclass(frozen=True, slots=True)
class Wait:
    """What a task is waiting for, and what the user can do about it. Without a remedy it ends by itself."""

    text: str
    """Begins with "volume", and has no colon."""
    remedy: str = ""
    is_complete: bool = False
    """Whether the remedy saves data, so that giving up on the volume is not suggested besides."""

    @property
    def reason(self) -> str:
        """The task's pending reason."""
        return status_text.volume_wait_error(self.text, self.remedy)


def is_blocked(task: Task) -> bool:
    """Return whether the task's pending reason is a wait for a volume that does not end by itself."""
    is_pending = task.status.state == TaskState.PENDING and task.desired <= TaskState.RUNNING
    return is_pending and status_text.pending_reason(task.status.err) == "volume-blocked"


def listed(names: Iterable[str]) -> str:
    """Join the first few names in sorted order, and count the rest."""
    ordered = sorted(names)
    rest = len(ordered) - MAX_LISTED
    return ", ".join(ordered[:MAX_LISTED]) + (f" and {rest} more" if rest > 0 else "")


def located(state: ClusterState, names: Iterable[str], node_id: str) -> str:
    """Name volumes and their node."""
    return f"volume {', '.join(sorted(names))} on node {node_name(state, node_id)}"


def for_lost_node(state: ClusterState, names: Sequence[str], node_id: str) -> Wait:
    """Return the wait for volumes on a node that is down or was removed."""
    exists = node_id in state.nodes
    node = node_name(state, node_id)
    if lacks_only_daemon(state.nodes.get(node_id)):  # a task may still be writing to them
        text = f"{located(state, names, node_id)}, whose daemon does not answer"
        return Wait(text, "start the daemon there, or shut the machine down if it is lost", is_complete=True)
    text = f"{located(state, names, node_id)}, which {'is down' if exists else 'was removed'}"
    lost = state.volume_on(names[0], node_id)
    if lost is not None and (advice := recovery.advice(state, lost)):
        return Wait(text, advice, is_complete=True)
    remedies = [
        *(["start the node"] if exists else []),
        "import a backup on another node with 'swarmpy volume import'",
        f"start empty with 'swarmpy volume rm --force --node {node} {' '.join(names)}'",
    ]
    return Wait(text, ", ".join(remedies))


def for_missing(state: ClusterState, volume: Volume) -> Wait:
    """Return the wait for a volume that has disappeared from its node."""
    name = volume.name
    node = node_name(state, volume.node_id)
    if volume.driver != "local" or "device" in volume.options:
        remedies = ["create it there again with its driver and options"]
    else:
        has_snapshots = state.cluster is not None and state.cluster.snapshots is not None
        remedies = [f"restore it with 'swarmpy snapshot restore {name}'"] if has_snapshots else []
        remedies.append(f"import a backup with 'swarmpy volume import --node {node}'")
    return Wait(
        f"{located(state, [name], volume.node_id)}, which was deleted outside swarmpy",
        f"{', '.join(remedies)}, or start empty with 'swarmpy volume rm --force --node {node} {name}'",
        is_complete=True,
    )


def for_restore(volume: Volume) -> Wait:
    """Return the wait for a volume's restore from a snapshot."""
    assert volume.restore is not None
    if not volume.restore.error:
        return Wait(f"volume {volume.name}, which is being restored from a snapshot")
    return Wait(
        f"volume {volume.name}, which could not be restored from its snapshot yet",
        f"{volume.restore.error}; or give up with "
        f"'swarmpy snapshot restore --cancel --from {volume.node_name} {volume.name}'",
    )


def for_survey(state: ClusterState, name: str, *, all_nodes: bool) -> Wait:
    """Return the wait for the nodes to say which has a volume. `all_nodes` includes those that are down.

    Only those need a remedy. Any other node soon answers or is marked down.
    """
    down = [node.hostname for node in state.nodes if node.status.state == NodeState.DOWN]
    if all_nodes and down:
        return Wait(
            f"volume {name}, which may be on node {listed(down)}",
            "start that node, remove it with 'swarmpy node rm', or choose a copy with "
            f"'swarmpy volume use --node NODE {name}'",
        )
    reconnecting = (NodeState.UNKNOWN, NodeState.DISCONNECTED)
    if silent := [node.hostname for node in state.nodes if node.status.state in reconnecting]:
        return Wait(f"volume {name}, which may be on node {listed(silent)}")
    return Wait(f"volume {name}, which the nodes are being asked for")


def for_choice(state: ClusterState, copies: Sequence[Volume]) -> Wait:
    """Return the wait for the user to say which of several copies is the current one."""
    nodes = listed(node_name(state, item.node_id) for item in copies)
    name = copies[0].name
    return Wait(
        f"volume {name}, which exists on several nodes ({nodes})",
        f"choose the current copy with 'swarmpy volume use --node NODE {name}'",
    )


def for_reunion(
    state: ClusterState, task: Task, where: str, node_id: str, name: str, other_node_id: str
) -> Wait:
    """Return the wait for a task's volume `name` to join those at `where`, on the node `node_id`."""
    source = node_name(state, other_node_id)
    target = node_name(state, node_id)
    return Wait(
        f"{where} and {located(state, [name], other_node_id)} to be on one node",
        partial_restore_advice(state, task)
        or f"run 'swarmpy volume move --node {source} {name} --to {target}', or {GIVE_UP}",
    )


def partial_restore_advice(state: ClusterState, task: Task) -> str:
    """Say how to undo a restore of only some of the task's volumes, or return "" if that does not apply."""
    commands = [
        f"'swarmpy volume use --node {node_name(state, item.node_id)} {item.name}'"
        for item in restores.originals_of_partial_restore(state, task)
    ]
    if not commands:
        return ""
    return (
        f"only some volumes of {user_of(task).name} were restored, so they are from different times; "
        f"go back to the original data with {' and '.join(commands)}"
    )

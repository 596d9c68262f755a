"""What a task can wait for because of its volumes, and the commands that end each wait."""

import shlex
from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from swarmpy.model import status_text
from swarmpy.model.choices import SCRATCH
from swarmpy.model.labels.volumes import NONE
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Task, Volume
from swarmpy.model.text import first_few
from swarmpy.plan import constraints
from swarmpy.plan.nodes.status import is_active, is_reachable, is_usable, lacks_only_daemon
from swarmpy.plan.volumes import recovery, replicas, restores
from swarmpy.plan.volumes.mounts import node_name, user_of
from swarmpy.plan.volumes.saved import last_good, restore_command, short_time, volume_entries
from swarmpy.state.cluster_state import ClusterState

START_DAEMON = "start the daemon there, or shut the machine down if it is lost"
MAX_LISTED = 5
"""Nodes or services named in one message."""


@dataclass(frozen=True, slots=True)
class Wait:
    """What a task is waiting for, and what the user can do about it. Without a remedy it ends by itself."""

    text: str
    """Begins with "volume" or "service", and has no colon."""
    remedy: str = ""
    is_complete: bool = False
    """Whether the remedy includes the command that ends the wait without the data."""

    @property
    def reason(self) -> str:
        """The task's pending reason."""
        return status_text.volume_wait_error(self.text, self.remedy)


def with_last_resort(state: ClusterState, task: Task, wait: Wait) -> Wait:
    """Add the command that lets the task start without its data, if the wait needs a person.

    The command also removes the constraints that no usable node meets, such as `stack deploy` adds.
    """
    if wait.is_complete or not wait.remedy or task.service_id not in state.services:
        return wait
    nodes = [node for node in state.nodes.rows.values() if is_usable(node) and is_active(node)]
    flags = ["--volume-affinity", NONE]
    for text in task.view.placement.constraints:
        if nodes and not any(constraints.node_matches((text,), node) for node in nodes):
            flags += ["--constraint-rm", _quoted(text)]
    command = f"swarmpy service update {' '.join(flags)} {task.service_name}"
    risk = "even without that data or beside another writer"
    remedy = f"{wait.remedy}; or start it {risk} with '{command}', and set the affinity back once it runs"
    return Wait(wait.text, remedy, is_complete=True)


def is_blocked(task: Task) -> bool:
    """Return whether the task's pending reason is a wait for a volume that does not end by itself."""
    is_pending = task.status.state == TaskState.PENDING and task.desired <= TaskState.RUNNING
    return is_pending and status_text.pending_reason(task.status.err) == "volume-blocked"


def listed(names: Iterable[str]) -> str:
    """Join the first few names in sorted order, and count the rest."""
    return first_few(sorted(names), MAX_LISTED)


def located(state: ClusterState, names: Iterable[str], node_id: str) -> str:
    """Name volumes and their node. An anonymous volume's name is shortened, and its path is added."""
    shown = []
    for name in sorted(names):
        volume = state.volume_on(name, node_id)
        shown.append(f"{name[:12]} ({volume.kept_for.path})" if volume and volume.kept_for else name)
    return f"volume {', '.join(shown)} on node {node_name(state, node_id)}"


def for_lost_node(state: ClusterState, names: Sequence[str], node_id: str, task: Task | None = None) -> Wait:
    """Return the wait for volumes or bind sources on a node that is down or was removed."""
    where = located(state, names, node_id)
    if lacks_only_daemon(state.nodes.get(node_id)):  # a task still runs there, so nothing is to be removed
        return Wait(f"{where}, whose daemon does not answer", START_DAEMON)
    exists = node_id in state.nodes
    text = f"{where}, which {'is down' if exists else 'was removed'}"
    start = "start the node, or " if exists else ""
    if names[0].startswith("/"):
        entry = volume_entries(state).get((names[0], node_id))
        restore = ""
        if entry and entry.taken_at:
            command = restore_command(state, (names[0], node_id), "", overwrite=False)
            restore = f"have an admin restore it with '{command}', or "
        return Wait(text, start + restore + relocation_advice(state, task, names, node_id))
    lost = state.volume_on(names[0], node_id)
    remedy = recovery.advice(state, lost) if lost else ""
    remedy = remedy or f"{start}import a backup on another node with 'swarmpy volume import'"
    if lost is None or replicas.active(state, lost.name):
        return Wait(text, remedy)
    if lost.kept_for and len(names) == 1:
        remedy += f"; or call it scratch with '{SCRATCH.command(lost.kept_for.service, lost.kept_for.path)}'"
    forget = f"swarmpy volume rm --force --node {node_name(state, node_id)} {' '.join(names)}"
    return Wait(text, f"{remedy}; or start empty with '{forget}'", is_complete=True)


def relocation_advice(state: ClusterState, task: Task | None, names: Sequence[str], node_id: str) -> str:
    """Say how to bring a task's volumes or bind sources from their node to another.

    The service stops first, or the copy would lack its last writes. The constraint then moves its volumes.
    """
    if not names[0].startswith("/"):
        return f"move the volume with 'swarmpy volume move {names[0]} --to NODE'"
    paths = ", ".join(names)
    if task is None or (service := state.services.get(task.service_id)) is None:
        return f"put a copy of {paths} on another node, and then add the constraint node.hostname==NODE"
    pins = (text for text in service.view.task_template.placement.constraints if _pins(state, text, node_id))
    flags = "".join(f"--constraint-rm {_quoted(text)} " for text in pins)
    flags += "--constraint-add node.hostname==NODE"
    if not is_reachable(state.nodes.get(node_id)):
        return (
            f"put a copy of {paths} on another node, and run 'swarmpy service update {flags} {service.name}'"
        )
    return (
        f"run 'swarmpy service scale {service.name}=0', copy {paths} to another node once it has stopped, "
        f"and run 'swarmpy service update {flags} --replicas {service.view.replicas or 1} {service.name}'"
    )


def _pins(state: ClusterState, text: str, node_id: str) -> bool:
    """Return whether a constraint asks for this node by its ID or name."""
    own = {"node.id": node_id.lower(), "node.hostname": node_name(state, node_id).lower()}
    parsed = constraints.parse_all((text,)) or ()
    return any(one.equal and own.get(one.key.lower()) in one.value.lower().split("|") for one in parsed)


def _quoted(constraint: str) -> str:
    """Quote a constraint for a command that is shown in single quotes."""
    return shlex.quote(constraint).replace("'", '"')


def for_missing(state: ClusterState, volume: Volume) -> Wait:
    """Return the wait for a volume that has disappeared from its node."""
    name = volume.name
    node = node_name(state, volume.node_id)
    if volume.driver != "local" or "device" in volume.options:
        remedies = ["create it there again with its driver and options"]
    else:
        remedies = []
        if entry := last_good(state, volume_entries(state), volume):
            command = restore_command(state, (name, entry.node_id), entry.snapshot_id, overwrite=False)
            remedies.append(f"restore its data of {short_time(entry.taken_at)} with '{command}'")
        remedies.append(f"import a backup with 'swarmpy volume import --node {node}'")
    return Wait(
        f"{located(state, [name], volume.node_id)}, which was deleted outside swarmpy",
        f"{', '.join(remedies)}, or start empty with 'swarmpy volume rm --force --node {node} {name}'",
        is_complete=True,
    )


def for_restore(volume: Volume) -> Wait:
    """Return the wait for a volume's restore from a snapshot."""
    assert volume.restore is not None
    action = "emptied" if volume.restore.empties else "restored from a snapshot"
    if not volume.restore.error:
        return Wait(f"volume {volume.name}, which is being {action}")
    return Wait(
        f"volume {volume.name}, which could not be {action} yet",
        f"{volume.restore.error}; or give up with "
        f"'swarmpy snapshot restore --cancel --from {volume.node_name} {volume.name}'",
        is_complete=True,
    )


def for_survey(state: ClusterState, name: str, *, all_nodes: bool) -> Wait:
    """Return the wait for the nodes to say which has a volume. `all_nodes` includes those that are down.

    Only a wait for nodes that are down needs a remedy. Any other node soon answers or is marked down.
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
        or f"run 'swarmpy volume move --node {source} {name} --to {target}'",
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

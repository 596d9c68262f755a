"""Which nodes can hold a volume's copies, and the rules that replace a copy or move the primary."""

from collections.abc import Collection, Iterator

from msgspec.structs import replace

from swarmpy.features.replication.plan import holds
from swarmpy.features.replication.plan.situation import Decision, Situation
from swarmpy.model import ids
from swarmpy.model.conditions import DISK_FAILURE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import Availability, NodeState, TaskState
from swarmpy.model.objects import Node, Replica, ReplicatedVolume, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import pause
from swarmpy.plan.nodes.status import (
    availability,
    is_active,
    is_emptying,
    is_last_resort,
    is_reachable,
    is_shutting_down,
)
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler.capacity import static_misfit
from swarmpy.plan.volume_lifecycle.moves import misfit, next_tasks, node_info
from swarmpy.plan.volumes import durability, replicas
from swarmpy.plan.volumes.affinity import sharers
from swarmpy.plan.volumes.copies import is_occupied, is_superseded
from swarmpy.plan.volumes.durability import Safety, safety
from swarmpy.plan.volumes.mounts import is_local, task_volumes, tasks_using
from swarmpy.plan.volumes.scratch import is_dispensable
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.state.cluster_state import ClusterState

REPLACEMENT_DELAY = 600 * SECOND
"""How long (ns) a copy may be away before another is made."""
MAX_ATTEMPTS = 3
"""How often a node may fail to make a copy before one with a worse file system is asked."""
MAX_OBSTACLES = 3
"""Nodes that an error message explains."""


def tasks_of(state: ClusterState, name: str) -> list[Task]:
    """Return the task that each service which uses the volume would start next."""
    tasks = {
        service.id: new_task(state.at, state, service, 1, origin="volume")
        for service, _ in sharers(state.services).get(name, ())
    }
    # a templated volume name is found only through the volume's recorded users
    for record in state.volumes_named(name):
        tasks |= {task.service_id: task for task in next_tasks(state, [name], record.node_id) if task.slot}
    return [tasks[key] for key in sorted(tasks)]


def companions(state: ClusterState, name: str) -> list[str]:
    """Return the sorted names of the other local volumes that must be on this one's node."""
    found, queue = {name}, [name]
    while queue:
        for task in tasks_of(state, queue.pop()):
            for other, requested in task_volumes(state, task, "").items():
                if other not in found and is_local(requested) and not is_dispensable(state, task, requested):
                    found.add(other)
                    queue.append(other)
    return sorted(found - {name})


def anchor(state: ClusterState, name: str) -> str:
    """Return the ID of the node that the volume's companions tie its primary to, or "".

    Companions are the other volumes that must be on the same node. A plain volume cannot move with the
    primary, so it decides the node. Among replicated volumes, the first by name decides.
    """
    names = companions(state, name)
    plain = (current_copies(state, other) for other in names if not replicas.active(state, other))
    leading = (state.replicated_named(other) for other in names if other < name)
    node_ids = [copies[0].node_id for copies in plain if len(copies) == 1]
    node_ids += [volume.node_id for volume in leading if volume is not None and volume.copies]
    return node_ids[0] if node_ids and is_reachable(state.nodes.get(node_ids[0])) else ""


def unsuitable(state: ClusterState, tasks: Collection[Task], node: Node) -> str:
    """Return why the tasks could never run on the node as it is set up, or ""."""
    return "it is drained" if availability(node) is Availability.DRAIN else static_misfit(state, tasks, node)


def obstacle(state: ClusterState, volume: ReplicatedVolume, tasks: Collection[Task], node: Node) -> str:
    """Return why the node cannot get a new copy of the volume now, or ""."""
    if not is_reachable(node) or is_shutting_down(node):
        return "it is down"
    reason = (
        _disk_failure(node)
        or replicas.lacks_support(node)
        or unsuitable(state, tasks, node)
        or durability.refusal(node, volume)
    )
    if reason:
        return reason
    if safety(node) is Safety.UNKNOWN:
        return "it has not reported its file system yet"
    name = volume.name
    is_freeing = any(copy.node_id == node.id for copy in (*volume.copies, *volume.discarded))
    if not is_freeing and (reason := replicas.lacks_room(node, volume.size)):
        return reason
    has_old_copy = any(copy.node_id == node.id for _, copy in replicas.retired_copies(state, name))
    if has_old_copy or (is_occupied(state, name, node.id) and not _is_in_use(state, name, node.id)):
        return (
            f"it has an old volume {name}, which 'swarmpy volume rm --force --node {node.hostname} {name}' "
            "deletes"
        )
    return ""


def _disk_failure(node: Node) -> str:
    condition = node.description.condition(DISK_FAILURE)
    return condition.detail if condition else ""


def _is_in_use(state: ClusterState, name: str, node_id: str) -> bool:
    record = state.volume_on(name, node_id)
    return record is not None and (record.unwritten or record in current_copies(state, name))


def choose(state: ClusterState, volume: ReplicatedVolume, taken: Collection[str], only: str = "") -> Node:
    """Return the best node for a new copy: none of `taken`, and `only` if set. Raises FailedPrecondition."""
    tasks = tasks_of(state, volume.name)
    beside = {copy.node_id for copy in _copies_of(state, companions(state, volume.name))}
    last_failure = {node_id: number for number, node_id in enumerate(volume.failed_on, 1)}

    def rank(node: Node) -> tuple[int, bool, bool, bool, bool, int, int]:
        info = node_info(state, node, [])
        copies = sum(copy.node_id == node.id for item in state.replicated_volumes for copy in item.copies)
        return (
            last_failure.get(node.id, 0),
            node.id not in beside,
            node.status.state is not NodeState.READY or not is_active(node),
            any(misfit(state, task, info) for task in tasks),
            is_last_resort(node),
            copies,
            info.active_tasks,
        )

    eligible = []
    obstacles = []
    for node in sorted(
        (item for item in state.nodes if item.id not in taken and only in ("", item.id)), key=rank
    ):
        if reason := obstacle(state, volume, tasks, node):
            obstacles.append(f"{node.hostname}: {reason}")
        else:
            eligible.append(node)
    if eligible:
        return _safest(volume, eligible)
    details = "; ".join(sorted(obstacles)[:MAX_OBSTACLES]) or "the cluster has no other node"
    raise FailedPrecondition(f"no node can hold {'another' if taken else 'a'} copy ({details})")


def _safest(volume: ReplicatedVolume, ranked: list[Node]) -> Node:
    """Return the first node, unless another has a safer file system and is neither paused nor failing."""
    working = (node for node in ranked if is_active(node) and volume.failed_on.count(node.id) < MAX_ATTEMPTS)
    return max([ranked[0], *working], key=safety)


def safe_target(state: ClusterState, volume: ReplicatedVolume) -> Node | None:
    """Return the node that would get the volume's next copy, if its file system is safe."""
    try:
        node = choose(state, volume, [copy.node_id for copy in volume.copies])
    except FailedPrecondition:
        return None
    return node if safety(node) is Safety.SAFE and is_active(node) else None


def _copies_of(state: ClusterState, names: list[str]) -> Iterator[Replica]:
    for volume in filter(None, map(state.replicated_named, names)):
        yield from volume.copies


def new_copy(it: Situation, node: Node) -> Replica:
    """Return an empty copy on the node."""
    volume = it.volume
    return Replica(
        id=ids.derive_id(it.seed, "copy", volume.id, volume.epoch, node.id),
        node_id=node.id,
        node_name=node.hostname,
        incomplete=True,
        state="connecting",
        replaces_plain=is_superseded(it.state, it.state.volume_on(volume.name, node.id)),
    )


def must_leave(it: Situation) -> bool:
    """Return whether the primary's node is up, but its tasks belong elsewhere."""
    node, name = it.node(it.primary), it.volume.name
    if node is None:
        return False
    return bool(unsuitable(it.state, tasks_of(it.state, name), node)) or anchor(it.state, name) not in (
        "",
        node.id,
    )


def can_take_over(it: Situation, replica: Replica | None) -> bool:
    """Return whether the volume's tasks could run on the copy's node."""
    node = it.node(replica)
    return node is not None and _takes_tasks(it, node) and anchor(it.state, it.volume.name) in ("", node.id)


def _takes_tasks(it: Situation, node: Node | None) -> bool:
    if node is None or not is_active(node) or is_shutting_down(node) or _disk_failure(node):
        return False
    return not unsuitable(it.state, tasks_of(it.state, it.volume.name), node)


def begin_switchover(it: Situation) -> Decision | None:
    """Stop the tasks of a primary that must give way to the secondary."""
    volume, node = it.volume, it.node(it.primary)
    other = replicas.successor(it.state, volume)
    if volume.phase != "replicated" or volume.step or node is None or other is None:
        return None
    if _disk_failure(it.state.nodes[other.node_id]):
        return None
    is_leaving = is_shutting_down(node) or is_emptying(node) or must_leave(it)
    is_due = is_leaving and can_take_over(it, other) and not _would_strand_companions(it, other)
    is_repair = not it.primary.current and not spared_tasks(it.state, volume)
    if (is_due or is_repair) and it.may_retry and holds.is_free(it):
        return Decision(it.at_step("stopping"), f"it switches to node {other.node_name}")
    return None


def spared_tasks(state: ClusterState, volume: ReplicatedVolume) -> list[Task]:
    """Return the tasks that keep running on a primary whose copy has failed, because repairs are paused.

    Their writes go to the secondary. If any task of the volume has to start, which is impossible on that
    node, no task is spared.
    """
    if not pause.is_paused(state) or not volume.serving or volume.step or volume.copies[0].current:
        return []
    waiting = (task for task in state.unassigned_tasks() if task.desired <= TaskState.RUNNING)
    if any(volume.name in task_volumes(state, task, volume.node_id) for task in waiting):
        return []
    tasks = tasks_using(state, volume.name, volume.node_id)
    return tasks if all(task.desired is task.status.state is TaskState.RUNNING for task in tasks) else []


def _would_strand_companions(it: Situation, target: Replica) -> bool:
    """Return whether the tasks would have to wait on the target's node for another volume's resync."""
    name = it.volume.name
    copies = _copies_of(it.state, companions(it.state, name))
    is_behind = any(copy.node_id == target.node_id and not copy.current for copy in copies)
    return is_behind and not anchor(it.state, name)


def replace_secondary(it: Situation) -> Decision | None:
    """Make a new secondary, if the primary is there to fill it."""
    volume, old = it.volume, it.volume.secondary
    if volume.phase != "replicated" or volume.step or not (volume.serving and it.primary.current):
        return None
    if (source := it.node(it.primary)) is None or not _needs_replacement(it, old):
        return None
    if _disk_failure(source) and replicas.successor(it.state, volume) is not None:
        return None
    if old is not None and (report := it.report(old)) and report.device is None and report.error:
        error = f"node {old.node_name}: {report.error}"
        return Decision(it.failed(_without_secondary(volume), error, old.node_id), "a copy could not be made")
    try:
        node = _choose_secondary(it, old)
    except FailedPrecondition as error:
        if old is not None and old.node_id not in it.state.nodes and not old.current:
            return Decision(_without_secondary(volume), f"node {old.node_name} was removed")
        return Decision(replace(volume, error=error.message), "no node can hold a copy")
    if node.id in volume.failed_on and not it.may_retry:
        return None
    volume = replace(_without_secondary(volume), secret=it.new_secret(), error="", failed_at=0)
    copies = (it.primary, new_copy(it, node))
    return Decision(replace(volume, copies=copies), f"a new copy is made on node {node.hostname}")


def _needs_replacement(it: Situation, old: Replica | None) -> bool:
    if old is None or old.node_id not in it.state.nodes:
        return True
    report = it.report(old)
    if report is not None and report.device is None and report.error:
        return True
    is_overdue = bool(old.away_since) and it.now >= old.away_since + REPLACEMENT_DELAY
    return is_overdue or (must_leave(it) and not _could_follow(it, old)) or _moves_to_safety(it, old)


def _could_follow(it: Situation, old: Replica) -> bool:
    """Return whether the secondary can take over, now or after a companion volume has moved.

    The latter applies if the companion that decides the node is still on the primary's node.
    """
    if anchor(it.state, it.volume.name) == it.volume.node_id:
        return _takes_tasks(it, it.node(old))
    return can_take_over(it, old)


def _moves_to_safety(it: Situation, old: Replica) -> bool:
    """Return whether a drain or a constraint sends an unsafe copy away, and a safe node can take it.

    This happens only after such an action by a user, because the volume has one current copy until the new
    one has caught up.
    """
    node = it.node(old)
    if node is None or safety(node) is not Safety.UNSAFE or it.report(it.primary) is None:
        return False
    is_sent_away = bool(unsuitable(it.state, tasks_of(it.state, it.volume.name), node))
    return is_sent_away and safe_target(it.state, it.volume) is not None


def _choose_secondary(it: Situation, old: Replica | None) -> Node:
    """Return the node for a new secondary copy, or raise FailedPrecondition.

    As a last resort, a copy that has long failed to catch up is made again on its own node.
    """
    volume = it.volume
    wanted = anchor(it.state, volume.name)
    only = wanted if wanted != volume.node_id else ""
    try:
        node = choose(it.state, volume, [copy.node_id for copy in volume.copies], only)
    except FailedPrecondition:
        if old is None or old.current or not old.away_since or it.now < old.away_since + REPLACEMENT_DELAY:
            raise
        node = choose(it.state, volume, [volume.node_id], only)
    if old is not None and not is_active(node):
        raise FailedPrecondition(f"no node can hold another copy ({node.hostname}: it is paused)")
    return node


def _without_secondary(volume: ReplicatedVolume) -> ReplicatedVolume:
    return replace(volume, copies=volume.copies[:1], discarded=(*volume.discarded, *volume.copies[1:]))

"""Makes a task wait for its slot's previous task, in the cases that the records of node-local volumes do not
cover.
"""

from collections.abc import Iterator

from swarmpy.model.choices import FAILOVER, NODE_OFF
from swarmpy.model.labels.volumes import LABEL, NONE
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task, VolumeUser
from swarmpy.plan import levels
from swarmpy.plan.lookup import choices
from swarmpy.plan.nodes.status import is_reachable, is_unresponsive, lacks_only_daemon
from swarmpy.plan.volumes import data, waits
from swarmpy.plan.volumes.affinity import has_one_replica, is_automatic, stays_at_one
from swarmpy.plan.volumes.mounts import node_name, user_of
from swarmpy.plan.volumes.saved import short_time
from swarmpy.plan.volumes.waits import Wait
from swarmpy.state.cluster_state import ClusterState


def left_running(state: ClusterState) -> dict[VolumeUser, Task]:
    """Return the tasks on down nodes that nothing has replaced yet, by slot."""
    down = (node for node in state.nodes.rows.values() if not is_reachable(node))
    tasks = (task for node in down for task in (state.task_map_on(node.id) or {}).values())
    return {user_of(task): task for task in tasks if task.is_resumable and task.slot and not task.job}


def for_left_running(state: ClusterState, service: Service, old: Task) -> Wait | None:
    """Return the wait for a task of `left_running`, if its node is too old or its data has no name yet."""
    if service.view.labels.get(LABEL) == NONE:
        return None
    node = state.nodes[old.node_id]
    mounts = data.classify(state, old)
    own = [item for item in mounts if item.holds_data and _would_be_kept(service, old, item)]
    if levels.is_too_old(state, node.description):
        names = [item.source or item.target for item in own]
        if not mounts and data.is_database(old) and has_one_replica(service):
            names = ["of its image"]  # the earliest versions of swarmpy report no image volumes
        where = waits.located(state, names, node.id)
        remedy = f"run 'swarmpy node upgrade {node.hostname}'"
        return Wait(f"{where}, whose swarmpy is too old", remedy) if names else None
    unnamed = [item.target for item in own if not item.source and item.kind != "remote"]
    if unnamed and is_automatic(state, service):
        return Wait(f"{waits.located(state, unnamed, node.id)}, which is down", "start the node")
    return None


def _would_be_kept(service: Service, task: Task, item: data.Storage) -> bool:
    """Return whether the data is the slot's own.

    An image's volume counts only for a single replica, because one replica among several does not wait for
    it.
    """
    if item.kind == "image":
        return stays_at_one(service) and not task.is_canary
    return item.kind != "remote" or item.is_only_writer


def remote_writers(state: ClusterState, service: Service | None, task: Task) -> Iterator[tuple[str, Task]]:
    """Yield (source, task) for the slot's retired tasks that may still write to its remote data.

    The tasks of a removed service of the same name count too. On a machine that does not answer, a task
    counts only if it `is_cut_off`.
    """
    for item in data.guarded(state, service, task):
        if item.kind != "remote":
            continue
        copies = state.bind_sources_at(item.source) if item.is_path else state.volumes_named(item.source)
        node_ids = {copy.node_id for copy in copies}
        node_ids.update(one.node_id for one in state.tasks_of(task.service_id) if one.slot == task.slot)
        for node in filter(None, map(state.nodes.get, sorted(node_ids))):
            answers = is_reachable(node) or lacks_only_daemon(node)
            for old in state.tasks_on(node.id):
                is_stopping = old.desired > TaskState.RUNNING and holds_resources(old.status.state)
                is_own = is_stopping and user_of(old) == user_of(task)
                if is_own and _writes_to(state, old, item.source) and (answers or is_cut_off(state, old)):
                    yield item.source, old


def is_cut_off(state: ClusterState, task: Task) -> bool:
    """Return whether a known database may still write to network storage from its down node.

    A network partition looks the same as a dead machine, so only the owner can say that the machine is off.
    """
    node = state.nodes[task.node_id]
    if task.is_fenced or not (is_unresponsive(node) and data.is_database(task)):
        return False
    # until the gate opens, users cannot make the choices that end the wait
    if not levels.gate_is_open(state):
        return False
    name = task.service_name
    if choices.is_chosen(state, FAILOVER, name) or choices.is_chosen(state, NODE_OFF, name, _outage(node)):
        return False
    return any(item.kind == "remote" and item.holds_data for item in data.classify(state, task))


def _outage(node: Node) -> str:
    """Name a down node's outage, so that a choice for it does not cover the next one."""
    return f"{node.hostname}@{short_time(node.status.since)}"


def _writes_to(state: ClusterState, task: Task, source: str) -> bool:
    return any(item.source == source and item.is_written for item in data.classify(state, task))


def for_remote_writer(state: ClusterState, service: Service | None, task: Task) -> Wait | None:
    """Return the wait for a task of `remote_writers`.

    A task that is only to be prepared need not wait for a stopping task, because promotion waits for that
    before it lets the new task start.
    """
    for source, old in remote_writers(state, service, task):
        where = f"volume {source}, to which {user_of(old).name} on node {node_name(state, old.node_id)}"
        node = state.nodes[old.node_id]
        if lacks_only_daemon(node):
            return Wait(f"{where} may still write, because its machine answers", waits.START_DAEMON)
        if not is_reachable(node):
            name = task.service_name
            remedy = (
                f"start or reconnect the node; or make sure that it is off, and run "
                f"'{NODE_OFF.command(name, _outage(node))}'; or, if the storage keeps a second writer out, "
                f"always fail over with '{FAILOVER.command(name)}'"
            )
            return Wait(f"{where} may still write, if that node is only cut off", remedy, is_complete=True)
        is_due = task.desired > TaskState.READY or old.service_id != task.service_id
        if is_due:
            return Wait(f"{where} writes until it has stopped")
    return None

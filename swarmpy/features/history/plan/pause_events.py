"""The timeline's events about an operator's pause of repairs, and the repairs that it withheld."""

from collections.abc import Iterator

from swarmpy.features.history.plan import subjects
from swarmpy.model.streams.records import MINUTE, Event, Subject
from swarmpy.plan import pause
from swarmpy.plan.lookup.task_names import replica_on_node
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

WITHHELD = "repair-withheld"
PAUSE = "repair-pause"
_CLUSTER = Subject("cluster", "cluster", "cluster")


def pauses(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the start of a pause, a change of its length, or its end."""
    if old.cluster is None or new.cluster is None:
        return
    at, until = new.cluster.updated_at, new.cluster.repairs_paused_until
    if until == old.cluster.repairs_paused_until or 0 < until <= at:  # `pause.expire` follows
        return
    text = "the pause of repairs ended"
    if until:
        text = f"repairs were paused for {max(1, round((until - at) / MINUTE)):,} min"
    yield Event(kind=PAUSE, subject=_CLUSTER, variant=text, at=at, end=at, text=text)


def withheld_repairs(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield an event for each task that a repair would have stopped or moved."""
    if not pause.is_paused(new):
        return
    for key in sorted(changed_ids(old.tasks, new.tasks)):
        before, task = old.tasks.get(key), new.tasks.get(key)
        if before is None or task is None or before.withheld_repair or not task.withheld_repair:
            continue
        if service := new.services.get(task.service_id):
            yield Event(
                kind=WITHHELD,
                subject=subjects.of_service(service),
                variant=task.id,
                at=task.updated_at,
                end=task.updated_at,
                text=f"task {replica_on_node(new, task)} was left running, because repairs are paused",
                details=(task.withheld_repair,),
                nodes=(node_name(new, task.node_id),),
                failed=True,
            )

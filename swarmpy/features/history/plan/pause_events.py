"""The timeline's events about the repairs that an operator's pause withheld."""

from __future__ import annotations

from collections.abc import Iterator

from swarmpy.features.history.plan import subjects
from swarmpy.model.streams.records import Event
from swarmpy.plan import pause
from swarmpy.plan.lookup.task_names import replica_on_node
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

WITHHELD = "repair-withheld"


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

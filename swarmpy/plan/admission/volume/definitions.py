"""Changes of a volume's driver or options that would not reach every node (see plan/volumes/definitions.py).

Driver options can contain passwords, so no error shows their values.
"""

from collections.abc import Iterator

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import canary
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slots import SlotKey, new_task, spec_parts
from swarmpy.plan.volumes import definitions
from swarmpy.plan.volumes.affinity import exclusive_volumes
from swarmpy.plan.volumes.mounts import NamedVolume, is_plain, task_volumes, volume_mounts
from swarmpy.state.cluster_state import ClusterState

MAX_SLOTS = 100
"""Slots whose volumes are checked."""


def check(state: ClusterState, old: Service | None, new: Service) -> None:
    """Reject a definition that a node with the volume could not apply. Raises FailedPrecondition."""
    for record, wanted in _changed_volumes(state, old, new):
        problem = (
            f"volume {record.name} exists on node {record.node_name} with another driver or other options"
        )
        if not definitions.is_recreated(record, wanted):
            raise FailedPrecondition(
                f"{problem}, and only a local volume with a device can get another device without losing "
                "data: keep its definition, or give the new one another name"
            )
        tasks = list(definitions.tasks_in_the_way(state, wanted, record.node_id))
        if obstacle := _obstacle(state, new, tasks, wanted):
            raise FailedPrecondition(
                f"{problem}, and cannot be created again while {obstacle}: first scale the services that "
                "mount it to 0, or give the new definition another name"
            )


def _changed_volumes(
    state: ClusterState, old: Service | None, new: Service
) -> Iterator[tuple[Volume, NamedVolume]]:
    """Yield the existing volumes that differ from a new or changed mount, each with that mount's definition.

    A mount without a driver or options accepts the volume as it is, unless a stack file has just dropped the
    volume's definition.
    """
    templates = [spec_parts(service.spec)[0] for service in (old, new) if service]
    if not any('"DriverConfig"' in template for template in templates):
        return
    seen = set[str]()
    for node_id in sorted(state.nodes.rows):
        for slot in _slots(new, node_id):
            before = _volumes(state, old, slot, node_id) if old else {}
            for name, wanted in _volumes(state, new, slot, node_id).items():
                record = state.volume_on(name, node_id)
                if record is None or record.provisional or record.moved_to or record.id in seen:
                    continue
                is_changed = (
                    definitions.differs(before[name], wanted) if name in before else not is_plain(wanted)
                )
                if (
                    is_changed
                    and definitions.differs(record, wanted)
                    and (wanted.in_stack or not is_plain(wanted))
                ):
                    seen.add(record.id)
                    yield record, wanted


def _slots(service: Service, node_id: str) -> list[SlotKey]:
    if mode_of(service).per_node:
        return [node_id]
    is_templated = any("{{" in mount.source for mount in volume_mounts(spec_parts(service.spec)[0]))
    count = min(mode_of(service).replicas(service) or 1, MAX_SLOTS) if is_templated else 1
    return [*range(1, count + 1)]


def _volumes(state: ClusterState, service: Service, slot: SlotKey, node_id: str) -> dict[str, NamedVolume]:
    return task_volumes(state, new_task(state.at, state, service, slot, origin="volume"), node_id, service)


def _obstacle(state: ClusterState, new: Service, tasks: list[Task], wanted: NamedVolume) -> str:
    """Describe what would keep one of a node's `tasks` running while a new task waits for it to stop."""
    if others := sorted(task.service_name for task in tasks if task.service_id != new.id):
        return f"service {others[0]} uses it"
    if not tasks:
        return ""
    if canary.LABEL in new.view.labels:
        return "the old tasks run beside a canary"
    is_exclusive = wanted.name in exclusive_volumes(state, new, tasks[0])
    if "start-first" in (new.update_order, new.rollback_order) and not is_exclusive:
        return "start-first keeps the old task running"
    return "a second replica runs there" if len(tasks) > 1 else ""


def definition_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn about each volume that will be created again with its new options."""
    changed = _changed_volumes(state, old, new)
    for name in sorted({one.name for one, wanted in changed if definitions.is_recreated(one, wanted)}):
        yield f"new tasks mount volume {name} with its new options: the old data stays, and is not copied"

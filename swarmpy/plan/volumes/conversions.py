"""Whether a service still has to stop for a volume's conversion to or from a replicated one.

Its tasks keep running during most of a conversion, so they alone do not show that a deployment is unfinished.
The waits of commands, releases and dependent services all ask here. A volume without data needs none of this,
because its first task waits for the copies.
"""

from dataclasses import dataclass

from swarmpy.model.labels.replication import declared_sizes
from swarmpy.model.limits import PENDING_TIMEOUT
from swarmpy.model.objects import ReplicatedVolume, Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.volumes import replica_notes
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.plan.volumes.shared import current_copies
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

TIMEOUT = PENDING_TIMEOUT * SECOND
"""How long (ns) after its start a conversion is waited for in spite of an obstacle."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Conversion:
    """An unfinished conversion, as one service sees it."""

    summary: str
    began_at: int
    required: bool
    """Whether the service's label is its cause, and not a restore or `volume replicate`."""
    has_obstacle: bool = False
    stalled: bool = False
    """Whether waiting is no use. The cluster keeps trying, and the data stays where it is."""


def of_service(now: int, state: ClusterState, service: Service) -> Conversion | None:
    """Return the conversion that decides a wait for the service. One that advances comes first."""
    declared = declared_sizes(service.view.labels)
    if not (declared or state.replicated_volumes.rows):
        return None
    found = []
    for name in sorted({*declared, *(item.name for item in state.replicated_volumes if item.is_live)}):
        if not (replica_notes.is_used_by(state, name, service) and current_copies(state, name)):
            continue
        volume = state.replicated_named(name)
        if volume is None:  # the leader has yet to act on the label
            volume = ReplicatedVolume(id="", name=name, size=declared[name], created_at=now)
        if volume.phase != "replicated" or _is_being_mounted(now, state, volume):
            found.append(_describe(now, volume, required=name in declared and not volume.has_served))
    return min(found, key=lambda item: (item.stalled, not item.required), default=None)


def _is_being_mounted(now: int, state: ClusterState, volume: ReplicatedVolume) -> bool:
    is_recent = not volume.step and now < volume.since + TIMEOUT
    return is_recent and not volume.serving and replica_notes.has_two_current_copies(state, volume)


def _describe(now: int, volume: ReplicatedVolume, *, required: bool) -> Conversion:
    obstacle = replica_notes.obstacle(now, volume)
    if volume.unconfirmed:
        obstacle = "its nodes have not confirmed its copies since the restore"
    goal = "made plain" if volume.phase == "reverting" else "replicated"
    if obstacle:
        progress = f"cannot be {goal} yet: {obstacle}"
    elif volume.phase == "replicated":
        progress = "has two current copies, and is being mounted"
    elif volume.step in ("stopping", "finishing"):
        progress = f"is being {goal}: its tasks are stopped while the last changes are copied"
    else:
        progress = f"is being {goal}: its tasks will stop once its files are copied"
    return Conversion(
        summary=f"volume {volume.name} {progress}",
        began_at=volume.created_at,
        required=required,
        has_obstacle=bool(obstacle),
        stalled=bool(obstacle) and now >= volume.created_at + TIMEOUT,
    )


def stop_warnings(state: ClusterState, name: str) -> tuple[str, ...]:
    """Return the announcement for a conversion that begins, if it will stop any task."""
    services = {
        task.service_name
        for record in current_copies(state, name)
        for task in tasks_using(state, name, record.node_id)
    }
    if not services:
        return ()
    warning = (
        f"the conversion of volume {name} will stop service {listed(sorted(services))}: the files are copied "
        "while it runs, and it is then down until the last changes are copied and it has started again"
    )
    return (warning,)

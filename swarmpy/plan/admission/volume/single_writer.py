"""Updates that give a second replica to a service with a single-writer volume.

On another node, that replica would serve clients from an empty volume of the same name.
"""

from collections.abc import Iterator

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.volumes import AUTO
from swarmpy.model.objects import Service
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.volume_lifecycle.inference import stays_at_one
from swarmpy.plan.volumes import affinity
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def check(state: ClusterState, old: Service, new: Service) -> None:
    """Reject such an update under the affinity `auto`. Raises FailedPrecondition."""
    if affinity.affinity_of(state, new) == AUTO and (risk := _risk(state, old, new)):
        raise FailedPrecondition(
            f"service {new.name} cannot have more than one replica, because {risk}. If the replicas can use "
            "one directory together, as for uploads, set --volume-affinity shared (the label "
            "io.swarmpy.volume-affinity), which runs them on one node"
        )


def scaling_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn of such an update where it is admitted: under `required`, or in a rollback."""
    if old is not None and affinity.protects_data(state, new) and (risk := _risk(state, old, new)):
        yield risk


def _risk(state: ClusterState, old: Service, new: Service) -> str:
    if not new.view.task_template.container.mounts or stays_at_one(new) or not stays_at_one(old):
        return ""
    first, second = (new_task(state.at, state, new, slot, origin="volume") for slot in (1, 2))
    shared = affinity.exclusive_volumes(state, old, first) & task_volumes(state, second, "", new).keys()
    if not (names := [name for name in sorted(shared - new.shared_names) if state.volumes_named(name)]):
        return ""
    return (
        f"volume {listed(names)} is not replicated: the new replicas get clients, but an empty volume on "
        "other nodes; a database needs one replica, or a volume name with {{.Task.Slot}}"
    )

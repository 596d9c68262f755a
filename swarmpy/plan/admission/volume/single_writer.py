"""Updates that give a second task to a service whose data belongs to one.

On another node, a second replica would serve clients from an empty volume of the same name. A volume that
only the image declares would be new for every task, on any node.
"""

from collections.abc import Iterator

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.volumes import AUTO, LABEL
from swarmpy.model.objects import Service
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volume_lifecycle.image_volumes import kept_paths
from swarmpy.plan.volume_lifecycle.inference import stays_at_one
from swarmpy.plan.volumes import affinity, kept
from swarmpy.plan.volumes.mounts import task_volumes, volume_mounts
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def check(state: ClusterState, old: Service, new: Service) -> None:
    """Reject such an update under the affinity `auto`. Raises FailedPrecondition."""
    if affinity.affinity_of(state, new) == AUTO and (risk := _risk(state, old, new)):
        count = "" if new.view.is_global else f" --replicas {new.view.replicas}"
        label = f", and add the label {LABEL}=shared to the stack's file" if stack_of(new) else ""
        raise FailedPrecondition(
            f"service {new.name} cannot have more than one replica, because {risk}. If they can share the "
            f"files, run them on one node with 'swarmpy service update --volume-affinity shared{count} "
            f"{new.name}'{label}"
        )
    if affinity.is_automatic(state, new) and kept.applies_to(state, old) and not kept.runs_one_task(new):
        _check_image_volumes(state, old, new)


def _check_image_volumes(state: ClusterState, old: Service, new: Service) -> None:
    if old.name not in kept.kept_by_service(state):
        return
    before, after = (new_task(state.at, state, item, 1, origin="volume") for item in (old, new))
    lost = kept_paths(state, before) - kept.mounted_paths(after.template)
    for mount in volume_mounts(before.template):
        if mount.target in lost:
            raise FailedPrecondition(
                f"service {new.name} cannot have start-first, canaries or several replicas, because its "
                f"tasks would start without the data in {mount.target}, where only its image declares a "
                f"volume: copy volume {mount.source} to a named one with 'swarmpy volume export' and "
                "'import', and mount that there; or mount a tmpfs if the data is disposable"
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
        f"volume {listed(names)} has one writer: on other nodes, new replicas would get clients but an empty "
        "volume. A database needs one replica, or a volume name with {{.Task.Slot}}"
    )

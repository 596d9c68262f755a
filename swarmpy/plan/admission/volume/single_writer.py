"""Checks updates that add a second task to a service whose volume has a single writer.

On another node, a second replica would serve clients from an empty volume of the same name.
"""

from collections.abc import Iterator, Set

from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels.compose import is_from_compose
from swarmpy.model.labels.volumes import AUTO, LABEL
from swarmpy.model.objects import Service
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes import affinity
from swarmpy.plan.volumes.affinity import stays_at_one
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState


def check(state: ClusterState, old: Service, new: Service, *, is_from_file: bool) -> None:
    """Reject a second replica on a single writer's volume under the affinity `auto`. Raises
    FailedPrecondition.

    The update passes if the volume is known to be fit for sharing, or a Compose file asks to share it.
    """
    is_compose = is_from_compose(new.view.labels)
    accepted = {
        name for name in new.shared_names if (is_from_file and is_compose) or _is_shared(state, old, name)
    }
    if affinity.affinity_of(state, new) == AUTO and (risk := _risk(state, old, new, accepted)):
        count = "" if new.view.is_global else f" --replicas {new.view.replicas}"
        needs_label = stack_of(new) and (is_from_file or not is_compose)
        label = f", and add the label {LABEL}=shared to the stack's file" if needs_label else ""
        raise FailedPrecondition(
            f"service {new.name} cannot have more than one replica, because {risk}. If they can share the "
            f"files, run them on one node with 'swarmpy service update --volume-affinity shared{count} "
            f"{new.name}'{label}"
        )


def _is_shared(state: ClusterState, service: Service, name: str) -> bool:
    """Return whether the volume is already shared, by the service's replicas or by its label.

    For a service that is not from Compose, it also counts if another service has shared the volume.
    """
    sharing = affinity.shared_by(state.services).get(name, ())
    if is_from_compose(service.view.labels):
        sharing = [service]
    volumes = (item for one in sharing for item in one.shared_volumes)
    return any(item.name == name and item.reason in ("label", "replicas") for item in volumes)


def scaling_warnings(state: ClusterState, old: Service | None, new: Service) -> Iterator[str]:
    """Warn about a second replica on a single writer's volume where `check` does not refuse it: under the
    affinity `required`, or in a rollback.
    """
    if (
        old is not None
        and affinity.protects_data(state, new)
        and (risk := _risk(state, old, new, new.shared_names))
    ):
        yield risk


def _risk(state: ClusterState, old: Service, new: Service, accepted: Set[str]) -> str:
    if not new.view.task_template.container.mounts or stays_at_one(new) or not stays_at_one(old):
        return ""
    first, second = (new_task(state.at, state, new, slot, origin="volume") for slot in (1, 2))
    shared = affinity.exclusive_volumes(state, old, first) & task_volumes(state, second, "", new).keys()
    if not (names := [name for name in sorted(shared - accepted) if state.volumes_named(name)]):
        return ""
    return (
        f"volume {listed(names)} has one writer: new replicas would write beside it, or get an empty "
        "volume. A database needs one replica, or a volume name with {{.Task.Slot}}"
    )

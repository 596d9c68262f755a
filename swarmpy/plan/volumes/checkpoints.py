"""Says what an update waits for while a checkpoint is taken or restored, and words the messages about it."""

from datetime import UTC, datetime

from swarmpy.model import databases
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.images import canonical_name
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Checkpoint, Service, Task
from swarmpy.model.specs import SECOND, service_view
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids


def of_service(state: ClusterState, name: str) -> Checkpoint | None:
    """Return the latest checkpoint of the service `name`, unless it has been given up."""
    found = state.indexes["checkpoint", "service"].get(name)
    if not found:
        return None
    latest: Checkpoint = max(found.values(), key=lambda item: item.number)
    return latest


def changed_services(old: ClusterState, new: ClusterState) -> set[str]:
    """Return the IDs of the services whose checkpoints differ between two states."""
    found = set()
    for key in changed_ids(old.checkpoints, new.checkpoints):
        checkpoint = new.checkpoints.get(key) or old.checkpoints.get(key)
        if checkpoint and (service := new.service_named(checkpoint.service)):
            found.add(service.id)
    return found


def image_of(spec: str) -> str:
    """Return the image in a service's spec (JSON), which may be empty."""
    return service_view(spec or "{}").task_template.container.image


def changes_major_version(old_spec: str, new_spec: str) -> bool:
    """Return whether a known database gets another major version."""
    return (
        databases.major_change(*(canonical_name(image_of(one)) for one in (old_spec, new_spec))) is not None
    )


def is_changing_major_version(service: Service) -> bool:
    """Return whether an update that gives a known database another major version is in progress."""
    is_updating = service.update is not None and service.update.state == "updating"
    return is_updating and changes_major_version(service.previous_spec, service.spec)


def returns_data(state: ClusterState, service: Service, image: str) -> bool:
    """Return whether a rollback to `image` also restores that image's data from the checkpoint.

    It does if no client is known to have reached the newer image since the checkpoint.
    """
    checkpoint = of_service(state, service.name)
    if checkpoint is None or checkpoint.image != image:
        return False
    is_unexposed = checkpoint.phase == "trial" and not checkpoint.reason
    return is_unexposed or checkpoint.is_pending or checkpoint.phase == "restoring"


def delays_start(state: ClusterState, task: Task) -> bool:
    """Return whether the task's node must not be told to start it yet.

    A new image waits until the copy is complete. The old image waits until it is known which data it gets.
    """
    if task.status.state > TaskState.READY or task.desired > TaskState.RUNNING or task.one_off:
        return False
    checkpoint = of_service(state, task.service_name)
    if checkpoint is None:
        return False
    is_old = task.view.container.image == checkpoint.image
    if checkpoint.phase == "trial":
        return is_old
    return checkpoint.phase == "restoring" or (checkpoint.is_pending and not is_old)


def delays_stop(state: ClusterState, service: Service) -> bool:
    """Return whether the old task goes on serving, because its volumes are being copied before it stops."""
    checkpoint = of_service(state, service.name)
    return checkpoint is not None and checkpoint.phase == "copying"


def delays_update(state: ClusterState, service: Service) -> bool:
    """Return whether the service's update stands still until a restore has been carried out or refused."""
    checkpoint = of_service(state, service.name)
    return checkpoint is not None and (checkpoint.phase == "restoring" or bool(checkpoint.failure))


def is_at_work(state: ClusterState, service: Service) -> bool:
    """Return whether a restore delays the update and is making progress, so that it is worth waiting for."""
    checkpoint = of_service(state, service.name)
    if checkpoint is None or checkpoint.reason:
        return False
    node = state.nodes.get(checkpoint.node_id)
    return delays_update(state, service) and is_reachable(node) and not sickness.is_sick(node)


def subject(checkpoint: Checkpoint, suffix: str = "") -> str:
    """Name the volumes, as in "volume shop_data"."""
    noun = "volume" if len(checkpoint.volumes) == 1 else "volumes"
    return f"{noun} {', '.join(name + suffix for name in checkpoint.volumes)}"


def time_of(checkpoint: Checkpoint) -> str:
    """Return when the copy was taken."""
    return f"{datetime.fromtimestamp(checkpoint.taken_at // SECOND, UTC):%Y-%m-%d %H:%M:%S} UTC"


def restore_advice(state: ClusterState, checkpoint: Checkpoint) -> str:
    """Return advice on the command that restores the image and the data, and on what that loses.

    The command needs the node that has the copy.
    """
    advice = (
        f"run 'swarmpy service restore {checkpoint.service}' to return to the image and the data of "
        f"{time_of(checkpoint)}, without what was written since"
    )
    if is_reachable(state.nodes.get(checkpoint.node_id)):
        return advice
    return f"bring back node {node_name(state, checkpoint.node_id)}, which has the copy, and then {advice}"


def awaiting_repair(state: ClusterState, service: Service) -> Checkpoint | None:
    """Return the service's checkpoint if it has a copy, and no version has served since that was taken."""
    checkpoint = of_service(state, service.name)
    if checkpoint is None or not checkpoint.has_copy or checkpoint.served_at:
        return None
    return checkpoint


def describe(state: ClusterState, checkpoint: Checkpoint) -> str:
    """Say what is being done with the volumes, or what came of it."""
    volumes = subject(checkpoint)
    match checkpoint.phase:
        case "copying" | "ready":
            return f"copying {volumes} before the new image runs"
        case "skipped":
            return f"the new image runs without a copy of {volumes}, because {checkpoint.reason}"
        case "restoring" if checkpoint.reason:
            return f"the copy of {volumes} cannot be put back yet: {checkpoint.reason}"
        case "restoring":
            return f"putting back the copy of {volumes}, unless a client has reached the new version"
        case "restored":
            kept = f"snapshot {checkpoint.replaced_id[:SHORT_ID_LENGTH]}"
            if not checkpoint.suffix.isdecimal():
                kept = subject(checkpoint, checkpoint.suffix)
            return (
                f"the data of {time_of(checkpoint)} is back in {volumes}, and what it replaced is in {kept}"
            )
    if not is_reachable(state.nodes.get(checkpoint.node_id)):
        return f"a copy of {volumes} is out of reach, on node {node_name(state, checkpoint.node_id)}"
    return f"a copy of {volumes} is kept: {restore_advice(state, checkpoint)}"


def progress_note(state: ClusterState, service: Service) -> str:
    """Return what someone who waits for the service's update should know about its checkpoint, or ""."""
    checkpoint = of_service(state, service.name)
    if checkpoint is None or checkpoint.has_copy:
        return ""
    if checkpoint.phase in ("skipped", "restored"):
        update = service.update
        if update is None or update.completed_at or checkpoint.since < update.started_at:
            return ""
    elif problem := sickness.describe(state.nodes.get(checkpoint.node_id)):
        return f"{describe(state, checkpoint)}; that waits, because {problem}"
    return describe(state, checkpoint)

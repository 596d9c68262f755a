"""Volume affinity: how strongly a slot is tied to its data, and which node has that data."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from msgspec.structs import replace

from swarmpy.model.errors import InvalidArgument
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan import features
from swarmpy.plan.volumes.mounts import is_local, task_volumes, user_of, volume_mounts
from swarmpy.state.snapshot import ClusterState

LABEL = "io.swarmpy.volume-affinity"
"""A label of a service, and of the cluster spec for the default."""
PREFERRED, REQUIRED, NONE = AFFINITIES = ("preferred", "required", "none")


def check_label(state: ClusterState, labels: Mapping[str, str]) -> None:
    """Reject an invalid affinity, and `required` while a manager would ignore it. Raises ClusterError."""
    value = labels.get(LABEL, PREFERRED)
    if value not in AFFINITIES:
        raise InvalidArgument(f"invalid label {LABEL}={value}: must be preferred, required or none")
    if value == REQUIRED:
        features.require(state, [features.VOLUMES])  # any version can store a label, so no use is recorded


def affinity_of(state: ClusterState, service: Service | None) -> str:
    """Return the service's affinity, or else the cluster's. Version 0.1.0 stored any value of the label."""
    for item in (service, state.cluster):
        if item is not None and (value := item.view.labels.get(LABEL, "")) in AFFINITIES:
            return value
    return PREFERRED


@dataclass(frozen=True, slots=True)
class Home:
    """The node that has a slot's data, and the slot's volumes there."""

    node_id: str
    volumes: tuple[Volume, ...]


def find_home(state: ClusterState, task: Task) -> Home | None:
    """Return where the data of a replicated task's slot is, or None if it has none on any node.

    Volumes that are spread over nodes, as after an import, count for the node with most, then the newest.
    """
    user = user_of(task)
    own = [item for item in state.volumes_of(user) if user in item.users and keeps_data_of(state, task, item)]
    by_node: dict[str, list[Volume]] = {}
    for volume in own or _inherited(state, task):
        by_node.setdefault(volume.node_id, []).append(volume)
    return max(
        (Home(node_id, tuple(volumes)) for node_id, volumes in by_node.items()),
        key=lambda home: (len(home.volumes), max(item.created_at for item in home.volumes), home.node_id),
        default=None,
    )


def home_node_id(state: ClusterState, service: Service, task: Task) -> str:
    """Return the ID of the node that a replicated task's volumes tie it to, or ""."""
    tied = volume_mounts(task.template) and affinity_of(state, service) != NONE
    return home.node_id if tied and (home := find_home(state, task)) is not None else ""


def keeps_data_of(state: ClusterState, task: Task, volume: Volume) -> bool:
    """Return whether the task mounts the volume as node-local storage."""
    requested = task_volumes(state, task, volume.node_id).get(volume.name)
    return requested is not None and is_local(requested) and is_local(volume)


def _inherited(state: ClusterState, task: Task) -> list[Volume]:
    """Return the existing data for a slot that has never run: imports, or the one copy that other services
    use. A name that all slots share goes to the first slot only, so that the others still spread.
    """
    shared = task_volumes(state, replace(task, slot=task.slot + 1), "") if task.slot_key != 1 else {}
    found: list[Volume] = []
    for name in sorted(task_volumes(state, task, "").keys() - shared.keys()):
        copies = [item for item in state.volumes_named(name) if keeps_data_of(state, task, item)]
        used = [item for item in copies if item.users]
        if unclaimed := [item for item in copies if item.unclaimed]:
            found += unclaimed
        elif len(used) == 1 and all(user.service != task.service_name for user in used[0].users):
            found += used
    return found

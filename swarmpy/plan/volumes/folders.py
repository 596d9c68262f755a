"""Host folders with a service's data: a bind source, or the directory of a volume with `o: bind`."""

from swarmpy.model import storage
from swarmpy.model.objects import BindSource, Volume
from swarmpy.plan.volumes.mounts import requested_volume
from swarmpy.state.cluster_state import ClusterState


def path_of(record: Volume | BindSource) -> str:
    """Return the record's folder, or "" for a volume that is not bound to one."""
    return record.path if isinstance(record, BindSource) else storage.bound_path(record.options)


def is_stored(volume: Volume | None) -> bool:
    """Return whether snapshots read the folder that the volume is bound to, as they read a bind source."""
    if volume is None or not volume.users or volume.unwritten:
        return False
    path = path_of(volume)
    return bool(path) and not storage.is_system_path(path)


def is_out_of_reach(volume: Volume) -> bool:
    """Return whether the volume's files are on a device or in a folder that snapshots never read."""
    return "device" in volume.options and not is_stored(volume)


def options_on(state: ClusterState, volume: Volume, node_id: str) -> dict[str, str]:
    """Return the driver options with which a restore creates the volume on a node.

    The record's options may have been reported by its own node, and one node must not choose where another
    node writes. On another node, the volume is therefore bound to a folder only if a service's spec says so.
    """
    if node_id == volume.node_id or not path_of(volume):
        return volume.options
    services = filter(None, (state.service_named(user.service) for user in volume.users))
    mounts = (mount for service in services for mount in service.view.task_template.container.mounts)
    return volume.options if any(requested_volume(one).options == volume.options for one in mounts) else {}

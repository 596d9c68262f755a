"""What the host folders with a stack's data contain, which decides whether a rollback replaces them.

A folder is a bind source, or the directory of a volume with `o: bind`. Its node inspects it at each release.
"""

import posixpath
from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model import storage
from swarmpy.model.commands import ReportFolders
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import BindSource, Volume
from swarmpy.model.objects.volumes import FolderContent
from swarmpy.model.streams.bind_sources import MAX_DATABASES, Source
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.volumes.mounts import requested_volume
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_FOLDERS = 50
"""Folders per survey, which bounds its Raft entry."""
MAX_PATH_LENGTH = 255


def path_of(record: Volume | BindSource) -> str:
    """Return the record's folder, or "" for a volume that is not bound to one."""
    return record.path if isinstance(record, BindSource) else storage.bound_path(record.options)


def _in_use(state: ClusterState) -> Iterator[Volume | BindSource]:
    yield from (one for one in state.bind_sources if one.users and one.content != "special")
    yield from (one for one in state.volumes.rows.values() if one.users and path_of(one))


def is_new(volume: Volume) -> bool:
    """Return whether the volume is bound to a folder that was never inspected."""
    return volume.folder is None and bool(volume.users and path_of(volume))


def due(state: ClusterState) -> dict[str, list[str]]:
    """Return by node ID the folders to inspect: of new volumes, and of stacks with a new release."""
    releases: dict[str, int] = {}
    for run in state.snapshots:
        if run.scope and run.precedes_release:
            releases[run.scope.stack] = max(run.created_at, releases.get(run.scope.stack, 0))
    wanted = []
    for record in (one for one in _in_use(state) if is_reachable(state.nodes.get(one.node_id))):
        services = filter(None, (state.service_named(user.service) for user in record.users))
        stacks = (service.view.labels.get(NAMESPACE_LABEL, "") for service in services)
        began_at = max((releases.get(stack, 0) for stack in stacks), default=0)
        inspected_at = record.folder.at if record.folder else 0
        if inspected_at < began_at or (isinstance(record, Volume) and is_new(record)):
            wanted.append((record.node_id, path_of(record)))
    found: dict[str, list[str]] = {}
    for node_id, path in sorted(wanted)[:MAX_FOLDERS]:
        found.setdefault(node_id, []).append(path)
    return found


def admit(now: int, state: ClusterState, report: ReportFolders) -> list[Change]:
    """Return the changes for the answers. A folder without one keeps what was known, until its next turn."""
    changes: list[Change] = []
    for record in sorted(_in_use(state), key=lambda one: one.id):
        path = path_of(record)
        answers = report.sources.get(record.node_id, {})
        if path not in answers:
            continue
        source = answers[path]
        content = _content(path, source) if source else record.folder or FolderContent()
        changes.append(Put(replace(record, folder=replace(content, at=now)), f"{path} was inspected"))
    return changes


def _content(path: str, source: Source) -> FolderContent:
    found = (posixpath.join(path, name[:MAX_PATH_LENGTH]) for name in source.databases[:MAX_DATABASES])
    databases = tuple(map(posixpath.normpath, found))
    return FolderContent(databases=databases, has_code=source.has_code, is_shared=source.shared)


def is_stored(state: ClusterState, volume: Volume | None) -> bool:
    """Return whether snapshots read the folder that the volume is bound to, as they read a bind source."""
    if volume is None or not volume.users or volume.unwritten:
        return False
    path = path_of(volume)
    is_shared = volume.folder is not None and volume.folder.is_shared
    return bool(path) and not storage.is_system_path(path) and not is_shared


def is_out_of_reach(state: ClusterState, volume: Volume) -> bool:
    """Return whether the volume's files are on a device or in a folder that snapshots never read."""
    return "device" in volume.options and not is_stored(state, volume)


def options_on(state: ClusterState, volume: Volume, node_id: str) -> dict[str, str]:
    """Return the driver options with which a restore creates the volume on a node.

    A record may have them from its own node, which must not choose where another node writes. There, a volume
    is bound to a folder only if a service's spec says so.
    """
    if node_id == volume.node_id or not path_of(volume):
        return volume.options
    services = filter(None, (state.service_named(user.service) for user in volume.users))
    mounts = (mount for service in services for mount in service.view.task_template.container.mounts)
    return volume.options if any(requested_volume(one).options == volume.options for one in mounts) else {}

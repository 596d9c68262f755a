"""The commands that return data to a snapshot, for clients to show."""

import shlex
from collections.abc import Iterable

from swarmpy.features.snapshots.plan.exclusion import excluded_names
from swarmpy.features.snapshots.plan.schedule import settings_of
from swarmpy.model.ids import SHORT_ID_LENGTH
from swarmpy.model.objects import Snapshot
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.releases import data, history
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.plan.volumes.saved import Key, data_of
from swarmpy.state.cluster_state import ClusterState


def restore_command(state: ClusterState, key: Key, snapshot_id: str = "") -> str:
    """Return the command that gives a volume the data of a snapshot, by default of its latest."""
    name, node_id = key
    words = ["--overwrite"] if is_reachable(state.nodes.get(node_id)) else []
    if snapshot_id:
        words += ["--at", snapshot_id[:SHORT_ID_LENGTH]]
    return shlex.join(["swarmpy", "snapshot", "restore", *words, "--from", node_name(state, node_id), name])


def of_stack(state: ClusterState, stack: str, snapshots: Iterable[Snapshot]) -> dict[str, list[str]]:
    """Return by ID the snapshots with some of the stack's data, each with the commands that return to it.

    Only recent snapshots list their volumes. Any other of the whole cluster is taken to have those that are
    not excluded, if they are older.
    """
    names = history.service_names(state, stack)
    keys = list(data_of(state, names))
    settings = settings_of(state)
    excluded = excluded_names(state, {name for name, _ in keys}, settings.exclude if settings else ())
    first = min((service.created_at for service in state.services if service.name in names), default=0)
    found = {}
    for snapshot in (one for one in snapshots if not one.verify and not 0 < one.started_at < first):
        if snapshot.volumes:
            stored = {one.name for one in snapshot.volumes if one.taken_at and not one.error}
        elif snapshot.scope:
            stored = {name for name, _ in snapshot.scope.volumes}
        else:
            copies = (one for name, _ in keys for one in state.volumes_named(name))
            stored = {one.name for one in copies if one.created_at <= snapshot.started_at}
            stored |= {one.path for one in state.bind_sources if one.created_at <= snapshot.started_at}
            stored -= excluded
        if own := [key for key in keys if key[0] in stored]:
            found[snapshot.id] = _commands(state, stack, snapshot, own) if snapshot.restic_id else []
    return found


def _commands(state: ClusterState, stack: str, snapshot: Snapshot, keys: list[Key]) -> list[str]:
    """Data from just before a release goes back together with the code that ran on it."""
    scope = snapshot.scope
    for release in history.releases_of(state, stack):
        reason = "replaced" if release.data else "release"
        if scope and (scope.reason, scope.stack, scope.release) == (reason, stack, release.number):
            last = data.predecessor(state, release)
            if last and data.may_change_data(state, release):
                return [
                    shlex.join(["swarmpy", "stack", "rollback", "--data", "--to", str(last.number), stack])
                ]
    return [restore_command(state, key, snapshot.id) for key in keys]

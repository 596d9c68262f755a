"""The records by which a stack's tasks find the project's volumes, and whether the data is still there."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model import storage
from swarmpy.model.grants import Grant
from swarmpy.model.objects import ImageVolume, StackGrants, Takeover, VolumeUser
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import replicas, saved
from swarmpy.plan.volumes.mounts import has_data, is_local, is_moving, is_plain, new_volume, node_name
from swarmpy.plan.volumes.restores import is_restoring
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def records(state: ClusterState, takeover: Takeover) -> Iterator[Put]:
    """Yield the volumes' records. A volume that is bound to a folder needs a grant too."""
    cause = f"stack {takeover.id} takes over a Compose project"
    for one in takeover.volumes:
        record = state.volume_on(one.name, takeover.node_id) or new_volume(state, one.name, takeover.node_id)
        record = replace(record, unclaimed=not record.users, found=False, missing=False, moved_to="")
        if one.service:
            users = (VolumeUser(one.service, one.slot),)
            record = replace(
                record, kept_for=ImageVolume(one.service, one.path), users=users, unclaimed=False
            )
        if one.folder:
            record = replace(record, options=storage.bound_options(one.folder))
        yield Put(record, cause)
    if needed := {str(Grant("volume", one.name)) for one in takeover.volumes if one.folder}:
        present = state.grants.get(takeover.id)
        grants = needed.union(present.grants if present else ())
        yield Put(StackGrants(id=takeover.id, grants=tuple(sorted(grants))), cause)


def released(state: ClusterState, takeover: Takeover) -> Iterator[Change]:
    """Forget the volumes that are Compose's again. A record with options stays: grants depend on it."""
    for record in filter(None, (state.volume_on(one.name, takeover.node_id) for one in takeover.volumes)):
        if is_plain(record) and record.hold is None:
            yield Delete("volume", record.id, f"stack {takeover.id} was handed back")


def superseded(state: ClusterState, takeover: Takeover) -> str:
    """Return how the stack has exchanged some of the project's data for other data, or ""."""
    last = history.latest(state, takeover.id)
    if last is None or last.id == takeover.release_id:
        return ""
    used: set[str] = set()
    added: set[str] = set()
    for key, uses in saved.mounts_of(state, history.service_names(state, takeover.id)).items():
        record = state.volume_on(*key)
        names = {key[0], storage.bound_path(record.options) if record else ""}
        used |= names
        if names.isdisjoint(takeover.data) and any(one.mount.holds_data for one in uses):
            added.add(key[0])
    left = set(takeover.data) - used
    return f"the stack has data in {min(added)}, and no longer uses {min(left)}" if added and left else ""


def elsewhere(state: ClusterState, takeover: Takeover) -> Iterator[str]:
    """Yield for each volume or folder why the project's node may not have its only current data."""
    for one in takeover.volumes:
        for record in filter(is_local, state.volumes_named(one.name)):
            where = node_name(state, record.moved_to or record.node_id)
            if is_moving(record) or is_restoring(record):
                yield f"volume {one.name} is being moved or restored"
            elif record.node_id != takeover.node_id and has_data(record):
                yield f"volume {one.name} has data on node {where}"
        if replicas.active(state, one.name):
            yield f"volume {one.name} is replicated"
    for path in takeover.data:
        for source in state.bind_sources_at(path):
            is_ours = any(user.service.startswith(f"{takeover.id}_") for user in source.users)
            if is_ours and source.node_id != takeover.node_id and source.content != "network":
                yield f"{path} has data on node {source.node_name}"

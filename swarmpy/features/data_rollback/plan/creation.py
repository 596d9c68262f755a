"""How a release ends whose volumes are new, as a clone's are."""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.features.stacks.plan.settings import stored
from swarmpy.model.objects import Release, ReleaseData, VolumeUser
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def kept_volumes(state: ClusterState, data: ReleaseData) -> Iterator[Put]:
    """Give each service's first task the volumes that only its image declares. No spec mounts those."""
    for restore in data.volumes:
        purpose = data.image_volumes.get(restore.name)
        if purpose is not None and (record := state.volume_on(restore.name, restore.target)):
            users = (VolumeUser(purpose.service, 1),)
            yield Put(replace(record, kept_for=purpose, users=users, unclaimed=False), "cloned")


def discarded(state: ClusterState, release: Release) -> Iterator[Change]:
    """Delete what was stored for a stack that has not come to be. The release stays, with the reason."""
    yield from stored.after_removal(state, release.stack)
    for kind in ("clone", "compose-reading"):
        if state.object(kind, release.stack) is not None:
            yield Delete(kind, release.stack, "clone failed")

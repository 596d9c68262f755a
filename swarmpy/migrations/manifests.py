"""Converts the manifests of snapshots, which stay in their repository as they were written."""

from msgspec.structs import replace

from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.plan.access.ownership import fitting_stacks, stack_of
from swarmpy.state.cluster_state import ClusterState


def with_stacks(state: ClusterState, manifest: Manifest) -> Manifest:
    """Fill in the stack of each volume that lacks one. Versions before 0.9.0 did not record it."""
    volumes = (
        replace(one, stack=_inferred_stack(state, one)) if one.stack is None else one
        for one in manifest.volumes
    )
    return replace(manifest, volumes=tuple(volumes))


def _inferred_stack(state: ClusterState, entry: SavedVolume) -> str:
    """Return the stack to which a saved volume belonged, or "" unless all the evidence agrees on one.

    A wrong guess would give the volume's data to the deployers of another stack.
    """
    names = {user.service for user in entry.users}
    stacks = [one for one in fitting_stacks(entry.name) if all(name.startswith(f"{one}_") for name in names)]
    services = filter(None, map(state.service_named, names))
    surviving = [stack_of(one) for one in services if one.created_at <= entry.taken_at]
    if names and len(surviving) == len(names):
        return surviving[0] if len(set(surviving)) == 1 and surviving[0] in stacks else ""
    if (label := entry.labels.get(NAMESPACE_LABEL)) is None:
        return stacks[0] if len(stacks) == 1 else ""
    if names:
        # Accept only the longest stack name: a stack with a shorter name could have services of the same
        # names.
        stacks = stacks[-1:]
    return label if label in stacks else ""

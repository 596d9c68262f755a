"""Opens the gateway for a node. See docs/design/snapshots.md."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress

from swarmpy.features.snapshots.plan.admission import NOT_CONFIGURED
from swarmpy.features.snapshots.port.gateway import Access, Gateway, Grant
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.calls import Empty
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Node, Repository, VolumeRestore
from swarmpy.model.streams.snapshots import RELAY
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.volumes.saved import repositories
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import OpenStream, open_call


@asynccontextmanager
async def granted(
    open_stream: OpenStream, gateway: Gateway, node: Node, grants: Sequence[Grant]
) -> AsyncIterator[list[Access]]:
    """Put the grants into effect for the duration of the block. Raises ClusterError."""
    async with (
        open_call(open_stream, node, RELAY, Empty()) as stream,
        gateway.serve(stream, grants) as access,
    ):
        yield access


def with_cause(error: str, access: Access | None) -> str:
    """Return a node's error, prefixed with the manager's error if the manager could not use the storage."""
    return (
        f"the manager cannot use the storage: {access.error} ({error})" if access and access.error else error
    )


async def storage_of(gateway: Gateway, state: ClusterState, restore: VolumeRestore) -> Repository:
    """Return the repository with the snapshot: the one in use, or the built-in one that it has replaced."""
    if not (found := repositories(state)):
        raise FailedPrecondition(NOT_CONFIGURED)
    for earlier in found[1:]:
        # If the built-in repository's nodes are down, the current repository must still be readable.
        with suppress(ResticError):
            contents = (await gateway.repositories(earlier, require_cluster(state).id)).get(restore.directory)
            if contents is not None and restore.snapshot in contents.snapshots:
                return earlier
    return found[0]

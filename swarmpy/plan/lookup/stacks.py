"""The objects of a stack, which are those with its label."""

from typing import Any

from swarmpy.model.kinds import Kind
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Release, Service
from swarmpy.state.cluster_state import ClusterState


def owned(state: ClusterState, kind: Kind[Any], namespace: str) -> list[Any]:
    """Return a stack's objects of one kind, sorted by name. Old revisions are left out."""
    latest = (state.named(kind, name) for name in sorted({item.name for item in state.table(kind)}))
    return [item for item in latest if item and item.view.labels.get(NAMESPACE_LABEL) == namespace]


def is_followed(state: ClusterState, stack: str) -> bool:
    """Return whether the commits of a branch deploy the stack."""
    follow = state.follows.get(stack)
    return follow is not None and bool(follow.branch)


def judged_with(state: ClusterState, service: Service) -> Release | None:
    """Return the release that changed the service, for as long as its stack's routes are being judged."""
    releases = state.indexes["release", "judged"].get("", {}).values()
    return next((release for release in releases if service.name in release.changed), None)
